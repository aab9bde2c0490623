"""Commands that inspect or control several nodes, usually the processes behind a shared port.

Such a command declares what one node does as a `node_operation`. Its handler validates the arguments and calls
`SessionContext.gather` with a function that merges the nodes' parts into the reply. A single node is the case of one
part, so each command has one implementation.

A node that is down is skipped: its connections and statistics are gone. A node that is connected but does not answer in
time is skipped by an inspection, and makes a change fail, since the caller must not rely on that change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any, NamedTuple

from redraft.errors import CommandError
from redraft.ids import NodeId
from redraft.node.base.state import NodeState, ShardState
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import HOLDS_PENDING, NO_REPLY, Session
from redraft.node.transport.messages import Query, QueryMessage
from redraft.node.transport.queries import PeerQueries, QueryKind
from redraft.resp.encoder import encode
from redraft.resp.reply import OK, Encoded

NO_MEMBER_ANSWERS = "CLUSTERDOWN no member answers"

type Start[R, P] = Callable[[Any, R, Callable[[P], None]], None]
"""Takes the node, the request, and the callback for the node's part."""


class PendingReply:
    """A client's reply that is filled in later.

    A command inside MULTI cannot block. Its handler returns a placeholder instead, which is encoded like any other
    reply. The session's replies are held until the placeholder has been replaced.
    """

    def __init__(self, registry: SessionRegistry, session: Session, token: bytes) -> None:
        """`token` is text that occurs nowhere else in the session's output."""
        self._registry = registry
        self._session = session
        self.placeholder = Encoded(b"+2%b\r\n" % token, b"+3%b\r\n" % token)
        session.hold_messages()
        self._hold = session.hold_replies(HOLDS_PENDING)

    def resolve(self, reply: Any) -> None:
        """Replace the placeholder, whether or not it has been encoded yet."""
        session = self._session
        placeholder = self.placeholder
        resp2 = encode(reply, 2)
        resp3 = encode(reply, 3)
        for parts in (session.out, *(segment.parts for segment in session.segments)):
            parts[:] = [part.replace(placeholder.resp2, resp2).replace(placeholder.resp3, resp3) for part in parts]
        placeholder.resp2 = resp2
        placeholder.resp3 = resp3
        self._registry.release_replies(self._hold)


class Policy(NamedTuple):
    """How to treat a node that is slow to answer."""

    timeout_ms: int
    needs_all: bool = False
    while_busy: bool = False
    """Whether the operation is safe in the middle of a long script."""


INSPECTION = Policy(1000)
CHANGE = Policy(10_000, needs_all=True)
DISK_WORK = Policy(3_600_000, needs_all=True)


@dataclass(frozen=True)
class NodeOperation[R, P]:
    """One node's share of a command. It must not raise CommandError."""

    kind: QueryKind[R, P]
    policy: Policy
    start: Start[R, P]


_OPERATIONS: dict[str, NodeOperation[Any, Any]] = {}


def async_node_operation[R, P](
    name: str, request: type[R], part: type[P], policy: Policy = INSPECTION
) -> Callable[[Start[R, P]], NodeOperation[R, P]]:
    """Declare `(node, request, respond)` as an operation that may finish in a later tick."""

    def declare(start: Start[R, P]) -> NodeOperation[R, P]:
        assert name not in _OPERATIONS
        operation = NodeOperation(QueryKind(name, request, part), policy, start)
        _OPERATIONS[name] = operation
        return operation

    return declare


def node_operation[R, P](
    name: str, request: type[R], part: type[P], policy: Policy = INSPECTION
) -> Callable[[Callable[[Any, R], P]], NodeOperation[R, P]]:
    """Declare `(node, request) -> part` as an operation. `name` and the two msgspec types are its wire format."""
    declare = async_node_operation(name, request, part, policy)
    return lambda run: declare(lambda node, asked, respond: respond(run(node, asked)))


def acknowledge(parts: Sequence[object]) -> Any:
    """The merge function of an operation without a result."""
    return OK


FAILURE: Any = str | None
"""The part of an operation that needs a flush: why that failed, if it did."""


def acknowledge_flush(failures: Sequence[str | None]) -> Any:
    """The merge function of an operation whose parts are of the type `FAILURE`."""
    return next((CommandError(f"MISCONF {failure}") for failure in failures if failure), OK)


class _Gathering[P]:
    """The parts of one call."""

    def __init__(self, merge: Callable[[list[P]], Any], *, has_local_part: bool = True) -> None:
        self._merge = merge
        self._local: list[P] | None = None if has_local_part else []
        self._remote: list[P] | None = None
        self._silent: list[NodeId] = []
        self.on_complete: Callable[[], None] | None = None

    def add_local(self, part: P) -> None:
        self._local = [part]
        self._notify()

    def add_remote(self, parts: list[P], silent: list[NodeId]) -> None:
        self._remote = parts
        self._silent = silent
        self._notify()

    def is_complete(self) -> bool:
        return self._local is not None and self._remote is not None

    def _notify(self) -> None:
        if self.on_complete is not None and self.is_complete():
            on_complete, self.on_complete = self.on_complete, None  # break the reference cycle
            on_complete()

    def reply(self) -> Any:
        if self._silent:
            return CommandError(f"ERR node {self._silent[0]} is not responding; it may execute the command later")
        if not (parts := (self._local or []) + (self._remote or [])):
            return CommandError(NO_MEMBER_ANSWERS)
        try:
            return self._merge(parts)
        except CommandError as error:
            return error.as_reply()


class Gatherer:
    """Runs node operations for this node's clients and for its peers."""

    def __init__(self, node: NodeState[ShardState], registry: SessionRegistry, queries: PeerQueries) -> None:
        self._node = node
        self._registry = registry
        self._queries = queries
        self._serials = count()
        for operation in _OPERATIONS.values():
            queries.serve_later(operation.kind, partial(self._serve, operation))

    def _serve[R, P](
        self, operation: NodeOperation[R, P], sender: NodeId, request: R, respond: Callable[[P], None]
    ) -> None:
        def send(part: P) -> None:
            respond(part)
            self._registry.timers.at(0, lambda: None)  # request a tick, since this one may have sent its frames

        operation.start(self._node, request, send)

    def serve_while_busy(self, sender: NodeId, message: QueryMessage) -> bool:
        """Answer a query from within a long script, if its policy allows that. Returns whether it did."""
        operation = _OPERATIONS.get(message.kind) if isinstance(message, Query) else None
        if operation is None or not operation.policy.while_busy:
            return False
        self._queries.receive(sender, message)
        return True

    def gather[R, P](
        self,
        session: Session,
        operation: NodeOperation[R, P],
        request: R,
        merge: Callable[[list[P]], Any],
        nodes: Sequence[NodeId],
        *,
        may_block: bool,
        runs_here: bool = True,
    ) -> Any:
        """Run an operation on `nodes` and, with `runs_here`, on this node. Returns the reply, a placeholder or
        NO_REPLY. `merge` gets this node's part first, and may raise CommandError."""
        queries = self._queries
        policy = operation.policy
        peers = [peer for peer in nodes if peer != self._node.id and queries.can_reach(peer)]
        gathering = _Gathering(merge, has_local_part=runs_here)

        def on_answers(answers: dict[NodeId, P]) -> None:
            silent = [peer for peer in peers if policy.needs_all and peer not in answers and queries.can_reach(peer)]
            gathering.add_remote(list(answers.values()), silent)

        if runs_here:
            operation.start(self._node, request, gathering.add_local)
        queries.ask(operation.kind, request, peers, on_answers, timeout_ms=policy.timeout_ms)
        return self._answer(session, gathering, may_block=may_block, is_slow=policy is DISK_WORK)

    def reply_after(
        self,
        session: Session,
        start: Callable[[Callable[[], None]], None],
        reply: Callable[[], Any],
        *,
        may_block: bool,
    ) -> Any:
        """Like `gather`, for a command that asks the other nodes by itself. `start` gets the function to call when
        `reply` can be built."""
        gathering = _Gathering[None](lambda parts: reply())
        gathering.add_remote([], [])
        start(partial(gathering.add_local, None))
        return self._answer(session, gathering, may_block=may_block, is_slow=False)

    def _answer(self, session: Session, gathering: _Gathering[Any], *, may_block: bool, is_slow: bool) -> Any:
        registry = self._registry
        if gathering.is_complete():
            return gathering.reply()
        if may_block and is_slow:  # a placeholder would hold back pending replies for too long
            gathering.on_complete = lambda: registry.unblock(session, gathering.reply())
            registry.block(session, Blocked(WaitKind.WORK))
            return NO_REPLY
        token = f"{self._node.process.secret_bytes(16).hex()}-{next(self._serials)}"
        pending = PendingReply(registry, session, token.encode())

        def finish() -> None:
            pending.resolve(gathering.reply())
            if may_block:
                registry.unblock(session, NO_REPLY)

        gathering.on_complete = finish
        if may_block:
            registry.block(session, Blocked(WaitKind.GATHER))
        return pending.placeholder

"""The cross-shard blocking commands of a node's clients.

Only this node pops for them, so a timeout, CLIENT UNBLOCK or disconnect takes effect at once, unless a pop is already
being committed. The placeholders are removed afterwards.

A wake-up is lost only with a link or a leader, and either loss makes the affected commands try again.

Invariant: a wait has at most one operation, and is in `_waits` exactly while it blocks its session.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from redraft.commands import errors
from redraft.commands.blocking_calls import parse_blocking
from redraft.commands.command import Command, Reply
from redraft.errors import CommandError
from redraft.ids import NO_NODE, NodeId
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.throttle import Throttle
from redraft.node.replica.access.blocking import TOKEN_BITS
from redraft.node.services import NodeServices
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.shards.context import ShardContext
from redraft.node.transactions.blocking.operation import TryOperation, Wait
from redraft.node.transactions.operation import Operation
from redraft.node.transport.transaction_messages import TransactionMessage, Wake, Withdraw
from redraft.resp.encoder import encode
from redraft.resp.reply import NIL_ARRAY

TRIES_PER_TICK = 32


class CrossShardWaits:
    """Blocks sessions, and tries their commands whenever they may succeed."""

    def __init__(
        self,
        node: NodeServices[ShardContext],
        submit: Callable[[Operation], None],
        send: Callable[[NodeId, TransactionMessage], None],
    ) -> None:
        self._node = node
        self._registry = node.registry
        self._submit = submit
        self._send = send
        self._waits: dict[int, Wait] = {}
        self._by_session: dict[Session, Wait] = {}
        self._tries = Throttle(node.scheduler, TRIES_PER_TICK)

    def add_shard(self, shard_ctx: ShardContext) -> None:
        """Follow a shard's leader changes."""
        shards = {shard_ctx.shard_index}
        shard_ctx.leadership.lost.subscribe(partial(self._retry_in, shards))
        shard_ctx.leadership.peer_deposed.subscribe(lambda _: self._retry_in(shards))

    def start(self, session: Session, command: Command, argv: list[bytes]) -> bool:
        """Execute a blocking command. The session must have no pending write. Returns False for invalid arguments,
        with which the call fails like any other."""
        began_ms, session.forwarding.wait_began_ms = session.forwarding.wait_began_ms, 0
        try:
            call = parse_blocking(argv)
        except CommandError:
            return False
        if not call.consumes:
            began_ms = 0  # XREAD needs no queue position, and its first try resolves `$`
        token = self._node.random.getrandbits(TOKEN_BITS) | 1
        wait = Wait(session, session.database, command, argv, call, token, began_ms)
        self._waits[token] = self._by_session[session] = wait
        blocked = Blocked(
            WaitKind.LEADER,
            on_timeout=partial(self._interrupt, wait, NIL_ARRAY),
            on_error=partial(self._interrupt, wait, CommandError(errors.UNBLOCKED)),
            on_cancel=partial(self._finish, wait, NO_REPLY),
            is_queued=True,
        )
        self._registry.block(session, blocked)
        if call.timeout_ms:
            deadline_ns = self._node.clock.monotonic_ns() + call.timeout_ms * 1_000_000
            wait.timer = self._registry.timers.at(deadline_ns, partial(self._end_early, wait, NIL_ARRAY))
        self._try(wait)
        return True

    def is_popping(self, session: Session) -> bool:
        """Whether a pop for a session is being committed, so that its wait can no longer be ended."""
        wait = self._by_session.get(session)
        return wait is not None and wait.operation is not None and wait.operation.may_have_popped

    def on_wake(self, message: Wake) -> None:
        """Try a command again, or have its stale placeholder removed."""
        if (wait := self._waits.get(message.token)) is not None:
            self._try(wait, is_urgent=wait.call.consumes)  # a key is reserved for it
        elif (shard := shard_index_of(message.group)) < len(self._node.shards):
            self._withdraw(shard, message.token)

    def on_link_lost(self, peer: NodeId) -> None:
        """Retry the commands whose wake-up may have been lost."""
        self._retry_in({each.shard_index for each in self._node.shards if each.shard.raft.leader_id == peer})

    def _retry_in(self, shards: set[int]) -> None:
        for wait in self._waits.values():
            if wait.shards & shards or (wait.operation is not None and wait.operation.shards & shards):
                self._try(wait)

    def _try(self, wait: Wait, *, is_urgent: bool = False) -> None:
        wait.needs_retry = wait.operation is not None
        if wait.operation is None:
            wait.operation = TryOperation(wait, self._node.id, self._on_tried)
            if is_urgent:
                self._submit(wait.operation)
            else:
                self._tries.run(partial(self._start_try, wait, wait.operation))

    def _start_try(self, wait: Wait, operation: TryOperation) -> None:
        if wait.token in self._waits and (blocked := wait.session.blocked) is not None and blocked.is_queued:
            blocked.is_queued = False
            self._registry.census.note(wait.session)
        self._submit(operation)

    def _on_tried(self, wait: Wait, reply: Reply) -> None:
        wait.operation = None
        if reply is not NO_REPLY:
            self._finish(wait, reply)
        elif wait.is_cancelled:
            self._finish(wait, wait.early_reply)
        elif wait.needs_retry:
            self._try(wait, is_urgent=wait.call.consumes)

    def _interrupt(self, wait: Wait, reply: Reply) -> None:
        wait.is_interrupted = True
        self._end_early(wait, reply)

    def _end_early(self, wait: Wait, reply: Reply) -> None:
        if wait.early_reply is NO_REPLY:
            wait.early_reply = reply
        if wait.is_cancelled and not (wait.operation is not None and wait.operation.may_have_popped):
            self._finish(wait, wait.early_reply)

    def _finish(self, wait: Wait, reply: Reply) -> None:
        """End a wait. If its operation is still running, this is called again for any placeholders that it adds."""
        for shard in sorted(wait.shards):
            self._withdraw(shard, wait.token)
        if wait.timer is not None:
            wait.timer.cancel()
            wait.timer = None
        if self._waits.pop(wait.token, None) is not None:
            del self._by_session[wait.session]
            self._count(wait.command, reply)
            self._node.stats.recorder.record_speculated(wait.session, wait.command, wait.argv, wait.took_ns)
            self._registry.unblock(wait.session, reply)

    def _count(self, command: Command, reply: Reply) -> None:
        """Count a call. Only an error needs to be encoded for that."""
        self._node.stats.recorder.record_replies(
            command, [encode(reply if isinstance(reply, CommandError) else None, 2)]
        )

    def _withdraw(self, shard_index: int, token: int) -> None:
        shard = self._node.shards[shard_index].shard
        leader = shard.raft.leader_id
        # A leader that this node has not heard from may still be in office.
        for node in sorted(self._node.network.members.of_shard(shard)) if leader == NO_NODE else [leader]:
            self._send(node, Withdraw(shard.group, token))

    def check(self) -> None:
        """Assert the invariants."""
        for wait in self._waits.values():
            assert wait.session.blocked is not None
            assert wait.operation is not None or (wait.shards and not wait.needs_retry)

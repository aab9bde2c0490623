"""Writes of many clients that go to the leader together.

Theory. Fifty clients of a node that does not lead send a SET each. Passed on one by one, they cost both nodes several
times what executing them costs: a request, a guest and an answer each. So what a tick brings of the same command, for
the same database and by the same protocol, travels as one request, a *bundle*. It is sent for a *carrier*, a session
without a client, for which the leader keeps a guest as for any other; and its answer is shared out.

Whoever shares a bundle waits for all of it, so only short runs of commands that take about the same time are put into
one. Where a bundle cannot be sent at once, or is refused, its clients' writes go on as requests of their own
(`forwarding`): only that module handles clients that have no leader to ask.

Invariants (`check`): a session is in one bundle at most, and blocked meanwhile; a carrier has one bundle at a time.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable
from functools import partial
from itertools import accumulate
from operator import itemgetter

from redraft.commands.command import Command
from redraft.ids import NodeId, Term
from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import HELD, Desk
from redraft.node.clients.session import Session
from redraft.node.dispatch.forward_request import NOBODY, ForwardedRequest, Share
from redraft.resp.elements import so_many
from redraft.resp.encoder import ENCODED_OK
from redraft.resp.parser import Limits, RequestParser

MOST_SHARE_BYTES = 4 << 10
"""A client that sends more at once has a request of its own."""
MOST_BYTES = 256 << 10
"""A bundle takes no further writes once it has this many bytes."""
_PACKED = itemgetter(2)
"""The bytes of a share."""


class Bundles:
    """The bundles of one node for one shard."""

    def __init__(
        self, node: NodeState[ShardState], state: ShardState, desk: Desk, needs_leader: Event[[ForwardedRequest]]
    ) -> None:
        self._node = node
        self._shard = state.shard
        self._desk = desk
        self._needs_leader = needs_leader
        self.gathered: dict[tuple[Command, int, int], list[Share]] = {}
        """What has come since bundles were last sent: by command, database and protocol."""
        self._free: list[Session] = []
        """The carriers without a bundle."""

    def take(self, session: Session, command: Command, commands: list[list[bytes]], packed: bytes) -> None:
        """Have the leader execute a run of writes; their session does nothing else until they are answered."""
        Desk.hold(session)
        key = (command, session.database, session.protocol)
        if key in self.gathered:
            self.gathered[key].append((session, commands, packed))
        else:
            self.gathered[key] = [(session, commands, packed)]

    def begin_again(self) -> None:
        """Slots have moved: route the gathered writes again, each client's separately (`forwarding`)."""
        gathered, self.gathered = self.gathered, {}
        for shares in gathered.values():
            self._part(shares, NOBODY)

    def send(self, send_now: Callable[[ForwardedRequest], bool]) -> None:
        """Send what was gathered. Called before the tick's frames leave."""
        gathered, self.gathered = self.gathered, {}
        for (command, database, protocol), shares in gathered.items():
            while shares:
                ends = list(accumulate(map(len, map(_PACKED, shares))))
                count = bisect_left(ends, MOST_BYTES) + 1
                request = self._request(command, database, protocol, shares[:count])
                if not send_now(request):
                    self.part(request)
                shares = shares[count:]

    def _request(self, command: Command, database: int, protocol: int, shares: list[Share]) -> ForwardedRequest:
        carrier = self._free.pop() if self._free else self._new_carrier()
        carrier.database = database
        if carrier.protocol != protocol:
            carrier.set_protocol(protocol)
        request = ForwardedRequest(carrier, [])
        request.writes, request.command, request.shares = True, command, shares
        request.calls = sum([len(commands) for _, commands, _ in shares])
        request.packed = b"".join([packed for _, _, packed in shares])
        self._desk.batched_calls[carrier.id] = partial(_calls_of, shares)
        return request

    def _new_carrier(self) -> Session:
        carrier = Session(self._desk.new_id(), "", "", RequestParser(Limits()), self._node.steady_ms)
        Desk.hold(carrier)
        return carrier

    def part(self, request: ForwardedRequest) -> None:
        """Nothing of a bundle was executed: its clients' writes are requests of their own from now on."""
        self._recycle(request.session)
        self._part(request.shares, request.refused_by)

    def _part(self, shares: list[Share], refused_by: tuple[NodeId, Term, int]) -> None:
        for session, commands, packed in shares:
            if not session.closed:
                alone = ForwardedRequest(session, commands)
                alone.writes, alone.packed, alone.refused_by = True, packed, refused_by
                self._needs_leader.emit(alone)

    def answer(self, request: ForwardedRequest, data: bytes) -> None:
        """Share out the replies to a bundle. Raises ValueError where these are not as many as its commands."""
        carrier, desk, group = request.session, self._desk, self._shard.group
        write_index = carrier.written.get(group, 0)
        count = request.calls
        is_plain = data == ENCODED_OK * count
        replies = [] if is_plain else so_many(data, count)
        may_fail = not is_plain and b"-" in data
        self._recycle(carrier)
        position = 0
        for session, commands, _ in request.shares:
            own = len(commands)
            if is_plain:
                data = ENCODED_OK * own
            else:
                data = replies[position] if own == 1 else b"".join(replies[position : position + own])
                position += own
            if session.closed:
                continue
            if write_index > session.written.get(group, 0):
                session.written[group] = write_index
            (desk.finish if may_fail else desk.answer)(session, data)

    def check(self) -> None:
        """Assert the invariants."""
        sessions = [session for shares in self.gathered.values() for session, _, _ in shares]
        assert len(sessions) == len(set(sessions))
        assert all(session.blocked is HELD or session.closed for session in sessions)
        assert len(self._free) == len(set(self._free))

    def _recycle(self, carrier: Session) -> None:
        del self._desk.batched_calls[carrier.id]
        self._free.append(carrier)


def _calls_of(shares: list[Share]) -> list[tuple[Session, list[bytes]]]:
    return [(session, argv) for session, commands, _ in shares for argv in commands]

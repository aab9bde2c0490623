"""Forwards the writes of many clients to the leader in one request.

Forwarding a SET on its own (a request, a proxy session and a reply) costs several times more than executing it. So a
tick's writes with the same command, database and protocol form one write batch. It is sent by an internal session, for
which the leader keeps an ordinary proxy session, and the replies are distributed to the clients.

Each client waits for the whole batch, so only short runs of similar cost are batched. A batch that is refused or cannot
be sent immediately is split into per-client requests: only `forwarder` handles waiting for a leader.

Invariants (`check`): a client session is in at most one batch and is blocked meanwhile; an internal session has at most
one batch in flight.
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
"""Maximum size of one client's part; larger runs are forwarded separately."""
MOST_BYTES = 256 << 10
"""A batch accepts no more writes once it reaches this size."""
_PACKED = itemgetter(2)
"""Extracts the encoded commands from a client's part."""


class Bundles:
    """Batches the writes forwarded to one shard's leader."""

    def __init__(
        self, node: NodeState[ShardState], state: ShardState, desk: Desk, needs_leader: Event[[ForwardedRequest]]
    ) -> None:
        self._node = node
        self._shard = state.shard
        self._desk = desk
        self._needs_leader = needs_leader
        self.gathered: dict[tuple[Command, int, int], list[Share]] = {}
        """Unsent writes, by command, database and protocol."""
        self._free: list[Session] = []
        """Idle internal sessions, kept for reuse."""

    def take(self, session: Session, command: Command, commands: list[list[bytes]], packed: bytes) -> None:
        """Queue a run of writes for the leader, and block the session until the replies arrive."""
        Desk.hold(session)
        key = (command, session.database, session.protocol)
        if key in self.gathered:
            self.gathered[key].append((session, commands, packed))
        else:
            self.gathered[key] = [(session, commands, packed)]

    def begin_again(self) -> None:
        """Split the queued writes into per-client requests, for rerouting after a slot map change."""
        gathered, self.gathered = self.gathered, {}
        for shares in gathered.values():
            self._part(shares, NOBODY)

    def send(self, send_now: Callable[[ForwardedRequest], bool]) -> None:
        """Send the queued writes. Called before the tick's frames are sent."""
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
        """Split an unexecuted batch into per-client requests."""
        self._recycle(request.session)
        self._part(request.shares, request.refused_by)

    def _part(self, shares: list[Share], refused_by: tuple[NodeId, Term, int]) -> None:
        for session, commands, packed in shares:
            if not session.closed:
                alone = ForwardedRequest(session, commands)
                alone.writes, alone.packed, alone.refused_by = True, packed, refused_by
                self._needs_leader.emit(alone)

    def answer(self, request: ForwardedRequest, data: bytes) -> None:
        """Distribute a batch's replies to its clients. Raises ValueError if the reply count is wrong."""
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

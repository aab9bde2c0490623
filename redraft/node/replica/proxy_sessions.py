"""Sessions in which a shard's leader executes the commands that other nodes forward for their clients."""

from __future__ import annotations

from redraft.errors import CommandError
from redraft.ids import GroupId, NodeId
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import Session
from redraft.node.peers.inbound import MOST_FRAME_BYTES
from redraft.node.transport.outbox import Answer, Peers, Request, refusal
from redraft.resp.encoder import encode
from redraft.resp.parser import Limits, RequestParser

MOST_ANSWER_BYTES = 1 << 30
"""The limit for the replies to one request, since they travel in one frame."""
TOO_LARGE = "ERR the replies are too large to be passed on to this node: ask the leader, or for less at a time"
NO_LIMITS = Limits(max_bulk_bytes=MOST_FRAME_BYTES, query_buffer_limit=MOST_FRAME_BYTES)
"""Limits are checked by the node that has the client: this node's settings may differ."""


def _too_large(request: Request) -> bytes:
    count = 1 if request.transaction else len(RequestParser(NO_LIMITS).feed(request.commands))
    return encode(CommandError(TOO_LARGE), request.protocol) * count


class ProxySessions:
    """The proxy sessions of one shard, and the request that each has yet to answer."""

    def __init__(self, node: NodeState[ShardState], state: ShardState, desk: Desk, peers: Peers) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._desk = desk
        self._peers = peers
        self.sessions: dict[tuple[NodeId, int], Session] = {}
        self.unanswered: dict[Session, tuple[NodeId, Request]] = {}
        """Proxy sessions with an outstanding request."""

    def __len__(self) -> int:
        return len(self.sessions)

    def open(self, sender: NodeId, number: int) -> Session:
        guest = self.sessions.get((sender, number))
        if guest is None:
            # Negative ids cannot clash with clients. They are unique per node, since a proxy may change shards.
            own_id = -self._desk.new_id()
            guest = Session(own_id, f"node-{sender}:{number}", "", RequestParser(NO_LIMITS), self._node.steady_ms)
            guest.is_guest, guest.side = True, self._state.place
            guest.asker = sender, number
            self.sessions[sender, number] = guest
            self._desk.guests[guest] = self._send_answer
        return guest

    def refuse(self, guest: Session) -> bool:
        """Refuse a request that has had no effect, so that its sender retries. Returns False unless the session is a
        proxy with an outstanding request."""
        if guest not in self.unanswered:
            return False
        sender, request = self.unanswered[guest]
        self._peers.send_answer(sender, refusal(request))
        self._desk.release(guest)
        has_watches = bool(guest.watched) or guest.watch_dirty
        self.close(sender, request.session)
        if has_watches and self._shard.raft.leader is not None:  # the sender still relies on the watches
            self.open(sender, request.session).watch_dirty = True
        return True

    def close(self, sender: NodeId, number: int) -> None:
        """Close the proxy for a remote session."""
        guest = self.sessions.pop((sender, number), None)
        if guest is not None:
            del self._desk.guests[guest]
            self.unanswered.pop(guest, None)
            self._desk.close(guest)

    @staticmethod
    def is_done(guest: Session) -> bool:
        return guest.blocked is None and not guest.segments and not guest.backlog

    def _send_answer(self, guest: Session) -> None:
        """Send a proxy session's replies if its request is complete."""
        if guest in self.unanswered and self.is_done(guest):
            sender, request = self.unanswered.pop(guest)
            size = sum(map(len, guest.out))
            data = b"".join(guest.out) if size <= MOST_ANSWER_BYTES else _too_large(request)
            guest.out.clear()
            self._peers.send_answer(sender, self._answer(guest, request, data))
            if self._shard.raft.leader is None:
                # Otherwise its watches would appear valid when this node becomes leader again.
                self.close(sender, request.session)

    def _answer(self, guest: Session, request: Request, data: bytes) -> Answer:
        """Build the reply to an executed request. A write that followed its key to another shard also advances this
        shard's write index past the seal: a node that has not applied the seal would read the old copy."""
        written, group = guest.written, request.group
        elsewhere: tuple[tuple[GroupId, int], ...] = ()
        if len(written) > 1:
            elsewhere = tuple((other, written.pop(other)) for other in sorted(written) if other != group)
            written[group] = max(written[group], self._shard.applied.index)
        return Answer(request.session, request.number, data, False, written[group], group, elsewhere)

    def check(self) -> None:
        """Assert the invariants."""
        for guest in self.sessions.values():
            guest.check()
            assert guest.is_guest
            assert guest in self.unanswered or not guest.out
        assert all(guest in self.sessions.values() for guest in self.unanswered)

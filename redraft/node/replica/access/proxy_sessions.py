"""Sessions in which a shard's leader executes the commands that other nodes forward for their clients."""

from __future__ import annotations

from redraft.acl.user import DEFAULT_USER
from redraft.commands.table import TABLE
from redraft.error_codes import TOO_LARGE_TO_FORWARD
from redraft.errors import CommandError
from redraft.ids import GroupId, NodeId
from redraft.levels import EXACTLY_ONCE
from redraft.node.base.events import Event
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections
from redraft.node.peers.inbound import MAX_FRAME_BYTES
from redraft.node.sessions.blocked import WaitKind
from redraft.node.sessions.internal_sessions import new_internal_session
from redraft.node.sessions.origin import Origin, SessionKind
from redraft.node.sessions.recording import Recording
from redraft.node.sessions.session import Session
from redraft.node.sessions.unknown_outcome import may_contain_lost_leader
from redraft.node.transport.outbox import Answer, AnswerKind, Request, refusal
from redraft.resp.encoder import encode, encode_all
from redraft.resp.parser import Limits, RequestParser
from redraft.shard.entry import pack_all
from redraft.shard.mixed import Mixed

MAX_ANSWER_BYTES = 1 << 30
"""The limit for the replies to one request, since they travel in one frame."""
NO_LIMITS = Limits(max_bulk_bytes=MAX_FRAME_BYTES, query_buffer_limit=MAX_FRAME_BYTES)
"""Limits are checked by the node that has the client: this node's settings may differ."""
_COMPLETE = AnswerKind.COMPLETE


def _errors(request: Request, text: str) -> bytes:
    """The same error for each call of a request."""
    if request.has_multi:
        mixed = Mixed([*map(TABLE.lookup_forwarded, RequestParser(NO_LIMITS).feed(request.commands))])
        return encode_all(mixed.refusals(CommandError(text)), request.protocol)
    count = 1 if request.transaction else len(RequestParser(NO_LIMITS).feed(request.commands))
    return encode(CommandError(text), request.protocol) * count


class ProxySessions:
    """The proxy sessions of one shard, and the request that each has yet to answer."""

    def __init__(self, node: NodeConnections[ShardState], state: ShardState) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._registry = node.registry
        self._peers = node.peers
        self.sessions: dict[tuple[NodeId, int], Session] = {}
        self.unanswered: dict[Session, tuple[NodeId, Request]] = {}
        """Proxy sessions with an outstanding request."""
        self._spanning: dict[Session, dict[bytes, list[int]]] = {}
        self.abandoned: Event[[Session]] = Event()
        """A proxy was closed before it answered a recorded request."""

    def report_spanning(self, session: Session, scripts: dict[bytes, list[int]]) -> None:
        """If a session is a proxy, name these scripts in its response (`Answer.spanning_scripts`)."""
        if session in self.unanswered:
            self._spanning.setdefault(session, {}).update(scripts)

    def __len__(self) -> int:
        return len(self.sessions)

    def open(self, sender: NodeId, number: int) -> Session:
        proxy = self.sessions.get((sender, number))
        if proxy is None:
            origin = Origin(sender, number, DEFAULT_USER)  # until a request names another user
            proxy = new_internal_session(self._registry, SessionKind.PROXY, origin, self._node.steady_ms, NO_LIMITS)
            proxy.shard_index = self._state.shard_index
            self.sessions[sender, number] = proxy
            self._registry.proxies[proxy] = self._send_answer
        return proxy

    def refuse(self, proxy: Session, began_ms: int = 0) -> bool:
        """Refuse a request that has had no effect, so that its sender retries. Returns False unless the session is a
        proxy with an outstanding request. `began_ms` is the start of its wait, if it had blocked."""
        if proxy not in self.unanswered:
            return False
        sender, request = self.unanswered[proxy]
        self._peers.send_answer(sender, refusal(request, began_ms))
        if proxy.blocked is not None and proxy.blocked.kind is WaitKind.KEYS:
            self._registry.release(proxy)  # that wait has ended; closing cancels any other, so that nothing runs later
        proxy.watch.on_observer_lost()
        records = proxy.watch.portable_records()
        is_dirty = proxy.watch.is_dirty
        self.close(sender, request.session)
        if (records or is_dirty) and self._shard.raft.leader is not None:  # the sender may still rely on the watches
            watch = self.open(sender, request.session).watch
            watch.add_records(records)
            watch.is_dirty = is_dirty
        return True

    def fail(self, proxy: Session, text: str) -> None:
        """Answer all calls of a proxy's request with an error, whichever have run, and close the proxy."""
        if proxy in self.unanswered:
            sender, request = self.unanswered[proxy]
            self._peers.send_answer(sender, self._answer(proxy, request, _errors(request, text), _COMPLETE))
            self.close(sender, request.session)

    def close(self, sender: NodeId, number: int) -> None:
        """Close the proxy for a remote session."""
        proxy = self.sessions.pop((sender, number), None)
        if proxy is not None:
            del self._registry.proxies[proxy]
            self._registry.holding_replies.discard(proxy)
            self.unanswered.pop(proxy, None)
            self._spanning.pop(proxy, None)
            self._registry.close(proxy)
            if proxy.forwarding.recording is not None:
                self.abandoned.emit(proxy)

    def _send_answer(self, proxy: Session) -> None:
        """Send a proxy session's replies if its request is complete."""
        if proxy in self.unanswered and proxy.is_done():
            recording = proxy.forwarding.recording
            proxy.forwarding.recording = None
            if recording is not None and recording.is_cut_short and not (proxy.out or recording.must_coordinate):
                self.refuse(proxy)
                return
            sender, request = self.unanswered.pop(proxy)
            size = sum(map(len, proxy.out))
            data = b"".join(proxy.out) if size <= MAX_ANSWER_BYTES else _errors(request, TOO_LARGE_TO_FORWARD)
            proxy.out.clear()
            kind = _COMPLETE if recording is None else self._kind(recording, request, data)
            self._peers.send_answer(sender, self._answer(proxy, request, data, kind))
            if self._shard.raft.leader is None:
                # Otherwise its watches would appear valid when this node becomes leader again.
                self.close(sender, request.session)
        elif proxy.out or proxy.segments:
            self._registry.holding_replies.add(proxy)

    def _kind(self, recording: Recording, request: Request, data: bytes) -> AnswerKind:
        raft = self._shard.raft
        is_deposed = raft.leader is None or raft.term != request.term or self._node.shutdown_requested is not None
        if is_deposed and may_contain_lost_leader(data):
            return AnswerKind.IN_DOUBT
        if recording.is_cut_short:
            return AnswerKind.COORDINATE if recording.must_coordinate else AnswerKind.PARTIAL
        return _COMPLETE

    def report_blocked(self, session: Session, argv: list[bytes]) -> None:
        """If a session is a proxy, tell its sender how to retry its blocking read without missing an entry."""
        sender, request = self.unanswered.get(session, (None, None))
        if sender is not None and request is not None and request.level >= EXACTLY_ONCE:
            call = pack_all([argv])
            answer = Answer(request.session, request.number, call, group=request.group, kind=AnswerKind.BLOCKED)
            self._peers.send_answer(sender, answer)

    def _answer(self, proxy: Session, request: Request, data: bytes, kind: AnswerKind) -> Answer:
        """Build the reply to an executed request. A write that followed its key to another shard also advances this
        shard's write index past the seal: a node that has not applied the seal would read the old copy."""
        written = proxy.written
        group = request.group
        elsewhere: tuple[tuple[GroupId, int], ...] = ()
        if len(written) > 1:
            elsewhere = tuple((other, written.pop(other)) for other in sorted(written) if other != group)
            proxy.note_written(group, self._shard.applied.index)
        spanning = self._spanning.pop(proxy, None)
        if records := (*proxy.watch.unreported,):
            proxy.watch.unreported.clear()
        return Answer(
            request.session, request.number, data, False, written[group], group, elsewhere, spanning, 0, kind, records
        )

    def check(self) -> None:
        """Assert the invariants."""
        for proxy in self.sessions.values():
            proxy.check()
            assert proxy.kind is SessionKind.PROXY
            assert proxy in self.unanswered or not proxy.out
        assert all(proxy in self.sessions.values() for proxy in self.unanswered)

"""Inbound links, which receive frames and keepalives from authenticated peers (see `handshake`)."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable

from msgspec import structs

from redraft.ids import NodeId
from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import Session
from redraft.node.transport.framing import FrameDecoder, FrameError
from redraft.node.transport.keepalive import MAX_KEEPALIVE_BYTES, Keepalive, KeepaliveError, decode_keepalive
from redraft.node.transport.link_state import Link
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Frame, decode_frame, encode_frame

log = logging.getLogger("redraft.node")

MAX_FRAME_BYTES = 3 << 30
"""One entry, and one request or answer, may each be as large as a client's largest command; all else is small."""
MAX_DEFERRED_BYTES = 64 << 20
"""The limit for the frames of one link that wait for a script to end. Beyond it they are lost, and the link is cut."""
DEFERRED_OVERHEAD_BYTES = 64
FRESH_NS = 1_500_000_000
"""How long a node counts as alive after it has proved to be."""


class IncomingLink:
    """Receives frames from an authenticated peer."""

    def __init__(
        self,
        inbound: InboundLinks,
        liveness: Liveness,
        now: int,
        peer: NodeId,
        run_id: str = "",
        at: int = 0,
        at_ns: int = 0,
    ) -> None:
        """`at` and `at_ns` are the tick and monotonic time at which the peer was last known to be alive."""
        self._inbound = inbound
        self._liveness = liveness
        self.peer = peer
        self.run_id = run_id
        """The id of the peer's process; empty for older versions."""
        self.since = self.silent_from = now
        """The tick (see `fencing`) in which the link opened, and the tick from which silence is measured: that of its
        admission, latest pong or latest keepalive grace period."""
        self.alive_at, self.alive_ns = at, at_ns
        """The latest tick and monotonic time at which the peer has proved to be alive (`fencing`)."""
        self.ping = 0
        """The last ping received."""
        self._closed = False
        self._frames = FrameDecoder(MAX_FRAME_BYTES, decode_frame)
        self._deferred: deque[bytes] = deque()
        """Encoded frames that arrived during a script."""
        self._deferred_bytes = 0
        self._is_corrupt = False
        self._error: str | None = None
        """Why the link must be cut once the script has ended."""
        self._is_drained = False

    def is_fresh(self, now_ns: int) -> bool:
        """Whether the peer recently proved to be alive, which bounds the age of the data arriving now."""
        return now_ns - self.alive_ns < FRESH_NS

    def receive(self, data: bytes) -> None:
        """Process received bytes. Raises FrameError."""
        if self._closed:
            return  # replaced by a newer link
        if self._deferred_bytes or self._error:
            self._receive_deferred(data)
            data = b""
        for frame in self._frames.feed(data):
            self._inbound.frame_received.emit(self.peer, frame)
        if self._frames.partial_frame:
            self._liveness.on_bytes(self.peer)
            self._inbound.bytes_received.emit(self.peer)
            self._is_drained = False
        elif not self._is_drained:
            self._is_drained = True
            self._liveness.on_drained(self.peer)

    def intercept(self, data: bytes, handle: Callable[[Frame], Frame]) -> None:
        """Take bytes while a script blocks the node. `handle` returns the part of each frame that must wait for the
        next `receive`."""
        if self._closed or self._is_corrupt:
            return
        try:
            for frame in map(handle, self._frames.feed(data)):
                if self._error is None and frame != Frame(table_version=frame.table_version):
                    self._defer(frame)
        except FrameError as error:
            self._error = str(error)
            self._is_corrupt = True

    def _defer(self, frame: Frame) -> None:
        self._deferred.append(encode_frame(frame))
        self._deferred_bytes += len(self._deferred[-1]) + DEFERRED_OVERHEAD_BYTES
        if self._deferred_bytes > MAX_DEFERRED_BYTES:
            self._deferred.clear()
            self._error = "too much data arrived while a script was running"

    def _receive_deferred(self, data: bytes) -> None:
        """Process the deferred frames, and then `data`. Any of them may start a script that defers further ones."""
        self._deferred.extend(map(encode_frame, self._frames.feed(data)))
        self._deferred_bytes = 0
        while self._deferred and self._error is None:
            self._inbound.frame_received.emit(self.peer, decode_frame(self._deferred.popleft()))
        if self._error is not None:
            raise FrameError(self._error)

    def close(self) -> None:
        """Handle the end of the connection, which also closes the peer's proxy sessions."""
        self._closed = True
        self._inbound.on_lost(self)


def _decode_keepalive(data: memoryview) -> Keepalive:
    try:
        return decode_keepalive(data)
    except KeepaliveError as error:
        raise FrameError(str(error)) from error


class KeepaliveLink:
    """Receives keepalives from an authenticated peer."""

    def __init__(self, inbound: InboundLinks, liveness: Liveness, peer: NodeId) -> None:
        self._inbound = inbound
        self._liveness = liveness
        self.peer = peer
        self._frames = FrameDecoder(MAX_KEEPALIVE_BYTES, _decode_keepalive)

    def receive(self, data: bytes) -> None:
        """Process received bytes. Raises FrameError."""
        keepalives = self._frames.feed(data)
        # Process only the newest leader views of a read, because a thousand of them take 2 ms.
        newest = next((keepalive for keepalive in reversed(keepalives) if keepalive.leader_views), None)
        for keepalive in keepalives:
            self._liveness.on_keepalive(
                self.peer, keepalive if keepalive is newest else structs.replace(keepalive, leader_views=[])
            )

    def close(self) -> None:
        """Handle the end of the connection."""
        self._inbound.on_keepalive_lost(self)


class InboundLinks:
    """The accepted links from other nodes: at most one for frames and one for keepalives from each."""

    def __init__(self, node: NodeState[ShardState], registry: SessionRegistry) -> None:
        self._node = node
        self._registry = registry
        self._sessions: dict[NodeId, Session] = {}
        """The session of each node's newest link."""
        self._links: dict[NodeId, IncomingLink] = {}
        """Each node's newest link."""
        self._keepalives: dict[NodeId, Session] = {}
        """The session of each peer's keepalive connection."""
        self.silent: set[NodeId] = set()
        """Peers that are connected but have stopped answering pings."""
        self.opened: Event[[NodeId]] = Event()
        """A peer's link was accepted."""
        self.lost: Event[[NodeId]] = Event()
        """A peer's link was closed."""
        self.frame_received: Event[[NodeId, Frame]] = Event()
        """A complete frame arrived."""
        self.bytes_received: Event[[NodeId]] = Event()
        """Part of a frame arrived."""
        self.accepted: Event[[]] = Event()
        """A connection became a peer link or a keepalive connection."""

    def accept(self, session: Session, link: IncomingLink) -> None:
        """Register an authenticated peer link, closing any earlier one from that peer."""
        self.cut([link.peer])
        self.accepted.emit()
        self.opened.emit(link.peer)
        session.link = link
        self._links[link.peer] = link
        self._sessions[link.peer] = session
        log.debug("node %d has a link to here", link.peer)

    def accept_keepalive(self, session: Session, link: KeepaliveLink) -> None:
        """Register a peer's keepalive connection, closing any earlier one."""
        self.accepted.emit()
        earlier = self._keepalives.get(link.peer)
        if earlier is not None:
            earlier.killed = True
            self._registry.outgoing[earlier] = None
        session.link = link
        self._keepalives[link.peer] = session

    def keepalive_peers(self) -> list[NodeId]:
        """Return the peers with an inbound keepalive connection."""
        return list(self._keepalives)

    def linked_sessions(self) -> list[Session]:
        """Return the sessions of all inbound links and keepalive connections."""
        return [*self._sessions.values(), *self._keepalives.values()]

    def linked_from(self) -> list[NodeId]:
        """Return the peers with an inbound link."""
        return list(self._sessions)

    def linked_since_ms(self) -> dict[NodeId, int]:
        """Return the monotonic time at which each inbound link was opened."""
        return {peer: session.details.connected_ms for peer, session in self._sessions.items()}

    def host_of(self, peer: NodeId) -> str:
        """Return the host from which a peer's link comes; empty if there is none."""
        return self._sessions[peer].host.strip("[]") if peer in self._sessions else ""

    def link_of(self, peer: NodeId) -> IncomingLink | None:
        """Return a peer's inbound link, if any."""
        return self._links.get(peer)

    def cut(self, peers: list[NodeId]) -> None:
        """Close the inbound links from `peers`."""
        for peer in peers:
            session = self._sessions.get(peer)
            if session is not None and session.link is not None:
                session.link.close()
                session.killed = True
                self._registry.outgoing[session] = None

    def on_keepalive_lost(self, link: KeepaliveLink) -> None:
        """Remove a closed keepalive connection; the peer's silence is no longer tolerated."""
        session = self._keepalives.get(link.peer)
        if session is not None and session.link is link:
            del self._keepalives[link.peer]

    def on_lost(self, link: IncomingLink) -> None:
        """Handle the closing of an inbound link."""
        session = self._sessions.get(link.peer)
        if session is not None and session.link is link:
            del self._sessions[link.peer]
            del self._links[link.peer]
            self.lost.emit(link.peer)

    def receive(self, session: Session, link: Link, data: bytes) -> None:
        """Process bytes from a link. A malformed frame is logged and closes the link."""
        try:
            link.receive(data)
        except FrameError as error:
            self._node.log_throttle.warning(log, link.peer, "closing the link from node %d: %s", link.peer, error)
            session.killed = True
            self._registry.outgoing[session] = None

"""What other nodes say, once they have proved who they are (`peer_greeting`): their frames, and their pulses."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable

from msgspec import structs

from redraft.ids import NodeId
from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import Session
from redraft.node.transport.framing import FrameError, Frames
from redraft.node.transport.keepalive import MOST_PULSE_BYTES, Pulse, PulseError, decode_pulse
from redraft.node.transport.link_state import Link
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.outbox import Frame, decode_frame, encode_frame

log = logging.getLogger("redraft.node")

MOST_FRAME_BYTES = 3 << 30
"""One entry, and one request or answer, may each be as large as a client's largest command; all else is small."""
MAX_DEFERRED_BYTES = 64 << 20
"""The limit for the frames of one link that wait for a script to end. Beyond it they are lost, and the link is cut."""
DEFERRED_OVERHEAD_BYTES = 64
FRESH_NS = 1_500_000_000
"""How long a node counts as alive after it has proved to be."""


class IncomingLink:
    """What another node says, once it has proved who it is."""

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
        """`at`, `at_ns`: when the other node is known to have been there."""
        self._inbound = inbound
        self._liveness = liveness
        self.peer = peer
        self.run_id = run_id
        """The name of the other node's process; empty for an older version."""
        self.since = self.silent_from = now
        """The tick (see `door`) in which the link began, and the tick from which silence counts: when it was admitted,
        brought a new echo, or was excused by a pulse."""
        self.alive_at, self.alive_ns = at, at_ns
        """When the other node is known to have been there, as far as it has proved that (`door`)."""
        self.beat = 0
        """The last beat that came."""
        self._closed = False
        self._frames = Frames(MOST_FRAME_BYTES, decode_frame)
        self._deferred: deque[bytes] = deque()
        """Encoded frames that arrived during a script."""
        self._deferred_bytes = 0
        self._is_corrupt = False
        self._error: FrameError | None = None
        """Why the link must be cut once the script has ended."""

    def is_fresh(self, now_ns: int) -> bool:
        """Whether the other node was there a moment ago: what comes now is no older than that."""
        return now_ns - self.alive_ns < FRESH_NS

    def receive(self, data: bytes) -> None:
        """Bytes have come. Raises FrameError."""
        if self._closed:
            return  # another link has taken its place
        if self._deferred_bytes or self._error:
            self._receive_deferred(data)
            data = b""
        for frame in self._frames.feed(data):
            self._inbound.frame_received.emit(self.peer, frame)
        if self._frames.has_part:
            self._liveness.on_bytes(self.peer)
            self._inbound.bytes_received.emit(self.peer)
        else:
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
            self._error, self._is_corrupt = error, True

    def _defer(self, frame: Frame) -> None:
        self._deferred.append(encode_frame(frame))
        self._deferred_bytes += len(self._deferred[-1]) + DEFERRED_OVERHEAD_BYTES
        if self._deferred_bytes > MAX_DEFERRED_BYTES:
            self._deferred.clear()
            self._error = FrameError("too much data arrived while a script was running")

    def _receive_deferred(self, data: bytes) -> None:
        """Process the deferred frames, and then `data`. Any of them may start a script that defers further ones."""
        self._deferred.extend(map(encode_frame, self._frames.feed(data)))
        self._deferred_bytes = 0
        while self._deferred and self._error is None:
            self._inbound.frame_received.emit(self.peer, decode_frame(self._deferred.popleft()))
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        """The connection has ended, and with it the sessions that the other node has here."""
        self._closed = True
        self._inbound.on_lost(self)


def _pulse(data: memoryview) -> Pulse:
    try:
        return decode_pulse(data)
    except PulseError as error:
        raise FrameError(str(error)) from error


class PulseLink:
    """Another node's pulse, once that has proved whose it is."""

    def __init__(self, inbound: InboundLinks, liveness: Liveness, peer: NodeId) -> None:
        self._inbound = inbound
        self._liveness = liveness
        self.peer = peer
        self._frames = Frames(MOST_PULSE_BYTES, _pulse)

    def receive(self, data: bytes) -> None:
        """Bytes have come. Raises FrameError."""
        pulses = self._frames.feed(data)
        # Of pulses that are read at once only the newest beliefs count: a thousand of them take 2 ms.
        newest = next((pulse for pulse in reversed(pulses) if pulse.beliefs), None)
        for pulse in pulses:
            self._liveness.on_pulse(self.peer, pulse if pulse is newest else structs.replace(pulse, beliefs=[]))

    def close(self) -> None:
        """The connection has ended."""
        self._inbound.on_pulse_lost(self)


class InboundLinks:
    """The accepted links from other nodes: at most one for frames and one for keepalives from each."""

    def __init__(self, node: NodeState[ShardState], desk: Desk) -> None:
        self._node = node
        self._desk = desk
        self._sessions: dict[NodeId, Session] = {}
        """The session of each node's newest link."""
        self._links: dict[NodeId, IncomingLink] = {}
        """Each node's newest link."""
        self._pulses: dict[NodeId, Session] = {}
        """The session of each node's pulse."""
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

    def accept(self, session: Session, link: IncomingLink) -> None:
        """Another node has proved who it is: frames come from now on. An earlier link of it is of no use any more."""
        self.cut([link.peer])
        self.opened.emit(link.peer)
        session.link = self._links[link.peer] = link
        self._sessions[link.peer] = session
        log.debug("node %d has a link to here", link.peer)

    def accept_pulse(self, session: Session, link: PulseLink) -> None:
        """Another node's pulse comes from now on, and from no earlier connection."""
        earlier = self._pulses.get(link.peer)
        if earlier is not None:
            earlier.killed = True
            self._desk.outgoing[earlier] = None
        session.link = link
        self._pulses[link.peer] = session

    def pulses_from(self) -> list[NodeId]:
        """The nodes whose pulse has a connection to here."""
        return list(self._pulses)

    def linked_sessions(self) -> list[Session]:
        """The sessions of all links and pulses."""
        return [*self._sessions.values(), *self._pulses.values()]

    def linked_from(self) -> list[NodeId]:
        """The nodes that have a link to here."""
        return list(self._sessions)

    def linked_since_ms(self) -> dict[NodeId, int]:
        """When each node's link to here was opened, on the monotonic clock."""
        return {peer: session.connected_ms for peer, session in self._sessions.items()}

    def link_of(self, peer: NodeId) -> IncomingLink | None:
        """The link of a node to here, if it has one."""
        return self._links.get(peer)

    def cut(self, peers: list[NodeId]) -> None:
        """End the links from some nodes."""
        for peer in peers:
            session = self._sessions.get(peer)
            if session is not None and session.link is not None:
                session.link.close()
                session.killed = True
                self._desk.outgoing[session] = None

    def on_pulse_lost(self, link: PulseLink) -> None:
        """A node's pulse has stopped: its silence counts from now on."""
        session = self._pulses.get(link.peer)
        if session is not None and session.link is link:
            del self._pulses[link.peer]

    def on_lost(self, link: IncomingLink) -> None:
        """No more comes over a link."""
        session = self._sessions.get(link.peer)
        if session is not None and session.link is link:
            del self._sessions[link.peer]
            del self._links[link.peer]
            self.lost.emit(link.peer)

    def receive(self, session: Session, link: Link, data: bytes) -> None:
        """Take bytes from a link. A link that sends a malformed frame is cut, and that is logged."""
        try:
            link.receive(data)
        except FrameError as error:
            self._node.often.warning(log, link.peer, "the link of node %d is cut: %s", link.peer, error)
            session.killed = True
            self._desk.outgoing[session] = None

"""What other nodes say, once they have proved who they are (`peer_greeting`): their frames, and their pulses."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from msgspec import structs

from redraft.ids import NodeId
from redraft.node.transport.framing import FrameError, Frames
from redraft.node.transport.keepalive import MOST_PULSE_BYTES, Pulse, PulseError, decode_pulse
from redraft.node.transport.outbox import Frame, decode_frame, encode_frame

if TYPE_CHECKING:
    from redraft.node.clients.session import Session
    from redraft.node.transport.liveness import Liveness

MOST_FRAME_BYTES = 3 << 30
"""One entry, and one request or answer, may each be as large as a client's largest command; all else is small."""
MAX_DEFERRED_BYTES = 64 << 20
"""The limit for the frames of one link that wait for a script to end. Beyond it they are lost, and the link is cut."""
DEFERRED_OVERHEAD_BYTES = 64
FRESH_NS = 1_500_000_000
"""How long a node counts as alive after it has proved to be."""


class Ticks(Protocol):
    """What this module needs from the door."""

    now: int


class Receiver(Protocol):
    """Owns the links and pulses from other nodes, and handles what arrives on them."""

    def accept(self, session: Session, link: IncomingLink) -> None: ...

    def accept_pulse(self, session: Session, link: PulseLink) -> None: ...

    def link_of(self, peer: NodeId) -> IncomingLink | None: ...

    def linked_from(self) -> list[NodeId]: ...

    def cut(self, peers: list[NodeId]) -> None: ...

    def receive_frame(self, sender: NodeId, frame: Frame) -> None: ...

    def on_lost(self, link: IncomingLink) -> None: ...

    def on_pulse_lost(self, link: PulseLink) -> None: ...


class Listens(Protocol):
    """Notices which nodes fall silent."""

    def on_bytes(self, peer: NodeId) -> None: ...


class Host(Protocol):
    """What this module needs from the node."""

    liveness: Liveness

    @property
    def door(self) -> Ticks: ...

    @property
    def incoming(self) -> Receiver: ...

    @property
    def resting(self) -> Listens: ...


class IncomingLink:
    """What another node says, once it has proved who it is."""

    def __init__(self, node: Host, peer: NodeId, run_id: str = "", at: int = 0, at_ns: int = 0) -> None:
        """`at`, `at_ns`: when the other node is known to have been there."""
        self._node = node
        self.peer = peer
        self.run_id = run_id
        """The name of the other node's process; empty for an older version."""
        self.since = self.silent_from = node.door.now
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
            self._node.incoming.receive_frame(self.peer, frame)
        if self._frames.has_part:
            self._node.liveness.on_bytes(self.peer)
            self._node.resting.on_bytes(self.peer)
        else:
            self._node.liveness.on_drained(self.peer)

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
            self._node.incoming.receive_frame(self.peer, decode_frame(self._deferred.popleft()))
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        """The connection has ended, and with it the sessions that the other node has here."""
        self._closed = True
        self._node.incoming.on_lost(self)


def _pulse(data: memoryview) -> Pulse:
    try:
        return decode_pulse(data)
    except PulseError as error:
        raise FrameError(str(error)) from error


class PulseLink:
    """Another node's pulse, once that has proved whose it is."""

    def __init__(self, node: Host, peer: NodeId) -> None:
        self._node = node
        self.peer = peer
        self._frames = Frames(MOST_PULSE_BYTES, _pulse)

    def receive(self, data: bytes) -> None:
        """Bytes have come. Raises FrameError."""
        pulses = self._frames.feed(data)
        # Of pulses that are read at once only the newest beliefs count: a thousand of them take 2 ms.
        newest = next((pulse for pulse in reversed(pulses) if pulse.beliefs), None)
        for pulse in pulses:
            self._node.liveness.on_pulse(self.peer, pulse if pulse is newest else structs.replace(pulse, beliefs=[]))

    def close(self) -> None:
        """The connection has ended."""
        self._node.incoming.on_pulse_lost(self)

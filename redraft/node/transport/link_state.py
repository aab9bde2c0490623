"""The state of a session opened by a peer: its hello, then the link that consumes its input (see `handshake`)."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from redraft.ids import NodeId


class Hello(NamedTuple):
    """The first handshake message of a dialing node."""

    sender: NodeId
    to: NodeId
    nonces: bytes
    """The nonces of both sides."""
    introduction: bytes | None = None
    """The encoded introduction; None if the peer's version does not support it."""
    at: int = 0
    at_ns: int = 0
    """When the hello was answered, in ticks (see `fencing`) and in monotonic time. A proof shows that its sender was
    alive after that."""


class Link(Protocol):
    """Consumes the input of an authenticated peer connection."""

    peer: NodeId

    def receive(self, data: bytes) -> None:
        """Process received bytes. Raises FrameError."""

    def close(self) -> None:
        """Handle the end of the connection."""

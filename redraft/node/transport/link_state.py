"""The state of a session whose client is another node: its greeting, and the link that takes its bytes afterwards (see
`peer_greeting`)."""

from __future__ import annotations

from typing import NamedTuple, Protocol

from redraft.ids import NodeId


class Hello(NamedTuple):
    """The greeting of a node that has dialled this one."""

    sender: NodeId
    to: NodeId
    nonces: bytes
    """The nonces of both sides."""
    introduction: bytes | None = None
    """The introduction, encoded; None from a version that knows none."""
    at: int = 0
    at_ns: int = 0
    """When the greeting was answered, in ticks (see `door`) and in monotonic time. A proof shows that its sender was
    alive after that."""


class Link(Protocol):
    """What takes the bytes that another node sends."""

    peer: NodeId

    def receive(self, data: bytes) -> None:
        """Bytes have come. Raises FrameError."""

    def close(self) -> None:
        """The connection has ended."""

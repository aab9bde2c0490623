"""What nodes tell each other of slow commands (see `slow_elsewhere`)."""

from __future__ import annotations

import msgspec

NOT_SHOWN = -1


class SlowFrom(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Commands of the sender's clients are slow from so many microseconds on; negative: never."""

    slower_than_us: int


class SlowCommand(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A command that the receiver has passed on was slow at the sender."""

    session: int
    """The session for which the receiver forwarded the command."""
    words: list[bytes]
    """As SLOWLOG shows them."""
    duration_us: int
    number: int
    """The entry in the sender's SLOWLOG, or `NOT_SHOWN`."""


class SlowClient(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The client that sent the command of an entry in the receiver's SLOWLOG."""

    number: int
    address: bytes
    name: bytes


SlowWord = SlowFrom | SlowCommand | SlowClient

"""Peer messages about slow forwarded commands (see `remote_slowlog`)."""

from __future__ import annotations

import msgspec

NOT_LOGGED = -1


class SlowThreshold(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """The sender's SLOWLOG threshold in microseconds; negative if disabled."""

    slower_than_us: int


class SlowCommand(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Reports that a command forwarded by the receiver was slow on the sender."""

    session: int
    """The session for which the receiver forwarded the command."""
    words: list[bytes]
    """The command's arguments, truncated as in SLOWLOG."""
    duration_us: int
    number: int
    """The entry in the sender's SLOWLOG, or `NOT_LOGGED`."""


class SlowClient(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The client that sent the command of an entry in the receiver's SLOWLOG."""

    number: int
    address: bytes
    name: bytes


SlowlogMessage = SlowThreshold | SlowCommand | SlowClient

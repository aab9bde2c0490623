"""What one session listens to (see `channels`)."""

from __future__ import annotations


class ChannelKind:
    """A kind of channels, and the words in which its subscribers are told of them."""

    __slots__ = ("message", "subscribed", "unsubscribed")

    def __init__(self, letter: bytes) -> None:
        self.subscribed = letter + b"subscribe"
        self.unsubscribed = letter + b"unsubscribe"
        self.message = letter + b"message"


NAMED = ChannelKind(b"")
PATTERN = ChannelKind(b"p")
SHARD = ChannelKind(b"s")
KINDS = (NAMED, PATTERN, SHARD)


class Subscriptions:
    """What one session listens to, in the order in which it asked for it."""

    __slots__ = ("by_kind",)

    def __init__(self) -> None:
        self.by_kind: dict[ChannelKind, dict[bytes, None]] = {kind: {} for kind in KINDS}

    def __bool__(self) -> bool:
        return any(self.by_kind.values())

    def count(self, kind: ChannelKind) -> int:
        """How many there are of a kind."""
        return len(self.by_kind[kind])

    def told(self, kind: ChannelKind) -> int:
        """The number that a client is told: names and patterns are counted together, shard channels apart."""
        return self.count(SHARD) if kind is SHARD else self.count(NAMED) + self.count(PATTERN)

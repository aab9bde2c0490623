"""Cold values that cannot be read.

A value is *lost* if its record is corrupt and no other replica has it. Its key, type and deadline remain, and commands
that need the value fail until the key is overwritten or deleted. The next image has a *loss record* for it, so they
fail in the same way during a replay, in a restored backup and on a replica that joins later.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from redraft.error_codes import REPLICA_CORRUPT, VALUE_LOST
from redraft.keyspace.cold.marker import Cold, cold_marker
from redraft.values import codec
from redraft.values.field_times import TtlSummary

SHOWN_KEY_BYTES = 128
_FIELD_TTLS = struct.Struct("<qqI?")
"""The `TtlSummary` of a lost hash. It follows the type and a space."""


def loss_record(marker: Cold) -> bytes:
    """The image record of a lost value, without a deadline."""
    field_ttls = b"" if marker.field_ttls is None else b" " + _FIELD_TTLS.pack(*marker.field_ttls)
    return bytes((codec.TAG_LOST,)) + marker.type_name + field_ttls


def is_loss_record(record: bytes) -> bool:
    """Whether an image record stands for a lost value."""
    return bool(record) and record[0] & codec.TYPE_MASK == codec.TAG_LOST


def lost_marker(record: bytes) -> Cold:
    """The marker for a loss record."""
    type_name, _, field_ttls = codec.with_deadline(record, None)[1:].partition(b" ")
    has_ttls = len(field_ttls) == _FIELD_TTLS.size
    return cold_marker(type_name, 0, TtlSummary(*_FIELD_TTLS.unpack(field_ttls)) if has_ttls else None)


def loss_message(key: bytes) -> str:
    """Describe the loss of a key's value and the remedy."""
    return VALUE_LOST.message(key=repr(key[:SHOWN_KEY_BYTES])[1:])


RETRY = f"TRYAGAIN {REPLICA_CORRUPT.message()}"


class ReadFailures:
    """The failed cold reads of one replica. Keys are (generation, key)."""

    __slots__ = ("handler", "lost", "readable", "recorded")

    def __init__(self) -> None:
        self.handler: Callable[[int, bytes, str], bool] = lambda *_: False
        """Takes the arguments of `report`. Returns whether the value is lost, or raises to abort an entry."""
        self.lost: set[tuple[int, bytes]] = set()
        """Lost values that have no loss record yet. They are not read again, in case the fault is intermittent."""
        self.recorded: set[tuple[int, bytes]] = set()
        """Those for which the running flush has written one."""
        self.readable: list[tuple[int, bytes]] | None = None
        """While a corrupt image is being rebuilt, the values that were just read from it during this attempt."""

    def report(self, generation: int, key: bytes, reason: str) -> bool:
        """Report a failed read, and return whether the value is lost."""
        if is_lost := self.handler(generation, key, reason):
            self.lost.add((generation, key))
        return is_lost

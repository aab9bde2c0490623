"""Flushing a shard at an exact log index, so that the images of several shards form a cut (`transactions.cut`).

A reserved flusher starts no flush of its own. When it learns the index, it freezes the dirty keys at that entry, which
takes constant time, and writes them when its turn in the flush queue comes. The image then stays at that index until
the reservation ends.

This is best effort: a repair, a snapshot or a shutdown overrides it. Whoever uses the image must check its index.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from redraft.keyspace.flush import RecordWriter


@dataclass(slots=True)
class FlushReservation:
    """A claim on a shard's next flush."""

    token: bytes
    index: int = 0
    """The entry at which to flush; 0 until it is known."""


class DeferredWriter(RecordWriter):
    """Lets a flush begin before its file is opened. `target` must be set before the first record."""

    target: RecordWriter

    def put(self, key: bytes, value: bytes) -> None:
        self.target.put(key, value)

    def put_all(self, keys: list[bytes], values: list[bytes]) -> None:
        self.target.put_all(keys, values)

    def put_pieces(self, key: bytes, pieces: Iterable[bytes]) -> Iterator[None]:
        return self.target.put_pieces(key, pieces)

    def delete(self, key: bytes) -> None:
        self.target.delete(key)

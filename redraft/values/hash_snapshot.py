"""A copy-on-write snapshot of a hash with field TTLs.

Active expiry keeps such a hash dirty, so flushes coincide with a mass expiry. Copying a million fields at once would
stall clients for tens of milliseconds. The snapshot reads the live lists instead, and copies a slice before it changes.
"""

from __future__ import annotations

from collections.abc import Iterator

from redraft.values import codec, slices
from redraft.values.slices import SLICE_MEMBERS


class HashSnapshot:
    """Implements `Frozen`. The hash must call `preserve` before it overwrites or removes an item."""

    __slots__ = ("__weakref__", "_count", "_encoded", "_fields", "_saved", "_times", "_values")

    def __init__(self, fields: list[bytes], values: list[bytes], encoded_times: bytes) -> None:
        self._fields, self._values, self._times = fields, values, encoded_times
        self._count = len(fields)
        self._encoded = 0
        """The positions below this are no longer needed."""
        self._saved: dict[int, list[bytes]] = {}
        """The original items of each changed slice, by its first position."""

    def preserve(self, first: int, end: int) -> None:
        """Save the slices with the positions [`first`, `end`), if they are still needed."""
        for start in range(max(self._encoded, first - first % SLICE_MEMBERS), min(end, self._count), SLICE_MEMBERS):
            if start not in self._saved:
                self._saved[start] = self._items(start)

    def _items(self, start: int) -> list[bytes]:
        end = min(start + SLICE_MEMBERS, self._count)
        items = [b""] * (2 * (end - start))
        items[::2], items[1::2] = self._fields[start:end], self._values[start:end]
        return items

    def pieces(self) -> Iterator[bytes]:
        """Encode the payload incrementally. Call only once."""
        yield slices.header(self._count)
        for start in range(0, self._count, SLICE_MEMBERS):
            items = self._saved.pop(start, None) or self._items(start)
            self._encoded = start + SLICE_MEMBERS
            yield from slices.slices(items, sum(map(len, items)))
        yield from codec.record_pieces(self._times)

"""The scan index: a database's keys in the order that SCAN returns them.

A stateless cursor must identify a point in an order that is stable under writes, and must fit in 64 bits although a key
can be 512 MB long. A key's *scan position* therefore depends only on its name: its slot, then its CRC-32. A scan
returns keys by position, never splits a position across calls, and uses the next position as its cursor. As a result:

* Every key that exists throughout a scan is returned.
* A scan terminates however many keys are added.
* A cursor is valid on every node, after a restart and after SWAPDB.
* The keys of a slot are contiguous.

Storing positions would cost 40 bytes per key. Instead, keys with nearby positions share a bucket, which is sorted when
a scan reaches it and stays sorted until a key is added. A database starts with one bucket, and has one per four slots
above `SINGLE_BUCKET_KEYS` keys. A bucket overfilled by a hash tag is subdivided by CRC. This costs 8 to 10 bytes per
key.

New keys arrive in batches of a thousand (`keyspace.key_order`). Bucketing costs 0.5 µs per key, mostly in cache misses,
and many databases are never scanned, so it is deferred until idle time or the first scan. That scan gets empty pages
until the backlog is cleared, and from then on new keys are bucketed immediately. Every call thus makes progress under
any write load.

A deleted key stays in its bucket until a scan reaches it, or until stale entries amount to half of the live keys. From
then on, every thousand deletions trigger a sweep of some buckets.

Invariant (`check`): each live key that was added is pending or in the bucket for its position. Buckets may also contain
deleted keys and duplicates.
"""

from __future__ import annotations

from binascii import crc_hqx
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from heapq import nlargest
from itertools import compress, repeat
from operator import add
from zlib import crc32

from redraft.ids import SLOT_COUNT
from redraft.keyspace.key_order import SMALL_RUN_KEYS
from redraft.slots import key_slot, may_have_tags

CRC_BITS = 32
POSITIONS = SLOT_COUNT << CRC_BITS
"""The exclusive upper bound of scan positions. It is below 2**53 because some clients parse cursors as doubles."""
FIRST_POSITION = 1
"""The lowest scan position. As a cursor, it starts a scan in slot order regardless of `scan-order`."""
PAGE_ALIGNMENT = 1 << 10
"""A page ends at a multiple of this, which frees the low bits of its cursor (`sharding.routing.scan_cursor`)."""
SINGLE_BUCKET_KEYS = 1024
"""A database with at most this many keys has a single bucket, which sorts in 0.5 ms."""
SLOTS_PER_BUCKET = 4
BUCKET_SHIFT = CRC_BITS + 2
"""The right shift from a scan position to its bucket number."""
MAX_BUCKET_KEYS = 4096
"""A bucket with more keys than this is subdivided. Sorting it would take 3 ms, as does subdividing it."""
PART_SHIFT = CRC_BITS - 8
PARTS = SLOTS_PER_BUCKET << 8
"""An overfull bucket is subdivided by slot and by the top 8 bits of the CRC."""
INDEXED_PER_CALL = 4096
"""The number of pending keys that one SCAN call indexes, in 2 ms."""
BATCH_KEYS = 64
"""The approximate batch size of range iteration. It is small because callers may need only the first few keys."""
DELETIONS_PER_SWEEP = 1024
SWEPT_KEYS = 4096
"""The number of keys that one sweep checks (0.5 ms), and also the number of stale entries that is always tolerated."""

_BUCKET_OF_CRC = [crc % SLOT_COUNT // SLOTS_PER_BUCKET for crc in range(1 << 16)]
"""Maps a key's CRC-16, which determines its slot, to its bucket number."""
_FIRST_POSITION_OF_CRC = list(range(0, POSITIONS, 1 << CRC_BITS)) * ((1 << 16) // SLOT_COUNT)
"""Maps a key's CRC-16 to the first scan position of its slot."""


def scan_position(key: bytes) -> int:
    """A key's scan position. Never 0, the cursor that starts and ends a scan."""
    return key_slot(key) << CRC_BITS | (crc32(key) or 1)


def positions_of(keys: list[bytes]) -> list[int]:
    """The scan position of each key. Three times as fast if none has a hash tag."""
    if may_have_tags(keys):
        return list(map(scan_position, keys))
    crcs = list(map(crc32, keys))
    if 0 in crcs:
        return list(map(scan_position, keys))
    return list(map(add, map(_FIRST_POSITION_OF_CRC.__getitem__, map(crc_hqx, keys, repeat(0))), crcs))


class ScanIndex:
    """Keys indexed by scan position.

    >>> keys = [b"%d" % number for number in range(1000)]
    >>> index = ScanIndex(lambda keys: list(keys))
    >>> index.add_all(keys)
    >>> some, cursor = index.keys_from(0, 400)
    >>> rest, end = index.keys_from(cursor, 1000)
    >>> len(some), len(rest), end, {*some, *rest} == set(keys)
    (400, 600, 0, True)
    """

    __slots__ = (
        "_buckets",
        "_deleted",
        "_entries",
        "_filter_live",
        "_ordered",
        "_ordered_positions",
        "_pending_runs",
        "_purged_at",
        "_scanned",
        "_size",
        "_sub_buckets",
        "_swept_to",
    )  # fmt: skip

    def __init__(self, held: Callable[[Iterable[bytes]], list[bytes]], size: Callable[[], int] = lambda: -1) -> None:
        """`held` filters keys down to those that exist. `size` returns the live key count, or -1 if unknown."""
        self._filter_live, self._size = held, size
        self._buckets: list[list[bytes]] = [[]]
        self._sub_buckets: dict[int, list[list[bytes]]] = {}
        """The sub-buckets of each subdivided bucket. Keys added since the subdivision are in the bucket itself."""
        self._entries = 0
        """The number of indexed and pending keys, including deleted keys and duplicates."""
        self._pending_runs: list[list[bytes]] = []
        self._scanned = False
        """Whether the index has been queried. If so, new keys are indexed immediately."""
        self._ordered: list[bytes] | None = None
        """The most recently sorted bucket."""
        self._ordered_positions: list[int] = []
        """The scan positions of `_ordered`. While the lengths match, no key was added and it is still sorted."""
        self._deleted = 0
        """The total number of deletions."""
        self._purged_at = 0
        """The value of `_deleted` when deleted keys were last purged from `_ordered`."""
        self._swept_to = 0
        """The scan position at which the next sweep starts."""

    def __len__(self) -> int:
        return self._entries

    def count_buckets(self) -> int:
        """The number of buckets and sub-buckets."""
        return len(self._buckets) + PARTS * len(self._sub_buckets)

    # Updates.

    def add_all(self, keys: list[bytes]) -> None:
        """Add new or recreated keys."""
        self._entries += len(keys)
        if self._scanned or len(keys) <= SMALL_RUN_KEYS:
            self._index(keys)
        else:
            self._pending_runs.append(keys)

    def load(self, keys: list[bytes]) -> None:
        """Fill an empty index with keys sorted by slot."""
        if len(keys) <= SINGLE_BUCKET_KEYS:
            self.add_all(keys)
            return
        self._entries = len(keys)
        self._buckets = []
        end = 0
        for number in range(SLOT_COUNT // SLOTS_PER_BUCKET):
            start = end
            end = bisect_left(keys, (number + 1) * SLOTS_PER_BUCKET, lo=start, key=key_slot)
            self._buckets.append(keys[start:end])
            if end - start > MAX_BUCKET_KEYS:
                self._divide(number)

    def index_pending(self, keys: int) -> bool:
        """Index about `keys` pending keys, at 0.5 µs each. Returns whether any were pending."""
        if not self._pending_runs:
            return False
        while self._pending_runs and keys > 0:
            run = self._pending_runs.pop()
            self._index(run)
            keys -= len(run)
        return True

    def prepare(self, keys: int) -> bool:
        """Stop deferring new keys, and index about `keys` pending ones. Returns whether more are pending."""
        self._scanned = True
        self.index_pending(keys)
        return bool(self._pending_runs)

    def discard(self, left: int, count: int = 1) -> None:
        """Record that `count` keys were deleted and `left` remain."""
        self._deleted += count
        if self._deleted % DELETIONS_PER_SWEEP < count and self._entries - left > left // 2 + SWEPT_KEYS:
            self._sweep()

    def _index(self, keys: list[bytes]) -> None:
        if len(self._buckets) > 1:
            self._distribute(keys)
            return
        only = self._buckets[0]
        only += keys
        if len(only) > SINGLE_BUCKET_KEYS:
            self._purge(only)
        if len(only) > SINGLE_BUCKET_KEYS:
            self._buckets = [[] for _ in range(SLOT_COUNT // SLOTS_PER_BUCKET)]
            self._distribute(only)

    def _distribute(self, keys: list[bytes]) -> None:
        if may_have_tags(keys):
            numbers = [key_slot(key) // SLOTS_PER_BUCKET for key in keys]
        else:
            numbers = list(map(_BUCKET_OF_CRC.__getitem__, map(crc_hqx, keys, repeat(0))))
        lists = list(map(self._buckets.__getitem__, numbers))
        deque(map(list.append, lists, keys), maxlen=0)
        if max(map(len, lists), default=0) > MAX_BUCKET_KEYS:
            # Split only the largest few, because evenly growing buckets all overflow at the same time.
            for number in nlargest(1 + len(keys) // MAX_BUCKET_KEYS, {*numbers}, lambda each: len(self._buckets[each])):
                if len(self._buckets[number]) > MAX_BUCKET_KEYS:
                    self._divide(number)

    def _divide(self, number: int) -> None:
        """Move a bucket's keys into its sub-buckets."""
        bucket = self._buckets[number]
        if not self._is_clean():
            self._purge(bucket)
        elif bucket is self._ordered:
            self._ordered = None
        parts = self._sub_buckets.get(number)
        if parts is None:
            parts = self._sub_buckets[number] = [[] for _ in range(PARTS)]
        for key, position in zip(bucket, positions_of(bucket), strict=True):
            parts[position >> PART_SHIFT & PARTS - 1].append(key)
        bucket.clear()

    def _purge(self, keys: list[bytes]) -> None:
        """Purge deleted keys and duplicates from a bucket, leaving it unsorted."""
        held = self._filter_live(dict.fromkeys(reversed(keys)))  # keep the newest object, which the database shares
        self._entries -= len(keys) - len(held)
        keys[:] = held
        if keys is self._ordered:
            self._ordered = None

    def _purge_ordered(self, keys: list[bytes]) -> None:
        """Purge deleted keys from the sorted bucket but keep it sorted: a migration deletes a few keys at a time."""
        held, self._purged_at = self._filter_live(keys), self._deleted
        if len(held) < len(keys):
            self._ordered_positions = list(compress(self._ordered_positions, map({*held}.__contains__, keys)))
            self._entries -= len(keys) - len(held)
            keys[:] = held

    def _sweep(self) -> None:
        examined = 0
        while self._pending_runs and examined < SWEPT_KEYS:
            run = self._pending_runs.pop()
            examined += len(run)
            self._purge(run)
            self._index(run)
        if examined:
            return
        for end, keys in self._buckets_from(self._swept_to):
            examined += len(keys)
            if keys:
                self._purge(keys)
            self._swept_to = end % POSITIONS
            if examined >= SWEPT_KEYS:
                return

    # Queries.

    def keys_from(self, position: int, count: int) -> tuple[list[bytes], int]:
        """Return `count` keys (at least 1) from a scan position, and the next cursor, which is 0 at the end.

        There may be extra keys up to an aligned position, and recently deleted keys. While too many keys are
        pending, the page is empty and the cursor does not advance.
        """
        if self.prepare(INDEXED_PER_CALL):
            return [], max(position, 1)
        found: list[bytes] = []
        is_clean = self._is_clean()
        for end, keys in self._buckets_from(position):
            if not keys:
                continue
            key_positions = self._in_order(keys, is_clean=is_clean)
            first = bisect_left(key_positions, position)
            last = first + count - len(found)
            if last < len(keys):
                position = (key_positions[last - 1] // PAGE_ALIGNMENT + 1) * PAGE_ALIGNMENT
                last = bisect_left(key_positions, position, lo=last)
                return found + keys[first:last], position % POSITIONS
            found += keys[first:]
            if len(found) >= count:
                return found, end % POSITIONS
        return found, 0

    def keys_between(self, first: int, end: int) -> Iterator[tuple[list[int], list[bytes]]]:
        """Yield sorted batches of (positions, keys) for the positions in [`first`, `end`). Keys that share a position
        are in the same batch. Any change invalidates the iterator."""
        self.index_pending(self._entries)
        is_clean = self._is_clean()
        for list_end, keys in self._buckets_from(first):
            if keys is self._ordered and len(keys) == len(self._ordered_positions) and self._purged_at != self._deleted:
                self._purge_ordered(keys)
            key_positions = self._in_order(keys, is_clean=is_clean) if keys else []
            start, stop = bisect_left(key_positions, first), bisect_left(key_positions, end)
            while start < stop:
                after = bisect_right(key_positions, key_positions[min(start + BATCH_KEYS, stop) - 1], start)
                yield key_positions[start:after], keys[start:after]
                start = after
            if list_end >= end:
                return

    def _buckets_from(self, position: int) -> Iterator[tuple[int, list[bytes]]]:
        """Yield (end position, bucket) in order, starting with the bucket that contains `position`."""
        if len(self._buckets) == 1:
            yield POSITIONS, self._buckets[0]
            return
        for number in range(position >> BUCKET_SHIFT, len(self._buckets)):
            if number not in self._sub_buckets:
                yield number + 1 << BUCKET_SHIFT, self._buckets[number]
                continue
            if self._buckets[number]:
                self._divide(number)
            parts = self._sub_buckets[number]
            first = position >> PART_SHIFT if position >> BUCKET_SHIFT == number else number * PARTS
            for part in range(first, (number + 1) * PARTS):
                yield part + 1 << PART_SHIFT, parts[part % PARTS]

    def _is_clean(self) -> bool:
        """Whether the index is free of deleted keys and duplicates. All live keys must have been added."""
        return self._entries == self._size()

    def _in_order(self, keys: list[bytes], *, is_clean: bool) -> list[int]:
        """Sort a bucket and return the scan positions of its keys."""
        if keys is not self._ordered or len(keys) != len(self._ordered_positions):
            if not is_clean:
                self._purge(keys)
            key_positions = positions_of(keys)
            # Positions are exact as floats, which Python compares faster than large integers.
            positions = sorted(range(len(keys)), key=list(map(float, key_positions)).__getitem__)
            keys[:] = map(keys.__getitem__, positions)
            self._ordered, self._ordered_positions = keys, list(map(key_positions.__getitem__, positions))
            self._purged_at = self._deleted
        return self._ordered_positions

    # Freeing and invariants.

    def release(self, keys: int) -> int:
        """Free about `keys` keys of a discarded index and return the count."""
        released = 0
        while released < keys and self._entries:
            self._buckets += self._pending_runs
            self._pending_runs = []
            if self._sub_buckets:
                self._buckets += self._sub_buckets.popitem()[1]
            taken = len(self._buckets.pop())
            self._entries -= taken
            released += taken + 1
        return released

    def check(self, keys: set[bytes]) -> None:
        """Assert the invariants, given the live keys that were added; O(n)."""
        found = {key for run in self._pending_runs for key in run}
        entries = sum(map(len, self._pending_runs))
        for number, each in enumerate(self._buckets):
            entries += len(each)
            found.update(each)
            assert len(self._buckets) == 1 or all(scan_position(key) >> BUCKET_SHIFT == number for key in each)
        for number, parts in self._sub_buckets.items():
            for part, each in enumerate(parts, number * PARTS):
                entries += len(each)
                found.update(each)
                assert all(scan_position(key) >> PART_SHIFT == part for key in each)
        assert entries == self._entries
        assert keys <= found
        if self._ordered is not None and self._purged_at == self._deleted:
            assert keys.issuperset(self._ordered[: len(self._ordered_positions)])

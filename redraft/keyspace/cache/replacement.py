"""The replacement policy: which values are unloaded when a node is over its budget.

The policy is LRU at the granularity of epochs (`recency`). A sweep visits the resident values of all shards and unloads
those of the oldest epoch, so there is no list with an entry per key. A value that is not flushed yet is skipped, and
its shard is asked to flush.

As in 2Q, a value read from disk into a full cache starts in a short probation queue. It stays only if a later tick uses
it again, or if it misses again soon. A scan therefore replaces only its own values.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from itertools import compress, repeat
from operator import is_not

from redraft.keyspace.cache.interfaces import CachedDatabase, CachedKeyspace
from redraft.keyspace.cache.recency import LAST_EPOCH, Recency
from redraft.keyspace.cold.marker import Cold, marker_of
from redraft.keyspace.segments import HASH_SHIFT, SEGMENT_MASK, SEGMENTS
from redraft.keyspace.sizes import VALUE_BYTES
from redraft.values.btree.paged import Paged

PROBATION_DIVISOR = 16
"""Values on probation may take this fraction of the budget."""
EPOCHS = 8
"""An epoch ends when this fraction of the budget has been filled with other values."""
SWEPT_KEYS = 256
"""The number of keys whose recency is compared in one step."""


def unload(database: CachedDatabase, key: bytes) -> int:
    """Replace a flushed value with a marker. Returns the bytes freed."""
    segment = database.segments[hash(key) >> HASH_SHIFT & SEGMENT_MASK]
    value = segment.get(key)
    if value is None or type(value) is Cold or isinstance(value, Paged):
        return 0
    size = database.footprint.on_unloaded(key, value, may_spill=database.stored_index is not None)
    segment[key] = marker_of(value, size)
    return size + VALUE_BYTES


class Replacement:
    """Chooses and unloads values across all keyspaces of a node."""

    def __init__(self, keyspaces: Mapping[CachedKeyspace, Callable[[], None]]) -> None:
        """`keyspaces` maps each keyspace to a function that requests its flush."""
        self._keyspaces = keyspaces
        self.recency = Recency()
        self._arrivals: list[tuple[CachedDatabase, bytes, int]] = []
        self._probation: deque[tuple[CachedDatabase, bytes, int]] = deque()
        self._probation_bytes = 0
        self._epoch_bytes = 0
        self._sweep = self._sweeps()
        self.awaits_flush = False
        """Whether no value can be unloaded until a flush completes."""
        self._is_exhausted = False
        """Whether all resident values are flushed and paged, so that the surplus is the pages of snapshots."""
        self._has_changed = False
        """Whether `on_changed` was called during the sweep."""

    @property
    def is_stuck(self) -> bool:
        """Whether another sweep would be useless."""
        return self.awaits_flush or self._is_exhausted

    def on_changed(self) -> None:
        """Note that values have changed, or were flushed."""
        self._is_exhausted, self._has_changed = False, True

    def admit(self, database: CachedDatabase, key: bytes, size_bytes: int) -> None:
        """Register a value that was read from disk into a full cache."""
        if not self.recency.record_miss(key) or self.awaits_flush:
            self._arrivals.append((database, key, size_bytes))
            self._probation_bytes += size_bytes
            self._epoch_bytes -= size_bytes

    def on_growth(self, added_bytes: int, limit_bytes: int) -> None:
        """Start the probation of the admitted values, and a new epoch if one is due."""
        stamps, mask = self.recency.stamps, self.recency.mask
        for _, key, _ in self._arrivals:
            stamps[hash(key) & mask] = 0
        # Values that are deleted after one read never cause a surplus, so `free` would not drain their entries.
        while self._probation and self._probation_bytes > 4 * limit_bytes // PROBATION_DIVISOR:
            self._probation_bytes -= self._probation.popleft()[2]
        self._probation += self._arrivals
        self._arrivals.clear()
        self._epoch_bytes = max(0, self._epoch_bytes + added_bytes)
        if self._epoch_bytes > limit_bytes // EPOCHS:
            self._epoch_bytes = 0
            self.recency.advance()

    def restart(self) -> None:
        """Abandon the current sweep, because a keyspace was replaced."""
        self._sweep, self.awaits_flush, self._is_exhausted = self._sweeps(), False, False

    def free(self, wanted_bytes: int, limit_bytes: int, max_keys: int) -> Iterator[CachedDatabase]:
        """Unload about `wanted_bytes`, examining at most about `max_keys` keys. Yields each database that shrank."""
        stamps, mask = self.recency.stamps, self.recency.mask
        allowance = 0 if self.awaits_flush else limit_bytes // PROBATION_DIVISOR
        while wanted_bytes > 0 and self._probation_bytes > allowance:
            database, key, size = self._probation.popleft()
            self._probation_bytes -= size
            if (self.awaits_flush or not stamps[hash(key) & mask]) and database.is_flushed(key):
                wanted_bytes -= unload(database, key)
                yield database
            else:
                self._epoch_bytes += size
        while wanted_bytes > 0 and max_keys > 0 and not self.is_stuck:
            step = next(self._sweep)
            if isinstance(step, int):
                max_keys -= step
            else:
                wanted_bytes -= unload(*step)
                yield step[0]

    def _sweeps(self) -> Iterator[int | tuple[CachedDatabase, bytes]]:
        """Sweep the node again and again. Yields each victim, and between them the number of keys examined."""
        recency = self.recency
        while True:
            if includes_all := recency.cutoff >= recency.epoch:
                recency.advance()
            oldest, has_victims, has_unflushed, self._has_changed = LAST_EPOCH, False, False, False
            for database, keys, request_flush in self._resident_keys():
                stamps = [recency.stamps[number & recency.mask] for number in map(hash, keys)]
                oldest = min([oldest, *filter(recency.cutoff.__lt__, set(stamps))])
                for key in compress(keys, map(recency.cutoff.__ge__, stamps)):
                    if database.is_flushed(key):
                        if key in database.footprint.paged:
                            continue  # its pages are unloaded by themselves
                        has_victims = True
                        if recency.stamps[hash(key) & recency.mask] <= recency.cutoff:
                            yield database, key
                    else:
                        has_unflushed = True
                        if database.in_flight is None:
                            request_flush()
                yield len(keys) + 1
            self.awaits_flush = includes_all and has_unflushed and not has_victims and self._request_flushes()
            self._is_exhausted = oldest == LAST_EPOCH and not (has_victims or has_unflushed or self._has_changed)
            recency.cutoff = 0 if self.awaits_flush else min(oldest, recency.epoch)
            yield SWEPT_KEYS

    def _request_flushes(self) -> bool:
        """Request a flush of each keyspace with unflushed changes. Returns whether any flush is pending."""
        is_pending = False
        for keyspace, request_flush in self._keyspaces.items():
            if any(database.has_unflushed_changes() for database in keyspace.parts()):
                request_flush()
                is_pending = True
        return is_pending

    def _resident_keys(self) -> Iterator[tuple[CachedDatabase, list[bytes], Callable[[], None]]]:
        """Yield the keys of resident values in small batches. Shards take turns, one segment at a time."""
        databases = [
            (database, request_flush)
            for keyspace, request_flush in self._keyspaces.items()
            for database in keyspace.parts()
            if database.size > database.footprint.cold_values
        ]
        for number in range(SEGMENTS):
            for database, request_flush in databases:
                if segment := database.segments[number]:
                    keys = list(compress(segment, map(is_not, map(type, segment.values()), repeat(Cold))))
                    for first in range(0, len(keys), SWEPT_KEYS):
                        yield database, keys[first : first + SWEPT_KEYS], request_flush

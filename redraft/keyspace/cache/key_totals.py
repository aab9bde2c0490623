"""The memory that a node's keys take apart from their values, and its limit (`keyspace.spill`)."""

from __future__ import annotations

from redraft.keyspace.cache.interfaces import CachedDatabase
from redraft.values.btree.cache import NO_LIMIT

PER_KEY_BYTES, PER_DEADLINE_BYTES = 105, 55
"""What a key takes in addition to its name, and what its deadline takes, including their indexes."""
LARGE_BYTES, LARGE_DIVISOR = 32 << 20, 8
"""A node is *large* once a restart would load this much, which takes less than a second, or this fraction of the most
that its keys may take. Only a large node indexes its images and limits its keys."""
COUNTED_DIVISOR = 512
"""A database is ignored while its keys and values have less than this fraction of that size."""
FLUSH_COPIES, MIN_DIRTY_KEYS = 4, 1000
"""While a key is flushed, its rows take about this multiple of its memory."""
FITTING_SHARE = 3 / 4
"""Keys that did not fit count as fitting again once they need only this share of the room."""
SPILLING_DIVISOR = 3
"""While they do not fit, they get at most this fraction of the ceiling. Dicts with a steady turnover are larger than
others, and RocksDB needs more memory as the image grows."""
WITH_VALUES_SHARE = 7 / 8
"""Keys with resident values may take this share of the limit. The others can spill."""


class KeyTotals:
    """Sums over the databases of a node, as the value cache last measured them."""

    def __init__(self) -> None:
        self.ceiling_bytes = NO_LIMIT
        self.limit_bytes = NO_LIMIT
        """Keys spill while `resident_bytes` exceeds this."""
        self.fits = True
        """Whether there is room for all keys, so that spilled ones should return."""
        self.max_dirty_keys = NO_LIMIT
        """An indexed shard flushes when so many keys have changed, because the flush needs memory for their rows."""
        self.max_limit_bytes = NO_LIMIT
        """Tests and the simulator lower this, to spill a few keys."""
        self.large_bytes = self.counted_bytes = NO_LIMIT
        self.resident_keys = self.resident_bytes = 0
        """The keys in memory, and what they take."""
        self.all_bytes = 0
        """What all keys would take in memory."""
        self.loaded_bytes = 0
        """What all keys would take with their values, apart from pages."""
        self.sizes: dict[CachedDatabase, tuple[int, int, int, int]] = {}
        """Each counted database's part of those four."""
        self.unindexed: dict[CachedDatabase, None] = {}
        """The counted databases whose keys cannot spill."""
        self.spilled: dict[CachedDatabase, None] = {}
        """The databases that have had spilled keys. `key_spill` removes them."""
        self.spills = 0
        """How often a key has left memory."""

    @property
    def is_spilling_near(self) -> bool:
        """Whether all keys would take at least half of their limit."""
        return 2 * self.all_bytes >= self.limit_bytes

    def set_ceiling(self, limit_bytes: int) -> None:
        """Set the most that the keys may take, and the thresholds that follow from it."""
        self.ceiling_bytes = self.limit_bytes = min(limit_bytes, self.max_limit_bytes)
        self.fits = True
        self.large_bytes = min(LARGE_BYTES, self.ceiling_bytes // LARGE_DIVISOR)
        self.counted_bytes = self.large_bytes // COUNTED_DIVISOR

    def set_room(self, room_bytes: int) -> None:
        """Update `fits` and `limit_bytes`, given the memory that the keys can have."""
        room_bytes = min(room_bytes, self.ceiling_bytes)
        self.fits = self.all_bytes <= (room_bytes if self.fits else FITTING_SHARE * room_bytes)
        self.limit_bytes = room_bytes if self.fits else min(room_bytes, self.ceiling_bytes // SPILLING_DIVISOR)

    def limit_flushes(self, flush_bytes: int) -> None:
        """Update `max_dirty_keys`, given the memory that one flush may use."""
        mean_bytes = self.all_bytes // max(1, sum([database.size for database in self.sizes]))
        self.max_dirty_keys = max(MIN_DIRTY_KEYS, flush_bytes // (FLUSH_COPIES * max(PER_KEY_BYTES, mean_bytes)))

    def measure_small(self, database: CachedDatabase) -> None:
        """Like `measure`, for a database below `counted_bytes`."""
        if database.spilled or database in self.sizes:
            self.measure(database)

    def measure(self, database: CachedDatabase) -> None:
        """Update a database's part of the totals."""
        old = self.sizes.pop(database, None)
        if old is not None:
            self.resident_keys -= old[0]
            self.resident_bytes -= old[1]
            self.all_bytes -= old[2]
            self.loaded_bytes -= old[3]
        if not database.size:
            self.unindexed.pop(database, None)
            return
        footprint, deadlines, index = database.footprint, database.deadlines, database.stored_index
        resident = total = footprint.key_bytes + PER_KEY_BYTES * database.size + PER_DEADLINE_BYTES * deadlines.size
        if database.spilled:
            resident -= footprint.spilled_key_bytes + PER_KEY_BYTES * database.spilled
            resident -= PER_DEADLINE_BYTES * deadlines.spilled
            self.spilled[database] = None
        loaded = total + footprint.held_bytes - footprint.paged_bytes
        self.sizes[database] = database.size - database.spilled, resident, total, loaded
        self.resident_keys += database.size - database.spilled
        self.resident_bytes += resident
        self.all_bytes += total
        self.loaded_bytes += loaded
        if index is not None and index.is_usable:
            self.unindexed.pop(database, None)
        else:
            self.unindexed[database] = None

    def value_limit_bytes(self, value_bytes: int, values: int) -> int:
        """The most that resident values may take so that enough keys can spill, given their size and number now."""
        if self.fits or not (values and self.resident_keys) or len(self.unindexed) == len(self.sizes):
            return NO_LIMIT
        max_values = WITH_VALUES_SHARE * self.limit_bytes * self.resident_keys / self.resident_bytes
        return max(1, int(max_values * value_bytes / values))

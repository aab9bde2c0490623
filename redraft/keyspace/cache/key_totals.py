"""The memory that a node's keys take apart from their values, and its limit (`keyspace.spill`)."""

from __future__ import annotations

from collections.abc import Iterable

from redraft.keyspace.cache.interfaces import CachedDatabase
from redraft.values.btree.cache import NO_LIMIT

KEY_BYTES, DEADLINE_BYTES = 105, 55
"""What a key takes in addition to its name, and what its deadline takes, including their indexes."""
INDEXED_BYTES = 32 << 20
"""A node indexes its images once a restart would load this much, which takes less than a second."""
WARM_SHARE = 7 / 8
"""Keys may take this share of the limit if their values are resident, or if they return in the background."""


class KeyTotals:
    """Sums over the databases of a node, as the value cache last measured them."""

    __slots__ = (
        "_sizes", "all_bytes", "indexed_bytes", "limit_bytes", "loaded_bytes", "max_dirty_keys", "max_limit_bytes",
        "resident_bytes", "resident_keys", "spilled", "spills", "unindexed",
    )  # fmt: skip

    def __init__(self) -> None:
        self.limit_bytes = NO_LIMIT
        """Keys spill while `resident_bytes` exceeds this."""
        self.max_dirty_keys = NO_LIMIT
        """A shard flushes when so many keys have changed, because the flush needs memory for their rows."""
        self.max_limit_bytes = NO_LIMIT
        self.indexed_bytes = INDEXED_BYTES
        """This and `max_limit_bytes` are lowered by tests and the simulator."""
        self.resident_keys = self.resident_bytes = 0
        """The keys in memory, and what they take."""
        self.all_bytes = 0
        """What all keys would take in memory."""
        self.loaded_bytes = 0
        """What all keys would take with their values, apart from pages."""
        self._sizes: dict[CachedDatabase, tuple[int, int, int, int]] = {}
        """Each non-empty database's part of those four."""
        self.unindexed: dict[CachedDatabase, None] = {}
        """The non-empty databases whose keys cannot spill."""
        self.spilled: dict[CachedDatabase, None] = {}
        """The databases that have had spilled keys. `key_spill` removes them."""
        self.spills = 0
        """How often a key has left memory."""

    def measure(self, database: CachedDatabase) -> None:
        """Update a database's part of the totals."""
        old = self._sizes.pop(database, None)
        if old is not None:
            self.resident_keys -= old[0]
            self.resident_bytes -= old[1]
            self.all_bytes -= old[2]
            self.loaded_bytes -= old[3]
        if not database.size:
            self.unindexed.pop(database, None)
            return
        footprint, deadlines, index = database.footprint, database.deadlines, database.stored_index
        resident = total = footprint.key_bytes + KEY_BYTES * database.size + DEADLINE_BYTES * deadlines.size
        if database.spilled:
            resident -= footprint.spilled_key_bytes + KEY_BYTES * database.spilled + DEADLINE_BYTES * deadlines.spilled
            self.spilled[database] = None
        loaded = total + footprint.held_bytes - footprint.paged_bytes
        self._sizes[database] = database.size - database.spilled, resident, total, loaded
        self.resident_keys += database.size - database.spilled
        self.resident_bytes += resident
        self.all_bytes += total
        self.loaded_bytes += loaded
        if index is not None and index.is_usable:
            self.unindexed.pop(database, None)
        else:
            self.unindexed[database] = None

    def databases(self) -> Iterable[CachedDatabase]:
        """The non-empty databases."""
        return self._sizes.keys()

    @property
    def is_filling(self) -> bool:
        """Whether keys may soon have to spill."""
        return 2 * self.all_bytes > self.limit_bytes

    @property
    def fits(self) -> bool:
        """Whether there is room for all spilled keys to return."""
        return self.all_bytes <= WARM_SHARE * self.limit_bytes

    def value_limit_bytes(self, value_bytes: int, values: int) -> int:
        """The most that resident values may take so that enough keys can spill, given their size and number now."""
        if self.fits or not (values and self.resident_keys) or len(self.unindexed) == len(self._sizes):
            return NO_LIMIT
        max_values = WARM_SHARE * self.limit_bytes * self.resident_keys / self.resident_bytes
        return max(1, int(max_values * value_bytes / values))

"""Keeps a node's process within its capacity: by shrinking the value cache, spilling keys, and refusing writes.

The operating system's figure decides, since it includes buffers and fragmentation. But the allocator keeps most of what
deleted keys and unloaded values free, so that memory counts as available until the process grows again.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.commands.command import UNCHECKED_PAGED_BYTES
from redraft.commands.page_growth import PageGrowthSwitch
from redraft.keyspace.cache.value_cache import ValueCache, budget_bytes
from redraft.levels import PAGES
from redraft.node.base.events import Event
from redraft.node.base.state import ShardState
from redraft.node.connections import NodeConnections

SHRINK_DIVISOR = 4
"""The cache shrinks to keep this fraction of the capacity available."""
MIN_CACHE_DIVISOR = 32
"""The cache does not shrink below this fraction of the capacity."""
SPILL_DIVISOR = 8
"""Keys spill once the cache has shrunk to this fraction of the capacity."""
MIN_KEYS_DIVISOR, MAX_KEYS_DIVISOR = 32, 2
"""The bounds of the keys' limit, as fractions of the capacity."""
FLUSH_DIVISOR = 16
"""The flushes of indexed shards begin when they would need this fraction of the capacity together."""
FULL_DIVISOR, RECOVERED_DIVISOR = 8, 7
"""Writes are refused when less than the first fraction would be available even then, until the second is."""
EXHAUSTED_DIVISOR = 32
"""Writes are also refused while the operating system has less than this fraction of the capacity left, whatever the
allocator holds."""
MAX_EXPANSION = 16
"""The members of a paged value take up to this multiple of its size when they are read at once."""


class MemoryGuard:
    """Sets the budgets of the value cache and the keys, and tracks whether the node is out of memory."""

    def __init__(self, node: NodeConnections[ShardState], cache: ValueCache, level: Callable[[], int]) -> None:
        """`level` is the cluster's feature level. The table has the newest one while the node starts."""
        self._level = level
        self._settings = node.settings
        self._shards = node.shards
        self._limits = node.clients.limits
        self._cache = cache
        self._keys = cache.keys
        self.keys_limited: Event[[]] = Event()
        """The keys' limit was updated, which happens only on a node that is large or has spilled keys."""
        cache.pages.cursor_seed = node.id << 64 | node.clock.now_us()
        self._table = node.table
        self._page_growth: PageGrowthSwitch | None = None
        self._string_growth: PageGrowthSwitch | None = None
        self.is_full = False
        self.spare_bytes = 0
        """The memory that would be available if the value cache were at its minimum."""
        self._budget_bytes = 0
        self._peak: tuple[int, int] | None = None
        """The free memory and the resident size of the keys when the process was at its largest."""

    def reset(self) -> None:
        """Apply a new capacity or `value-cache-size`."""
        self._peak = None
        self._budget_bytes = 0
        self._keys.set_ceiling(self._limits.capacity_bytes() // MAX_KEYS_DIVISOR)
        self.measure()

    def measure(self) -> None:
        """Update the budget and `is_full` from the memory that is left."""
        capacity = self._limits.capacity_bytes()
        resident = self._cache.resident_bytes
        free = self._limits.measure_free(capacity)
        available = self._available_bytes(free, capacity)
        budget = budget_bytes(self._settings.value_cache_size, capacity)
        minimum = min(budget, capacity // MIN_CACHE_DIVISOR)
        budget = min(budget, max(minimum, resident + available - capacity // SHRINK_DIVISOR))
        if self._keys.loaded_bytes > self._keys.large_bytes or self._keys.spilled:
            self._limit_keys(capacity, available)
            budget = min(budget, self._cache.limit_for_spilling())
        if budget != self._budget_bytes:
            self._budget_bytes = budget
            self._cache.set_limit(budget)
        self._configure_pages()
        reserve = capacity // (RECOVERED_DIVISOR if self.is_full else FULL_DIVISOR)
        self.spare_bytes = available + max(0, resident - minimum)
        self.is_full = self.spare_bytes < reserve or free < capacity // EXHAUSTED_DIVISOR

    def _limit_keys(self, capacity: int, available: int) -> None:
        keys = self._keys
        room = available - capacity // SHRINK_DIVISOR + max(0, self._cache.resident_bytes - capacity // SPILL_DIVISOR)
        keys.set_room(max(capacity // MIN_KEYS_DIVISOR, keys.resident_bytes + room))
        keys.limit_flushes(capacity // FLUSH_DIVISOR // len(self._shards))
        self.keys_limited.emit()

    def _configure_pages(self) -> None:
        pages = self._cache.pages
        settings = self._settings
        pages.page_bytes = settings.page_size
        pages.paged_value_bytes = settings.paged_value_size
        if not self._cache.converts and self._level() >= PAGES:
            self._cache.begin_converting()
        paged_bytes = self._cache.paged_bytes
        if paged_bytes or self._page_growth is not None:
            self._page_growth = self._page_growth or PageGrowthSwitch(self._table, of_strings=False)
            self._string_growth = self._string_growth or PageGrowthSwitch(self._table, of_strings=True)
            may_exceed = paged_bytes > 0 and MAX_EXPANSION * paged_bytes > self._limits.write_limit_bytes()
            self._page_growth.set_attached(is_attached=may_exceed)
            self._string_growth.set_attached(
                is_attached=may_exceed and self._cache.has_paged_string(UNCHECKED_PAGED_BYTES)
            )

    def _available_bytes(self, free: int, capacity: int) -> int:
        """The free memory, plus what the allocator can reuse."""
        if free > capacity // 2:
            self._peak = None
            return free
        used = self._limits.resident_bytes()
        # Deleting keys takes some memory too, which must not cancel what they have freed.
        if self._peak is None or used >= self._peak[1] or free < self._peak[0] - capacity // EXHAUSTED_DIVISOR:
            self._peak = free, used
        peak_free, peak_used = self._peak
        return max(free, min(free, peak_free) + peak_used - used)

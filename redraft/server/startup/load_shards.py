"""Loads the shards' images at startup, within the node's memory.

An image with a key index loads only its pinned keys (`keyspace.spill`). How much the keys of any other need is known
only once they are loaded. If they leave too little beside the cached values, loading starts again with all values cold.
Otherwise a node that had shrunk its cache could not restart.
"""

from __future__ import annotations

import gc
import logging
from collections.abc import Mapping
from contextlib import suppress

from redraft.config.settings import Settings
from redraft.features.search.runtime.saved_indexes import restore_indexes
from redraft.ids import GroupId
from redraft.keyspace.cache.value_cache import budget_bytes
from redraft.node.shard_context import Stored
from redraft.server.persistence.shard_storage import DiskShardStorage
from redraft.server.system import capacity, gc_control
from redraft.server.system.allocator import release_free_memory
from redraft.storage.sizes import bytes_of_files

log = logging.getLogger("redraft.server")

FREE_DIVISOR = 4
"""Loading values must leave this fraction of the capacity free, for the indexes and the log replay."""
READ_COPIES = 3
"""It must also leave this multiple of the largest cold value, which the replay may read, decode and flush."""
LOGGED_KEYS = 100_000


class _LowMemoryError(Exception):
    """The keys, or one large value, need the memory that cached values have taken."""


def load_shards(settings: Settings, storages: Mapping[GroupId, DiskShardStorage]) -> dict[GroupId, Stored]:
    """Load every image and its search indexes. Raises CorruptDataError."""
    capacity_bytes = min(settings.memory_capacity or capacity.machine_bytes(), capacity.address_space_bytes())
    cache_bytes = budget_bytes(settings.value_cache_size, capacity_bytes)
    with gc_control.gc_suspended():
        with suppress(_LowMemoryError):
            return _load(storages, cache_bytes, capacity_bytes)
        log.warning("the keys or a large value need most of this node's memory; loading again without caching values")
        gc.collect()
        release_free_memory()
        return _load(storages, 0, capacity_bytes)


def _load(storages: Mapping[GroupId, DiskShardStorage], cache_bytes: int, capacity_bytes: int) -> dict[GroupId, Stored]:
    logged_keys, needed_bytes = 0, capacity_bytes // FREE_DIVISOR

    may_have_values = False

    def check_memory() -> None:
        if may_have_values and capacity.free_bytes(capacity_bytes) < needed_bytes:
            raise _LowMemoryError

    def on_progress(keys: int) -> None:
        nonlocal logged_keys
        if keys >= logged_keys + LOGGED_KEYS:
            logged_keys = keys - keys % LOGGED_KEYS
            log.info("loading: %d keys", logged_keys)
        check_memory()

    def fits(size_bytes: int) -> bool:
        return capacity.free_bytes(capacity_bytes) - size_bytes >= needed_bytes

    shards, left_bytes = {}, cache_bytes
    index_bytes = sum([bytes_of_files(each.index_files.path) for each in storages.values()])
    for group, storage in storages.items():
        logged_keys = 0
        spare_bytes = max(0, capacity.free_bytes(capacity_bytes) - capacity_bytes // 2 - index_bytes)
        may_have_values = may_have_values or min(left_bytes, spare_bytes) > 0
        loaded = storage.load_at_startup(on_progress, cache_bytes=min(left_bytes, spare_bytes))
        shards[group] = Stored(loaded, storage)
        left_bytes -= loaded[0].resident_bytes()
        for database in loaded[0].parts():
            needed_bytes = max(needed_bytes, READ_COPIES * database.footprint.largest_cold_bytes)
        if capacity.free_bytes(capacity_bytes) < capacity_bytes * 2 // 3:
            release_free_memory()  # the image's read buffers
        if left_bytes < cache_bytes:
            check_memory()
    for group, (loaded, _) in shards.items():
        restore_indexes(group, loaded[0], storages[group], fits)
    return shards

"""Loads the shards' images at startup, within the node's memory.

How much the keys need is known only once they are loaded. If they leave too little beside the cached values, loading
starts again with all values cold. Otherwise a node that had shrunk its cache could not restart.
"""

from __future__ import annotations

import gc
import logging
from collections.abc import Mapping
from contextlib import suppress

from redraft.config.settings import Settings
from redraft.ids import GroupId
from redraft.keyspace.cache.value_cache import budget_bytes
from redraft.node.shards.context import Stored
from redraft.server.store.shard_storage import DiskShardStorage
from redraft.server.system import capacity, gc_control

log = logging.getLogger("redraft.server")

FREE_DIVISOR = 4
"""Loading values must leave this fraction of the capacity free, for the indexes and the log replay."""


class _LowMemoryError(Exception):
    """The keys need the memory that values have taken."""


def load_shards(settings: Settings, storages: Mapping[GroupId, DiskShardStorage]) -> dict[GroupId, Stored]:
    """Load every image. Raises CorruptDataError."""
    capacity_bytes = min(settings.memory_capacity or capacity.machine_bytes(), capacity.address_space_bytes())
    cache_bytes = min(budget_bytes(settings.value_cache_size, capacity_bytes), capacity_bytes // 2)
    with gc_control.gc_suspended():
        with suppress(_LowMemoryError):
            return _load(storages, cache_bytes, capacity_bytes)
        log.warning("the keys take most of this node's memory; loading again without caching values")
        gc.collect()
        return _load(storages, 0, capacity_bytes)


def _load(storages: Mapping[GroupId, DiskShardStorage], cache_bytes: int, capacity_bytes: int) -> dict[GroupId, Stored]:
    def check_memory() -> None:
        if cache_bytes and capacity.free_bytes(capacity_bytes) < capacity_bytes // FREE_DIVISOR:
            raise _LowMemoryError

    def on_progress(keys: int) -> None:
        log.info("loading: %d keys", keys)
        check_memory()

    shards, left_bytes = {}, cache_bytes
    for group, storage in storages.items():
        loaded = storage.load_at_startup(on_progress, cache_bytes=left_bytes)
        shards[group] = Stored(loaded, storage)
        left_bytes -= loaded[0].resident_bytes()
        if left_bytes < cache_bytes:
            check_memory()
    return shards

"""Assembles `Node.storage`."""

from __future__ import annotations

from redraft.keyspace.cache.value_cache import ValueCache
from redraft.node.base.integrity import Integrity
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.memory_limits import MemoryLimits
from redraft.node.replica.flush.flush_pacer import FlushPacer
from redraft.node.replica.flush.flush_queue import FlushQueue
from redraft.node.replica.flush.flusher import Flusher
from redraft.node.replica.flush.image_repair import ImageRepair
from redraft.node.replica.flush.log_retention import LogRetention
from redraft.node.replica.key_sorter import KeySorter


class StorageComponents:
    """Coordinates the flushes, log retention and image repairs of all shards. Lists are in shard order."""

    def __init__(self, node: NodeState[ShardState], value_cache: ValueCache, limits: MemoryLimits) -> None:
        self.flushers: list[Flusher] = []
        self.flush_queue = FlushQueue()
        self.flush_pacer = FlushPacer(node.settings, node.clock, value_cache, limits)
        self.log_retention = LogRetention(node.settings, node.disk)
        self.image_repairs: list[ImageRepair] = []
        self.integrity = Integrity()
        self.key_sorter = KeySorter(node)

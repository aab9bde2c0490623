"""Process statistics for INFO, and returning free memory to the operating system."""

from __future__ import annotations

import gc
import logging
import os
import resource
import sys
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from redraft.cluster.reports import DISK
from redraft.config.settings import Settings
from redraft.errors import StorageError
from redraft.node.base.process_info import Delay, FsyncHistogram, NoProcess, StoreNeeds
from redraft.node.base.round_robin import RoundRobin
from redraft.node.node import Node
from redraft.server.persistence.log_writer import LogWriter
from redraft.server.persistence.shrink_flush import flush_if_shrunk
from redraft.server.system.allocator import release_free_memory
from redraft.server.system.capacity import PAGE_BYTES, resident_bytes
from redraft.server.system.disk_space import DiskSpaceMonitor
from redraft.server.system.gc_control import collect_young
from redraft.server.system.probes import probe_cpu, probe_disk
from redraft.storage.image import Image
from redraft.storage.log_store import LogStore
from redraft.storage.space.disk import disk_size

if TYPE_CHECKING:
    from redraft.server.primary_search import PrimarySearch
    from redraft.server.sidecars.archiver import Archive

log = logging.getLogger("redraft.server")

TRIM_AFTER_SHRINK_BYTES = 32 << 20
"""Minimum drop in key memory that justifies a trim; smaller amounts are simply reused."""
TRIM_AFTER_GROWTH_BYTES = 16 << 20
"""Growth in key memory (at least an eighth) that triggers a trim, to release outgrown dict tables."""
FULL_TRIM_MS = 10_000
"""The interval between trims while the node is nearly out of memory."""
SHRINK_BATCH_SHARDS = 16
"""Shards whose containers are shrunk per sample."""


class ProcessUsage:
    """The part of `node.base.process_info.ProcessInfo` that comes from /proc and getrusage."""

    def __init__(self, settings: Settings, startup_rss_bytes: int) -> None:
        self._settings = settings
        self.peak_rss_bytes = 0
        self.startup_rss_bytes = startup_rss_bytes
        self.system_bytes = os.sysconf("SC_PHYS_PAGES") * PAGE_BYTES
        self._rss_bytes = resident_bytes()

    @property
    def pid(self) -> int:
        """The process id."""
        return os.getpid()

    @property
    def tcp_port(self) -> int:
        """The port that clients connect to."""
        return self._settings.port or self._settings.tls_port

    def rss_bytes(self) -> int:
        """Return the RSS in bytes, or the last known value if it cannot be read."""
        self._rss_bytes = resident_bytes() or self._rss_bytes
        return self._rss_bytes

    def secret_bytes(self, size: int) -> bytes:
        """Return cryptographically secure random bytes."""
        return os.urandom(size)

    def release_memory(self) -> None:
        """Release free memory to the operating system (MEMORY PURGE). Slow; may run in any thread."""
        collect_young()
        trim()

    def cpu_seconds(self) -> dict[str, float]:
        """Return the CPU times for INFO."""
        parts = {
            "": resource.RUSAGE_SELF,
            "_children": resource.RUSAGE_CHILDREN,
            "_main_thread": resource.RUSAGE_THREAD,
        }
        used = {part: resource.getrusage(who) for part, who in parts.items()}
        return {
            f"{kind}{part}": usage.ru_stime if kind == "sys" else usage.ru_utime
            for part, usage in used.items()
            for kind in ("sys", "user")
        }

    def sample_usage(self, node: Node) -> None:
        """Sample the command rate and the RSS, once per second."""
        recorder = node.stats.recorder
        duplicates = recorder.duplicates.commands(), recorder.remote_duplicates.commands()
        node.stats.counters.sample(node.monotonic_ms(), recorder.commands_processed(), *duplicates)
        self.peak_rss_bytes = max(self.peak_rss_bytes, self.rss_bytes())


class GatewayProcess(ProcessUsage, NoProcess):  # type: ignore[override]  # constants become read-only properties
    """The `ProcessInfo` of a process without a disk."""

    search: PrimarySearch
    """Set before the node serves anyone."""

    def read_only_problem(self) -> str:
        """Say if the gateway knows a source and its standby, but cannot write."""
        return self.search.read_only_problem()

    def seed_warnings(self) -> list[str]:
        """Describe the addresses at which the gateway would not find a primary."""
        return self.search.warnings()


class SystemProcess(ProcessUsage):
    """The `ProcessInfo` of a member."""

    def __init__(
        self,
        settings: Settings,
        images: list[Image],
        store: LogStore,
        persistence: LogWriter,
        startup_rss_bytes: int,
        store_needs: Callable[[], StoreNeeds] = StoreNeeds,
    ) -> None:
        super().__init__(settings, startup_rss_bytes)
        self._store_needs = store_needs
        self._images = images
        self._store = store
        self._persistence = persistence
        self._peak_key_bytes = 0
        """Peak key memory since the last trim."""
        self.archive: Archive | None = None
        self._trimmed_at_bytes = 0
        """Key memory at the last trim."""
        self._awaited_flush = 0
        """Flush count at which to trim again, since that flush frees data that was dirty at the last trim; 0 for
        none."""
        self._awaited_shard = 0
        """Index of the shard that `_awaited_flush` refers to: the one with the most dirty keys at the last trim."""
        self._awaits_sort = False
        """Whether keys were still unsorted at the last trim; sorting them frees more memory."""
        self._full_trim_due_ms = 0
        self._awaits_pause = False
        """Whether the keys have grown or shrunk a lot since all writes were last flushed."""
        self._shrink_cursor = 0
        """Start index of the last batch of shrunk shards."""
        self._round_robin = RoundRobin()
        self._sampled_at: dict[int, object] = {}
        self._shard_bytes: dict[int, int] = {}
        """Last sampled key memory without cold values, by shard index."""
        self._disk = DiskSpaceMonitor(settings.dir)
        self._disk.sample()

    @property
    def fsyncs(self) -> FsyncHistogram:
        """The fsync latency histogram."""
        return self._persistence.durations

    def trim_memory(self) -> None:
        """Flush the log's write buffers and trim, when `sample` asks for it. Slow; may run in any thread.

        A disk error is only logged: it merely keeps memory allocated, and the next append detects an unwritable log.
        """
        try:
            self._store.flush_memtables()
        except StorageError as error:
            log.warning("could not release the log's write buffers: %s", error)
        trim()

    def on_flushed(self, node: Node) -> None:
        """Trim once a load has ended and is flushed, since its log buffers and dirty sets will not be reused."""
        if self._awaits_pause and not any(
            shard_ctx.flusher.in_progress or shard_ctx.shard.keyspace.dirty_keys() for shard_ctx in node.awake
        ):
            self._awaits_pause, self._awaited_flush = False, 0
            self._store.clear_cache()
            node.jobs.add(self.trim_memory, lambda: None)

    def disk_free_percent(self) -> float:
        """Return the free percentage of the data disk."""
        return self._disk.free_percent

    def disk_size(self) -> tuple[int, int]:
        """Return the data disk's free and total bytes, or zeros if unknown."""
        return disk_size(self._settings.dir)

    def probe(self, cause: str) -> Delay:
        """Measure the log's disk or the CPU. Slow; may run in any thread."""
        return probe_disk(self._store.path) if cause == DISK else probe_cpu()

    def store_needs(self) -> StoreNeeds:
        """Return what the stores need of the disk."""
        return self._store_needs()

    def archive_status(self) -> str:
        """Return this node's `archive-log` status."""
        return self.archive.status() if self.archive is not None else "off"

    def archive_until_ms(self) -> int:
        """The latest restorable time; 0 if this node is not archiving."""
        return self.archive.until_ms if self.archive is not None else 0

    def archive_error(self) -> str:
        """Return why archiving is failing, or an empty string."""
        return self.archive.trouble if self.archive is not None else ""

    def read_only_problem(self) -> str:
        """A member stays in its cluster."""
        return ""

    def seed_warnings(self) -> list[str]:
        """A member has no seeds."""
        return []

    def buffer_bytes(self) -> int:
        """Return the log's memory usage."""
        return self._store.memory_bytes()

    def storage_statistics(self) -> dict[str, Any]:
        """Return log, image and fsync statistics."""
        return {
            **self._persistence.statistics(),
            **self._store.statistics(),
            "image_bytes_on_disk": sum(image.size_bytes() for image in self._images),
            **(self.archive.statistics() if self.archive is not None else {}),
        }

    def sample(self, node: Node) -> bool:
        """Sample memory and disk usage, once per second. Return whether `trim_memory` is worthwhile.

        Python releases the memory of objects up to 512 bytes by itself, but glibc retains the rest. Growth leaves free
        memory too: outgrown dict tables amount to a tenth of the RSS.
        """
        self.sample_usage(node)
        self._disk.sample()
        self._shrink_cursor = (self._shrink_cursor + SHRINK_BATCH_SHARDS) % max(SHRINK_BATCH_SHARDS, len(node.shards))
        for shard_ctx in node.shards[self._shrink_cursor : self._shrink_cursor + SHRINK_BATCH_SHARDS]:
            shard_ctx.shard.keyspace.shrink()
        shards = self._round_robin.take(node.shards, node.awake) if self._shard_bytes else node.shards
        cache = node.memory.value_cache
        for shard_ctx in shards:
            keyspace, state = shard_ctx.shard.keyspace, (shard_ctx.shard.applied, cache.unloads, cache.misses)
            if self._sampled_at.get(shard_ctx.shard_index) == state:
                continue
            self._sampled_at[shard_ctx.shard_index] = state
            size_bytes = keyspace.memory_bytes()
            self._shard_bytes[shard_ctx.shard_index] = size_bytes - keyspace.cold_bytes()
            if len(node.shards) > 1:
                flush_if_shrunk(shard_ctx, size_bytes)
        keyspaces, held = [shard_ctx.shard.keyspace for shard_ctx in shards], sum(self._shard_bytes.values())
        self._peak_key_bytes = max(self._peak_key_bytes, held)
        if any(keyspace.lazy_free for keyspace in keyspaces):
            return False
        has_shrunk = self._peak_key_bytes - held >= max(TRIM_AFTER_SHRINK_BYTES, self._peak_key_bytes // 8)
        if has_shrunk or held - self._trimmed_at_bytes >= max(TRIM_AFTER_GROWTH_BYTES, held // 8):
            dirtiest = max(node.shards, key=lambda shard_ctx: shard_ctx.shard.keyspace.unwritten_bytes())
            self._awaited_shard, self._awaited_flush = dirtiest.shard_index, dirtiest.flusher.flushes + 1
            self._awaits_pause = True
            self._awaits_sort = any(keyspace.has_index_backlog() for keyspace in keyspaces)
        elif 0 < self._awaited_flush <= node.shards[self._awaited_shard].flusher.flushes:
            self._awaited_flush = 0
        elif self._awaits_sort and not any(keyspace.has_index_backlog() for keyspace in keyspaces):
            self._awaits_sort = False
        elif node.is_memory_full and node.steady_ms >= self._full_trim_due_ms:
            self._full_trim_due_ms = node.steady_ms + FULL_TRIM_MS
        else:
            return False
        self._peak_key_bytes = self._trimmed_at_bytes = held
        self._store.clear_cache()
        return True


def trim() -> None:
    """Clear Python's internal caches and call glibc's `malloc_trim`, if available.

    For 400 MB of small blocks this takes 0.3 s and stalls the node, because other threads cannot allocate meanwhile.

    Python releases a 1 MB arena only when it is empty. Any name in the attribute cache (one per RocksDB batch) can pin
    an arena, as can any of the thousands of tuples and lists on the free lists. Only a full collection clears the free
    lists; it is fast because all objects are frozen.
    """
    gc.freeze()
    gc.collect()
    sys._clear_internal_caches()
    release_free_memory()

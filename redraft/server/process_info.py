"""What the process knows about itself, for INFO."""

from __future__ import annotations

import ctypes
import gc
import logging
import os
import resource
import sys
from typing import TYPE_CHECKING, Any

from redraft.config.settings import Settings
from redraft.errors import StorageError
from redraft.node.base.process_info import Fsyncs
from redraft.node.base.round_robin import Rota
from redraft.node.node import Node
from redraft.server.store.log_writer import Persistence
from redraft.server.store.shrink_flush import flush_if_shrunk
from redraft.server.system.disk_space import DiskRoom
from redraft.server.system.gc_control import collect_young
from redraft.storage.image import Image
from redraft.storage.log_store import LogStore

if TYPE_CHECKING:
    from redraft.server.sidecars.archiver import Archive

log = logging.getLogger("redraft.server")

_PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
TRIMMED_BYTES = 32 << 20
"""Less than this is not worth to be given back: what is free is used again."""
GROWN_BYTES = 16 << 20
"""When the keys have grown by this much, and by an eighth, the tables that their dicts have outgrown are given back."""
SHRUNK_SHARDS = 16
"""So many shards at a time give back what their containers do not need."""


def _resident_bytes(statm_fd: int) -> int:
    return int(os.pread(statm_fd, 200, 0).split()[1]) * _PAGE_BYTES


def resident_bytes() -> int:
    """What this process has in memory now; 0 where that cannot be told."""
    try:
        with open("/proc/self/statm", "rb") as file:
            return _resident_bytes(file.fileno())
    except OSError:
        return 0


class SystemProcess:
    """This process, by /proc and getrusage; implements `node.base.process_info.ProcessFacts`."""

    def __init__(
        self,
        settings: Settings,
        images: list[Image],
        store: LogStore,
        persistence: Persistence,
        startup_rss_bytes: int,
    ) -> None:
        self._settings = settings
        self._images = images
        self._store = store
        self._persistence = persistence
        self.peak_rss_bytes = 0
        self.startup_rss_bytes = startup_rss_bytes
        self.system_bytes = os.sysconf("SC_PHYS_PAGES") * _PAGE_BYTES
        self._rss_bytes = 0
        self._held_bytes = 0
        """The most that the keys took since memory was given back."""
        self.archive: Archive | None = None
        self._trimmed_at_bytes = 0
        """What the keys took when memory was given back."""
        self._awaited_flush = 0
        """The number of the flush after which memory is given back once more, since it frees what was still to be
        written the last time; 0: none is awaited."""
        self._awaits_order = False
        """Whether keys were still to be put in order when memory was given back, which frees some more later."""
        self._shrunk = 0
        """The position of the first of the shards that were shrunk last."""
        self._rota = Rota()
        self._shard_bytes: dict[int, int] = {}
        """What the keys of each shard took when it was last looked at, by its place."""
        self._statm_fd = -1
        """Kept open: to look at memory takes no descriptor then, when there may be none left."""
        self.rss_bytes()
        self._disk = DiskRoom(settings.dir)
        self._disk.look()

    @property
    def pid(self) -> int:
        """The process id."""
        return os.getpid()

    @property
    def tcp_port(self) -> int:
        """The port that clients connect to."""
        return self._settings.port or self._settings.tls_port

    @property
    def fsyncs(self) -> Fsyncs:
        """How long fsyncs took."""
        return self._persistence.durations

    def rss_bytes(self) -> int:
        """Resident memory, as far as it can be told: what was told last where it cannot."""
        try:
            if self._statm_fd < 0:
                self._statm_fd = os.open("/proc/self/statm", os.O_RDONLY | os.O_CLOEXEC)
            self._rss_bytes = _resident_bytes(self._statm_fd)
        except OSError as error:
            log.debug("how much memory the process has cannot be told: %s", error)
        return self._rss_bytes

    def secret_bytes(self, size: int) -> bytes:
        """Bytes that nobody can guess."""
        return os.urandom(size)

    def release_memory(self) -> None:
        """Have the allocators give back what is free (MEMORY PURGE). Slow; in any thread."""
        collect_young()
        trim()

    def give_back(self) -> None:
        """Give back to the system what is free, when `sample` says so. Slow; in any thread. Where the disk refuses,
        only memory is kept: whether the log can be written is found out by its next entry."""
        try:
            self._store.write_out()
        except StorageError as error:
            log.warning("the log keeps its memory: %s", error)
        trim()

    def disk_free_percent(self) -> float:
        """How much of the disk is free that the data is on."""
        return self._disk.free_percent

    def disk_size(self) -> tuple[int, int]:
        """How many bytes are free there, and how many there are; zeros where that cannot be told."""
        return self._disk.size()

    def log_bytes(self) -> int:
        """What the files of the log take."""
        return self._store.size_bytes()

    def archive_status(self) -> str:
        """What this node does for archive-log."""
        return self.archive.status() if self.archive is not None else "off"

    def archive_until_ms(self) -> int:
        """The latest restorable time; 0 if this node is not archiving."""
        return self.archive.until_ms if self.archive is not None else 0

    def archive_trouble(self) -> str:
        """Why archive-log does not go on; empty while it does."""
        return self.archive.trouble if self.archive is not None else ""

    def cpu_seconds(self) -> dict[str, float]:
        """CPU time, as INFO tells it."""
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

    def buffer_bytes(self) -> int:
        """What the log takes in memory."""
        return self._store.memory_bytes()

    def storage_statistics(self) -> dict[str, Any]:
        """Figures of the log, the image and the fsyncs."""
        return {
            **self._persistence.statistics(),
            **self._store.statistics(),
            "image_bytes_on_disk": sum(image.size_bytes() for image in self._images),
            **(self.archive.statistics() if self.archive is not None else {}),
        }

    def sample(self, node: Node) -> bool:
        """Once a second: look at memory and the disk. Whether so much was freed that `give_back` is worthwhile: Python
        does so by itself with what objects of up to 512 bytes took, and glibc keeps the rest. Where keys have come,
        it is the tables that their dicts have outgrown: a tenth of what the process has."""
        node.statistics.sample(node.clock.monotonic_ns() // 1_000_000, node.observer.commands_processed())
        self._disk.look()
        self.peak_rss_bytes = max(self.peak_rss_bytes, self.rss_bytes())
        self._shrunk = (self._shrunk + SHRUNK_SHARDS) % max(SHRUNK_SHARDS, len(node.sides))
        for side in node.sides[self._shrunk : self._shrunk + SHRUNK_SHARDS]:
            side.shard.keyspace.shrink()
        sides = self._rota.take(node.sides, node.awake) if self._shard_bytes else node.sides
        self._shard_bytes.update((side.place, side.shard.keyspace.memory_bytes()) for side in sides)
        for side in sides if len(node.sides) > 1 else ():
            flush_if_shrunk(side, self._shard_bytes[side.place])
        keyspaces, held = [side.shard.keyspace for side in sides], sum(self._shard_bytes.values())
        self._held_bytes = max(self._held_bytes, held)
        flushes = node.sides[0].flusher.flushes
        if any(keyspace.graveyard for keyspace in keyspaces):
            return False
        has_shrunk = self._held_bytes - held >= max(TRIMMED_BYTES, self._held_bytes // 8)
        if has_shrunk or held - self._trimmed_at_bytes >= max(GROWN_BYTES, held // 8):
            self._awaited_flush = flushes + 1
            self._awaits_order = any(keyspace.has_unsettled() for keyspace in keyspaces)
        elif 0 < self._awaited_flush <= flushes:
            self._awaited_flush = 0
        elif self._awaits_order and not any(keyspace.has_unsettled() for keyspace in keyspaces):
            self._awaits_order = False
        else:
            return False
        self._held_bytes = self._trimmed_at_bytes = held
        self._store.empty_memory()
        return True


def trim() -> None:
    """Have Python let go of what it keeps for itself, and glibc, where it is the C library, of what is free. For 400 MB
    in small pieces that takes 0.3 s, and glibc has no memory for any other thread meanwhile: the node is held up.

    Python gives memory back to the system a megabyte at a time, once that megabyte is empty. So each name in its cache
    of attributes (one from each batch for RocksDB) could pin a megabyte, and so could each of some thousand small
    tuples and lists that it keeps for reuse. Only a full collection frees those; it is short, since all is frozen."""
    gc.freeze()
    gc.collect()
    forget = getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache  # the former since Python 3.13
    forget()
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if malloc_trim is not None:
        malloc_trim(0)

"""Lets RocksDB compact a database only while the output is certain to fit.

A compaction deletes its input last. One that fills the disk makes a concurrent log write fail, and RocksDB then cancels
later compactions. So their size is scaled to the disk, and they are paused while the largest possible one would not
fit. RocksDB runs one compaction at a time per process, so the databases of a node can count on the same room.

Thread safety: one thread at a time updates an instance; any may read its fields.
"""

from __future__ import annotations

from bisect import bisect_left
from contextlib import suppress
from pathlib import Path

from rocksdict import Options, Rdict

from redraft.storage.space.disk import MAX_FILE_BYTES, UNKNOWN_BYTES, Disk
from redraft.storage.space.tables import BOTTOM_LEVEL, Table, largest_compaction_bytes, list_tables, total_bytes

BASE_LEVEL_FILES = 4
COMPACTION_FILES = 8
"""The limit of a compaction's input, in files of `Disk.file_bytes`."""
LEVEL_0_FILES, LARGE_BYTES = 4, 512 << 20
"""So many flushes are compacted together, and twice as many in a large database. That saves CPU, because each such
compaction rewrites the whole base level."""
MAX_LINKED_BYTES = 1 << 30
"""More than compactions write between two updates."""


class Compactions:
    """The compaction settings of one database."""

    def __init__(self, path: Path, disk: Disk, max_file_bytes: int = MAX_FILE_BYTES) -> None:
        self._path = path
        self._disk = disk
        self._max_file_bytes = max_file_bytes
        self._applied: dict[str, int] = {}
        self._version: int | None = None
        self.tables: list[Table] = []
        """The files at the last update."""
        self.size_bytes = 0
        self.needed_bytes = 0
        """The room for the largest possible compaction."""
        self.running_bytes = 0
        """The room that a compaction running at the last update may need."""
        self.is_active = False
        """Whether a compaction was running or about to start at the last update."""
        self.is_paused = False
        self.is_suspended = False
        """Set to keep compactions paused even if they fit."""

    def configure(self, options: Options, size_bytes: int) -> None:
        """Set the options with which a database of this size is opened."""
        self.is_paused = self.is_suspended or size_bytes > self._disk.share_bytes()
        self._applied, self._version, self.size_bytes = self._options(), None, size_bytes
        self._disk.has_changed = True
        options.set_max_manifest_file_size(self._disk.file_bytes)
        for name, value in self._applied.items():
            getattr(options, f"set_{name}".replace("level0", "level_zero"))(value)

    def _options(self) -> dict[str, int]:
        file_bytes = min(self._disk.file_bytes, self._max_file_bytes)
        return {
            "target_file_size_base": file_bytes,
            "max_bytes_for_level_base": BASE_LEVEL_FILES * file_bytes,
            "max_compaction_bytes": COMPACTION_FILES * self._disk.file_bytes,
            "level0_file_num_compaction_trigger": LEVEL_0_FILES * (2 if self.size_bytes > LARGE_BYTES else 1),
            "disable_auto_compactions": self.is_paused,
        }

    def update(self, database: Rdict, *, incoming_bytes: int = 0, live_bytes: int = UNKNOWN_BYTES) -> None:
        """Pause or resume compactions. `incoming_bytes` are about to be ingested, and no output can exceed
        `live_bytes`. RocksDB errors are not translated."""
        version = database.property_int_value("rocksdb.current-super-version-number")
        if version != self._version:
            self._version, self.tables = version, list_tables(database)
            self.size_bytes = total_bytes(self.tables)
        size_bytes, room = self.size_bytes, self._disk.share_bytes()
        needed = size_bytes
        if room < 4 * (size_bytes + incoming_bytes):
            base_level = database.property_int_value("rocksdb.base-level") or BOTTOM_LEVEL
            largest = largest_compaction_bytes(self.tables, base_level)
            needed = min(size_bytes, max(largest, COMPACTION_FILES * self._disk.file_bytes))
        self.needed_bytes = min(needed, live_bytes) + incoming_bytes
        is_pending = database.property_int_value("rocksdb.compaction-pending")  # first, since it may start meanwhile
        is_running = database.property_int_value("rocksdb.num-running-compactions")
        self.running_bytes = min(needed, live_bytes) if is_running else 0
        self.is_paused = self.is_suspended or (
            room < size_bytes + incoming_bytes and room < self.needed_bytes + self._linked_bytes()
        )
        may_start = is_pending and not self.is_paused and not database.property_int_value("rocksdb.background-errors")
        self.is_active, self._disk.has_changed = bool(is_running or may_start), True
        if (options := self._options()) != self._applied:
            self._applied = {}  # a failed call may have taken effect
            database.set_options({name: str(value).lower() for name, value in options.items()})
            self._applied = options

    def on_closed(self) -> None:
        """Note that no compaction runs any more."""
        self.running_bytes, self.is_active, self._disk.has_changed = 0, False, True

    def is_outdated(self) -> bool:
        """Whether an update may change anything, even though there is plenty of room."""
        return self.is_paused or self.is_active or (bool(self._applied) and self._applied != self._options())

    def fits(self, times: int = 1) -> bool:
        """Whether there is room for one compaction, or for a multiple of it."""
        return times * self.needed_bytes <= self._disk.share_bytes()

    def _linked_bytes(self) -> int:
        """The size of the files that a checkpoint shares, which are the oldest. Compacting them frees nothing. This
        uses few system calls, because a worker thread must wait for the GIL after each."""
        tables = sorted(self.tables, key=lambda each: (len(each.name), each.name))
        if not tables or not self._is_linked(tables[0]):
            return 0
        end = bisect_left(tables, True, key=lambda each: not self._is_linked(each))
        return min(total_bytes(tables[:end]), MAX_LINKED_BYTES)

    def _is_linked(self, table: Table) -> bool:
        with suppress(OSError):  # a compaction has just removed it
            return (self._path / table.name).stat().st_nlink > 1
        return False

"""The Raft logs of all of a node's groups in one RocksDB, with one write batch and one fsync per tick.

The format is in `log_records`. Large payloads go to separate files (`sideloaded`), at one extra fsync per tick.

Durability. `write` appends to RocksDB's write-ahead log (WAL), and `sync` fsyncs it. WAL files are recycled so that
their length does not change, which saves a third of each fsync (median 155 vs. 234 µs in one run of 300).

Corruption at startup. RocksDB recovers the longest valid prefix of its WAL. That correctly drops an unsynced torn tail,
but after a hole it would silently drop synced entries. The last synced sequence number is therefore stored separately
(`synced`), and the store refuses to open if less is recovered. Writes are also counted, because a single missing one
may be a vote or an idle group's last entry. Indexes must be contiguous and checksums valid.

Opening RocksDB for writing deletes whatever it could not recover. So the store is verified and read through a mirror
until `open_for_writing`, and a startup that fails earlier changes nothing. The cost is reading the WAL, a few
write buffers, twice.

Corruption at run time. A read may hit a corrupt block, and RocksDB refuses writes once it finds one itself. The
readable contents are then copied to a sibling directory (`log_copy`), blocking the node's thread, and the operation is
retried once on the copy. Unreadable entries leave *gaps*, which the node closes (`node.loop.log_repair`). The copy is
then synced and atomically swapped in, and the corrupt store is deleted. Until the swap a restart would open the corrupt
store, so the node must not treat writes to the copy as durable.

Any other failed write or fsync disables the store, because pages that the kernel dropped cannot be rewritten.

Invariant: every entry that a `GroupLog` reports is in the database.
"""

from __future__ import annotations

import logging
import os
import shutil
import statistics
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import NamedTuple, NoReturn

from msgspec import structs
from rocksdict import Options, Rdict, WriteBatch

from redraft.errors import CorruptDataError, StorageError
from redraft.ids import METADATA_GROUP, GroupId, Index
from redraft.raft.errors import CompactedError
from redraft.raft.log import CorruptionHandler
from redraft.raft.messages import ConfState, Entry, HardState, SnapshotMeta
from redraft.storage.directory import DataDirectory, exchange, make_directory, sync_directory, sync_file
from redraft.storage.group_log import GroupLog
from redraft.storage.log_copy import CorruptStore, copy_log
from redraft.storage.log_records import (
    CHECKSUM_BYTES,
    ENTRY_HEAD,
    EntryEncoder,
    check_entry,
    decode_entry,
    decode_state,
    encode_entry,
    encode_old_entry,
    encode_sideloaded,
    entry_key,
    has_checksum,
    maybe_pointer,
    parse_entry_key,
    state_record,
)
from redraft.storage.mirror import Mirror
from redraft.storage.rocks import base_options, close_database, memtable_bytes, open_database, translate, translated
from redraft.storage.sideloaded import SIDELOADED_BYTES, SideloadedFiles, read_sideloaded
from redraft.storage.sizes import bytes_of_files
from redraft.storage.space.compactions import Compactions
from redraft.storage.space.disk import Disk
from redraft.storage.synced import FILES, SyncedMark, SyncState, read_sync_state

log = logging.getLogger("redraft.storage")

LAST_INDEX = 1 << 64
RECYCLED_LOG_FILES = 4
WRITE_BUFFER_BYTES = 8 << 20
FILE_BYTES = 4 << 20
"""Target SST file size. New entries sort between old entries and the hard states, so each compaction rewrites
neighboring files. RocksDB's default of 64 MB costs two to three times the CPU."""
MAX_UNFLUSHED_BUFFERS, MAX_LEVEL_ZERO_FILES = 8, 64
"""Writes must wait while RocksDB's background work is this far behind."""

Lock = AbstractContextManager[object]
Pointers = dict[tuple[GroupId, Index], bytes]


class GroupUpdate(NamedTuple):
    """State to persist for one group. The entries replace any at the same or higher indexes."""

    group: GroupId
    hard_state: HardState | None
    entries: Sequence[Entry]


Updates = Sequence[tuple[GroupId, HardState | None, Sequence[Entry]]]
"""`GroupUpdate`s, or plain tuples like them, which are cheaper to build."""


class LogStore:
    """All Raft logs of one node. Single-threaded, except that `sync` may run in another thread."""

    _db: Rdict
    """The database handle: the mirror's until opened for writing. Unset for a new store."""

    def __init__(
        self, path: Path, *, writes_checksums: bool = True, may_sideload: bool = True, disk: Disk | None = None
    ) -> None:
        """Open and verify the store at `path` read-only; it need not exist yet. Raises StorageError,
        CorruptDataError."""
        self.path = path
        self._disk = disk or Disk(path.parent)
        self.compactions = Compactions(path, self._disk, FILE_BYTES)
        self.trims = 0
        """Increases whenever a prefix of a log is deleted."""
        self._encode_entry: EntryEncoder = encode_entry if writes_checksums else encode_old_entry
        self.may_sideload = may_sideload
        """Whether the directory's format lets entries be sideloaded."""
        self._read_pointer = partial(read_sideloaded, path)
        self._failed: str | None = None
        self._groups: dict[GroupId, GroupLog] = {}
        self._sync_state = SyncState(0, (False,) * len(FILES))
        self._found_sequence = 0
        self._mirror: Mirror | None = None
        self._synced: SyncedMark | None = None
        """Records the last synced sequence number; None until the store is open for writing."""
        self._repair: CorruptionHandler | None = None
        self.rebuilds = 0
        self._rebuild_path: Path | None = None
        """The path of the temporary copy while it still has gaps."""
        self.after_replacement: list[Callable[[], None]] = []
        """One-shot callbacks run after the copy replaces the corrupt store and before the node is notified."""
        self._syncing: Lock = nullcontext()
        self._flushing: Lock = nullcontext()
        """These two locks keep the database from being replaced while another thread uses it."""
        action = f"opening the log {path}"
        with translated(action):
            had_log = (path / "CURRENT").exists()
            self._sideloaded = SideloadedFiles(path)
            if not had_log and (any(path.glob("*.sst")) or any(path.glob("*.log")) or self._sideloaded.last_number):
                raise CorruptDataError(f"{action}: it has data files but no CURRENT file")
            if had_log:
                self._sync_state = self._read_sync_state(action)
        if not had_log:
            return
        self._mirror = Mirror(path, "log", "opening")
        self._db = self._mirror.db
        try:
            self._recover(self._mirror, action)
        except BaseException:
            self._mirror.close()
            raise

    @classmethod
    def of(cls, directory: DataDirectory, disk: Disk | None = None) -> LogStore:
        """Open a data directory's store, using that directory's format. Raises StorageError, CorruptDataError."""
        return cls(
            directory.log_path,
            writes_checksums=directory.has_log_checksums,
            may_sideload=directory.may_sideload,
            disk=disk,
        )

    def begin_checksums(self) -> None:
        """Write entries with checksums from now on; older versions cannot read them."""
        self._encode_entry = encode_entry

    def _read_sync_state(self, action: str) -> SyncState:
        try:
            return read_sync_state(self.path)
        except CorruptDataError as error:
            raise CorruptDataError(f"{action}: {error}") from error

    def open_for_writing(self) -> None:
        """Open the store for writing, as the first write also does. Raises StorageError, CorruptDataError,
        DirectoryInUseError."""
        if self._synced is not None:
            return
        self._open(self.path)
        self._close_mirror()
        self._delete_copies()

    def _open(self, path: Path) -> None:
        action = f"opening the log {path}"
        with translated(action):
            make_directory(path)
            synced = SyncedMark(path, self._sync_state)
            database = open_database(path, self._options())
        sequence = database.latest_sequence_number()
        if sequence < self._found_sequence:
            database.close()
            synced.close()
            raise CorruptDataError(
                f"{action}: verification found {self._found_sequence} writes, but opening for writing recovered only "
                f"{sequence}"
            )
        self._db, self._synced = database, synced

    def _options(self) -> Options:
        options = base_options()
        options.set_write_buffer_size(min(WRITE_BUFFER_BYTES, 2 * self._disk.file_bytes))
        if self._disk.file_bytes >= WRITE_BUFFER_BYTES:  # a recycled file stays as large as its largest write
            options.set_recycle_log_file_num(RECYCLED_LOG_FILES)
        options.set_level_zero_file_num_compaction_trigger(8)
        self.compactions.configure(options, self.size_bytes())
        return options

    def _close_mirror(self) -> None:
        if self._mirror is not None:
            self._mirror.close()
            self._mirror = None

    def _translated(self, action: str) -> AbstractContextManager[None]:
        return translated(action) if self._mirror is None else self._mirror.translate_errors(action)

    def _recover(self, mirror: Mirror, action: str) -> None:
        self._found_sequence = sequence = self._db.latest_sequence_number()
        synced_sequence = self._sync_state.sequence
        if sequence < synced_sequence:
            raise CorruptDataError(
                f"{action}: writes up to {synced_sequence} were synced, only those up to "
                f"{sequence} can be read back: a log "
                "file is corrupt or truncated"
            )
        with self._translated(action):
            starts = self._scan_states(action, b"S", SnapshotMeta)
            hard_states = self._scan_states(action, b"H", HardState)
            found = self._scan_entries(action, starts)
        if missing := mirror.count_missing_writes(synced_sequence):
            raise CorruptDataError(
                f"{action}: {missing} of the {synced_sequence} writes that were synced are "
                "missing: a file is corrupt or was "
                "deleted"
            )
        for group in sorted({*starts, *hard_states, *found}):
            start = starts.get(group, SnapshotMeta())
            last = found.get(group, start.index)
            self.group(group).on_recovered(hard_states.get(group, HardState()), start, last)
        if METADATA_GROUP in found:
            config = self.group(METADATA_GROUP)
            config.on_added(self._read(METADATA_GROUP, config.first_index(), Index(config.last_index() + 1), 1 << 62))

    def _items(self, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        iterator = self._db.iter()
        iterator.seek(start)
        key, value, step, valid = iterator.key, iterator.value, iterator.next, iterator.valid
        while valid():
            yield key(), value()
            step()
        # Corruption ends iteration early and is reported only here.
        iterator.status()

    def _scan_states[State: (HardState, SnapshotMeta)](
        self, action: str, prefix: bytes, kind: type[State]
    ) -> dict[GroupId, State]:
        records = list(takewhile(lambda item: item[0][:1] == prefix, self._items(prefix)))
        try:
            return {parse_entry_key(key)[0]: decode_state(key, record, kind) for key, record in records}
        except CorruptDataError as error:
            raise CorruptDataError(f"{action}: {error}") from error

    def _scan_entries(self, action: str, starts: dict[GroupId, SnapshotMeta]) -> dict[GroupId, Index]:
        last: dict[GroupId, Index] = {}
        with_checksums: set[GroupId] = set()
        for key, record in self._items(b"E"):
            if key[:1] != b"E":
                break
            group, index = parse_entry_key(key)
            start = starts.get(group, SnapshotMeta()).index
            if index <= start:
                continue
            expected = last.get(group, start) + 1
            if index != expected:
                raise CorruptDataError(f"{action}: group {group} lacks the entries {expected} to {index - 1}")
            check_entry(key, record, needs_checksum=group in with_checksums)
            size_bytes = len(record) - ENTRY_HEAD.size - CHECKSUM_BYTES * has_checksum(record)
            if (pointer := maybe_pointer(record)) is not None:
                size_bytes = len(decode_entry(key, record, self._read_pointer).data)
                self._sideloaded.note(group, index, pointer)
            self.group(group).sizes.append(index, size_bytes)
            if group not in with_checksums and has_checksum(record):
                with_checksums.add(group)
            last[group] = index
        if with_checksums:
            # Regardless of the directory format: a later entry without a checksum would count as corrupt.
            self.begin_checksums()
        return last

    # Reading.

    def group(self, group: GroupId) -> GroupLog:
        """Return a group's log, creating it if needed."""
        if group not in self._groups:
            self._groups[group] = GroupLog(group, self.read)
            for each in self._groups.values():
                each.share_with(len(self._groups))
        return self._groups[group]

    def read(self, group: GroupId, low: Index, high: Index, max_bytes: int) -> list[Entry]:
        """Read entries from disk. Raises CorruptDataError for a hole, or CompactedError if `low` was lost to
        corruption."""
        try:
            return self._read(group, low, high, max_bytes)
        except CorruptDataError as error:
            if self._repair is None:
                raise
            reason = str(error)
        self.rebuild(reason)
        return self._read(group, low, self.group(group).readable_end(low, high), max_bytes)

    def _read(self, group: GroupId, low: Index, high: Index, max_bytes: int) -> list[Entry]:
        found: list[Entry] = []
        size = 0
        with self._translated("reading the log"):
            for key, value in self._items(entry_key(group, low)):
                index = Index(int.from_bytes(key[9:], "big"))
                if key[:9] != entry_key(group, 0)[:9] or index >= high:
                    break
                entry = decode_entry(key, value, self._read_pointer)
                if self.group(group).is_overwritten(entry):
                    raise CorruptDataError(
                        f"reading the log: found an overwritten version of group {group}'s entry {index}"
                    )
                size += len(entry.data)
                if found and size > max_bytes:
                    return found
                if index != low + len(found):
                    break
                found.append(entry)
                if index + 1 == high:
                    # Avoid reading the next value, which may be large.
                    break
        if len(found) < high - low and (not found or size <= max_bytes):
            raise CorruptDataError(f"reading the log: group {group} lacks the entry {low + len(found)}")
        return found

    # Writing.

    def write(self, updates: Updates, *, may_wait: bool = False) -> None:
        """Write all groups' updates as one batch; durable after the next `sync`. `may_wait`: the caller can afford an
        fsync, so large entries are sideloaded. Raises StorageError, also for entries that would leave a gap."""
        self._write(partial(self._batch_of, updates, may_wait=may_wait), "writing the log")
        for group, hard_state, entries in updates:
            own = self._groups[group]
            if hard_state is not None:
                own.hard_state = hard_state
            if entries:
                own.on_added(entries)

    def _sideload(self, updates: Updates) -> Pointers:
        """Durably sideload the large entries of at most one group, since each group costs an fsync. Raises
        StorageError, which disables the store."""
        for group, _, entries in updates:
            for entry in entries:
                if len(entry.data) > SIDELOADED_BYTES and self.may_sideload and not self.is_rebuilding:
                    return self._add_sideloaded(group, [each for each in entries if len(each.data) > SIDELOADED_BYTES])
        return {}

    def _add_sideloaded(self, group: GroupId, entries: list[Entry]) -> Pointers:
        self.open_for_writing()
        try:
            return self._sideloaded.add(group, entries, self._disk.file_bytes)
        except OSError as error:
            self._fail("writing the log", error)

    def _batch_of(self, updates: Updates, *, may_wait: bool) -> WriteBatch:
        pointers = self._sideload(updates) if may_wait else {}
        batch = WriteBatch(raw_mode=True)
        for group, hard_state, entries in updates:
            own = self._groups.get(group) or self.group(group)
            if hard_state is not None:
                batch.put(*state_record(group, hard_state))
            if entries:
                first, end = entries[0].index, own.last_index() + 1
                if not own.start.index < first <= end or entries[-1].index - first != len(entries) - 1:
                    raise StorageError(
                        f"writing the log: the entries {first} to {entries[-1].index} of group {group} are not "
                        f"contiguous with the stored entries {own.first_index()} to {own.last_index()}"
                    )
                if first < end:
                    batch.delete_range(entry_key(group, first), entry_key(group, end))
                prefix = b"E" + group.to_bytes(8, "big")
                for entry in entries:
                    key = prefix + entry.index.to_bytes(8, "big")
                    if pointers and (pointer := pointers.get((group, entry.index))):
                        batch.put(key, encode_sideloaded(key, entry, pointer))
                    else:
                        batch.put(key, self._encode_entry(key, entry))
        return batch

    def restore(self, group: GroupId, start: SnapshotMeta) -> None:
        """Reset a group's log to be empty after `start`, on snapshot installation or replica removal. Not synced."""
        own = self.group(group)
        hard_state = structs.replace(own.hard_state, commit=min(own.hard_state.commit, start.index))

        def make_batch() -> WriteBatch:
            batch = _compaction_batch(group, start, 0, own.last_index())
            if hard_state != own.hard_state:
                batch.put(*state_record(group, hard_state))
            return batch

        self._write(make_batch, "resetting the log")
        own.hard_state = hard_state
        own.on_restored(start)
        self.trims += 1
        self._sideloaded.on_compacted(group, LAST_INDEX)
        self._maybe_replace_corrupt()

    def drop_entries(self, group: GroupId, first: Index) -> None:
        """Delete a group's entries from `first` on, even committed ones, because some are unreadable."""
        own = self.group(group)
        hard_state = structs.replace(own.hard_state, commit=min(own.hard_state.commit, Index(first - 1)))
        end = max(first, own.last_index()) + 1

        def make_batch() -> WriteBatch:
            batch = WriteBatch(raw_mode=True)
            batch.put(*state_record(group, hard_state))
            batch.delete_range(entry_key(group, first), entry_key(group, end))
            return batch

        # Close this gap first: the write may find more corruption and open a new one.
        own.hard_state = hard_state
        own.on_dropped(first)
        self._write(make_batch, "dropping entries of the log")
        self._maybe_replace_corrupt()

    def compact(self, group: GroupId, index: Index, conf: ConfState) -> None:
        """Delete a group's entries up to and including `index`, unless a gap would remain. Not synced, since losing a
        compaction is harmless."""
        own = self.group(group)
        if index <= own.start.index:
            return
        try:
            start = SnapshotMeta(index, own.term(index), conf)
        except CompactedError:
            return
        self._write(lambda: _compaction_batch(group, start, own.start.index, index), "compacting the log")
        own.on_compacted(start)
        self.trims += 1
        self._sideloaded.on_compacted(group, index)
        self._maybe_replace_corrupt()

    def take_cleanup_job(self) -> Callable[[], None] | None:
        """Return a job that deletes obsolete sideloaded files, if there are any. It may run in any thread and raises
        StorageError."""
        paths = self._sideloaded.take_unneeded()
        return partial(self._remove, paths) if paths else None

    def _remove(self, paths: list[Path]) -> None:
        self.sync()  # otherwise a restart could find the entries without their payloads
        for path in paths:
            with translated(f"deleting {path}"):
                path.unlink(missing_ok=True)

    def _write(self, make_batch: Callable[[], WriteBatch], action: str, *, may_rebuild: bool = True) -> None:
        """Write a batch. RocksDB consumes a batch even on failure, so a retry calls `make_batch` again."""
        if self._failed is not None:
            self._check_usable()
        batch = make_batch()
        if self._synced is None:
            self.open_for_writing()
        try:
            self._db.write(batch)
        except Exception as error:  # noqa: BLE001 - rocksdict raises nothing narrower; all of it is raised again
            storage_error = translate(action, error)
            if not (may_rebuild and isinstance(storage_error, CorruptDataError) and self._repair is not None):
                self._fail(action, error)
            self.rebuild(str(storage_error))
            self._write(make_batch, action, may_rebuild=False)

    def sync(self) -> None:
        """Make all writes durable. Raises StorageError, which disables the store."""
        with self._syncing:
            if self._failed is not None or self._synced is None:
                self._check_usable()
                self.open_for_writing()
            assert self._synced is not None
            sequence = self._db.latest_sequence_number()
            try:
                self._db.flush_wal(True)
            except Exception as error:  # noqa: BLE001 - as above
                self._fail("syncing the log", error)
            self._synced.raise_to(sequence)

    def _fail(self, action: str, error: Exception) -> NoReturn:
        """Disable the store and raise `error` as a StorageError."""
        try:
            with translated(action):
                raise error
        except StorageError as storage_error:
            self._failed = str(storage_error)
            raise

    def _check_usable(self) -> None:
        if self._failed is not None:
            raise StorageError(f"the log accepts no more writes since a write failed: {self._failed}")

    # Corruption.

    def enable_rebuild(self, repair: CorruptionHandler, new_lock: Callable[[], Lock] = nullcontext) -> None:
        """From now on, rebuild the store on corruption instead of failing.

        Pass `new_lock` if other threads will use the store, and call this before they start.
        """
        self._repair, self._syncing, self._flushing = repair, new_lock(), new_lock()

    @property
    def is_rebuilding(self) -> bool:
        """Whether writes go to a temporary copy that a restart would not use."""
        return self._rebuild_path is not None

    def wal_writes(self) -> range:
        """The sequence numbers of the writes that a restart would have to read from the write-ahead log."""
        end = self._db.latest_sequence_number() + 1
        while True:
            # Another thread may switch memtables between two reads.
            active, immutable, active_again = (
                self._db.property_int_value(f"rocksdb.num-entries-{name}") or 0
                for name in ("active-mem-table", "imm-mem-tables", "active-mem-table")
            )
            if active == active_again:
                return range(end - active - immutable, end)

    def sideloaded_pointers(self) -> list[bytes]:
        """The pointers of the sideloaded entries that are not compacted."""
        return self._sideloaded.pointers()

    def can_replace(self) -> bool:
        """Whether the file system supports the atomic exchange that ends a rebuild."""
        probes = [self.path.with_name(f"{self.path.name}.aside-probe-{number}") for number in (1, 2)]
        try:
            for probe in probes:
                probe.mkdir(exist_ok=True)
            exchange(*probes)
        except OSError:
            return False
        finally:
            for probe in probes:
                shutil.rmtree(probe, ignore_errors=True)
        return True

    def rebuild(self, reason: str) -> None:
        """Switch to a copy of the corrupt store. Raises StorageError, which disables the store."""
        assert self._repair is not None
        assert self._synced is not None
        self._check_usable()
        self.rebuilds += 1
        rebuild_path = self.path.with_name(f"{self.path.name}.aside-{self.rebuilds}")
        with self._syncing, self._flushing:
            self._failed = reason
            try:
                old = CorruptStore(self._db, self._read_pointer)
                copy = copy_log(old, self._groups.values(), rebuild_path, self._options(), self._encode_entry, reason)
            except StorageError:
                shutil.rmtree(rebuild_path, ignore_errors=True)
                raise
            self._close_files(f"closing the corrupt log {self.path}")
            self._synced = None
            self._sync_corrupt()
            self._sideloaded.forget_all()
            self._open_copy(rebuild_path, copy.sequence)
            self._rebuild_path, self._failed = rebuild_path, None
        starts = self._repair.on_corruption(reason, copy.gaps)
        for group, gap in copy.gaps.items():
            own = self.group(group)
            if group in starts:
                own.start_after(starts[group])
            if gap.last >= own.first_index():
                own.unreadable_from = max(gap.first, own.first_index())
        self._maybe_replace_corrupt()

    def _sync_corrupt(self) -> None:
        """Sync the closed corrupt store, which a restart would use until it is replaced. Raises StorageError."""
        with translated(f"syncing the corrupt log {self.path}"):
            for path in self.path.glob("*.log"):
                sync_file(path)
            sync_directory(self.path)

    def _open_copy(self, path: Path, sequence: int) -> None:
        """Open a copy that is synced up to `sequence`."""
        self._sync_state, self._found_sequence = SyncState(sequence, (True,) * len(FILES)), sequence
        self._open(path)

    def _maybe_replace_corrupt(self) -> None:
        """Replace the corrupt store with its copy once no gaps remain. Raises StorageError, which disables the
        store."""
        rebuild_path = self._rebuild_path
        if rebuild_path is None or any(each.has_gap() for each in self._groups.values()):
            return
        self.sync()
        action = f"replacing the corrupt log {self.path}"
        with self._syncing, self._flushing:
            self._failed = action
            sequence = self._db.latest_sequence_number()
            self._close_files(action)
            self._synced = self._rebuild_path = None
            with translated(action):
                exchange(rebuild_path, self.path)
            self._open_copy(self.path, sequence)
            self._failed = None
        while self.after_replacement:
            self.after_replacement.pop()()
        assert self._repair is not None
        self._repair.on_replaced()
        self._delete_copies()
        log.warning("Raft log rebuilt; the corrupt files were replaced")

    def _delete_copies(self) -> None:
        """Delete leftover corrupt stores and unused copies."""
        for path in self.path.parent.glob(f"{self.path.name}.aside-*"):
            with translated(f"deleting {path}"):
                shutil.rmtree(path)

    # Disk space.

    def payload_bytes(self) -> int:
        """An estimate of what a compaction of the whole store would keep."""
        return sum(each.sizes.between(each.start.index, each.last_index()) for each in self._groups.values())

    def lag(self) -> float:
        """How far RocksDB's flushes and compactions are behind the writes, where 1 is the limit."""
        if self._synced is None:
            return 0
        buffers = self._db.property_int_value("rocksdb.num-immutable-mem-table") or 0
        files = 0 if self.compactions.is_paused else int(self._db.property_value("rocksdb.num-files-at-level0") or 0)
        return max(buffers / MAX_UNFLUSHED_BUFFERS, files / MAX_LEVEL_ZERO_FILES)

    def update_compactions(self, payload_bytes: int) -> None:
        """Adapt the compactions to the free space. May run in any thread. Raises StorageError."""
        with self._flushing, translated(f"configuring the log {self.path}"):
            if self._synced is not None and self._failed is None:
                self.compactions.update(self._db, live_bytes=payload_bytes)

    def reclaim(self, payload_bytes: int) -> None:
        """Free the space of deleted entries, if there is room to do so. Slow; may run in any thread. Raises
        StorageError."""
        self.update_compactions(payload_bytes)
        with self._flushing, translated(f"compacting the log {self.path}"):
            if self._synced is not None and self._failed is None:
                needed_bytes = self.compactions.needed_bytes + memtable_bytes(self._db)
                if needed_bytes * self._disk.processes <= self._disk.room_bytes() + self._disk.floor_bytes // 2:
                    self._db.compact_range(None, None)

    # Memory, statistics and shutdown.

    def memory_bytes(self) -> int:
        """Return the size of the entry caches and RocksDB's write buffers."""
        buffers = memtable_bytes(self._db) if self._synced is not None else 0
        return buffers + sum(group.memory_bytes() for group in self._groups.values())

    def clear_cache(self) -> None:
        """Clear the shards' entry caches."""
        for group in self._groups.values():
            group.clear_cache()

    def flush_memtables(self) -> None:
        """Flush RocksDB's write buffers (8 MB or more) to disk. Takes about 60 ms, in any thread, without blocking
        others. Raises StorageError."""
        with self._flushing, translated(f"writing the log {self.path}"):
            if (
                self._synced is not None
                and self._failed is None
                and memtable_bytes(self._db) < self._disk.share_bytes()
            ):
                self._db.flush()

    def statistics(self) -> dict[str, int]:
        """Sizes for INFO."""
        return {
            "log_groups": len(self._groups),
            "log_entries": sum(g.last_index() - g.start.index for g in self._groups.values()),
            "log_bytes_on_disk": self.size_bytes(),
        }

    def size_bytes(self) -> int:
        """Bytes on disk."""
        return bytes_of_files(self.path)

    def check(self) -> None:
        """Assert the invariants."""
        for group in self._groups.values():
            group.check()

    def close(self) -> None:
        """Sync the store, unless it has failed, and close it. Raises StorageError."""
        if self._synced is None:
            self._close_mirror()
            return
        try:
            if self._failed is None:
                self.sync()
        finally:
            self._close_files(f"closing the log {self.path}")
            if self._rebuild_path is not None:
                shutil.rmtree(self._rebuild_path, ignore_errors=True)

    def _close_files(self, action: str) -> None:
        assert self._synced is not None
        close_database(self._db, action)
        self._synced.close()


def _compaction_batch(group: GroupId, start: SnapshotMeta, first: int, last: int) -> WriteBatch:
    """Build a batch that sets a group's log start and deletes the entries from `first` to `last`."""
    batch = WriteBatch(raw_mode=True)
    batch.put(*state_record(group, start))
    batch.delete_range(entry_key(group, first), entry_key(group, last + 1))
    return batch


def measure_fsync_us(directory: Path, rounds: int = 32) -> float:
    """The median time, in microseconds, of a small append and its fdatasync in a directory."""
    path = directory / "fsync-probe"
    times = []
    with translated(f"writing to {directory}"):
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            os.posix_fallocate(descriptor, 0, 1 << 20)
            os.fsync(descriptor)
            for _ in range(rounds):
                os.write(descriptor, b"x" * 512)
                began = time.monotonic_ns()
                os.fdatasync(descriptor)
                times.append((time.monotonic_ns() - began) / 1000)
        finally:
            os.close(descriptor)
            path.unlink()
    return statistics.median(times)

"""A simulated disk that distinguishes written from durable data.

It models the durability of `storage.log_store` and `server.persistence.shard_storage`. All groups append whole batches
to one log. Power loss keeps the synced batches and a prefix of the rest; a torn batch fails its checksum and is
dropped. The image changes atomically at the end of a flush, after the log is synced. Snapshot installation is atomic
too. Written data survives a process crash and becomes durable on restart, when RocksDB writes it to an SST file.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from typing import NamedTuple

import msgspec

from redraft.cluster.reconfiguration import first_members
from redraft.errors import CorruptDataError, DiskFullError, StorageError
from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, GroupId, Index, NodeId
from redraft.keyspace.cache.value_cache import NO_LIMIT
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.record_writer import RecordWriter
from redraft.node.replica.flush.storage import ImageDigest
from redraft.raft.messages import NON_MEMBER, ConfState, Entry, HardState, SnapshotMeta
from redraft.server.persistence.image_state import with_verified_pages
from redraft.shard.shard import AppliedPoint, FlushPoint
from redraft.storage.image_records import DISCARDED, WAS_DISCARDED
from redraft.values.btree.store import PAGE_PREFIX
from sim.checkers.stored_values import records_of
from sim.faults.full_disks import DiskSpace
from sim.machines.log_store import SimGroupLog
from support.derived_files import CrashingDerivedFiles, FaultyDerivedFiles
from support.key_index import check_rows, is_live, list_keys, load_image, read_ahead
from support.memory_checkpoint import MemoryCheckpoint
from support.memory_log import MemoryStorage
from support.pages import check_pages

Operation = Callable[[dict[GroupId, MemoryStorage]], None]


class Identity(NamedTuple):
    """The contents of node.json."""

    node: NodeId
    cluster_id: str
    incarnation: str
    first_voters: tuple[NodeId, ...]
    addresses: dict[NodeId, str]
    founding: bool = False
    """Whether the node is still waiting for the other initial members."""
    copies: int = 0
    """Replicas per shard; 0 means all nodes."""


class Image(msgspec.Struct, array_like=True):
    """The contents of a shard's image, or of a snapshot in transit."""

    point: FlushPoint | None = None
    records: dict[bytes, bytes] = {}
    group: GroupId = FIRST_SHARD_GROUP

    @property
    def is_discarded(self) -> bool:
        """Whether it made way for a snapshot. Its records remain only for checking the halted keyspace."""
        return DISCARDED[0] in self.records

    def load(self, *, cache_bytes: int = NO_LIMIT) -> tuple[Keyspace, AppliedPoint]:
        """Load the keyspace from the image."""
        if self.point is None:
            return Keyspace(), AppliedPoint()
        if self.is_discarded:
            return Keyspace.load(self.point.keyspace.without_key_index(), ()), self.point.applied
        return load_image(self.point.keyspace, self.records, cache_bytes), self.point.applied

    def meta(self) -> SnapshotMeta:
        """The snapshot metadata of this image."""
        assert self.point is not None
        applied = self.point.applied
        return SnapshotMeta(applied.index, applied.term, applied.conf)


class Disk:
    """A machine's disk, which outlives its processes."""

    def __init__(self, random: Random, groups: Sequence[GroupId]) -> None:
        self._random = random
        self.groups = groups
        """The groups that the node belongs to."""
        self.born_ns = 1 + random.getrandbits(40)
        """Creation time of the directory. A copy has a later one, which identifies it as a copy."""
        self.identity: Identity | None = None
        self.met: dict[NodeId, str] = {}
        self.boot_history: bytes | None = None
        """The node's boot epochs. Each change is durable immediately."""
        self.access_state: bytes | None = None
        self.watermarks: bytes | None = None
        """The durability watermarks of peers."""
        self.logs = {group: MemoryStorage() for group in groups}
        """The logs as the process sees them."""
        self.durable = {group: MemoryStorage() for group in groups}
        self.images = {group: Image(group=group) for group in groups if group != METADATA_GROUP}
        self.index_files: dict[GroupId, FaultyDerivedFiles] = {}
        self.effect_files: dict[GroupId, CrashingDerivedFiles] = {}
        """`copy` leaves them out, so that an old image meets newer files."""
        self._unsynced: list[Operation] = []
        self.fails = False
        """Whether every write and fsync fails from now on."""
        self.is_lazy = False
        """Whether entries are acknowledged before they are durable (`appendfsync everysec`)."""
        self.before_write: Callable[[], None] = lambda: None
        """Hook that lets the running process detect log store corruption."""
        self.before_drop: Callable[[GroupId], None] = lambda group: None
        """Called before the process drops entries of a group."""
        self._is_aside = False
        """Whether batches go to a temporary copy of a corrupt store, which a restart would not find."""

    # The log.

    def apply(self, operation: Operation) -> None:
        """Write one batch; not durable yet. Raises StorageError."""
        if self.fails:
            raise StorageError("simulated write failure")
        self.before_write()
        operation(self.logs)
        self._unsynced.append(operation)

    def write(self, updates: Sequence[tuple[GroupId, HardState | None, Sequence[Entry]]]) -> None:
        """Write a tick's updates as one batch. Raises StorageError."""

        def operation(logs: dict[GroupId, MemoryStorage]) -> None:
            for group, hard_state, entries in updates:
                logs[group].write(hard_state, entries)

        self.apply(operation)

    def mark(self) -> int:
        """Return the number of unsynced batches."""
        return len(self._unsynced)

    def sync(self, mark: int | None = None) -> None:
        """Make the first `mark` of the unsynced batches durable, or all. Raises StorageError."""
        if self.fails:
            raise StorageError("simulated write failure")
        if self._is_aside:
            return
        mark = len(self._unsynced) if mark is None else mark
        for operation in self._unsynced[:mark]:
            operation(self.durable)
        del self._unsynced[:mark]

    def set_aside(self) -> None:
        """Leave the corrupt store untouched and redirect batches to a copy."""
        if not self.fails:  # otherwise the next write stops the process
            self.sync()
        self._is_aside = True

    def replace_damaged(self) -> None:
        """Replace the corrupt store with its copy, if any. Raises StorageError."""
        if self._is_aside:
            self._is_aside = False
            self.sync()

    def begin_group(self, group: GroupId) -> None:
        """Initialize a new group's log with its initial members, as `server.app` does."""
        log, identity = self.logs[group], self.identity
        assert identity is not None
        conf = first_members(identity.node, identity.first_voters, group, len(self.groups) - 1, identity.copies)
        if not log.last_index() and log.start.conf == ConfState() != conf:
            self.apply(lambda logs: logs[group].restore(SnapshotMeta(conf=conf)))

    def add_group(self, group: GroupId, conf: ConfState) -> None:
        """Durably create the log and image of a new group."""
        self.groups = (*self.groups, group)
        for logs in (self.logs, self.durable):
            logs[group] = MemoryStorage()
            logs[group].start = SnapshotMeta(conf=conf)
        self.images[group] = Image(group=group)

    @property
    def kept(self) -> dict[GroupId, MemoryStorage]:
        """The logs that hold all acknowledged entries. With deferred fsync they do not survive power loss."""
        return self.logs if self.is_lazy else self.durable

    # Crashes.

    def killed(self) -> None:
        """Simulate a process crash: all written data survives."""
        self.fails = False
        if self._is_aside:
            self.power_lost()
        self.sync()
        for files in self.effect_files.values():
            files.crash(power=False)

    def power_lost(self, *, all_is_lost: bool = False) -> None:
        """Discard the unsynced batches, except for a random prefix."""
        self.fails = False
        some = not all_is_lost and self._random.random() < 0.5
        kept = self._random.randint(0, len(self._unsynced)) if some else 0
        self.sync(kept)
        self._unsynced.clear()
        self._is_aside = False
        for group in self.groups:
            self.logs[group] = copy_of(self.durable[group])
        for files in self.effect_files.values():
            files.crash(power=True)

    def save_boot_history(self, data: bytes) -> None:
        """Durably replace the boot history file."""
        self.boot_history = data

    def save_access_state(self, data: bytes) -> None:
        """Durably replace the access state file."""
        self.access_state = data

    def save_watermarks(self, data: bytes) -> None:
        """Replace the watermark file."""
        self.watermarks = data

    def copy(self) -> Callable[[Disk], None]:
        """Copy the durable state. Returns a function that restores it onto the disk of a stopped machine."""
        met, boot_history, watermarks, images = dict(self.met), self.boot_history, self.watermarks, dict(self.images)
        identity, groups = self.identity, self.groups
        logs = {group: copy_of(self.durable[group]) for group in self.groups}

        def put(disk: Disk) -> None:
            disk.identity, disk.met, disk.boot_history, disk.watermarks = identity, dict(met), boot_history, watermarks
            disk.groups, disk.images = groups, dict(images)
            disk.durable = {group: copy_of(log) for group, log in logs.items()}
            disk.logs = {group: copy_of(log) for group, log in logs.items()}
            disk._unsynced.clear()
            disk.fails = False

        return put

    def bootstrapped(self) -> None:
        """Record that all other initial members have accepted the node."""
        assert self.identity is not None
        self.identity = self.identity._replace(founding=False)

    def has_durable(self, group: GroupId, entry: Entry) -> bool:
        """Whether an entry, or a snapshot covering it, would survive power loss (with deferred fsync: a process
        crash)."""
        return group in self.kept and has_entry(self.kept[group], entry)


def has_entry(log: MemoryStorage, entry: Entry) -> bool:
    """Whether an entry is in the log or was compacted."""
    if entry.index <= log.start.index:
        return True
    return entry.index <= log.last_index() and log.term(entry.index) == entry.term


def copy_of(log: MemoryStorage) -> MemoryStorage:
    copy = MemoryStorage()
    copy.hard_state, copy.start = log.hard_state, log.start
    if log.last_index() >= log.first_index():
        copy.write(None, log.entries(log.first_index(), Index(log.last_index() + 1), 1 << 60))
    return copy


class SimShardStorage:
    """A shard's simulated image storage; implements `node.replica.flush.storage.ShardStorage`."""

    def __init__(self, disk: Disk, group: GroupId, log: SimGroupLog, space: DiskSpace) -> None:
        self.space = space
        self._disk = disk
        self._log = log
        self._group = group
        self.prepared: Image | None = None
        self._prepared_keyspace: tuple[Keyspace, AppliedPoint] | None = None
        self.is_damaged = False
        """Whether this process sees the image as corrupt (`sim.faults.image_chaos`)."""
        self.is_unreadable: Callable[[bytes], bool] | None = None
        """Whether reading the record under an image key fails in this process."""
        self.may_find_damage: Callable[[], bool] = lambda: True
        self.missing_page: bytes | None = None
        """The image key of a page that this process does not find, although all checksums are right."""
        self.load_error = self.loaded_stamp = ""
        self.index_files = disk.index_files.setdefault(group, FaultyDerivedFiles(f"{disk.born_ns}/{group}"))
        self.effect_files = disk.effect_files.setdefault(group, CrashingDerivedFiles(f"{disk.born_ns}/{group}/effects"))
        self._damage_stops_flushes = False
        self._damage_is_found = False

    def damage(self, *, stops_flushes: bool) -> None:
        """Corrupt the image. Unless `stops_flushes` is set, only a full read detects it."""
        self.is_damaged, self._damage_stops_flushes = True, stops_flushes

    def verify(self, *, for_flush: bool = False) -> None:
        """Verify the checksums of the image, or of the part that a flush reads. Raises CorruptDataError."""
        if self.is_damaged and (self._damage_stops_flushes or not for_flush) and self.may_find_damage():
            self._damage_is_found = True
            raise CorruptDataError("a block of the simulated image has a wrong checksum")

    def verify_checkpoint(self) -> None:
        """Verify the checksums and the pages, as the sender of a snapshot does. Raises CorruptDataError."""
        self.verify()
        image = self._disk.images[self._group]
        assert image.point is not None
        try:
            deque(with_verified_pages(image.point, image.records.items(), self._find), maxlen=0)
        except CorruptDataError:
            assert self.missing_page is not None, "an image without injected corruption has an unreadable page"
            self._damage_is_found = True
            raise

    @property
    def is_discarded(self) -> bool:
        """Whether the image has only its position left."""
        return self._disk.images[self._group].is_discarded

    def discard_image(self) -> None:
        """Durably give up the image's records, unless the disk is too full to record that."""
        image = self._disk.images[self._group]
        with suppress(DiskFullError):
            self.space.write(0.1)
            self._disk.images[self._group] = Image(image.point, image.records | dict([DISCARDED]), self._group)

    def replace(self, image: Image) -> None:
        """Replace the image, clearing any corruption."""
        self._disk.images[self._group] = image
        self.is_damaged = self._damage_is_found = False
        self.is_unreadable = self.missing_page = None

    def load(self, *, cache_bytes: int = NO_LIMIT) -> tuple[Keyspace, AppliedPoint]:
        """Load the image. Raises CorruptDataError if it does not match the log."""
        log = self._disk.logs[self._group]
        image = self._disk.images[self._group]
        index = image.point.applied.index if image.point else 0
        if not log.start.index <= index <= log.last_index():
            raise CorruptDataError(
                f"the image is at index {index}, but the log covers {log.first_index()} to {log.last_index()}"
            )
        self.load_error = WAS_DISCARDED if image.is_discarded else ""
        self.loaded_stamp = image.point.stamp if image.point else ""
        return image.load(cache_bytes=cache_bytes)

    def read(self, image_key: bytes) -> bytes | None:
        """A record of the image, or None. Raises CorruptDataError."""
        if self.is_unreadable is not None and self.is_unreadable(image_key):
            raise CorruptDataError("a record of the simulated image has a wrong checksum")
        return None if self.is_discarded else self._find(image_key)

    def _find(self, image_key: bytes) -> bytes | None:
        return None if image_key == self.missing_page else self._disk.images[self._group].records.get(image_key)

    def read_all(self, image_keys: list[bytes]) -> list[bytes | None]:
        """Batch version of `read`."""
        return list(map(self.read, image_keys))

    def list_keys(self, start: bytes, end: bytes, count: int) -> list[bytes]:
        """Some keys of the image. Raises CorruptDataError."""
        keys = [] if self.is_discarded else list_keys(self._disk.images[self._group].records, start, end, count)
        for key in keys if self.is_unreadable is not None else ():
            self.read(key)
        return keys

    def read_ahead(self, start: bytes, end: bytes) -> bytes:
        """Where a read-ahead of a few rows would end."""
        return end if self.is_discarded else read_ahead(self._disk.images[self._group].records, start, end)

    def writer(self) -> SimImageWriter:
        """Start a flush."""
        assert not self._damage_is_found, "a flush writes to an image known to be corrupt"
        assert not self.is_discarded, "a flush writes to a discarded image"
        return SimImageWriter(self, self._disk, self._group, is_new=False)

    def new_image(self, source: object = None) -> SimImageWriter:
        """Start writing a full replacement image. A checkpoint of `source` contributes no records but inherits its
        corruption."""
        writer = SimImageWriter(self, self._disk, self._group, is_new=True)
        if isinstance(source, SimShardStorage):
            assert not source.is_discarded, "a new shard starts from a discarded image"
            source.verify(for_flush=True)
            writer.has_damage = source.is_damaged and source.may_find_damage()
        return writer

    def link(self, name: str) -> MemoryCheckpoint:
        """Copy the image. Raises StorageError, CorruptDataError."""
        image = self._disk.images[self._group]
        checkpoint = MemoryCheckpoint(None if image.is_discarded else image.point, image.records)
        self.verify_checkpoint()
        return checkpoint

    def shared_files(self) -> set[tuple[int, int]]:
        """Hard links are not simulated."""
        return set()

    def digest(self) -> Callable[[], ImageDigest]:
        """DEBUG DIGEST is not simulated."""
        raise NotImplementedError

    def log_bytes(self, after: int, last: int) -> int:
        """The payload bytes of the stored log entries in (`after`, `last`]."""
        return self._disk.logs[self._group].size_bytes(after, last)

    def compact_log(self, index: Index) -> None:
        """Compact the log through `index`, unless that would leave a gap."""
        group = self._group
        assert index <= self._disk.images[group].meta().index, "log compaction drops entries that the image lacks"
        if self._log.has_gap() and index < self._log.first_index() - 1:
            return

        def operation(logs: dict[GroupId, MemoryStorage]) -> None:
            if index > logs[group].start.index:
                logs[group].compact(index)

        self._disk.apply(operation)
        self._log.store.on_cut()

    def drop_log(self, first: Index) -> None:
        """Truncate the log from `first` on."""
        group = self._group
        self._disk.before_drop(group)
        self._disk.apply(lambda logs: logs[group].drop_entries(first))
        self._log.on_dropped()

    def prepare(self, image: Image, meta: SnapshotMeta, *, cache_bytes: int = NO_LIMIT) -> None:
        """Load a received snapshot."""
        loaded = image.load(cache_bytes=cache_bytes)
        if (loaded[1].index, loaded[1].term) != (meta.index, meta.term):
            raise CorruptDataError(f"a snapshot of entry {loaded[1].index} instead of {meta.index}")
        self.prepared, self._prepared_keyspace = image, loaded

    def forget_prepared(self) -> None:
        """Discard the prepared snapshot."""
        self.prepared = self._prepared_keyspace = None

    def install(self, meta: SnapshotMeta) -> tuple[Keyspace, AppliedPoint]:
        """Install the prepared snapshot and reset the log, atomically and durably."""
        assert self.prepared is not None
        assert self._prepared_keyspace is not None
        assert self.prepared.meta().index == meta.index
        disk, group = self._disk, self._group
        if disk.logs[group].start.index < meta.index:
            disk.apply(lambda logs: logs[group].restore(meta))
        disk.replace_damaged()  # if this write found corruption, a real restart would reject the old store
        disk.sync()
        self._log.on_restored()
        self.replace(self.prepared)
        loaded = self._prepared_keyspace
        self.forget_prepared()
        return loaded

    def replace_image(self) -> tuple[Keyspace, AppliedPoint]:
        """Install the prepared snapshot and keep the log, atomically and durably."""
        image, loaded = self.prepared, self._prepared_keyspace
        assert image is not None
        assert loaded is not None
        self._disk.sync()
        self.replace(image)
        self.forget_prepared()
        return loaded

    def mark_corrupt(self) -> None:
        """Simulated corruption ends with the process, so it needs no marker."""

    def record_losses(self, records: dict[bytes, bytes]) -> None:
        raise AssertionError(f"values were lost: {sorted(records)}")

    def preserve_image(self) -> str:
        raise AssertionError("a value was given up although other replicas have it")

    def clear(self) -> None:
        """Delete the image and the log, atomically and durably."""
        disk, group = self._disk, self._group
        disk.apply(lambda logs: logs[group].restore(SnapshotMeta(conf=NON_MEMBER)))
        disk.replace_damaged()  # as above
        disk.sync()
        self._log.on_restored()
        self.replace(Image(group=group))
        self.forget_prepared()


class SimImageWriter(RecordWriter):
    """A flush in progress; implements `node.replica.flush.storage.ImageWriter`."""

    def __init__(self, storage: SimShardStorage, disk: Disk, group: GroupId, *, is_new: bool) -> None:
        storage.space.write(0.1)
        self._storage = storage
        self._is_new = is_new
        self._disk = disk
        self._group = group
        self._image = disk.images[group]
        self._changes: dict[bytes, bytes | None] = {}
        self._last = b""
        self._aborted = False
        self.expected: dict[tuple[int, bytes], bytes] | None = None
        """The records that the finished image must have, if it is checked."""
        self.has_damage = False
        """Whether the flush started from a checkpoint of a corrupt image."""

    def put(self, key: bytes, value: bytes) -> None:
        self._add(key, value)

    def delete(self, key: bytes) -> None:
        self._add(key, None)

    def _add(self, key: bytes, value: bytes | None) -> None:
        assert key > self._last, "keys must be strictly ascending"
        self._storage.space.write(0.05)
        self._last = key
        self._changes[key] = value

    def finish(self, point: FlushPoint) -> None:
        """Sync the log, then update or replace the image. Raises CorruptDataError."""
        disk = self._disk
        disk.sync()
        if self._aborted or disk.images[self._group] is not self._image:
            raise StorageError("the file belongs to an aborted flush")
        self._storage.space.write(0.3)
        if self.has_damage:
            raise CorruptDataError("a block of the simulated checkpoint has a wrong checksum")
        named = {*point.keyspace.prefixes(), PAGE_PREFIX}
        before = {} if self._is_new else self._image.records
        records = {key: value for key, value in before.items() if is_live(key, named)}
        for key, value in self._changes.items():
            if value is None:
                records.pop(key, None)
            elif is_live(key, named):
                records[key] = value
        check_pages(records)
        check_rows(point.keyspace, records)
        image = Image(point, records, self._group)
        if self.expected is not None:
            assert records_of(image, image.load()[0]) == self.expected, "an image differs from the state at its index"
        if self._is_new:
            self._storage.replace(image)
        else:
            self._storage.verify(for_flush=True)
            disk.images[self._group] = image

    def abort(self) -> None:
        self._aborted = True
        self._changes.clear()

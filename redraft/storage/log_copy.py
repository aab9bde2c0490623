"""Copies the readable contents of a corrupt log store into a replacement (`log_store`).

RocksDB cannot discard a corrupt block: compaction reads even deleted data, and its failure blocks all writes. The store
must therefore be rewritten. Hard states, log starts and the newest entries come from memory. Older entries use point
lookups, because corruption in any file breaks an iterator. An overwritten entry exposed by a lost write is recognized
by its term and treated as unreadable.

Invariant: a returned copy is durable and has been read back once.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from pathlib import Path
from typing import NamedTuple

from rocksdict import Options, Rdict, WriteBatch

from redraft.errors import StorageError
from redraft.ids import GroupId, Index
from redraft.raft.log import Gap
from redraft.raft.messages import Entry
from redraft.storage.directory import make_directory, sync_directory
from redraft.storage.group_log import GroupLog
from redraft.storage.log_records import (
    EntryEncoder,
    PointerReader,
    decode_entry,
    entry_key,
    state_record,
)
from redraft.storage.rocks import close_database, is_corruption, open_database, translated
from redraft.storage.synced import FILES, SyncedMark, SyncState

BATCH_BYTES = 1 << 20


class CorruptStore(NamedTuple):
    """The corrupt store. Its sideloaded entries are stored inline in the copy."""

    db: Rdict
    read: PointerReader


class Copy(NamedTuple):
    """The result of copying a log store."""

    sequence: int
    """The sequence number of its last write."""
    gaps: dict[GroupId, Gap]
    """The gap of each group that has one."""


def copy_log(
    old: CorruptStore, groups: Iterable[GroupLog], path: Path, options: Options, encode_entry: EntryEncoder, reason: str
) -> Copy:
    """Copy the groups' logs from `old` to a new store at `path`. `reason` describes the corruption. Raises
    StorageError, or CorruptDataError if the copy is corrupt too."""
    action = f"{reason}; rebuilding the log in {path}"
    gaps: dict[GroupId, Gap] = {}
    with translated(action):
        make_directory(path)
        new = open_database(path, options)
        try:
            _write(new, (record for log in groups for record in _records(old, log, encode_entry, gaps)))
            _verify_blocks(new)
            sequence = new.latest_sequence_number()
        finally:
            close_database(new, action)
        SyncedMark(path, SyncState(sequence, (False,) * len(FILES))).close()
        sync_directory(path)
    return Copy(sequence, gaps)


def _records(
    old: CorruptStore, log: GroupLog, encode_entry: EntryEncoder, gaps: dict[GroupId, Gap]
) -> Iterator[tuple[bytes, bytes]]:
    """Yield a group's readable records and add the unreadable range to `gaps`."""
    group = log.group
    yield state_record(group, log.hard_state)
    yield state_record(group, log.start)
    first = log.start.index + 1
    on_disk = (_maybe_entry(old, group, Index(index)) for index in range(first, log.first_cached_index()))
    for index, entry in enumerate(chain(on_disk, log.held()), first):
        if entry is None or log.is_overwritten(entry):
            gaps[group] = Gap(gaps[group].first if group in gaps else Index(index), Index(index))
            continue
        if group in gaps and gaps[group].last == index - 1:
            gaps[group] = gaps[group]._replace(next_term=entry.term)
        key = entry_key(group, index)
        yield key, encode_entry(key, entry)


def _maybe_entry(old: CorruptStore, group: GroupId, index: Index) -> Entry | None:
    """Read an entry, or return None if it is corrupt or missing."""
    key = entry_key(group, index)
    try:
        with translated("reading the log"):
            record = old.db.get(key)
        return None if record is None else decode_entry(key, record, old.read)
    except StorageError as error:
        if not is_corruption(error):
            raise
        return None


def _write(database: Rdict, records: Iterable[tuple[bytes, bytes]]) -> None:
    """Write the records and flush them to SST files."""
    batch, size = WriteBatch(raw_mode=True), 0
    for key, record in records:
        batch.put(key, record)
        size += len(record)
        if size >= BATCH_BYTES:
            database.write(batch)
            batch, size = WriteBatch(raw_mode=True), 0
    database.write(batch)
    database.flush()


def _verify_blocks(database: Rdict) -> None:
    """Scan the database so that RocksDB verifies every block checksum."""
    iterator = database.iter()
    iterator.seek_to_first()
    while iterator.valid():
        iterator.next()
    iterator.status()

"""Reads and copies the log of one group for `redraft repair`. An unreadable entry becomes a no-op."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec

from redraft.cluster.table import ClusterMetadata
from redraft.errors import StorageError
from redraft.ids import NO_NODE, GroupId, Index, NodeId, Term
from redraft.raft.errors import RaftError
from redraft.raft.membership import Configurations, decode_change
from redraft.raft.messages import ConfState, Entry, EntryKind, HardState, SnapshotMeta
from redraft.server.recovery.entry_decoding import decode_stored_entry
from redraft.server.recovery.restore import table_after
from redraft.shard.shard import AppliedPoint
from redraft.storage.directory import NodeIdentity
from redraft.storage.log_reader import LAST_NUMBER, GroupState, Hole, LogReader
from redraft.storage.log_store import GroupUpdate, LogStore

BATCH_BYTES = 4 << 20
SalvagedEntry = tuple[Entry, Hole | None]
"""A log entry, paired with its hole if it is a placeholder for an unreadable entry."""


def startup_error(log: Path) -> str:
    """Why a node would refuse to start with this log; empty if it would start."""
    try:
        LogStore(log).close()
    except StorageError as error:
        return str(error)
    return ""


def fill_holes(log: LogReader, state: GroupState, base: SnapshotMeta) -> Iterator[SalvagedEntry]:
    """Yield the entries after `base`, substituting a no-op, paired with its hole, for each unreadable one."""
    for found in log.entries(state, Index(base.index + 1), Index(LAST_NUMBER)):
        if isinstance(found, Entry):
            damage = decode_stored_entry(state.group, found).damage
            if not damage:
                yield found, None
                continue
            found = Hole(found.index, found.index, damage)
        for index in range(found.first, found.last + 1):
            yield Entry(Index(index), Term(0), EntryKind.NOOP), found


def configurations(
    identity: NodeIdentity, log: LogReader, state: GroupState, applied: AppliedPoint
) -> Iterator[ConfState]:
    """A group's configurations from its image on, oldest first."""
    index, conf = max((applied.index, applied.conf), (state.start.index, state.start.conf), key=lambda pair: pair[0])
    if not conf.members():
        conf = ConfState(voters=tuple(NodeId(number) for number in sorted(identity.first_voters)))
    confs = Configurations(index, conf)
    yield conf
    for entry in log.entries(state, Index(index + 1), Index(LAST_NUMBER)):
        if isinstance(entry, Entry) and entry.kind is EntryKind.CHANGE:
            try:
                confs.append(entry.index, decode_change(entry.data))
            except RaftError:
                continue  # corrupt; reported when the log is copied
            yield confs.current


def metadata_after(changes: Iterable[SalvagedEntry]) -> ClusterMetadata:
    """Replay the metadata log and return the resulting metadata."""
    table = ClusterMetadata()
    for entry, _ in changes:
        if entry.kind is EntryKind.NORMAL:
            table = table_after(table, entry)
    return table


def copy_log(
    entries: Iterable[SalvagedEntry],
    state: GroupState,
    base: SnapshotMeta,
    store: LogStore,
    lost: list[tuple[GroupId, Hole]],
) -> tuple[int, Index]:
    """Write a group's new log, starting after `base`. Return the number of salvaged entries and the last index."""
    group, term = state.group, base.term
    store.restore(group, base)
    kept = size = 0
    batch: list[Entry] = []
    last = base.index
    for entry, hole in entries:
        if hole is not None:
            _add_hole(lost, group, hole)
        kept += hole is None
        term, last = max(term, entry.term), entry.index
        batch.append(msgspec.structs.replace(entry, term=term))
        size += len(entry.data)
        if size > BATCH_BYTES:
            store.write([GroupUpdate(group, None, batch)])
            batch, size = [], 0
    hard = state.hard_state or HardState()
    if state.hard_state is not None or last:
        hard = HardState(max(hard.term, term), NO_NODE if term > hard.term else hard.vote, last)
    store.write([GroupUpdate(group, hard, batch)])
    return kept, last


def _add_hole(lost: list[tuple[GroupId, Hole]], group: GroupId, hole: Hole) -> None:
    """Record a hole, merged with the previous one if they touch and have the same cause."""
    if lost and lost[-1][0] == group and lost[-1][1].reason == hole.reason and hole.first <= lost[-1][1].last + 1:
        hole = lost.pop()[1]._replace(last=hole.last)
    lost.append((group, hole))

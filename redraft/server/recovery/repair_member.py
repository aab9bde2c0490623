"""Repairs the images of shards whose only replica is on a cluster member, as with `--processes` and `replicas 1`.

No other node has their data or can contradict the result. The log store must be intact, because other groups rely on
this node's votes and entries. Everything else is copied unchanged, and the running cluster decides the transactions
that are in doubt.
"""

from __future__ import annotations

import shutil
from contextlib import ExitStack, closing
from pathlib import Path

from redraft.cluster.table import ClusterMetadata
from redraft.ids import METADATA_GROUP, GroupId
from redraft.keyspace.image_keys import slot_of
from redraft.server.recovery.repair import RepairResult, verify_directory
from redraft.server.recovery.repair_image import ImageSource
from redraft.server.recovery.repair_log import (
    configurations,
    fill_holes,
    metadata_after,
    startup_error,
)
from redraft.server.recovery.repair_shard import ShardRepair
from redraft.server.recovery.repair_slots import require_known_owners
from redraft.server.recovery.transactions import Resolution
from redraft.shard.shard import AppliedPoint
from redraft.slots import bits_of
from redraft.storage.directory import (
    OWN_NAMES,
    DataDirectory,
    sync_file,
)
from redraft.storage.log_reader import LogReader
from redraft.storage.log_store import LogStore
from redraft.storage.sst.merged import Doubt, Record
from redraft.storage.stopped import StoppedDirectory


def rebuild_member(old: StoppedDirectory, new: Path, max_doubt: Doubt) -> RepairResult | None:
    """As `rebuild_directory`; None unless such images, and no other stores, are corrupt."""
    if startup_error(old.path / "log"):
        return None
    found = RepairResult([], {}, {}, [], [], [])
    with ExitStack() as stack:
        log = stack.enter_context(old.log())
        states = {state.group: state for state in log.groups()}
        if not (repairs := _corrupt_shards(old, log, max_doubt, stack)):
            return None
        table = metadata_after(fill_holes(log, states[METADATA_GROUP], states[METADATA_GROUP].start))
        for group, each in repairs.items():
            each.restore_ownership(table, is_log_intact=True)
            require_known_owners(table, {group: each.salvaged()})
            _omit_migrated_keys(each.source, table, group)
        _copy(old.path, new, {"LOCK", *(old.image_path(group).parent.name for group in repairs)})
        directory = stack.enter_context(DataDirectory(new))
        store = stack.enter_context(closing(LogStore.of(directory)))
        for group, each in repairs.items():
            found.images[group], found.entries[group] = each.write(directory, store, Resolution(), found.lost_entries)
        store.sync()
    verify_directory(new)
    found.add_faults(repairs)
    return found


def _corrupt_shards(
    old: StoppedDirectory, log: LogReader, max_doubt: Doubt, stack: ExitStack
) -> dict[GroupId, ShardRepair]:
    """The shards with a corrupt image; none if one of them has had another member since that image."""
    repairs = {}
    for state in log.groups():
        if state.group == METADATA_GROUP or not state.last:
            continue
        repair = ShardRepair(old, log, state, max_doubt, stack)
        source = repair.source
        if source.faults or source.losses or repair.base.index < state.start.index:
            confs = configurations(old.identity, log, state, source.point.applied if source.point else AppliedPoint())
            if any({*conf.members()} != {old.identity.node_id} for conf in confs):
                return {}
            repairs[state.group] = repair
    return repairs


def _omit_migrated_keys(source: ImageSource, table: ClusterMetadata, group: GroupId) -> None:
    """A lost file may have deleted the keys of slots that left the shard. A member runs no slot recovery to do so."""
    if source.point is None or source.point.keyspace.ownership is None:
        return
    keyspace, records = source.point.keyspace, source.records
    slots, databases = (
        bits_of(source.point.keyspace.ownership.slots) | bits_of(table.shards[group].slots),
        keyspace.numbers(),
    )
    for move in table.moves.values():
        if group in (move.source, move.to):
            slots |= bits_of(move.slots)

    def is_kept(record: Record) -> bool:
        is_doubtful = record.doubt and keyspace.has_slots and record.key[:4] in databases
        return not is_doubtful or bool(slots >> slot_of(record.key) & 1)

    source.records = lambda: filter(is_kept, records())


def _copy(old: Path, new: Path, omitted: set[str]) -> None:
    """Durably copy the node's files. Raises OSError."""
    new.mkdir()
    for path in old.iterdir():
        if path.name not in omitted and any(map(path.match, OWN_NAMES)):
            (shutil.copytree if path.is_dir() else shutil.copy2)(path, new / path.name)
    for path in (*new.rglob("*"), new):
        sync_file(path)

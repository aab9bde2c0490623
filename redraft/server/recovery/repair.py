"""Rebuilds the corrupt data directory of a single-node cluster from whatever is still readable.

Unreadable keys of an image are lost, as are the effects of unreadable log entries. Such an entry becomes a no-op, so
later entries keep their indexes; they apply to a state without the lost data (an INCR counts from what remains). This
is safe only because no other log can contradict the result. A member of a larger cluster may have acknowledged the lost
entries, and must be replaced instead (but see `repair_member`).

`repair_image` decides what is kept of each image.

Shards are rebuilt independently, so their logs and the metadata log may end at different stages of a slot migration.
The metadata log therefore gets a recovery entry, which makes the node resolve slot ownership at startup
(`sharding.migration.slot_recovery`). `repair_slots` rejects corruption for which that is unsafe. A lost metadata
entry loses no keys, since each shard's log records the slots it owns.

A cross-shard transaction whose outcome is lost is decided from the other shards (`transactions`). The outcome takes the
place of the first lost entry, so it still precedes the shard's later writes.

The old directory is never written. The new one is complete and durable before it replaces the old.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

from redraft.cluster.changes import BootstrapCluster as Founding
from redraft.cluster.changes import Change, ForceNewCluster
from redraft.cluster.metadata_group import Proposal, encode_proposal
from redraft.cluster.records import NodeRecord
from redraft.errors import CorruptDataError, StorageError
from redraft.ids import METADATA_GROUP, NO_NODE, GroupId, Index, NodeId, Term
from redraft.node.peers.amnesia import without_former_groups
from redraft.raft.messages import Entry, EntryKind, HardState, Position, SnapshotMeta
from redraft.server.persistence.image_state import point_of, verify_records
from redraft.server.persistence.shard_storage import DiskShardStorage, shard_groups
from redraft.server.recovery.repair_image import SalvagedImage
from redraft.server.recovery.repair_log import (
    SalvagedEntry,
    configurations,
    copy_log,
    fill_holes,
    metadata_after,
    startup_error,
)
from redraft.server.recovery.repair_shard import ShardRepair
from redraft.server.recovery.repair_slots import SalvagedShard, require_known_owners
from redraft.server.recovery.transactions import resolve
from redraft.shard.shard import AppliedPoint
from redraft.storage.directory import ACCESS_FILE, DataDirectory, NodeIdentity, read_peers, save_access_state
from redraft.storage.image import Image
from redraft.storage.log_reader import GroupState, Hole, LogReader
from redraft.storage.log_store import GroupUpdate, LogStore
from redraft.storage.overwritten import find_overwritten
from redraft.storage.salvage import open_log
from redraft.storage.sst.merged import Doubt
from redraft.storage.stopped import StoppedDirectory


class RepairResult(NamedTuple):
    """The result of a repair: what was salvaged and what was lost."""

    damage: list[str]
    """Descriptions of corruption that affects a store or a file."""
    images: dict[GroupId, SalvagedImage]
    entries: dict[GroupId, tuple[int, Index]]
    """Number of salvaged entries and last index, by group."""
    lost_entries: list[tuple[GroupId, Hole]]
    replayed: list[GroupId]
    """Shards whose corrupt image files were discarded because the log has their writes."""
    transactions: list[str]
    """The report on cross-shard transactions."""

    @property
    def is_whole(self) -> bool:
        """Whether no corruption was found."""
        return not (self.damage or self.lost_entries or self.names_keys)

    @property
    def names_keys(self) -> bool:
        """Whether a key whose name is known is lost or may be outdated."""
        return any(image.lost or image.doubts for image in self.images.values())

    def add_faults(self, repairs: Mapping[GroupId, ShardRepair]) -> None:
        """Record what is wrong with the shards' images."""
        self.damage.extend(f"shard {group}: {fault}" for group, each in repairs.items() for fault in each.source.faults)
        self.replayed.extend(group for group, each in repairs.items() if each.source.is_replayed)


def members_of(directory: StoppedDirectory, scratch: Path) -> set[NodeId]:
    """The node itself, all members in the newest readable configuration of each group, and the peers whose membership
    may be among the lost entries. Raises StorageError."""
    members, ever_members = {NodeId(directory.identity.node_id)}, set[NodeId]()
    with ExitStack() as stack:
        log, reason = _salvage_log(directory, scratch, stack)
        for state in log.groups():
            confs = list(configurations(directory.identity, log, state, _applied(directory, state.group)))
            members.update(confs[-1].members())
            ever_members.update(*(conf.members() for conf in confs))
    if reason or startup_error(directory.path / "log"):
        with suppress(CorruptDataError):
            members |= read_peers(directory.path, directory.identity).keys() - ever_members
    return members


def _salvage_log(directory: StoppedDirectory, scratch: Path, stack: ExitStack) -> tuple[LogReader, str]:
    """Like `open_log`, but overwritten entries read as holes. `stack` closes the reader."""
    log, reason = open_log(directory.path / "log", scratch)
    stack.enter_context(log)
    flushed, replicated = {}, set()
    for state in log.groups():
        applied = _applied(directory, state.group)
        flushed[state.group] = Position(applied.term, applied.index)
        if any(len(conf.members()) > 1 for conf in configurations(directory.identity, log, state, applied)):
            replicated.add(state.group)
    log.overwritten = find_overwritten(directory.path / "log", log, flushed, replicated)
    return log, reason


def _applied(directory: StoppedDirectory, group: GroupId) -> AppliedPoint:
    """The log position of a group's image; the initial one if it does not open or was never flushed."""
    if group != METADATA_GROUP:
        with suppress(StorageError), directory.image(group) as image:
            if meta := image.meta():
                return point_of(image.path, meta).applied
    return AppliedPoint()


def rebuild_directory(old: StoppedDirectory, new: Path, scratch: Path, max_doubt: Doubt) -> RepairResult:
    """Salvage `old` into `new`, a durable directory that a node can start from. Keys with more than `max_doubt`
    are dropped.

    Raises OSError, StorageError, or UserError if slot ownership cannot be determined.
    """
    identity, groups = old.identity, shard_groups(old.identity)
    found = RepairResult([], {}, {}, [], [], [])
    damage = found.damage
    refusal = startup_error(old.path / "log")
    with ExitStack() as stack:
        log, reason = _salvage_log(old, scratch, stack)
        directory = stack.enter_context(DataDirectory(new, identity))
        store = stack.enter_context(closing(LogStore.of(directory)))
        states = {group: GroupState(group, None, SnapshotMeta(), Index(0)) for group in (METADATA_GROUP, *groups)}
        states |= {state.group: state for state in log.groups() if state.group in states}
        damage += [reason] if reason else []
        damage += log.damage
        lacks_writes = log.count_missing_writes(log.db.latest_sequence_number()) > 0
        is_log_intact = not (damage or refusal)
        config = states[METADATA_GROUP]
        changes = list(_fill_with_bootstrap(identity, fill_holes(log, config, config.start)))
        found.entries[METADATA_GROUP] = copy_log(changes, config, config.start, store, found.lost_entries)
        table = metadata_after(changes)
        repairs = {group: ShardRepair(old, log, states[group], max_doubt, stack) for group in groups}
        for group, each in repairs.items():
            if each.source.point and each.base.index > states[group].last and not refusal:
                damage.append(
                    f"shard {group}: the log ends at entry {states[group].last}, before the image's entry"
                    f" {each.base.index}: any entries after the image are lost"
                )
        resolution = resolve(
            {group: each.history() for group, each in repairs.items() if states[group].last or each.source.point}
        )
        found.transactions.extend(resolution.report)
        shards: dict[GroupId, SalvagedShard] = {}
        for group, each in repairs.items():
            if len(groups) > 1:
                each.restore_ownership(table, is_log_intact=is_log_intact and not found.lost_entries)
            found.images[group], found.entries[group] = each.write(directory, store, resolution, found.lost_entries)
            shards[group] = each.salvaged()
        if len(groups) > 1:
            if damage or found.lost_entries or any(each.has_lost_image for each in shards.values()):
                require_known_owners(table, shards)
            _append_slot_recovery(identity, store)
        store.sync()
        metadata_damage = _salvage_metadata(old, directory)
    verify_directory(new)
    is_loss_reported = bool(damage) or any(group != METADATA_GROUP for group, _ in found.lost_entries)
    if refusal and (len(groups) > 1 or (lacks_writes and not is_loss_reported)):
        damage.append(f"{refusal}: if a group had entries after the last salvaged one, they are lost")
    elif refusal and not (damage or found.lost_entries):
        damage.append(f"{refusal}: the image already contains those writes, so nothing is lost")
    found.add_faults(repairs)
    damage += metadata_damage
    return found


def _salvage_metadata(old: StoppedDirectory, new: DataDirectory) -> list[str]:
    """Copy the known peers, and report the metadata files that would prevent a start. A lone node needs neither."""
    damage = []
    try:
        for node, incarnation in read_peers(old.path, old.identity).items():
            new.save_incarnation(node, incarnation)
    except CorruptDataError as error:
        damage.append(f"{error}: the file is dropped, which loses no keys")
    if (access := old.path / ACCESS_FILE).exists():  # it may hold the default user's only password
        save_access_state(new.path, access.read_bytes())
    lives = old.path / "lives.json"
    try:
        if lives.exists():
            without_former_groups(lives.read_bytes())
    except CorruptDataError as error:
        damage.append(f"{lives}: {error}: the file is dropped, which loses no keys")
    return damage


def _proposed(identity: NodeIdentity, change: Change) -> bytes:
    return encode_proposal(Proposal(NodeId(identity.node_id), secrets.randbits(63), change))


def _bootstrap_entry(identity: NodeIdentity) -> bytes:
    """Build a bootstrap proposal from the node's identity. It is a no-op if the metadata is already initialized."""
    nodes = {NodeId(identity.node_id): NodeRecord("")}
    return _proposed(identity, Founding(nodes, identity.first_shards or identity.shards, identity.replicas))


def _fill_with_bootstrap(identity: NodeIdentity, entries: Iterable[SalvagedEntry]) -> Iterator[SalvagedEntry]:
    """Fill holes in the metadata log with bootstrap entries: any hole may have held the one that later changes need."""
    for entry, hole in entries:
        yield (
            (entry if hole is None else Entry(entry.index, entry.term, EntryKind.NORMAL, _bootstrap_entry(identity))),
            hole,
        )


def _append_slot_recovery(identity: NodeIdentity, store: LogStore) -> None:
    """Append the metadata entries that make the node resolve slot ownership before serving."""
    log = store.group(METADATA_GROUP)
    term, last = Term(log.hard_state.term + 1), log.last_index()
    data = _bootstrap_entry(identity), _proposed(identity, ForceNewCluster(NodeId(identity.node_id)))
    entries = [Entry(Index(last + number), term, EntryKind.NORMAL, each) for number, each in enumerate(data, 1)]
    store.write([GroupUpdate(METADATA_GROUP, HardState(term, NO_NODE, entries[-1].index), entries)])


def verify_directory(path: Path) -> None:
    """Verify that the log and images load and are consistent with each other. Raises StorageError."""
    with ExitStack() as stack:
        directory = stack.enter_context(DataDirectory(path))
        store = LogStore.of(directory)
        stack.callback(store.close)
        for group in shard_groups(directory.identity):
            with closing(Image(directory.image_path(group))) as image:
                if DiskShardStorage(image, store, group).load(cache_bytes=0)[0].has_spilled_keys():
                    verify_records(image)

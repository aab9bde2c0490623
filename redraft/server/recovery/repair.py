"""Rebuilds the corrupt data directory of a single-node cluster from whatever is still readable.

Unreadable keys of an image are lost, as are the effects of unreadable log entries. Such an entry becomes a no-op, so
later entries keep their indexes; they apply to a state without the lost data (an INCR counts from what remains). This
is safe only because no other log can contradict the result. A member of a larger cluster may have acknowledged the lost
entries, and must be replaced instead.

`repair_image` decides what is kept of each image.

Shards are rebuilt independently, so their logs and the metadata log may end at different stages of a slot migration.
The metadata log therefore gets a recovery entry, which makes the node resolve slot ownership at startup
(`node.migration.slot_recovery`). `repair_slots` rejects corruption for which that is unsafe. A lost metadata entry
loses no keys, since each shard's log records the slots it owns.

A cross-shard transaction whose outcome is lost is decided from the other shards (`transactions`). The outcome takes the
place of the first lost entry, so it still precedes the shard's later writes.

The old directory is never written. The new one is complete and durable before it replaces the old.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from redraft.cluster.changes import BootstrapCluster as Founding
from redraft.cluster.changes import Change, ForceNewCluster
from redraft.cluster.metadata_group import Proposal, encode_proposal
from redraft.cluster.records import NodeRecord
from redraft.cluster.table import ClusterMetadata
from redraft.errors import CorruptDataError, StorageError
from redraft.ids import METADATA_GROUP, NO_NODE, GroupId, Index, NodeId, Term
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.transactions import EMPTY_LEDGER
from redraft.node.peers.amnesia import without_former_groups
from redraft.raft.errors import RaftError
from redraft.raft.membership import Configurations, decode_change
from redraft.raft.messages import ConfState, Entry, EntryKind, HardState, Position, SnapshotMeta
from redraft.server.recovery.entry_decoding import decode_stored_entry
from redraft.server.recovery.repair_image import ImageSource, SalvagedImage, copy_image, read_image
from redraft.server.recovery.repair_meta import infer_keyspace
from redraft.server.recovery.repair_replay import ReplayFilter
from redraft.server.recovery.repair_slots import SalvagedShard, ownership_from_metadata, require_known_owners
from redraft.server.recovery.restore import table_after
from redraft.server.recovery.transactions import Resolution, ShardHistory, resolve
from redraft.server.store.shard_storage import DiskShardStorage, point_of, shard_groups
from redraft.shard.shard import AppliedPoint, FlushPoint
from redraft.storage.directory import ACCESS_FILE, DataDirectory, NodeIdentity, read_peers, save_access_state
from redraft.storage.image import Image
from redraft.storage.log_reader import LAST_NUMBER, GroupState, Hole, LogReader
from redraft.storage.log_store import GroupUpdate, LogStore
from redraft.storage.overwritten import find_overwritten
from redraft.storage.salvage import open_log
from redraft.storage.sst.merged import Doubt
from redraft.storage.stopped import StoppedDirectory

BATCH_BYTES = 4 << 20
SalvagedEntry = tuple[Entry, Hole | None]
"""A log entry, paired with its hole if it is a placeholder for an unreadable entry."""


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
        return any(image.lost or image.outdated for image in self.images.values())


def members_of(directory: StoppedDirectory, scratch: Path) -> set[NodeId]:
    """The node itself, all members in the newest readable configuration of each group, and the peers whose membership
    may be among the lost entries. Raises StorageError."""
    members, ever_members = {NodeId(directory.identity.node_id)}, set[NodeId]()
    with ExitStack() as stack:
        log, reason = _salvage_log(directory, scratch, stack)
        for state in log.groups():
            confs = list(_confs(directory.identity, log, state, _applied(directory, state.group)))
            members.update(confs[-1].members())
            ever_members.update(*(conf.members() for conf in confs))
    if reason or _startup_error(directory.path / "log"):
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
        if any(len(conf.members()) > 1 for conf in _confs(directory.identity, log, state, applied)):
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


def _confs(identity: NodeIdentity, log: LogReader, state: GroupState, applied: AppliedPoint) -> Iterator[ConfState]:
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


def rebuild_directory(old: StoppedDirectory, new: Path, scratch: Path, max_doubt: Doubt) -> RepairResult:
    """Salvage `old` into `new`, a durable directory that a node can start from. Keys with more than `max_doubt`
    are dropped.

    Raises OSError, StorageError, or UserError if slot ownership cannot be determined.
    """
    identity, groups = old.identity, shard_groups(old.identity)
    found = RepairResult([], {}, {}, [], [], [])
    damage = found.damage
    refusal = _startup_error(old.path / "log")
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
        changes = list(_fill_with_bootstrap(identity, _fill_holes(log, config, config.start)))
        found.entries[METADATA_GROUP] = _copy_log(changes, config, config.start, store, found.lost_entries)
        table = _table(changes)
        starts: dict[GroupId, tuple[GroupState, SnapshotMeta, FlushPoint | None]] = {}
        sources = {group: _choose_source(old, log, states[group], max_doubt, stack) for group in groups}
        for group, source in sources.items():
            state, point = states[group], source.point
            base = state.start
            if point is not None and point.applied.index < base.index:
                # The image has lost flushes: keep it, and treat the compacted entries after it as lost.
                base = SnapshotMeta(point.applied.index, point.applied.term, base.conf)
                state = state._replace(start=base)
            if point is not None and point.applied.index > state.last and not refusal:
                damage.append(
                    f"shard {group}: the log ends at entry {state.last}, before the image's entry"
                    f" {point.applied.index}: any entries after the image are lost"
                )
            if point is not None and point.applied.index > base.index:
                base = SnapshotMeta(point.applied.index, point.applied.term, point.applied.conf)
            starts[group] = state, base, point
        resolution = resolve({group: _history(log, *each) for group, each in starts.items() if each[0].last or each[2]})
        found.transactions.extend(resolution.report)
        shards: dict[GroupId, SalvagedShard] = {}
        for group, (state, base, point) in starts.items():
            entries = _with_outcomes(_fill_holes(log, state, base), group, base.index, resolution)
            source, uncertain = sources[group], set[bytes]()
            if point is not None and source.lacks_meta and any(source.records()):
                entries = _without_repeats(entries, ReplayFilter(source, point.keyspace), uncertain)
            found.entries[group] = _copy_log(entries, state, base, store, found.lost_entries)
            if point is not None and source.lacks_meta and len(groups) > 1:
                owned = ownership_from_metadata(table, group, is_log_intact=is_log_intact and not found.lost_entries)
                source.point = FlushPoint(point.applied, msgspec.structs.replace(point.keyspace, ownership=owned))
            image = found.images[group] = _salvage_image(source, directory, store, group, max_doubt)
            image.outdated.update(uncertain)
            shards[group] = SalvagedShard(image.keyspace.ownership, source.lacks_meta, _fill_holes(log, state, base))
        if len(groups) > 1:
            if damage or found.lost_entries or any(source.lacks_meta for source in sources.values()):
                require_known_owners(table, shards)
            _append_slot_recovery(identity, store)
        store.sync()
        metadata_damage = _salvage_metadata(old, directory)
    _check(new)
    is_loss_reported = bool(damage) or any(group != METADATA_GROUP for group, _ in found.lost_entries)
    if refusal and (len(groups) > 1 or (lacks_writes and not is_loss_reported)):
        damage.append(f"{refusal}: if a group had entries after the last salvaged one, they are lost")
    elif refusal and not (damage or found.lost_entries):
        damage.append(f"{refusal}: the image already contains those writes, so nothing is lost")
    damage += [f"shard {group}: {fault}" for group, source in sources.items() for fault in source.faults]
    damage += metadata_damage
    found.replayed.extend(group for group, source in sources.items() if source.is_replayed)
    return found


def _history(log: LogReader, state: GroupState, base: SnapshotMeta, point: FlushPoint | None) -> ShardHistory:
    return ShardHistory(
        point.keyspace.ledger if point else EMPTY_LEDGER,
        (entry for entry, _ in _fill_holes(log, state, base)),
        (entry for entry, _ in _fill_holes(log, state, state.start)),
    )


def _with_outcomes(
    entries: Iterable[SalvagedEntry], group: GroupId, last: Index, resolution: Resolution
) -> Iterator[SalvagedEntry]:
    """Add the outcomes of transactions in doubt to the entries after `last`."""
    for entry, hole in entries:
        last, data = entry.index, resolution.replaced.get((group, entry.index))
        yield entry if data is None else Entry(last, entry.term, EntryKind.NORMAL, data), hole
    if group in resolution.appended:
        yield Entry(Index(last + 1), Term(0), EntryKind.NORMAL, resolution.appended[group]), None


def _without_repeats(
    entries: Iterable[SalvagedEntry], replay: ReplayFilter, uncertain: set[bytes]
) -> Iterator[SalvagedEntry]:
    """Filter the entries, and then add the affected keys to `uncertain`."""
    yield from ((replay.filter(entry), hole) for entry, hole in entries)
    uncertain |= replay.uncertain_keys()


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


def _log_covers(log: LogReader, state: GroupState, after: Index, point: FlushPoint | None) -> bool:
    """See `repair_image.LogCheck`."""
    if not state.start.index <= after <= state.last:
        return False
    for entry, hole in _fill_holes(log, state, SnapshotMeta(after)):
        if hole is not None:
            return False
        if point is not None and entry.index == point.applied.index:
            return entry.term == point.applied.term
    return point is None or point.applied.index == after


def _choose_source(
    old: StoppedDirectory, log: LogReader, state: GroupState, max_doubt: Doubt, stack: ExitStack
) -> ImageSource:
    """Read a shard's image, and supply a flush point if it has lost its own."""
    start, source = state.start, ImageSource()
    if not old.was_never_written(state.group):
        source = read_image(old.image_path(state.group), start.index, partial(_log_covers, log, state), stack)
    applied = AppliedPoint(start.index, start.term, 0, start.conf)
    if source.lacks_meta and max_doubt > Doubt.NONE and any(source.records()):
        keyspace, notes = infer_keyspace(source)
        if source.point is not None and source.point.applied.index > start.index:
            applied = source.point.applied
        return replace(source, point=FlushPoint(applied, keyspace), faults=source.faults + notes)
    if source.point is not None and not source.lacks_meta:
        return source
    if not start.index:
        return ImageSource(faults=source.faults, is_replayed=source.is_replayed)
    loss = f"the writes up to entry {start.index} are lost: the whole image is discarded"
    return ImageSource(FlushPoint(applied, Keyspace().meta()), faults=[*source.faults, loss], lacks_meta=True)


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


def _table(changes: Iterable[SalvagedEntry]) -> ClusterMetadata:
    """Replay the metadata log and return the resulting metadata."""
    table = ClusterMetadata()
    for entry, _ in changes:
        if entry.kind is EntryKind.NORMAL:
            table = table_after(table, entry)
    return table


def _append_slot_recovery(identity: NodeIdentity, store: LogStore) -> None:
    """Append the metadata entries that make the node resolve slot ownership before serving."""
    log = store.group(METADATA_GROUP)
    term, last = Term(log.hard_state.term + 1), log.last_index()
    data = _bootstrap_entry(identity), _proposed(identity, ForceNewCluster(NodeId(identity.node_id)))
    entries = [Entry(Index(last + number), term, EntryKind.NORMAL, each) for number, each in enumerate(data, 1)]
    store.write([GroupUpdate(METADATA_GROUP, HardState(term, NO_NODE, entries[-1].index), entries)])


def _salvage_image(
    source: ImageSource, new: DataDirectory, store: LogStore, group: GroupId, max_doubt: Doubt
) -> SalvagedImage:
    """Write a shard's new image, unless the shard starts empty."""
    if source.point is None:
        return SalvagedImage(0, Index(0), Keyspace().meta(), [], {}, set())
    with closing(Image(new.image_path(group))) as image:
        return copy_image(source, DiskShardStorage(image, store, group), source.point, max_doubt)


def _startup_error(log: Path) -> str:
    """Why a node would refuse to start with this log; empty if it would start."""
    try:
        LogStore(log).close()
    except StorageError as error:
        return str(error)
    return ""


def _copy_log(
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


def _fill_holes(log: LogReader, state: GroupState, base: SnapshotMeta) -> Iterator[SalvagedEntry]:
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


def _check(path: Path) -> None:
    """Verify that the log and images load and are consistent with each other. Raises StorageError."""
    with ExitStack() as stack:
        directory = stack.enter_context(DataDirectory(path))
        store = LogStore.of(directory)
        stack.callback(store.close)
        for group in shard_groups(directory.identity):
            with closing(Image(directory.image_path(group))) as image:
                DiskShardStorage(image, store, group).load(cache_bytes=0)

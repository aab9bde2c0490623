"""Making a node's directory of a backup: images, and what the logs say after them up to some moment.

Theory. A copy of a shard's image and the entries after it are what a survivor has on its disk when all other nodes are
gone. So that is what is made here, under a new node's name, and then the node becomes a cluster of its own like any
survivor (`recovery`): it has an id of its own, and nodes of the old cluster do not talk to it. Where the shards were
copied at different moments of a move of slots, that is put in order when the node starts (`node.migration.slot_recovery`).

Until all is there the directory says that it is unfinished, and no node starts on what a power cut has left of it.
"""

from __future__ import annotations

import secrets
import shutil
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from msgspec import structs

from redraft.cluster.metadata_group import decode_proposal
from redraft.cluster.slot_moves import RefusedError
from redraft.cluster.table import Table
from redraft.errors import UserError, reason_of
from redraft.ids import CONFIG_GROUP, NO_NODE, GroupId, Index, NodeId
from redraft.raft.messages import ConfState, Entry, EntryKind, HardState, SnapshotMeta
from redraft.server.recovery.force_new_cluster import complete_recovery
from redraft.server.store.shard_storage import open_shard, point_of, shard_groups
from redraft.storage.directory import (
    FORMAT,
    DataDirectory,
    NodeIdentity,
    make_directory,
    new_incarnation,
    sync_directory,
    sync_file,
)
from redraft.storage.image import Image
from redraft.storage.log_store import GroupUpdate, LogStore
from redraft.storage.rocks import translated

MOST_ENTRIES = 1000
"""How many entries are written at once."""


class RestoredShard(NamedTuple):
    """A shard that is to be made."""

    group: GroupId
    files: Sequence[tuple[str, Path]]
    """The files of its image: what each is called there, and where it is. Empty where the shard was new."""
    entries: Iterable[Entry]
    """The entries that follow the image."""
    conf: ConfState | None = None
    """The members that the log of a new shard begins with; None for those that the config table had first."""


def require_empty(path: Path) -> None:
    """Raise UserError unless `path` is missing, empty, or a new volume that holds only lost+found."""
    try:
        is_used = path.exists() and any(each.name != "lost+found" for each in path.iterdir())
    except OSError as error:
        raise UserError(f"redraft: {path}: {reason_of(error)}") from error
    if is_used:
        raise UserError(f"redraft: {path} is not empty")


def restore(path: Path, conf: ConfState, config: Sequence[Entry], shards: Sequence[RestoredShard]) -> None:
    """Make the directory of a node that is a cluster of its own, of copies of all shards and of the config group's log;
    that began with `conf`. Raises UserError, StorageError."""
    require_empty(path)
    table = Table()
    founders: dict[GroupId, ConfState] = {}
    for entry in config:
        if entry.kind is EntryKind.NORMAL:
            table = table_after(table, entry)
            founders = {group: ConfState(voters=each.replicas) for group, each in table.shards.items()} | founders
    identity = NodeIdentity(
        FORMAT, table.last_node + 1, secrets.token_hex(20), incarnation=new_incarnation(), recovering=True,
        shards=len(shards), replicas=table.copies, first_shards=table.first_shards or len(table.shards),
        unfinished=True,
    )  # fmt: skip
    with ExitStack() as stack:
        directory = stack.enter_context(DataDirectory(path, identity))
        for shard in shards:
            if shard.files:
                _copy(shard.files, directory.image_path(shard.group))
        store = LogStore.of(directory)
        stack.callback(store.close)
        store.restore(CONFIG_GROUP, SnapshotMeta(conf=conf))
        _write(store, CONFIG_GROUP, config)
        for shard in shards:
            if shard.files:
                start = _copied(directory, shard.group)
            else:
                start = SnapshotMeta(conf=shard.conf or founders[shard.group])
            store.restore(shard.group, start)
            _write(store, shard.group, shard.entries)
        images = [open_shard(directory, store, group).image for group in shard_groups(identity)]
        for image in images:
            stack.callback(image.close)
        complete_recovery(directory, store, images)
        directory.become(structs.replace(directory.identity, unfinished=False))


def _copied(directory: DataDirectory, group: GroupId) -> SnapshotMeta:
    """What the copy of a shard's image is of. Raises UserError."""
    image = Image(directory.image_path(group))
    meta = image.meta()
    image.close()
    if meta is None:
        raise UserError(f"redraft: there is nothing in the copy of shard {group}")
    applied = point_of(image.path, meta).applied
    return SnapshotMeta(applied.index, applied.term, applied.conf)


def table_after(table: Table, entry: Entry) -> Table:
    """The config table after an entry that has a proposal. Raises DamagedDataError."""
    try:
        return table.after(decode_proposal(entry.data).change)
    except RefusedError:
        return table


def _copy(files: Sequence[tuple[str, Path]], directory: Path) -> None:
    with translated(f"copying to {directory}"):
        make_directory(directory)
        for name, source in files:
            shutil.copyfile(source, directory / name)
            sync_file(directory / name)
        sync_directory(directory)


def _write(store: LogStore, group: GroupId, entries: Iterable[Entry]) -> None:
    batch: list[Entry] = []
    for entry in entries:
        batch.append(entry)
        if len(batch) == MOST_ENTRIES:
            _write_some(store, group, batch)
            batch = []
    if batch:
        _write_some(store, group, batch)


def _write_some(store: LogStore, group: GroupId, batch: list[Entry]) -> None:
    last = batch[-1]
    store.write([GroupUpdate(group, HardState(last.term, NodeId(NO_NODE), Index(last.index)), batch)])

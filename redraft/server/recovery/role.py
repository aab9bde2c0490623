"""Tells whether a restored or recovered directory will accept writes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, suppress
from operator import attrgetter
from pathlib import Path

from redraft.errors import CorruptDataError
from redraft.ids import GroupId
from redraft.keyspace.replication import INITIAL, ReplicationState, Role, decode_state
from redraft.raft.messages import EntryKind
from redraft.server.recovery.force_new_cluster import entries_after
from redraft.server.store.image_state import point_of
from redraft.server.store.shard_storage import open_shard, shard_groups
from redraft.shard.entry import commands
from redraft.storage.directory import DataDirectory
from redraft.storage.log_store import LogStore


def describe_role(path: Path) -> list[str]:
    """The step that makes a stopped node writable, if it needs one. Raises StorageError."""
    with DataDirectory(path) as directory, closing(LogStore.of(directory)) as store:
        states = (each for group in shard_groups(directory.identity) for each in _states(directory, store, group))
        role = max(states, key=attrgetter("version"), default=INITIAL).role
    if role is Role.PRIMARY:
        return []
    origin = "a standby" if role is Role.STANDBY else "a fenced cluster"
    return [f"this is the data of {origin}; once it runs, make it writable with: redraft standby promote --force"]


def _states(directory: DataDirectory, store: LogStore, group: GroupId) -> Iterator[ReplicationState]:
    with suppress(CorruptDataError), closing(open_shard(directory, store, group).image) as image:
        flushed = 0
        if (meta := image.meta()) is not None:
            point = point_of(image.path, meta)
            flushed = point.applied.index
            yield point.keyspace.library.replication
        for entry in entries_after(store, group, flushed):
            if entry.kind is EntryKind.NORMAL and b"APPLY" in entry.data:
                calls = [each.argv for each in commands(entry.data)]
                yield from (decode_state(argv[3]) for argv in calls if argv[:2] == [b"REDRAFT", b"APPLY"])

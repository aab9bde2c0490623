"""A gateway's storage: Raft logs in memory, and no images. Only the metadata log ever has entries."""

from __future__ import annotations

from typing import NoReturn

from redraft.errors import StorageError
from redraft.features.gateway.description import ClusterDescription
from redraft.ids import METADATA_GROUP, GroupId
from redraft.keyspace.keyspace import Keyspace
from redraft.node.ready.ready_loop import Persist
from redraft.node.shard_context import Stored
from redraft.raft.memory_log import MemoryLog
from redraft.raft.messages import ConfState, HardState, SnapshotMeta
from redraft.shard.shard import AppliedPoint


def _refuse(*args: object, **kwargs: object) -> NoReturn:
    raise StorageError("a gateway stores no data")


class _NoDerivedFiles:
    def names(self) -> list[str]:
        return []

    read = write = retain = _refuse


class NoImage:
    """The `ShardStorage` of a shard that never gets a replica."""

    load_error = loaded_stamp = ""
    index_files = effect_files = _NoDerivedFiles()

    def shared_files(self) -> set[tuple[int, int]]:
        """There are no files."""
        return set()

    def log_bytes(self, after: int, last: int) -> int:
        """There are no entries."""
        return 0

    load = read = read_all = list_keys = read_ahead = _refuse
    writer = new_image = link = compact_log = drop_log = digest = _refuse
    install = replace_image = mark_corrupt = record_losses = preserve_image = clear = _refuse


class GatewayStorage:
    """The logs of all groups."""

    def __init__(self, description: ClusterDescription) -> None:
        self.logs: dict[GroupId, MemoryLog] = {}
        last = description.entries[-1]
        metadata = self._add_log(METADATA_GROUP, ConfState(voters=description.first_voters))
        metadata.write(HardState(last.term, commit=last.index), description.entries)

    def _add_log(self, group: GroupId, conf: ConfState) -> MemoryLog:
        log = self.logs[group] = MemoryLog()
        log.start = SnapshotMeta(conf=conf)
        return log

    def open_shard(self, group: GroupId, conf: ConfState) -> tuple[MemoryLog, Stored]:
        """Create the empty log and keyspace of a shard."""
        return self._add_log(group, conf), Stored((Keyspace(), AppliedPoint()), NoImage())

    def write(self, persists: list[Persist]) -> None:
        """Store what Raft asks to persist."""
        for group, _, ready in persists:
            self.logs[group].write(ready.hard_state, ready.entries)

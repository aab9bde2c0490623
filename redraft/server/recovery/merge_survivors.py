"""Making a cluster of one node of what several survivors have, when the majority of their cluster is gone for good.

Theory. Where nodes hold different shards, no survivor has all of them; and of two that hold the same shards, one may
have the later entries of the first and the other those of the second. So of each group that log is taken which would
win an election among them: it has all that was committed as far as any of them knows. With its image it is what a
backup has of a shard, and is made a node's directory in the same way (`restoring`). The survivors' directories stay as
they are.

Where that image is damaged, another survivor's takes its place if the two logs have an entry in common from which the
best one goes on. Two logs with one entry in common agree on all entries before it (Raft's log matching), so nothing is
lost. Nor is it where the best log begins with its first entry: that needs no image.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import chain, takewhile
from pathlib import Path
from typing import NamedTuple

from redraft.errors import DamagedDataError, UserError
from redraft.ids import CONFIG_GROUP, FIRST_SHARD_GROUP, GroupId, Index, NodeId
from redraft.raft.messages import ConfState, Entry
from redraft.server.recovery.force_new_cluster import SCAN_BYTES, shards_elsewhere
from redraft.server.recovery.restore import RestoredShard, restore
from redraft.server.store.shard_storage import open_shard, point_of, shard_groups
from redraft.storage.directory import DataDirectory
from redraft.storage.image import Image
from redraft.storage.log_store import LogStore


class Remains(NamedTuple):
    """What a stopped node has."""

    directory: DataDirectory
    store: LogStore
    images: dict[GroupId, Image]
    """An image that is too damaged to be opened is missing."""

    def groups(self) -> set[GroupId]:
        """The groups that it has something of."""
        return {CONFIG_GROUP, *shard_groups(self.directory.identity)} - {*shards_elsewhere(self.directory, self.store)}

    def end(self, group: GroupId) -> tuple[int, int]:
        """The term and the index of a log's last entry: the higher of two has more."""
        log = self.store.group(group)
        return log.term(log.last_index()), log.last_index()

    def first_conf(self, group: GroupId) -> ConfState:
        """The members that a log begins with."""
        conf, identity = self.store.group(group).start.conf, self.directory.identity
        founders = sorted(identity.first_voters) or [identity.node_id]
        return conf if conf.members() else ConfState(voters=tuple(map(NodeId, founders)))

    def entries(self, group: GroupId, after: Index) -> Iterator[Entry]:
        """A log's entries behind an index, committed or not."""
        log = self.store.group(group)
        while after < log.last_index():
            for entry in log.entries(Index(after + 1), Index(log.last_index() + 1), SCAN_BYTES):
                yield entry
                after = entry.index

    def flushed(self, group: GroupId) -> Index:
        """The entry that a shard's image is of; 0 where there is none."""
        meta = self.images[group].meta()
        return Index(0) if meta is None else point_of(self.images[group].path, meta).applied.index

    def shard(self, group: GroupId) -> RestoredShard:
        """All that there is of a shard."""
        image = self.images[group]
        if image.meta() is None:
            return self.shard_without_image(group)
        files = [(path.name, path) for path in sorted(image.path.iterdir()) if path.name != "LOCK"]
        return RestoredShard(group, files, self.entries(group, self.flushed(group)))

    def shard_without_image(self, group: GroupId) -> RestoredShard:
        """A shard's log, which must begin with its first entry."""
        return RestoredShard(group, (), self.entries(group, Index(0)), self.first_conf(group))

    def joint(self, group: GroupId, best: Remains) -> Index:
        """The first entry behind which the log of `best` could go on from this image and log."""
        return max(self.flushed(group), best.store.group(group).start.index)

    def leads_to(self, group: GroupId, best: Remains) -> bool:
        """Whether both logs have that entry."""
        joint, logs = self.joint(group, best), (self.store.group(group), best.store.group(group))
        return all(joint <= log.last_index() for log in logs) and len({log.term(joint) for log in logs}) == 1

    def shard_with_log_of(self, group: GroupId, best: Remains) -> RestoredShard:
        """This image, and the entries that lead from it to the end of the log of `best`."""
        own, joint = self.shard(group), self.joint(group, best)
        before = takewhile(lambda entry: entry.index <= joint, own.entries)
        return own._replace(entries=chain(before, best.entries(group, joint)))


@contextmanager
def opened(path: Path) -> Iterator[Remains]:
    """A stopped node's directory. Raises UserError, StorageError, DamagedDataError."""
    directory = DataDirectory(path)
    try:
        store, images = LogStore.of(directory), dict[GroupId, Image]()
        try:
            for group in shard_groups(directory.identity):
                with suppress(DamagedDataError):  # `choose_images` does without it, or says that it cannot
                    images[group] = open_shard(directory, store, group).image
            yield Remains(directory, store, images)
        finally:
            for image in images.values():
                image.close()
            store.close()
    finally:
        directory.close()


def choose(survivors: Sequence[Remains]) -> dict[GroupId, Remains]:
    """The survivor with the most up-to-date log of each group; a shard that nobody has is missing. Raises UserError
    where they are of different clusters."""
    first = survivors[0].directory
    for each in survivors:
        if each.directory.identity.cluster_id != first.identity.cluster_id:
            raise UserError(f"redraft: {first.path} and {each.directory.path} are of different clusters")
        if each.directory.identity.recovering:
            raise UserError(f"redraft: {each.directory.path} is being recovered alone: redraft recover completes that")
    groups = sorted(set[GroupId]().union(*(each.groups() for each in survivors)))
    return {
        group: max((each for each in survivors if group in each.groups()), key=lambda each: each.end(group))
        for group in groups
    }


class ChosenImage(NamedTuple):
    """The image that a shard begins with."""

    survivor: Remains | None
    """Whose it is; None where the log alone has everything."""
    is_whole: bool = True


def choose_images(chosen: Mapping[GroupId, Remains], survivors: Sequence[Remains]) -> dict[GroupId, ChosenImage]:
    """The image of each shard. Slow, since it reads them. Raises UserError, StorageError."""
    return {group: _choose_image(group, best, survivors) for group, best in chosen.items() if group != CONFIG_GROUP}


def _choose_image(group: GroupId, best: Remains, survivors: Sequence[Remains]) -> ChosenImage:
    """The image beside the best log, or another that fits it, or none; the damaged one only as the last resort."""
    for each in (best, *(each for each in survivors if each is not best and group in each.groups())):
        if group in each.images and each.leads_to(group, best) and each.images[group].is_whole():
            return ChosenImage(each)
    if not best.store.group(group).start.index:
        return ChosenImage(None)
    if group not in best.images:
        raise UserError(
            f"redraft: the image of shard {group} in {best.directory.path} cannot be opened, and no other can take its"
            " place. Leave that directory out, which loses what only it has, or restore a backup"
        )
    return ChosenImage(best, is_whole=False)


def unite(chosen: Mapping[GroupId, Remains], images: Mapping[GroupId, ChosenImage], path: Path) -> None:
    """Make the directory of a new cluster's only node of the logs and the images that were chosen. Raises UserError,
    StorageError."""

    def shard(group: GroupId) -> RestoredShard:
        if (best := chosen.get(group)) is None:
            return RestoredShard(group, (), ())
        if (survivor := images[group].survivor) is None:
            return best.shard_without_image(group)
        return survivor.shard_with_log_of(group, best)

    config = chosen[CONFIG_GROUP]
    count = max(each.directory.identity.shards for each in chosen.values())
    shards = [shard(GroupId(FIRST_SHARD_GROUP + place)) for place in range(count)]
    restore(path, config.first_conf(CONFIG_GROUP), [*config.entries(CONFIG_GROUP, Index(0))], shards)

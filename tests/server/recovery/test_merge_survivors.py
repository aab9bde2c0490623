"""Merging several survivors into a single-node cluster."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from random import Random

import pytest
from storage.test_checkpoints import flip

from redraft.cluster.changes import BootstrapCluster
from redraft.cluster.metadata_group import Proposal, encode_proposal
from redraft.cluster.records import NodeRecord
from redraft.errors import StorageError, UserError
from redraft.ids import METADATA_GROUP, GroupId, Index, NodeId, Term
from redraft.keyspace.keyspace import Keyspace
from redraft.raft.messages import ConfState, Entry, EntryKind, HardState, SnapshotMeta
from redraft.server.persistence.shard_storage import DiskShardStorage
from redraft.server.recovery.merge_survivors import choose, choose_images, merge, open_survivor
from redraft.server.recovery.restore import RestoredShard, restore
from redraft.shard.shard import AppliedPoint, FlushPoint
from redraft.storage.directory import FORMAT, DataDirectory, NodeIdentity
from redraft.storage.log_store import GroupUpdate, LogStore
from support.command_line import redraft

ONE, TWO, THREE = map(NodeId, (1, 2, 3))
FOUNDED = BootstrapCluster(
    {node: NodeRecord(f"127.0.0.1:{7000 + node}", f"{node}") for node in (ONE, TWO, THREE)}, shards=2
)
CONF = ConfState(voters=(ONE, TWO, THREE))
FIRST, SECOND = GroupId(1), GroupId(2)


def entries(group: GroupId, last: int, term: int) -> list[Entry]:
    """A log whose last entry is of a later term than the others."""
    data = [b"%d:%d" % (group, index) for index in range(1, last + 1)]
    return [Entry(Index(n), Term(term if n == last else 1), EntryKind.NORMAL, each) for n, each in enumerate(data, 1)]


def survivor(path: Path, node: int, ends: dict[GroupId, tuple[int, int]], cluster: str = "old") -> Path:
    """The directory of a node whose logs end with an entry of a term."""
    with ExitStack() as stack:
        directory = stack.enter_context(DataDirectory(path, NodeIdentity(FORMAT, node, cluster, [1, 2, 3], shards=2)))
        store = LogStore(directory.log_path)
        stack.callback(store.close)
        found = Entry(Index(1), Term(1), EntryKind.NORMAL, encode_proposal(Proposal(ONE, 1, FOUNDED)))
        store.write([GroupUpdate(METADATA_GROUP, HardState(Term(1), ONE, Index(1)), [found])])
        for group, (last, term) in ends.items():
            store.restore(group, SnapshotMeta(conf=CONF))
            store.write([GroupUpdate(group, HardState(Term(term), ONE, Index(1)), entries(group, last, term))])
    return path


def test_each_shard_comes_from_the_most_up_to_date_survivor(tmp_path: Path) -> None:
    """A higher term beats a higher index, as in an election."""
    one = survivor(tmp_path / "n1", 1, {FIRST: (9, 2), SECOND: (9, 2)})
    two = survivor(tmp_path / "n2", 2, {FIRST: (8, 2), SECOND: (7, 3)})
    with open_survivor(one) as first, open_survivor(two) as second:
        chosen = choose([first, second])
        assert {group: each.directory.path for group, each in chosen.items() if group} == {FIRST: one, SECOND: two}
        merge(chosen, choose_images(chosen, [first, second]), tmp_path / "new")
    with open_survivor(tmp_path / "new") as new:
        for group, last, term in ((FIRST, 9, 2), (SECOND, 7, 3)):
            found = list(new.entries(group, Index(0)))
            assert found[:last] == entries(group, last, term)
            assert {entry.kind for entry in found[last:]} == {EntryKind.CHANGE}, "those take the other nodes out"


def test_survivors_of_different_clusters_are_not_merged(tmp_path: Path) -> None:
    one, two = (survivor(tmp_path / name, 1, {FIRST: (1, 1), SECOND: (1, 1)}, name) for name in ("a", "b"))
    with (
        open_survivor(one) as first,
        open_survivor(two) as second,
        pytest.raises(UserError, match="to different clusters"),
    ):
        choose([first, second])


def test_a_node_does_not_start_from_an_incomplete_merge(tmp_path: Path) -> None:
    """The copy is interrupted by a power failure or a signal."""

    def cut_off() -> Iterator[Entry]:
        yield from entries(SECOND, 1, 1)
        raise KeyboardInterrupt

    config = [Entry(Index(1), Term(1), EntryKind.NORMAL, encode_proposal(Proposal(ONE, 1, FOUNDED)))]
    shards = [RestoredShard(FIRST, (), entries(FIRST, 3, 1)), RestoredShard(SECOND, (), cut_off())]
    with pytest.raises(KeyboardInterrupt):
        restore(tmp_path / "new", CONF, config, shards)
    with pytest.raises(StorageError, match="delete it, and restore it again"):
        DataDirectory(tmp_path / "new")


def with_image(path: Path, index: int, *, log_start: int = 0, is_damaged: bool = False) -> Path:
    """Give a survivor's first shard an image of an entry of term 1."""
    content, keyspace = Random(1).randbytes(5000), Keyspace().meta()
    with open_survivor(path) as remains:
        writer = DiskShardStorage(remains.images[FIRST], remains.store, FIRST).writer()
        writer.put(bytes(6) + b"key", b"\0" + content)
        remains.store.open_for_writing()
        writer.finish(FlushPoint(AppliedPoint(Index(index), Term(1), 0, CONF), keyspace))
        remains.store.compact(FIRST, Index(log_start), CONF)
        image = remains.images[FIRST].path
    if is_damaged:
        flip(image, content[100:120])
    return path


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("index", "last"), [(2, 9), (2, 6), (5, 5), (7, 8)])
def test_an_intact_image_replaces_a_corrupt_one_and_the_best_log_is_kept(tmp_path: Path, index: int, last: int) -> None:
    ends = {FIRST: (9, 1), SECOND: (1, 1)}
    one = with_image(survivor(tmp_path / "n1", 1, ends), 6, log_start=5, is_damaged=True)
    two = with_image(survivor(tmp_path / "n2", 2, ends | {FIRST: (last, 1)}), index)
    status, output = redraft("recover", "--dir", one, "--dir", two, "--to", tmp_path / "new", "--yes")
    assert (status, f"the one in {two} is used" in output) == (0, True), output
    with open_survivor(tmp_path / "new") as new:
        assert len([*new.images[FIRST].items()]) == 1
        assert [*new.entries(FIRST, Index(index))][: 9 - index] == entries(FIRST, 9, 1)[index:]


@pytest.mark.parametrize("end", [(4, 1), (5, 2)], ids=["too short", "of another term"])
def test_an_image_is_unusable_if_its_log_does_not_connect_to_the_best_log(tmp_path: Path, end: tuple[int, int]) -> None:
    one = with_image(survivor(tmp_path / "n1", 1, {FIRST: (9, 3), SECOND: (1, 1)}), 6, log_start=5, is_damaged=True)
    two = with_image(survivor(tmp_path / "n2", 2, {FIRST: end, SECOND: (1, 1)}), 2)
    status, output = redraft("recover", "--dir", one, "--dir", two, "--to", tmp_path / "new", "--yes")
    assert (status, "has no replacement" in output) == (0, True), output
    assert f"redraft repair {tmp_path / 'new'}" in output


def test_a_single_survivor_with_a_corrupt_image_gets_a_warning(tmp_path: Path) -> None:
    one = with_image(survivor(tmp_path / "n1", 1, {FIRST: (9, 1), SECOND: (1, 1)}), 6, is_damaged=True)
    status, output = redraft("recover", "--dir", one, "--yes")
    assert (status, "Its image of shard 1 is corrupt" in output) == (0, True), output
    assert f"redraft repair {one}" in output


def test_a_log_that_is_complete_from_its_first_entry_needs_no_image(tmp_path: Path) -> None:
    one = with_image(survivor(tmp_path / "n1", 1, {FIRST: (9, 1), SECOND: (1, 1)}), 6, is_damaged=True)
    two = with_image(survivor(tmp_path / "n2", 2, {FIRST: (8, 1), SECOND: (1, 1)}), 6, is_damaged=True)
    status, output = redraft("recover", "--dir", one, "--dir", two, "--to", tmp_path / "new", "--yes")
    assert (status, "repair" in output) == (0, False), output
    with open_survivor(tmp_path / "new") as new:
        assert [*new.entries(FIRST, new.flushed(FIRST))][:9] == entries(FIRST, 9, 1)


@pytest.mark.parametrize("broken", [(1,), (2,), (1, 2)])
def test_an_image_that_cannot_be_opened_counts_as_corrupt(tmp_path: Path, broken: tuple[int, ...]) -> None:
    ends = {FIRST: (9, 1), SECOND: (1, 1)}
    one, two = (with_image(survivor(tmp_path / f"n{node}", node, ends), 6, log_start=5) for node in (1, 2))
    for node in broken:
        (file,) = (tmp_path / f"n{node}" / "shard-1" / "image").glob("*.sst")
        file.write_bytes(file.read_bytes()[:-8] + bytes(8))
    status, output = redraft("recover", "--dir", one, "--dir", two, "--to", tmp_path / "new", "--yes")
    if len(broken) == 1:
        assert status == 0, output
        with open_survivor(tmp_path / "new") as new:
            assert len([*new.images[FIRST].items()]) == 1
    else:
        assert (status, "cannot be opened, and no other survivor has a substitute" in output) == (1, True), output
        assert not (tmp_path / "new").exists()

"""Cluster metadata: the effect of each change, and which changes are rejected."""

from __future__ import annotations

import msgspec
import pytest

from redraft.cluster.changes import (
    Admit,
    Announce,
    BootstrapCluster,
    Change,
    Drop,
    ForceNewCluster,
    Left,
    RaiseLevel,
    Retire,
)
from redraft.cluster.records import ALL_SLOTS, NodeRecord, Recovery
from redraft.cluster.table import ClusterMetadata, RecoverSlots, RefusedError, SlotsRecovered
from redraft.ids import FIRST_SHARD_GROUP, SLOT_COUNT, GroupId, NodeId

ONE, TWO, THREE, FOUR = (NodeId(n) for n in range(1, 5))


def table_of(*changes: Change) -> ClusterMetadata:
    table = ClusterMetadata()
    for change in changes:
        table = table.after(change)
        table.check()
    return table


@pytest.fixture
def three() -> ClusterMetadata:
    return table_of(
        BootstrapCluster({ONE: NodeRecord("a:1"), TWO: NodeRecord("b:1"), THREE: NodeRecord("c:1")}),
        Announce(ONE, "a:1", "i1"),
        Announce(TWO, "b:1", "i2"),
        Announce(THREE, "c:1", "i3"),
    )


def test_a_cluster_begins_with_one_shard_on_all_its_nodes(three: ClusterMetadata) -> None:
    shard = three.shards[FIRST_SHARD_GROUP]
    assert shard.slots == ((0, 16383),)
    assert shard.replicas == (1, 2, 3)
    assert three.version == 4


def test_a_repeated_change_creates_no_new_version(three: ClusterMetadata) -> None:
    for change in (
        BootstrapCluster({FOUR: NodeRecord("d:1")}),
        Announce(ONE, "a:1", "i1"),
        Admit("a:1", "i1"),
        Drop(FOUR),
    ):
        assert three.after(change) is three
    leaving = three.after(Retire(TWO))
    assert leaving.after(Retire(TWO)) is leaving


def test_an_address_change_keeps_the_incarnation(three: ClusterMetadata) -> None:
    moved = three.after(Announce(TWO, "b:2", "i2"))
    assert moved.nodes[TWO].address == "b:2"
    with pytest.raises(RefusedError, match="node 2 has a different data directory"):
        three.after(Announce(TWO, "b:1", "another"))
    with pytest.raises(RefusedError, match="node 4 is not a member"):
        three.after(Announce(FOUR, "d:1", "i4"))


def test_a_new_node_gets_an_unused_id(three: ClusterMetadata) -> None:
    joined = three.after(Admit("d:1", "i4"))
    assert joined.find("i4") == 4
    assert joined.shards[FIRST_SHARD_GROUP].replicas == (1, 2, 3, 4)
    gone = joined.after(Retire(FOUR)).after(Left(FIRST_SHARD_GROUP, FOUR)).after(Drop(FOUR))
    assert gone.shards[FIRST_SHARD_GROUP].replicas == (1, 2, 3)
    assert gone.after(Admit("e:1", "i5")).find("i5") == 5


def test_a_join_is_rejected_at_a_used_address_or_before_bootstrap(three: ClusterMetadata) -> None:
    with pytest.raises(RefusedError, match="b:1 is node 2 already; remove it first"):
        three.after(Admit("b:1", "new"))
    with pytest.raises(RefusedError, match="NOT_BOOTSTRAPPED"):
        ClusterMetadata().after(Admit("b:1", "new"))


def test_one_node_leaves_at_a_time(three: ClusterMetadata) -> None:
    leaving = three.after(Retire(THREE))
    assert leaving.leaving() == {3: 0}
    with pytest.raises(RefusedError, match="a change is under way: node 3 is leaving"):
        leaving.after(Retire(TWO))
    left = leaving.after(Left(FIRST_SHARD_GROUP, THREE))
    assert set(left.after(Drop(THREE)).nodes) == {1, 2}


def test_a_node_stays_until_it_has_left_its_shards(three: ClusterMetadata) -> None:
    leaving = three.after(Retire(THREE))
    with pytest.raises(RefusedError, match="node 3 is still a member of shard 1"):
        leaving.after(Drop(THREE))
    left = leaving.after(Left(FIRST_SHARD_GROUP, THREE))
    assert left.shards[FIRST_SHARD_GROUP].replicas == (1, 2)
    assert left.leaving() == {3: 0}
    assert left.after(Left(FIRST_SHARD_GROUP, THREE)) is left


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (Retire(FOUR), "node 4 is not a member"),
        (Retire(ONE, FOUR), "node 4 is not a member"),
        (Retire(ONE, ONE), "cannot replace itself"),
        (Drop(ONE), "node 1 is not leaving"),
        (Left(FIRST_SHARD_GROUP, ONE), "node 1 is not leaving"),
    ],
)
def test_invalid_changes_are_rejected(three: ClusterMetadata, change: Change, message: str) -> None:
    with pytest.raises(RefusedError, match=message):
        three.after(change)


def test_the_last_node_cannot_be_removed() -> None:
    with pytest.raises(RefusedError, match="node 1 is the last node"):
        table_of(BootstrapCluster({ONE: NodeRecord("a:1")}), Retire(ONE))


def test_recovery_leaves_one_member_and_reuses_no_id(three: ClusterMetadata) -> None:
    alone = three.after(Retire(ONE)).after(ForceNewCluster(ONE))
    assert alone.nodes == {ONE: NodeRecord("a:1", "i1")}
    assert alone.shards[FIRST_SHARD_GROUP].replicas == (1,)
    with pytest.raises(RefusedError, match="recovery is in progress"):
        alone.after(Admit("b:1", "new"))
    assert alone.after(SlotsRecovered()).after(Admit("b:1", "new")).find("new") == 4


def test_recovery_sets_slot_ownership(three: ClusterMetadata) -> None:
    """The survivor's shards may refer to a shard that is not in the metadata yet."""
    assert three.after(RecoverSlots({FIRST_SHARD_GROUP: ALL_SLOTS}, 9, 9)) is three, "there was no recovery"
    settle = RecoverSlots({FIRST_SHARD_GROUP: ((0, 99),), GroupId(2): ((100, SLOT_COUNT - 1),)}, epoch=5, last_move=7)
    decided = three.after(ForceNewCluster(ONE)).after(settle)
    decided.check()
    assert decided.after(settle) is decided
    assert (decided.shards[GroupId(2)].epoch, decided.last_move, decided.initial_slots(GroupId(2))) == (5, 7, ())
    assert decided.after(SlotsRecovered()).recovery is Recovery.NONE


# Feature levels.


def test_a_feature_level_is_enabled_once_every_node_supports_it(three: ClusterMetadata) -> None:
    assert three.level == three.common_level() == 1
    some = three.after(Announce(ONE, "a:1", "i1", level=2)).after(Announce(TWO, "b:1", "i2", level=3))
    assert some.common_level() == 1
    with pytest.raises(RefusedError, match="node 3 supports only feature level 1"):
        some.after(RaiseLevel(2))
    every = some.after(Announce(THREE, "c:1", "i3", level=2))
    assert every.common_level() == 2
    risen = every.after(RaiseLevel(2))
    risen.check()
    assert (risen.level, risen.version) == (2, every.version + 1)
    assert risen.after(RaiseLevel(2)) is risen
    assert risen.after(RaiseLevel(1)) is risen


def test_a_node_below_the_cluster_feature_level_cannot_join(three: ClusterMetadata) -> None:
    for node, address, incarnation in ((ONE, "a:1", "i1"), (TWO, "b:1", "i2"), (THREE, "c:1", "i3")):
        three = three.after(Announce(node, address, incarnation, level=2))
    older = three.after(Admit("d:1", "i4", level=1))
    with pytest.raises(RefusedError, match="node 4 supports only feature level 1"):
        older.after(RaiseLevel(2))
    risen = three.after(RaiseLevel(2))
    with pytest.raises(RefusedError, match="the cluster is at 2; upgrade that node"):
        risen.after(Admit("d:1", "i4", level=1))
    with pytest.raises(RefusedError, match="the cluster is at 2; upgrade that node"):
        risen.after(Announce(ONE, "a:1", "i1", level=1))
    assert risen.after(Admit("d:1", "i4", level=3)).nodes[FOUR].level == 3


def test_other_changes_preserve_the_feature_level(three: ClusterMetadata) -> None:
    for node, address, incarnation in ((ONE, "a:1", "i1"), (TWO, "b:1", "i2"), (THREE, "c:1", "i3")):
        three = three.after(Announce(node, address, incarnation, level=2))
    table = three.after(RaiseLevel(2))
    for change in (
        Admit("d:1", "i4", level=2),
        Retire(TWO),
        Left(FIRST_SHARD_GROUP, TWO),
        Drop(TWO),
        ForceNewCluster(NodeId(9)),
    ):
        table = table.after(change)
        table.check()
        assert table.level == 2


def test_metadata_from_before_feature_levels_is_readable() -> None:
    encoded = msgspec.msgpack.encode([3, {1: ["a:1", "i1", False, 0]}, {}, 1])
    table = msgspec.msgpack.decode(encoded, type=ClusterMetadata)
    assert table.level == table.nodes[ONE].level == 1

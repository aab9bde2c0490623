"""Which nodes shall hold which shards: as many replicas as there should be, apart, evenly, and with little movement."""

from __future__ import annotations

from collections import Counter

from hypothesis import given, note
from hypothesis import strategies as st

from redraft.cluster.changes import Admit, Cleared, Drop, Found, Left, Place, Retire
from redraft.cluster.plan import next_place, plan
from redraft.cluster.records import NodeRecord
from redraft.cluster.replica_placement import first_replicas, homes
from redraft.cluster.table import Table
from redraft.ids import GroupId, NodeId
from redraft.levels import REPLICAS


def founded(nodes: int, shards: int, copies: int, zones: int = 0) -> Table:
    """A cluster whose nodes are in so many zones, in turn."""
    records = {
        NodeId(n): NodeRecord(f"n{n}:1", f"i{n}", zone=f"z{n % zones}" if zones else "") for n in range(1, nodes + 1)
    }
    return Table().after(Found(records, shards, copies))


def able(table: Table) -> dict[NodeId, str]:
    return {node: record.zone for node, record in table.nodes.items() if not record.leaving}


def settled(table: Table) -> Table:
    """The table once the leaders have done what it wants."""
    for group, shard in table.shards.items():
        for node in shard.leaving:
            table = table.after(Left(group, node, shard.placed)).after(Cleared(group, node, shard.placed))
    table.check()
    return table


def rebalanced(table: Table) -> tuple[Table, int]:
    """The table after all steps that there are, and how many there were."""
    steps = 0
    while (place := next_place(table)) is not None:
        table = settled(table.after(place))
        steps += 1
        assert steps < 1000
    return table, steps


def loads(table: Table) -> Counter[NodeId]:
    found = Counter(dict.fromkeys(able(table), 0))
    for shard in table.shards.values():
        found.update(shard.replicas)
    return found


def check(table: Table, copies: int) -> None:
    wanted = min(copies, len(able(table)))
    assert all(len({*shard.replicas}) == len(shard.replicas) == wanted for shard in table.shards.values())
    assert {node for shard in table.shards.values() for node in shard.replicas} <= able(table).keys()


CLUSTERS = st.tuples(st.integers(1, 9), st.integers(1, 20), st.integers(1, 5))


@given(CLUSTERS)
def test_a_new_cluster_is_spread_and_nothing_moves(size: tuple[int, int, int]) -> None:
    nodes, shards, copies = size
    table = founded(nodes, shards, copies)
    check(table, copies)
    assert max(loads(table).values()) - min(loads(table).values()) <= 1
    assert next_place(table) is None


@given(CLUSTERS)
def test_a_node_that_joins_is_given_its_share_and_no_more_moves(size: tuple[int, int, int]) -> None:
    nodes, shards, copies = size
    before = founded(nodes, shards, copies).after(Admit("new:1", "new", REPLICAS))
    table, steps = rebalanced(before)
    check(table, copies)
    assert len(plan(before)) == steps
    found = loads(table)
    assert max(found.values()) - min(found.values()) <= 1
    assert steps <= found[NodeId(nodes + 1)]


@given(CLUSTERS, st.integers(0, 3), st.data())
def test_whatever_joins_and_leaves_the_shards_are_held_evenly(
    size: tuple[int, int, int], zones: int, data: st.DataObject
) -> None:
    nodes, shards, copies = size
    table = founded(nodes, shards, copies, zones)
    for number in range(data.draw(st.integers(1, 5))):
        if len(table.nodes) > 1 and data.draw(st.booleans()):
            leaving = data.draw(st.sampled_from(sorted(table.nodes)))
            successor = data.draw(
                st.sampled_from([NodeId(0), *(each for each in sorted(table.nodes) if each != leaving)])
            )
            table = table.after(Retire(leaving, successor))
            check(table, copies)
            table = settled(table).after(Drop(leaving))
        else:
            zone = data.draw(st.sampled_from([f"z{each}" for each in range(zones)] or [""]))
            table = table.after(Admit(f"new{number}:1", f"new{number}", REPLICAS, zone))
        table, steps = rebalanced(table)
        note(f"{steps} steps: {table.shards}")
        check(table, copies)
        apart = min(copies, len({*able(table).values()})) if zones else 0
        found = [len({table.nodes[node].zone for node in shard.replicas}) for shard in table.shards.values()]
        assert min(found) >= apart
        if not zones:
            assert max(loads(table).values()) - min(loads(table).values()) <= 1


@given(CLUSTERS)
def test_no_node_is_to_lead_more_than_another_that_could(size: tuple[int, int, int]) -> None:
    nodes, shards, copies = size
    table = founded(nodes, shards, copies)
    found = homes(table.shards, able(table))
    assert all(found[group] in shard.replicas for group, shard in table.shards.items())
    led = Counter(dict.fromkeys(able(table), 0)) + Counter(found.values())
    for group, home in found.items():
        assert all(led[home] - led[other] <= 1 for other in table.shards[group].replicas)


def test_leaders_are_spread_although_the_first_choice_is_bad() -> None:
    """Shards 1 and 2 could be led by either node, and shard 3 by the first alone."""
    one, two = NodeId(1), NodeId(2)
    table = founded(2, 4, 2).after(Place(GroupId(3), (one,))).after(Place(GroupId(4), (one,)))
    assert Counter(homes(table.shards, [one, two]).values()) == {one: 2, two: 2}


def test_replicas_are_dealt_out_in_turn() -> None:
    nodes = [NodeId(n) for n in (3, 1, 2, 4)]
    assert first_replicas(nodes, 3, 2) == [(1, 2), (3, 4), (1, 2)]
    assert first_replicas(nodes, 2, 0) == first_replicas(nodes, 2, 9) == [(1, 2, 3, 4)] * 2


def test_who_is_gone_keeps_its_replicas_until_another_node_can_have_them() -> None:
    """It may come back with its data; a shard of fewer nodes would survive no more, and all would be sent anew."""
    three = founded(3, 2, 3)
    gone = NodeId(3)
    assert next_place(three, {gone}) is None
    four = three.after(Admit("new:1", "new", REPLICAS))
    assert next_place(four, {gone}, {NodeId(4)}) is None
    assert next_place(four, {gone}) == Place(GroupId(1), (NodeId(1), NodeId(2), NodeId(4)))


def test_who_has_the_data_still_is_given_the_shard_back_first() -> None:
    """The shard was on its way from node 3 to node 4, which is gone."""
    shard, numbers = GroupId(1), [NodeId(n) for n in range(1, 6)]
    table = founded(5, 1, 3).after(Place(shard, (numbers[0], numbers[1], numbers[3])))
    assert table.shards[shard].leaving == (3,)
    place = next_place(table, {numbers[3]})
    assert place == Place(shard, (numbers[0], numbers[1], numbers[2]))
    back = table.after(place)
    back.check()
    assert back.shards[shard].leaving == (4,)


def test_who_takes_a_place_after_all_has_what_another_was_to_have_who_is_silent_by_now() -> None:
    """Node 2 was to be replaced by node 4."""
    shard, (one, two, three, four, five) = GroupId(1), [NodeId(n) for n in range(1, 6)]
    table = founded(5, 1, 2).after(Retire(two, four))
    assert (table.shards[shard].replicas, table.shards[shard].leaving) == ((one, four), (two,))
    assert next_place(table, silent={four}) is None
    table = table.after(Retire(two, five))
    assert next_place(table) is None
    assert next_place(table, silent={four, five}) is None
    assert next_place(table, silent={four}) == Place(shard, (one, five))
    assert three not in table.shards[shard].replicas


def test_a_question_from_before_a_shard_was_given_back_changes_nothing() -> None:
    """A node asks for a change again until it hears of it, and may do so when all has happened once more: a member
    would let go of the shard, or be given it while it has other data."""
    shard, (one, two, three) = GroupId(1), map(NodeId, (1, 2, 3))
    away, back = Place(shard, (one, three)), Place(shard, (one, two))
    first = founded(3, 1, 2).after(away)
    left, cleared = (kind(shard, two, first.shards[shard].placed) for kind in (Left, Cleared))
    again = first.after(left).after(cleared).after(back).after(away)
    assert (again.shards[shard].leaving, again.shards[shard].left) == ((two,), ())
    assert again.after(left) is again
    gone = again.after(Left(shard, two, again.shards[shard].placed))
    assert (gone.shards[shard].leaving, gone.shards[shard].left) == ((), (two,))
    assert gone.after(cleared) is gone

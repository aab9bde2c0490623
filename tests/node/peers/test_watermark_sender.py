"""A shard's replicas and one other node learn of its progress in the next Raft tick, and the rest with the pings."""

from __future__ import annotations

import pytest

from redraft.ids import FIRST_SHARD_GROUP, NodeId
from redraft.node.peers.fencing import PING_INTERVAL_MS
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import OneShardWorld, know_each_other
from support.work import run

OUTSIDER = 4


def fleet_after_ping(replicas: int = 3, nodes: int = 4, **settings: object) -> Fleet:
    """Node 1 leads the only shard. All nodes have just pinged."""

    class PartialWorld(OneShardWorld):
        copies = replicas

    fleet = Fleet(nodes, world=PartialWorld, auto_rebalance=False, **settings)
    fleet.elect()
    know_each_other(fleet)
    fleet.pass_time(2 * PING_INTERVAL_MS)
    fencing = fleet[1].node.network.fencing
    while fencing.pinged_at != fencing.now:
        fleet.pass_time(RAFT_TICK_MS)
    return fleet


def write(fleet: Fleet, then_ticks: int = 1) -> None:
    assert say(fleet, fleet[1].connect(), "SET a 1") == [b"OK"]
    fleet.pass_time(then_ticks * RAFT_TICK_MS)


def informed_of(fleet: Fleet, node: int) -> list[int]:
    """The peers that have recorded a node's current position."""
    position = fleet[node].node.shards[0].shard.raft.watermark()
    return [
        peer
        for peer, world in fleet.worlds.items()
        if world.node.network.state_loss.peer_watermarks.known(NodeId(node), FIRST_SHARD_GROUP).position == position
    ]


@pytest.mark.parametrize("replicas", [1, 3])
def test_progress_reaches_replicas_and_outsiders(replicas: int) -> None:
    fleet = fleet_after_ping(replicas)
    write(fleet)
    for node in range(1, replicas + 1):
        assert informed_of(fleet, node) == [peer for peer in fleet.worlds if peer != node]


def test_a_new_term_reaches_all_outsiders() -> None:
    fleet = fleet_after_ping(nodes=6)
    old = fleet[1].node.shards[0]
    old.leadership.transfer_leadership(old.shard.raft, NodeId(2))
    old.activate()
    fleet.settle()
    assert fleet[3].node.shards[0].shard.raft.leader_id == 2
    fleet.pass_time(RAFT_TICK_MS)
    assert informed_outsiders(fleet, 3) == [4, 5, 6]


def test_a_leader_remembers_its_followers_progress_after_a_restart() -> None:
    fleet = fleet_after_ping()
    write(fleet)
    fleet[1].restart()
    assert 1 in informed_of(fleet, 2)


def informed_outsiders(fleet: Fleet, node: int) -> list[int]:
    return [peer for peer in informed_of(fleet, node) if peer >= OUTSIDER]


def test_outsiders_take_turns_as_the_witness_and_all_catch_up_with_the_ping() -> None:
    fleet = fleet_after_ping(nodes=6)
    witnesses: dict[int, list[int]] = {1: [], 2: [], 3: []}
    for _ in range(3):
        write(fleet)
        for node, seen in witnesses.items():
            assert {1, 2, 3} - {node} <= {*informed_of(fleet, node)}
            (witness,) = informed_outsiders(fleet, node)
            seen.append(witness)
    assert [sorted(seen) for seen in witnesses.values()] == [[4, 5, 6]] * 3
    fleet.pass_time(PING_INTERVAL_MS)
    assert [informed_outsiders(fleet, node) for node in witnesses] == [[4, 5, 6]] * 3


def test_a_dead_outsider_gets_no_turn_as_the_witness() -> None:
    fleet = fleet_after_ping(nodes=5)
    fleet.kill(4)
    for _ in range(4):
        write(fleet)
        assert 5 in informed_of(fleet, 1)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("election_timeout", [500, 1000, 5000])
def test_all_outsiders_know_within_half_a_second_although_most_ticks_are_minor(election_timeout: int) -> None:
    fleet = fleet_after_ping(nodes=6, election_timeout=election_timeout)
    for _ in range(6):
        assert say(fleet, fleet[1].connect(), "SET a 1") == [b"OK"]
        for _ in range(PING_INTERVAL_MS // RAFT_TICK_MS + 1):
            run(fleet, RAFT_TICK_MS)
        assert [informed_outsiders(fleet, node) for node in (1, 2, 3)] == [[4, 5, 6]] * 3

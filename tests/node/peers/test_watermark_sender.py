"""Nodes outside a shard learn of its progress with the pings, unless only their record could reveal a loss."""

from __future__ import annotations

import pytest

from redraft.ids import FIRST_SHARD_GROUP, NodeId
from redraft.node.peers.fencing import PING_INTERVAL_MS
from redraft.node.peers.watermark_sender import LAG_POLLS
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.shards import OneShardWorld, know_each_other

OUTSIDER = 4


def fleet_after_ping(replicas: int = 3, **settings: object) -> Fleet:
    """Node 1 leads the only shard. All nodes have just pinged."""

    class PartialWorld(OneShardWorld):
        copies = replicas

    fleet = Fleet(4, world=PartialWorld, auto_rebalance=False, **settings)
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


def test_replicas_learn_of_progress_in_the_next_tick_and_outsiders_with_the_next_ping() -> None:
    fleet = fleet_after_ping()
    write(fleet)
    assert [informed_of(fleet, node) for node in (1, 2, 3)] == [[2, 3], [1, 3], [1, 2]]
    fleet.pass_time(PING_INTERVAL_MS - 2 * RAFT_TICK_MS)
    assert not any(OUTSIDER in informed_of(fleet, node) for node in (1, 2, 3))
    fleet.pass_time(RAFT_TICK_MS)
    assert all(OUTSIDER in informed_of(fleet, node) for node in (1, 2, 3))


@pytest.mark.parametrize(("replicas", "appendfsync"), [(1, "always"), (3, "everysec"), (3, "no")])
def test_progress_that_all_voters_can_lose_together_is_not_deferred(replicas: int, appendfsync: str) -> None:
    fleet = fleet_after_ping(replicas, appendfsync=appendfsync)
    write(fleet)
    assert OUTSIDER in informed_of(fleet, 1)


def test_deferred_progress_is_sent_when_a_voter_disconnects() -> None:
    fleet = fleet_after_ping()
    write(fleet)
    fleet.kill(3)
    fleet.pass_time(RAFT_TICK_MS)
    assert OUTSIDER in informed_of(fleet, 2)


def test_deferred_progress_is_sent_when_a_voter_lags() -> None:
    fleet = fleet_after_ping()
    with deaf(fleet[3].node.shards[0].shard.raft):
        write(fleet, then_ticks=1 + LAG_POLLS)
    assert all(OUTSIDER in informed_of(fleet, node) for node in (1, 2))


def test_a_new_term_is_not_deferred() -> None:
    fleet = fleet_after_ping()
    old = fleet[1].node.shards[0]
    old.leadership.transfer_leadership(old.shard.raft, NodeId(2))
    old.activate()
    fleet.settle()
    assert fleet[3].node.shards[0].shard.raft.leader_id == 2
    fleet.pass_time(RAFT_TICK_MS)
    assert OUTSIDER in informed_of(fleet, 3)


def test_a_leader_saves_acknowledgements_that_were_not_reported() -> None:
    fleet = fleet_after_ping()
    write(fleet)
    fleet[1].restart()
    assert 1 in informed_of(fleet, 2)

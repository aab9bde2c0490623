"""A node that leaves its cluster answers its clients until it stops, though it or others are slow for a while."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.ids import NodeId
from redraft.node.status.members import member_statuses
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.greeting import greet
from support.newer import NEWER
from support.shards import WorldOfFew, WorldOfFour, know_each_other
from support.world import Client, World

THREE = NodeId(3)


def leave(world: type[World] = World, **settings: object) -> tuple[Fleet, Client]:
    """Three nodes, the third of which has begun to leave; and its link to the first, which leads."""
    fleet = Fleet(world=world, **settings)
    fleet.elect()
    fleet.pass_time(2000)
    know_each_other(fleet)
    fleet[3].node.members.incarnation = "third"
    link = greet(fleet[3], fleet[1])
    assert link.replies() == [b"OK"]
    assert say(fleet, fleet[3].connect(), "REDRAFT LEAVE") == []
    return fleet, link


def wait_removed(fleet: Fleet) -> None:
    """Until the first node has struck the third out of the table."""
    for _ in range(400):
        if fleet[1].node.members.is_gone(THREE):
            return
        fleet.pass_time(RAFT_TICK_MS)
        for world in fleet.worlds.values():
            world.run_jobs()
    raise AssertionError("the node does not leave")


@pytest.mark.parametrize("world", [World, WorldOfFour, WorldOfFew])
def test_a_node_that_leaves_knows_who_leads_until_it_has_had_time_to_stop(world: type[World]) -> None:
    """Its groups do not tell it that it was taken out, and it hears no heartbeats any more."""
    fleet, _ = leave(world)
    client = fleet[3].connect()
    wait_removed(fleet)
    for count in range(1, 2000 // RAFT_TICK_MS):
        fleet.pass_time(RAFT_TICK_MS)
        assert say(fleet, client, "INCR b") == [count]


def test_a_write_at_a_node_that_leaves_waits_for_a_slow_disk_as_at_any_other() -> None:
    fleet, _ = leave()
    client = fleet[3].connect()
    wait_removed(fleet)
    fleet[2].hold = True
    assert say(fleet, client, "INCR n") == []
    for _ in range(1500 // RAFT_TICK_MS):
        for raft in (fleet[1].node.sides[0].shard.raft, fleet[1].node.config.raft):
            raft.hear_pulse(NodeId(2), raft.term, NodeId(1))
        fleet.pass_time(RAFT_TICK_MS)
    fleet[2].release()
    fleet.settle()
    assert client.replies() == [1]


def test_a_node_that_is_behind_when_it_is_removed_hears_of_it() -> None:
    """Else it would serve until its links are cut, and not stop in order."""
    fleet, link = leave()
    with deaf(fleet[3].node.config.raft), mock.patch.object(fleet[3].node.config.raft, "campaign"):
        wait_removed(fleet)
        fleet.pass_time(1000)
    fleet.pass_time(500)
    assert fleet[3].node.members.was_removed()
    link.hang_up()
    fleet.pass_time(1000)
    assert not fleet[1].node.config.raft.conf.has(THREE)


def test_a_removed_node_that_does_not_stop_is_no_member_for_long() -> None:
    fleet, _ = leave(WorldOfFew)
    wait_removed(fleet)
    assert [member.id for member in member_statuses(fleet[1].node)] == [1, 2]
    fleet.pass_time(5000)
    assert not fleet[1].node.config.raft.conf.has(THREE)


def test_changes_of_the_table_do_not_shorten_the_time_that_a_removed_node_has_to_stop() -> None:
    fleet, link = leave()
    wait_removed(fleet)
    for _ in range(2000 // RAFT_TICK_MS):
        fleet[1].node.placing.look_soon()
        fleet.pass_time(RAFT_TICK_MS)
    assert not link.closed


def test_nor_do_frequent_heartbeats() -> None:
    fleet, link = leave(heartbeat_interval=10, election_timeout=200)
    wait_removed(fleet)
    for _ in range(2000 // 10):
        fleet[1].clock.ns += 10_000_000
        fleet[1].node.raft_tick()
        fleet.settle()
    assert not link.closed


def test_the_level_does_not_rise_beyond_what_a_node_knows_that_has_left_and_is_still_told() -> None:
    """It would stop at once, with an error, and not answer its clients. (Seed 454409.)"""
    fleet = Fleet()
    for node in (1, 2):
        fleet.kill(node)
        fleet[node].level = NEWER
        fleet.start(node)
    fleet.elect()
    fleet.pass_time(2000)
    fleet[3].node.members.incarnation = "third"
    link = greet(fleet[3], fleet[1])
    assert say(fleet, fleet[3].connect(), "REDRAFT LEAVE") == []
    wait_removed(fleet)
    fleet.pass_time(1000)
    assert fleet[3].node.members.was_removed()
    link.hang_up()
    fleet.pass_time(2000)
    assert fleet[1].node.config.table.level == NEWER

"""Raft timing comes from each node's settings, which may differ between nodes and change at run time."""

from __future__ import annotations

import logging

import pytest

from redraft.raft.member import RaftNode
from redraft.raft.status import Role
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import PartiallyReplicatedWorld
from support.world import World


@pytest.fixture
def fleet() -> Fleet:
    fleet = Fleet()
    fleet.elect()
    return fleet


def groups(world: World) -> tuple[RaftNode, RaftNode]:
    return world.node.config.raft, world.node.shards[0].shard.raft


def lease_left_ms(fleet: Fleet, node: int = 1) -> int:
    return fleet[node].node.shards[0].shard.raft.lease_until_ms - fleet[node].clock.ns // 1_000_000


def test_a_lease_is_as_long_as_its_followers_promise(fleet: Fleet) -> None:
    """The leader is configured for three seconds and the followers for half a second."""
    client, other = fleet[1].connect(), fleet[3].connect()
    say(fleet, client, "SET k old")
    assert say(fleet, client, "CONFIG SET election-timeout 3000") == [b"OK"]
    fleet.pass_time(RAFT_TICK_MS)
    assert fleet[1].node.shards[0].holds_lease
    assert lease_left_ms(fleet) == 9 * RAFT_TICK_MS - 100
    fleet.cut(1)
    for _ in range(3000 // RAFT_TICK_MS):
        fleet.pass_time(RAFT_TICK_MS)
        serving = [node for node in (1, 2, 3) if fleet[node].node.shards[0].leadership.permit() is not None]
        assert len(serving) <= 1
    assert fleet[1].node.shards[0].shard.raft.role is Role.LEADER, "it has not missed its majority for long enough"
    assert say(fleet, other, "SET k new") == [b"OK"]
    assert say(fleet, client, "GET k") == []


def test_a_shorter_timeout_on_the_leader_limits_the_lease(fleet: Fleet) -> None:
    for node in (2, 3):
        say(fleet, fleet[node].connect(), "CONFIG SET election-timeout 3000")
    fleet.pass_time(RAFT_TICK_MS)
    assert lease_left_ms(fleet) == 9 * RAFT_TICK_MS - 100


def test_clock_drift_can_be_set_at_run_time_and_the_maximum_applies(fleet: Fleet) -> None:
    say(fleet, fleet[1].connect(), "CONFIG SET max-clock-drift 200")
    fleet.pass_time(RAFT_TICK_MS)
    assert lease_left_ms(fleet) == 9 * RAFT_TICK_MS - 200
    for node in (2, 3):
        say(fleet, fleet[node].connect(), "CONFIG SET max-clock-drift 500")
    fleet.pass_time(1000)
    assert lease_left_ms(fleet) < 0
    client = fleet[1].connect()
    assert say(fleet, client, "SET k v", "GET k") == [b"OK", b"v"], "by way of a majority"


def test_the_timing_of_both_groups_follows_the_settings() -> None:
    world = World()
    client = world.connect()
    assert client("CONFIG SET heartbeat-interval 20 election-timeout 300 max-clock-drift 7") == b"OK"
    for raft in groups(world):
        assert (raft.config.tick_ms, raft.config.election_ticks, raft.config.drift_ms) == (20, 15, 7)
    assert client("CONFIG SET max-uncommitted-bytes 2mb") == b"OK"
    assert {raft.config.max_uncommitted_bytes for raft in groups(world)} == {2 << 20}
    world.restart()
    assert {raft.config.promise_ms for raft in groups(world)} == {280}


def test_parameters_without_a_setting_are_unchanged(fleet: Fleet) -> None:
    before = fleet[2].node.shards[0].shard.raft.config
    say(fleet, fleet[2].connect(), "CONFIG SET election-timeout 1000", "CONFIG SET election-timeout 500")
    assert fleet[2].node.shards[0].shard.raft.config == before


def test_a_leader_logs_a_timing_mismatch_once(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    def reported() -> list[str]:
        found = [record.getMessage() for record in caplog.records if "same election-timeout" in record.getMessage()]
        caplog.clear()
        return found

    caplog.set_level(logging.WARNING)
    fleet.pass_time(500)
    assert reported() == []
    client = fleet[2].connect()
    say(fleet, client, "CONFIG SET election-timeout 1000")
    fleet.pass_time(500)
    (line,) = reported()
    assert line.startswith("node 2 has different Raft timing (lease promise 950 ms, here 450")
    say(fleet, client, "CONFIG SET election-timeout 500")
    fleet.pass_time(500)
    assert reported() == []
    say(fleet, client, "CONFIG SET max-clock-drift 99")
    fleet.pass_time(500)
    assert len(reported()) == 1


def test_the_followers_of_every_led_shard_are_compared(caplog: pytest.LogCaptureFixture) -> None:
    fleet = Fleet(world=PartiallyReplicatedWorld)
    say(fleet, fleet[1].connect(), "CONFIG SET max-clock-drift 99")
    fleet[1].node.config.raft.campaign()
    held = [each for each in fleet[1].node.shards if each.shard.raft.conf.has(fleet[1].node.id)]
    for shard_ctx in held:
        shard_ctx.shard.raft.campaign()
        shard_ctx.activate()
    fleet.pass_time(5 * RAFT_TICK_MS)
    assert sorted(line.split()[1] for line in caplog.messages if "different Raft timing" in line) == ["2", "3"]

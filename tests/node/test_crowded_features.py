"""Tracking, the web page and the coordinator's heartbeat cost the same however many clients there are."""

from __future__ import annotations

from itertools import count
from unittest import mock

import pytest
from node.test_crowds import FEW, MANY, assert_same_costs, bytecodes, cluster

from redraft.features.monitoring.usage import client_activity
from redraft.sharding.transactions.commit import coordinator
from redraft.sharding.transactions.commit.lock_set import LockSet
from support.cross_shard import A, B, C, D, sharded_fleet, start
from support.fleet import RAFT_TICK_MS, say
from support.world import World


@pytest.fixture(autouse=True)
def _with_small_limits_and_no_checks(monkeypatch):
    monkeypatch.setattr(World, "_check", mock.Mock())
    monkeypatch.setattr(coordinator, "OPERATIONS_PER_TICK", FEW // 4)
    monkeypatch.setattr("redraft.features.monitoring.latency.observer.SLOW_PER_TICK", FEW // 4)
    monkeypatch.setattr(client_activity, "MAX_CANDIDATES", FEW)


def growth(fleet, world, lines):
    def grow(added):
        for _ in range(added):
            world.connect().ask(*lines())
        fleet.settle()

    return grow


def test_the_first_tracking_client_and_the_clients_panel_ignore_idle_writers():
    fleet, world = cluster("leader")
    oldest = world.connect()

    def track():
        say(fleet, oldest, "CLIENT TRACKING ON")
        say(fleet, oldest, "CLIENT TRACKING OFF")

    def show():
        say(fleet, oldest, "PING")
        assert client_activity.recent_clients(world.node)[0]["id"] == str(oldest.id)

    assert_same_costs(fleet, growth(fleet, world, lambda: [f"SET {A} v"]), [track, show])


@pytest.mark.parametrize("line", ["BLPOP k{} 0", "XREAD BLOCK 0 STREAMS k{} $"])
def test_blocked_tracking_clients_add_nothing_to_a_write(line):
    (fleet, world), numbers = cluster("leader"), count()
    writer = world.connect()

    def write():
        say(fleet, writer, f"SET {A} v")

    grow = growth(fleet, world, lambda: ["HELLO 3", "CLIENT TRACKING ON", line.format(next(numbers))])
    assert_same_costs(fleet, grow, [write])


@pytest.mark.slow
def test_redirections_to_a_peer_share_a_lease():
    fleet, world = cluster("follower")

    def renew():
        world.node.tracking.redirects.tick()

    def lose_target():
        client, target = world.connect(), fleet[1].connect()
        say(fleet, client, "HELLO 3", f"CLIENT TRACKING ON REDIRECT {target.id}")
        target.hang_up()
        for _ in range(2):
            renew()
            fleet.settle()
        assert client.replies() == [[b"tracking-redir-broken", target.id]]

    grow = growth(fleet, world, lambda: [f"CLIENT TRACKING ON REDIRECT {fleet[1].connect().id}"])
    assert_same_costs(fleet, grow, [renew, lose_target])


def with_held_keys():
    """A cluster in which node 2 keeps the locks of `A` and `B`."""
    fleet = sharded_fleet()
    fleet.quiesce_after(1_000_000)
    with mock.patch.object(LockSet, "acquire", return_value=False):
        start(fleet, f"MSET {A} 0 {B} 0", node=2)
        fleet.settle()
    return fleet


@pytest.mark.slow
def test_waiting_operations_add_nothing_to_a_heartbeat():
    fleet = with_held_keys()
    grow = growth(fleet, fleet[1], lambda: [f"MSET {A} 1 {B} 1"])
    for _ in range(2):  # these start attempts, and only later operations stay in the queue
        grow(FEW)
        fleet.pass_time(1500)
    queued = set()

    def idle():
        queued.add(len(fleet[1].node.transactions.coordinator.queue))
        fleet.pass_time(RAFT_TICK_MS)

    assert_same_costs(fleet, grow, [idle])
    assert queued == {2 * FEW, FEW + MANY}


@pytest.mark.slow
def test_operations_that_wait_add_nothing_to_a_transaction_on_other_keys():
    fleet = with_held_keys()
    client, costs = fleet[1].connect(), []
    fleet[1].node.transactions.coordinator.pools.min_operations = 10 * MANY
    fleet[1].node.stats.requests.begin = mock.Mock()  # the sampler takes every request while time stands still

    def commit():
        assert say(fleet, client, f"MSET {C} 1 {D} 1") == [b"OK"]

    for added in 1, FEW, MANY - FEW:
        growth(fleet, fleet[1], lambda: [f"MSET {A} 1 {B} 1"])(added)
        fleet.pass_time(2 * RAFT_TICK_MS)
        costs.append(bytecodes(fleet, commit))
    assert len(fleet[1].node.transactions.coordinator.queue) == MANY
    assert costs[2] < 1.025 * costs[1]


def test_all_of_a_long_queue_is_dropped_when_its_clients_leave():
    fleet, clients = with_held_keys(), []
    for _ in range(2):
        clients += [start(fleet, f"MSET {A} 1 {B} 1") for _ in range(FEW)]
        fleet.pass_time(3 * RAFT_TICK_MS)
    for client in clients:
        client.hang_up()
    fleet.pass_time(2500)
    waiting = fleet[1].node.transactions.coordinator
    assert (waiting.queue, waiting.attempts) == ({}, {})

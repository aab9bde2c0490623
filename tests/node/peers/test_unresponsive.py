"""A leader gives no element to the clients of a gateway that does not answer pings.

The scenarios in `sim.scenarios.silence` cover members, other commands and other kinds of silence.
"""

from __future__ import annotations

import pytest

from redraft.error_codes import UNKNOWN_OUTCOME
from redraft.node.peers.unresponsive import MAX_REQUEST_AGE_MS
from redraft.node.transport.framing import frame_header
from support.fleet import RAFT_TICK_MS, say
from support.gateways import GatewayFleet
from support.shards import OneShardWorld

BOUND_MS = 1000 + RAFT_TICK_MS


@pytest.fixture
def fleet():
    return GatewayFleet(OneShardWorld, cluster_secret="secret")


@pytest.fixture
def gateway(fleet):
    return fleet.add_gateway()


def blocked(fleet, world, line="BRPOP jobs 0"):
    client = world.connect()
    assert say(fleet, client, line) == []
    fleet.pass_time(RAFT_TICK_MS)
    return client


def silence(fleet, gateway):
    fleet.stalled |= {(gateway, member) for member in fleet.worlds}


def test_a_job_stays_in_its_list_while_the_only_worker_is_silent(fleet, gateway):
    worker = blocked(fleet, gateway)
    silence(fleet, gateway)
    fleet.pass_time(BOUND_MS)
    assert say(fleet, fleet[1].connect(), "LPUSH jobs a", "LLEN jobs") == [1, 1]
    fleet.stalled.clear()
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert worker.replies() == [[b"jobs", b"a"]]


@pytest.mark.slow
def test_workers_keep_their_order_through_a_silence(fleet, gateway):
    workers = [blocked(fleet, world) for world in (gateway, fleet[1], gateway, fleet[2])]
    silence(fleet, gateway)
    fleet.pass_time(2 * BOUND_MS)
    fleet.stalled.clear()
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert say(fleet, fleet[1].connect(), "LPUSH jobs d", "LPUSH jobs c", "LPUSH jobs b", "LPUSH jobs a") == [1] * 4
    assert [worker.replies()[0][1] for worker in workers] == [b"d", b"c", b"b", b"a"]


def test_a_silence_does_not_extend_a_timeout(fleet, gateway):
    worker = blocked(fleet, gateway, "BRPOP jobs 3")
    silence(fleet, gateway)
    fleet.pass_time(2000)
    fleet.stalled.clear()
    fleet.pass_time(800)
    assert worker.replies() == []
    fleet.pass_time(300)
    assert worker.replies() == [None]


def test_a_pop_whose_timeout_has_passed_in_a_silence_takes_nothing(fleet, gateway):
    worker = blocked(fleet, gateway, "BRPOP jobs 2")
    silence(fleet, gateway)
    fleet.pass_time(3000)
    producer = fleet[1].connect()
    assert say(fleet, producer, "LPUSH jobs a") == [1]
    fleet.stalled.clear()
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert worker.replies() == [None]
    assert say(fleet, producer, "LLEN jobs") == [1]


@pytest.mark.slow
def test_the_wait_of_a_responsive_gateway_is_logged_once(fleet, gateway):
    blocked(fleet, gateway)
    shard = fleet[1].node.shards[0].shard
    (token,) = shard.keyspace.waiters.by_token
    fleet.pass_time(10_000)
    assert [*shard.keyspace.waiters.by_token] == [token]


def test_a_call_that_was_answered_with_an_error_takes_nothing(fleet, gateway):
    worker = blocked(fleet, gateway)
    forwarder = gateway.node.shards[0].forwarder
    forwarder.fail(forwarder.requests[worker.id], UNKNOWN_OUTCOME)
    fleet.settle()
    assert [str(reply) for reply in worker.replies()] == [UNKNOWN_OUTCOME]
    assert say(fleet, fleet[1].connect(), "LPUSH jobs a", "LLEN jobs") == [1, 1]


def test_a_stale_write_runs_once_if_its_client_still_waits(fleet, gateway):
    client = gateway.connect()
    silence(fleet, gateway)
    client.ask("INCR n")
    fleet.pass_time(MAX_REQUEST_AGE_MS + 1000)
    assert fleet[1].node.network.unresponsive.is_stale(gateway.id)
    fleet.stalled.clear()
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert client.replies() == [1]


def test_a_large_frame_that_keeps_arriving_is_not_stale(fleet, gateway):
    silence(fleet, gateway)
    _, far_end = fleet.links[gateway, 1]
    far_end.send(frame_header(1000))
    for _ in range(2 * MAX_REQUEST_AGE_MS // 500):
        fleet.pass_time(500)
        far_end.send(b"x")
    unresponsive = fleet[1].node.network.unresponsive
    assert gateway.id in unresponsive.peers
    assert not unresponsive.is_stale(gateway.id)


def test_a_leader_that_was_stalled_for_long_returns_all_waits_before_it_reads_a_push(fleet, gateway):
    blocked(fleet, gateway)
    silence(fleet, gateway)
    fleet[1].clock.ns += 2 * MAX_REQUEST_AGE_MS * 1_000_000
    producer = fleet[1].connect()
    producer.ask("LPUSH jobs a", "LLEN jobs")
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert producer.replies() == [1, 1]


@pytest.mark.parametrize("pop", ["BRPOP jobs 0", "RPOP jobs"])
def test_a_pop_that_failed_while_the_leader_was_stalled_takes_nothing(fleet, gateway, pop):
    silence(fleet, gateway)
    worker = blocked(fleet, gateway, pop)
    forwarder = gateway.node.shards[0].forwarder
    forwarder.fail(forwarder.requests[worker.id], UNKNOWN_OUTCOME)
    fleet[1].clock.ns += 2 * MAX_REQUEST_AGE_MS * 1_000_000
    producer = fleet[1].connect()
    producer.ask("LPUSH jobs a")
    fleet.pass_time(RAFT_TICK_MS)
    fleet.stalled.clear()
    fleet.pass_time(4 * RAFT_TICK_MS)
    assert say(fleet, producer, "LLEN jobs") == [1, 1]


def test_a_forwarded_write_runs_between_long_stalls_of_the_leader(fleet, gateway):
    client = gateway.connect()
    client.ask("INCR n")
    for _ in range(4):
        fleet[1].clock.ns += 2 * MAX_REQUEST_AGE_MS * 1_000_000
        fleet.pass_time(RAFT_TICK_MS)
    assert client.replies() == [1]


@pytest.mark.parametrize("is_recorded", [True, False])
def test_a_pop_that_is_returned_for_lack_of_a_lease_does_not_run_later(fleet, gateway, monkeypatch, is_recorded):
    shard_ctx = fleet[1].node.shards[0]
    with monkeypatch.context() as patch:
        patch.setattr(type(shard_ctx.leadership), "permit", lambda _: None)
        patch.setattr(type(shard_ctx.forwarder), "_confirm_leadership", lambda _: None)
        worker = blocked(fleet, gateway)
        (request,) = shard_ctx.forwarder.held.values()
        if not is_recorded:  # as from a node of an older release
            request.session.forwarding.recording = None
        silence(fleet, gateway)
        fleet.pass_time(BOUND_MS)
        assert not shard_ctx.forwarder.requests
    fleet.pass_time(RAFT_TICK_MS)
    assert say(fleet, fleet[1].connect(), "LPUSH jobs a", "LLEN jobs") == [1, 1]
    fleet.stalled.clear()
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert worker.replies() == [[b"jobs", b"a"]]

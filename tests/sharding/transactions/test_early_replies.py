"""A transaction is answered at its last vote, and no client can tell that it is not applied yet."""

from __future__ import annotations

import pytest

from redraft.sharding.transactions.participant.outcomes import Outcomes
from redraft.slots import key_slot
from support.cross_shard import A, B, C, D, prepared, run, sharded_fleet, start
from support.fleet import deaf

MSET = f"MSET {A} 1 {B} 1"
SCRIPT = f"return(redis.call([[INCR]],KEYS[1])+redis.call([[INCR]],KEYS[2])) 2 {A} {B}"


@pytest.fixture
def fleet():
    return sharded_fleet()


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("lines", "reply"),
    [
        ([MSET], b"OK"),
        ([f"INCR {A}", f"INCR {B}", f"GET {B}"], b"1"),
        (["MULTI", f"INCR {A}", f"INCRBY {B} 3", f"DECRBY {B} 2", "EXEC"], [1, 3, 1]),
        ([f"EVAL {SCRIPT}"], 2),
    ],
)
def test_the_reply_does_not_wait_for_the_commit_entries(fleet, lines, reply):
    run(fleet, f"SCRIPT LOAD {SCRIPT.split()[0]}")
    with prepared(fleet, *lines) as client:
        assert client.replies()[-1] == reply
    assert run(fleet, f"MGET {A} {B}") == [[b"1", b"1"]]
    assert client.replies() == []


def test_a_random_write_takes_what_it_has_announced(fleet):
    run(fleet, f"SADD {B} {' '.join(map(str, range(100)))}")
    with prepared(fleet, f"INCR {A}", f"SPOP {B} 50") as client:
        taken = client.replies()[1]
    assert sorted(map(int, [*taken, *run(fleet, f"SMEMBERS {B}")[0]])) == [*range(100)]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(
    "lines",
    [
        ["READONLY", MSET],
        ["CLIENT TRACKING ON", MSET],
        [f"EVAL {SCRIPT}"],
        ["SCRIPT LOAD return"],
        ["MULTI", MSET, "INFO keyspace", "EXEC"],
        ["MULTI", MSET, f"LPOP {B}", "EXEC"],
    ],
)
def test_a_change_that_no_lock_hides_is_applied_before_the_reply(fleet, lines):
    with prepared(fleet, *lines) as client:
        assert (count := len(client.replies())) < len(lines)
    assert count + len(client.replies()) == len(lines)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", ["WAIT 2 0", "INFO keyspace", "READONLY", "SCAN 0"])
def test_later_commands_without_keys_wait_for_the_commit(fleet, line):
    with prepared(fleet, MSET, line) as client:
        assert client.replies() == [b"OK"]
    assert len(client.replies()) == 1


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("keys", [B, f"{A} {B}"])
def test_an_acknowledged_write_breaks_no_later_watch(fleet, node, keys):
    with prepared(fleet, MSET):
        other = start(fleet, f"WATCH {keys}", "MULTI", f"INCR {B}", "EXEC", node=node)
        fleet.settle()
    assert other.replies()[-1] == [2]


@pytest.mark.parametrize("victim", [1, 2])
def test_an_acknowledged_transaction_survives_a_failure_before_its_commit(fleet, victim):
    with prepared(fleet, MSET) as client:
        assert client.replies() == [b"OK"]
        fleet.kill(victim)
    fleet.pass_time(3000)
    assert run(fleet, f"MGET {A} {B}", node=3) == [[b"1", b"1"]]


def test_a_client_reads_its_own_write_from_a_replica_after_the_leader_failed(fleet):
    with prepared(fleet, MSET, "READONLY", f"GET {B}") as client:
        fleet.kill(2)
        fleet.pass_time(3000)
    assert client.replies() == [b"OK", b"OK", b"1"]


@pytest.mark.slow
def test_a_session_does_not_wait_forever_for_a_commit(fleet):
    with prepared(fleet, MSET, "READONLY") as client:
        assert client.replies() == [b"OK"]
        fleet.cut(1)
        fleet.pass_time(8000)
        assert client.replies() == [b"OK"]


@pytest.mark.parametrize("write", [f"SET {B} {'x' * 60_000}", f"SETRANGE {B} 60000 x"], ids=["SET", "SETRANGE"])
def test_a_write_that_may_reach_maxmemory_is_applied_before_the_reply(write):
    fleet = sharded_fleet(maxmemory=50_000)
    with prepared(fleet, f"INCR {A}", write) as client:
        assert client.replies() == []
    assert len(client.replies()) == 2


@pytest.mark.slow
def test_scan_does_not_skip_an_acknowledged_key_that_stays_in_doubt(fleet, monkeypatch):
    monkeypatch.setattr(Outcomes, "on_decision", lambda *_: None)
    monkeypatch.setattr(Outcomes, "on_vote", lambda *_: False)
    assert run(fleet, MSET) == [b"OK"]
    client = start(fleet, "SCAN 0 COUNT 1000")
    fleet.pass_time(7000)
    assert str(client.replies()[0]).startswith("CLUSTERDOWN")


def test_commands_that_cannot_see_data_do_not_wait(fleet):
    with prepared(fleet, MSET, "PUBLISH channel done", "SELECT 1", "CLIENT SETNAME me") as client:
        assert client.replies() == [b"OK", 0, b"OK", b"OK"]


@pytest.mark.parametrize("line", [f"CLUSTER GETKEYSINSLOT {key_slot(B.encode())} 1", "REDRAFT CHANGES 2 FROM -"])
def test_another_client_s_report_at_the_leader_has_the_write(fleet, line):
    with prepared(fleet, MSET):
        other = start(fleet, line, node=2)
        fleet.settle()
        assert other.replies() == []
    assert B in str(other.replies())


def test_a_report_does_not_wait_for_a_stalled_transaction(fleet):
    with prepared(fleet, MSET):
        fleet.pass_time(1500)
        assert len(run(fleet, "INFO keyspace", node=2)) == 1


def test_a_follower_s_report_has_the_client_s_own_write_in_any_shard(fleet):
    with deaf(fleet[1].node.shards[1].shard.raft):
        client = start(fleet, f"SET {B} 1", f"CLUSTER COUNTKEYSINSLOT {key_slot(B.encode())}")
        fleet.settle()
    fleet.pass_time(500)
    assert client.replies() == [b"OK", 1]


def test_a_client_that_an_acknowledged_push_serves_cannot_be_unblocked(fleet):
    waiter = start(fleet, f"BLPOP {B} 0", node=2)
    fleet.settle()
    with prepared(fleet, f"SET {A} 1", f"RPUSH {B} x"):
        other = start(fleet, f"CLIENT UNBLOCK {waiter.id}", node=2)
        fleet.settle()
    assert (other.replies(), waiter.replies()) == ([0], [[B.encode(), b"x"]])


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "lines", [["REDRAFT CHANGES 1 FROM -"], ["MULTI", f"CLUSTER GETKEYSINSLOT {key_slot(A.encode())} 1", "EXEC"]]
)
def test_any_report_has_the_client_s_own_write_in_the_first_shard(fleet, lines):
    with deaf(fleet[2].node.shards[0].shard.raft):
        client = start(fleet, f"SET {A} 1", *lines, node=2)
        fleet.settle()
    fleet.pass_time(500)
    assert A in str(client.replies())


def test_a_report_does_not_wait_forever_for_several_replicas(fleet):
    for shard_ctx in fleet[3].node.shards[:2]:
        shard_ctx.shard.raft.pause_apply(shard_ctx.shard.applied.index)
    client = start(fleet, MSET, "INFO keyspace", node=3)
    fleet.pass_time(2 * fleet[3].node.settings.election_timeout)
    assert len(client.replies()) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("node", "key"), [(1, A), (2, B)])
def test_a_queued_report_has_a_write_that_was_acknowledged_before_its_exec(fleet, node, key):
    other = start(fleet, "MULTI", f"CLUSTER COUNTKEYSINSLOT {key_slot(key.encode())}", node=node)
    fleet.settle()
    with prepared(fleet, MSET):
        other.ask("EXEC")
        fleet.settle()
    assert other.replies()[-1] == [1]


def test_scripts_that_arrive_behind_their_clients_commit_share_the_next(fleet):
    line, statistics = f"EVAL {SCRIPT}", fleet[1].node.transactions.statistics
    run(fleet, f"SCRIPT LOAD {SCRIPT.split()[0]}")
    with prepared(fleet, line, line) as client:
        assert client.replies() == [2, 4]
        before = statistics.batches
        for _ in range(3):
            client.ask(line)
            fleet.settle()
    assert (client.replies(), statistics.batches - before) == ([6, 8, 10], 1)


def test_a_script_on_other_keys_does_not_wait_for_its_clients_commit(fleet):
    run(fleet, f"SCRIPT LOAD {SCRIPT.split()[0]}")
    with prepared(fleet, *[f"EVAL {SCRIPT}"] * 2) as client:
        client.ask(f"EVAL {SCRIPT.split()[0]} 2 {C} {D}")
        fleet.settle()
        assert client.replies() == [2, 4, 2]

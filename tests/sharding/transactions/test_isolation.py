"""An operation waits for, and fails with, only the keys and shards that it uses."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.keyspace.database import Database
from redraft.keyspace.key_set import KeySet
from redraft.sharding.transactions.participant.branches import Branches
from redraft.sharding.transactions.participant.outcomes import Outcomes
from redraft.sharding.transactions.participant.participant import Participant
from redraft.sharding.transactions.prediction import coverage
from redraft.sharding.transactions.service import TransactionService
from redraft.slots import key_slot
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, prepared, run, sharded_fleet, start

A2, B2, C2 = (key_in(shard, "other") for shard in range(3))


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


def codes(replies):
    return [str(each).split()[0] if isinstance(each, Exception) else each for each in replies]


def ledger(fleet, node, shard):
    return fleet[min(node, len(fleet.worlds))].node.shards[shard].shard.keyspace.ledger


def call(*words):
    """A script that makes one call and declares only a key in the shard of B."""
    return f"EVAL return(redis.call({','.join(f'[[{each}]]' for each in words)})) 1 {B2}"


@pytest.fixture
def in_doubt():
    """B is in doubt at node 2, because node 3 has failed."""
    fleet = sharded_fleet("remote")
    start(fleet, f"MSET {B} 1 {C} 1")
    while not ledger(fleet, 3, 2).keyed:
        fleet.tick_all()
    fleet.kill(3)
    fleet.pass_time(5500)
    return fleet


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("node", [1, 2])
def test_other_keys_of_a_prepared_shard_are_free(fleet, node):
    with prepared(fleet, f"MSET {A} 1 {B} 1"):
        lines = [f"SET {B2} 1", f"MSET {A2} 2 {B2} 2", f"MGET {A2} {B2}", call("INCR", B2), call("INCR", A2)]
        assert [run(fleet, line, node=node)[0] for line in lines] == [b"OK", b"OK", [b"2", b"2"], 3, 3]
        assert run(fleet, "SELECT 1", f"INCR {B}", node=node) == [b"OK", 1]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize(
    ("lines", "reply"),
    [
        ([f"INCR {B}"], 2),
        ([f"SET {B2} 1", f"GET {B}"], b"1"),
        (["MULTI", f"INCR {B}", "EXEC"], [2]),
        (["SELECT 1", "MULTI", "SELECT 0", f"INCR {B}", "EXEC"], [b"OK", 2]),
        (["SELECT 1", f"SET {B} 5", f"MOVE {B} 0"], 0),
        ([call("INCR", B)], 2),
        ([call("GET", B).replace("EVAL", "EVAL_RO")], b"1"),
        ([f"REDRAFT ONCE name INCR {B}"], 2),
        ([f"EXISTS {B} {C}"], 1),
        (["DBSIZE"], 2),
        (["FLUSHALL", f"GET {B}"], None),
    ],
)
def test_every_route_to_a_locked_key_waits(fleet, lines, reply, node):
    with prepared(fleet, f"MSET {A} 1 {B} 1"):
        client = start(fleet, *lines, node=node)
        fleet.settle()
        assert len(client.replies()) < len(lines)
    assert client.replies()[-1] == reply


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("line", ["GET {}", "INCR {}", f"MSET {{0}} 1 {{{{{A}}}}}{{0}} 1", f"MGET {{}} {D}"])
def test_a_key_in_doubt_fails_no_other_client_of_its_batch(in_doubt, line, node):
    clients = [start(in_doubt, line.format(key), node=node) for key in (B2, B, key_in(1, "third"))]
    in_doubt.settle()
    assert [codes(each.replies())[0] == "CLUSTERDOWN" for each in clients] == [False, True, False]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("other", [A, B2])
def test_a_pipeline_stops_writing_at_a_key_in_doubt(in_doubt, other, node):
    replies = run(in_doubt, f"INCR {other}", f"INCR {B}", f"INCR {other}", f"GET {other}", node=node)
    assert codes(replies) == [1, "CLUSTERDOWN", "CLUSTERDOWN", b"1"]


def test_a_lost_shard_leaves_no_other_client_in_doubt():
    fleet = sharded_fleet("remote")
    start(fleet, f"MSET {B} 1 {C} 1")
    other = start(fleet, f"MSET {A} 1 {B2} 1")
    while not ledger(fleet, 3, 2).keyed:
        fleet.tick_all()
    fleet.kill(3)
    fleet.settle()
    assert other.replies() == [b"OK"]


@pytest.mark.slow
@pytest.mark.parametrize("waiting", [f"MSET {A} 2 {B} 2", "FLUSHALL"])
def test_an_operation_behind_a_stalled_transaction_keeps_no_other_key(fleet, waiting):
    with prepared(fleet, f"MSET {B} 1 {C} 1"):
        client = start(fleet, waiting)
        fleet.pass_time(1500)
        assert run(fleet, f"MSET {A} 3 {B2} 3") == [b"OK"]
    assert client.replies() == [b"OK"]


def test_a_paused_node_holds_up_no_shard_that_another_leads():
    fleet = sharded_fleet()
    run(fleet, "CLIENT PAUSE 9000 WRITE", node=3)
    assert run(fleet, f"MSET {B} 1 {C} 1") == []
    assert run(fleet, f"MGET {B} {C}") == [[None, None]]
    assert run(fleet, f"MSET {A} 2 {B} 2") == [b"OK"]


def test_a_broken_link_between_participants_leaves_no_doubt():
    fleet = sharded_fleet("remote")
    start(fleet, f"MSET {A} 1 {B} 1")
    while not ledger(fleet, 2, 1).keyed:
        fleet.tick_all()
    fleet.cut_between(1, 2)
    fleet.pass_time(1500)
    assert run(fleet, f"MGET {A} {B}", node=3) == [[b"1", b"1"]]


@pytest.mark.slow(quick_cases=1)
def test_a_locked_key_does_not_expire_but_its_neighbors_do(fleet):
    run(fleet, f"SET {B} 1 PX 100", f"SET {B2} 1 PX 100")
    with prepared(fleet, "MULTI", f"PERSIST {B}", f"SET {A} 1", "EXEC") as client:
        fleet.pass_time(300)
        raft = fleet[min(2, len(fleet.worlds))].node.shards[1].shard.raft
        reader, last_index = start(fleet, f"GET {B}"), raft.last_index
        fleet.pass_time(100)
        assert raft.last_index == last_index
        fleet.pass_time(1000)  # INFO waits for an acknowledged transaction until that is stalled
        assert b"expired_keys:1\r" in run(fleet, "INFO stats", node=2)[0]
    assert (client.replies()[-1], reader.replies()) == ([1, b"OK"], [b"1"])


def test_a_blocked_move_does_not_reach_a_locked_destination(fleet):
    assert run(fleet, f"BLMOVE {B2} {B} LEFT RIGHT 0") == []
    with prepared(fleet, f"RPUSH {B} first", f"SET {A} 1"):
        assert run(fleet, f"RPUSH {B2} second") == []
    assert run(fleet, f"LRANGE {B} 0 -1") == [[b"first", b"second"]]


@pytest.mark.slow(quick_cases=1)
def test_operations_on_a_hot_key_commit_in_batches(fleet):
    clients = []
    for number in range(60):
        clients.append(start(fleet, "MULTI", f"INCR {B}", f"INCR {key_in(number % 2 * 2, f'{number}:')}", "EXEC"))
        if number % 20 == 0:
            fleet.tick_all()
    fleet.settle()
    assert sorted(each.replies()[-1][0] for each in clients) == [*range(1, 61)]
    assert sum(world.node.transactions.statistics.batches for world in fleet.worlds.values()) <= 4


def test_a_ledger_forgets_finished_commits_but_not_one_that_a_partner_has_yet_to_log():
    fleet, log = sharded_fleet("remote"), Outcomes._log
    with mock.patch.object(Outcomes, "_log", lambda self, each: self._shard.group != 3 and log(self, each)):
        run(fleet, f"MSET {B} 1 {C} 1")
    (first,) = ledger(fleet, 3, 2).keyed
    with mock.patch.object(Outcomes, "_log", lambda self, each: each.prepared.header.id != first and log(self, each)):
        for _ in range(10):
            assert run(fleet, f"MSET {B2} 1 {C2} 1") == [b"OK"]
        assert len(ledger(fleet, 2, 1).for_partners[3]) == 2
        fleet.kill(3)
    fleet.start(3)
    fleet.pass_time(1000)
    assert run(fleet, f"MGET {B} {C}") == [[b"1", b"1"]]
    run(fleet, f"MSET {B2} 1 {C2} 1")
    assert not ledger(fleet, 2, 1).has_committed(first)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("other", [B2, C], ids=["one shard", "two shards"])
@pytest.mark.parametrize(
    ("wait", "push"),
    [
        (f"BLPOP {A} {B} 0", f"LPUSH {B} %d"),
        (f"BRPOP {A} {B} 0", f"RPUSH {B} %d"),
        (f"BRPOP {A} {B} 0", f"LPUSH {B} %d"),
        (f"BRPOPLPUSH {B} {A} 0", f"RPUSH {B} %d"),
        (f"BLMOVE {B} {A} LEFT RIGHT 0", f"LPUSH {B} %d"),
        (f"BLMPOP 0 2 {A} {B} LEFT COUNT 2", f"RPUSH {B} %d"),
        (f"BZPOPMAX {A} {B} 0", f"ZADD {B} 0 %d"),
    ],
)
def test_a_later_push_does_not_change_what_a_waiter_gets(fleet, wait, push, other):
    waiter = start(fleet, wait)
    fleet.settle()
    run(fleet, push % 777, f"INCR {other}", push % 888)
    served = str(waiter.replies())
    assert ("777" in served, "888" in served) == (True, False)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("trimming", ["MAXLEN 1 2 f ~", "MAXLEN ~ 0 2 f v", "MINID ~ 3 2 f v"])
def test_a_later_entry_does_not_trim_a_waiters_entry(fleet, trimming):
    run(fleet, *[f"XGROUP CREATE {key} g $ MKSTREAM" for key in (A, B)])
    waiter = start(fleet, f"XREADGROUP GROUP g c BLOCK 0 STREAMS {A} {B} > >")
    fleet.settle()
    run(fleet, f"XADD {B} 1 f v", f"XADD {B} {trimming}")
    assert waiter.replies() == [[[B.encode(), [[b"1-0", [b"f", b"v"]]]]]]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("other", [B2, C], ids=["one shard", "two shards"])
def test_a_later_push_does_not_count_a_waiters_element(fleet, other, node):
    for _ in range(2):
        run(fleet, f"BLPOP {A} {B} 0")
    assert run(fleet, *[f"RPUSH {B} x", f"INCR {other}"] * 4, node=node)[::2] == [1, 1, 1, 2]


@pytest.mark.slow
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("other", [B2, C, A2], ids=["one shard", "third shard", "same shards"])
def test_workers_that_block_again_do_not_delay_each_push_of_a_pipeline(fleet, other, node):
    for number in range(4):
        run(fleet, *[f"BLPOP {A} {B} 0"] * 20, node=1 + number % 2)
    lengths = run(fleet, *[f"RPUSH {B} x", f"INCR {other}"] * 30, node=node)[::2]
    assert len(lengths) == 30
    assert lengths.count(1) <= 10


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("keys", [B, f"{A} {B}"])
def test_a_transaction_does_not_run_behind_its_failed_watch(in_doubt, keys, node):
    replies = run(in_doubt, f"WATCH {keys}", "MULTI", f"SET {B2} 1", "EXEC", f"GET {B2}", node=node)
    assert (codes(replies)[0], replies[-1]) == ("CLUSTERDOWN", None)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("meanwhile", ["PING", "CONFIG RESETSTAT"])
def test_a_script_that_keeps_its_time_finds_no_key_expired_after_it(monkeypatch, meanwhile):
    monkeypatch.setattr(coverage, "MOVING_TIME_EXTENSIONS", 0)
    fleet, held, enqueue = sharded_fleet(), [], Branches.enqueue
    run(fleet, script := f"EVAL return(redis.call([[MGET]],KEYS[1],ARGV[1])) 2 {A} {B2} {B}")
    run(fleet, "MULTI", f"SET {A} 1 PX 100", f"SET {B} 1 PX 100", "EXEC")
    with mock.patch.object(Branches, "enqueue", lambda *call: held.append(call) if call[2].extends else enqueue(*call)):
        client = start(fleet, script)
        fleet.settle()
        fleet.pass_time(300)
    run(fleet, meanwhile, node=2)
    enqueue(*held[0])
    fleet.pass_time(100)
    assert client.replies() == [[None, None]]


@pytest.mark.parametrize(("exist", "lookups"), [(True, 1), (False, 20)])
def test_a_lock_that_keeps_its_time_looks_up_its_keys_until_one_exists(exist, lookups):
    fleet, keys = sharded_fleet("one node"), [f"{{{B}}}{number}" for number in range(20)]
    branches = fleet[1].node.features[TransactionService].participants[1].branches
    request = mock.Mock(may_wait=False, extends=False, keeps_time=True)
    granted = mock.Mock(keys=KeySet(writes={(0, key.encode()) for key in keys}))
    run(fleet, f"SET {B} 1")
    kept_ms = branches._earliest_time_ms(request, granted)
    fleet.pass_time(100)
    run(fleet, *[f"SET {key} 1" for key in (keys if exist else [B])])
    with mock.patch.object(Database, "__contains__", autospec=True, side_effect=Database.__contains__) as contains:
        time_ms = branches._earliest_time_ms(request, granted)
    assert (time_ms > kept_ms, contains.call_count) == (exist, lookups)


def test_a_script_does_not_hold_its_locks_for_a_replica_that_has_stopped_applying():
    fleet = sharded_fleet()
    replica = fleet[1].node.shards[1].shard
    replica.raft.pause_apply(replica.applied.index)
    run(fleet, f"SET {B} 1", node=2)
    assert run(fleet, f"EVAL return(redis.call([[INCR]],KEYS[2])) 2 {A} {B}") == [2]


def test_a_locked_key_beside_hidden_slots_does_not_keep_expiry_busy():
    fleet = sharded_fleet("one node")
    run(fleet, f"SET {B} 1 PX 50", f"SET {B2} 1 PX 60")
    shard, hidden = fleet[1].node.shards[1].shard, frozenset([key_slot(B2.encode())])
    with prepared(fleet, f"MSET {A} 1 {B} 1"), mock.patch.object(type(shard.keyspace), "hidden", return_value=hidden):
        before = shard.raft.last_index
        fleet.pass_time(500)
        assert shard.raft.last_index - before <= 10


@pytest.mark.slow
def test_an_unprepared_lock_beside_hidden_slots_does_not_keep_expiry_busy():
    fleet = sharded_fleet("one node")
    run(fleet, f"SET {B2} 1 PX 10", f"SET {key_in(1, 'free')} 1 PX 260", f"SET {B} 1 PX 261")
    shard_ctx, hidden = fleet[1].node.shards[1], frozenset([key_slot(B2.encode())])
    with (
        mock.patch.object(type(shard_ctx.shard.keyspace), "hidden", return_value=hidden),
        mock.patch.object(Participant, "_on_submit"),
    ):
        fleet.pass_time(100)
        start(fleet, f"MSET {A} 1 {B} 1")
        fleet.pass_time(500)
        before = shard_ctx.shard.raft.last_index
        for _ in range(20):
            shard_ctx.activate()
            fleet.tick_all()
        assert shard_ctx.shard.raft.last_index - before <= 1


def test_a_denied_guess_does_not_make_a_script_probe_until_the_key_is_free():
    """A copy has no idle time, so only a probe that still counts gets the script past its second call."""
    fleet, target = sharded_fleet("remote"), key_in(1, "target")
    run(fleet, f"SET {B2} 1")
    fleet.pass_time(2000)
    script = "redis.call([[SET]],KEYS[3],redis.call([[OBJECT]],[[IDLETIME]],KEYS[2]));"
    script += "return(redis.call([[GET]],ARGV[1]))"
    with prepared(fleet, f"MSET {A} 1 {B} 1"):
        client = start(fleet, f"EVAL {script} 3 {A2} {B2} {target} {B}")
        for _ in range(100):
            fleet.tick_all()
        assert fleet[1].node.transactions.statistics.probes <= 4
        assert client.replies() == []
    assert client.replies() == [b"1"]


def test_a_new_leader_reserves_memory_for_a_prepared_write():
    fleet = sharded_fleet()
    with prepared(fleet, "MULTI", f"SET {A} 1", f"SETRANGE {B} 1000000 x", "EXEC"):
        fleet.kill(2)
        fleet.pass_time(3000)
        limits = [fleet[node].node.clients.limits for node in (1, 3)]
        assert sum(sum(each.committing.values()) for each in limits) >= 1_000_000
    assert not any(each.committing for each in limits)

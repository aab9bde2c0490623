"""Blocking commands behave as on one shard when their keys span several."""

from __future__ import annotations

from random import Random
from unittest import mock

import pytest

from redraft.ids import NO_NODE
from redraft.keyspace.key_set import KeySet
from redraft.levels import NEWEST
from redraft.node.transport.transaction_messages import Wake
from redraft.sharding.transactions.blocking.admission import TRIES_PER_KEY
from redraft.sharding.transactions.blocking.notifier import Notifier
from redraft.sharding.transactions.blocking.operation import MAX_WAITS
from redraft.sharding.transactions.commit.lock_set import LockSet
from redraft.sharding.transactions.participant.participant import Participant
from redraft.slots import key_slot
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, prepared, sharded_fleet
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import finish_moves

B2 = key_in(1, "other")


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


def connect(fleet, node=1):
    return fleet[(node - 1) % len(fleet.worlds) + 1].connect()


def run(fleet, *lines):
    return say(fleet, connect(fleet), *lines)


def block(fleet, line, node=1):
    client = connect(fleet, node)
    assert say(fleet, client, line) == []
    for world in fleet.worlds.values():
        world.advance(2)  # distinct start times
    return client


def shards(fleet):
    return [each.shard for world in fleet.worlds.values() for each in world.node.shards]


def has_waiters(fleet):
    fleet.pass_time(RAFT_TICK_MS)  # followers learn the last commit
    return any(shard.keyspace.waiters for shard in shards(fleet))


def elements(clients):
    return [reply[1] for client in clients for reply in client.replies()]


def tick(fleet, count):
    for _ in range(count):
        fleet.tick_all()


GROUPS = f"XGROUP CREATE {B} g $ MKSTREAM; XGROUP CREATE {C} g $ MKSTREAM"
READ_GROUP = f"XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS {B} {C} > >"
SCENARIOS = [
    f"RPUSH {B} 1 2; RPUSH {C} 3; SET {D} x; BRPOP {A} {C} {B} 0; BLPOP {C} {B} {D} 0; BLPOP {A} {D} {B} 0",
    f"BLPOP {A} {B} {A} 0; SET {A} x; RPUSH {B} 1 2; LRANGE {B} 0 -1",
    f"BLPOP {A} {B} 0; MULTI, RPUSH {B} 1, DEL {B}, EXEC; SELECT 1, RPUSH {B} 2; SWAPDB 0 1",
    f"BLPOP {A} {B} 0, PING; RPUSH {B} 1, BLPOP {B} 0; RPUSH {B} 2",
    f"BLPOP {A} {B} 0; BLPOP {B} {A} 0; BLPOP {B} 0; MULTI, RPUSH {A} 1, RPUSH {B} 2 3, EXEC",
    f"BLPOP {A} {B} 0; BLPOP {B} {A} 0; BLPOP {A} {B} 0; BLPOP {A} {B} 0; BLPOP {B} 0; BLPOP {A} {B} 0; SET {A} x;"
    f"BLPOP {A} {B} 0; DEL {A}; MULTI, RPUSH {A} 1 2, RPUSH {B} 3, EXEC; RPUSH {B} 4 5 6 7, BLPOP {B} 0",
    f"BLMPOP 0 2 {A} {B} RIGHT COUNT 2; BLMPOP 0 2 {C} {B} LEFT COUNT 5; RPUSH {B} 1 2 3 4",
    f"BZPOPMIN {A} {B} 0; BLPOP {B} {C} 0; BZPOPMAX {C} {B} 0; BZMPOP 0 2 {D} {B} MIN; ZADD {B} 1 a 2 b 3 c",
    f"BLMOVE {A} {B} LEFT LEFT 0; BRPOPLPUSH {B} {C} 0; BLPOP {C} 0; RPUSH {A} 1; DBSIZE",
    f"BRPOPLPUSH {A} {B} 0; BLPOP {A} 0; SET {B} x; RPUSH {A} 1",
    "".join(f"BRPOPLPUSH {A} {each} 0;" for each in (B, C, D, B2, B, f"{{{A}}}2", C, C))
    + f"SET {D} x; SET {A} x; BRPOPLPUSH {A} {B} 0; DEL {A}; LPUSH {A} 1; LPUSH {A} 2 3 4; LPUSH {A} 5 6 7 8;"
    f"LRANGE {B} 0 -1; LRANGE {C} 0 -1",
    f"{GROUPS};"
    + "".join(READ_GROUP.replace("g c ", f"g c{each} ") + ";" for each in range(6))
    + f"XADD {C} 1 f v; MULTI, XADD {B} 2 f v, XADD {B} 3 f v, XADD {B} 4 f v, EXEC; XPENDING {B} g; DEL {C}",
    f"XADD {B} 1 f v; XREAD BLOCK 0 STREAMS {B} {C} $ $; XREAD BLOCK 0 STREAMS {A} {B} 0 2; SET {A} x;"
    f"XADD {B} 2 f v; XADD {B} 3 f v; XADD {C} 1 f v; XREAD COUNT 1 BLOCK 0 STREAMS {C} {B} 0 0",
    f"XREAD BLOCK 0 STREAMS {A} {B} 0 2; XADD {B} 2 f v; XADD {B} 3 f v",
    f"XREAD BLOCK 0 STREAMS {A} {B} 0 2; SET {A} x; XADD {C} 1 f v; RENAME {C} {B}",
    f"XADD {B} 1 f v; XREAD BLOCK 0 STREAMS {A} {B} 0 5; XREAD BLOCK 0 STREAMS {B} {C} 5 0; SET {A} x;"
    f"XADD {C} 1 f v; XGROUP CREATE {B} g 0; XDEL {B} 1; XADD {B} 2 f v",
    f"{GROUPS}; {READ_GROUP}; SET {C} x",
    f"{GROUPS}; {READ_GROUP}; XREADGROUP GROUP g d COUNT 1 BLOCK 0 STREAMS {B} >; {READ_GROUP};"
    f"XREAD BLOCK 0 STREAMS {B} $; MULTI, XADD {B} 1 f v, XADD {B} 2 f v, EXEC; XADD {C} 1 f v; XPENDING {B} g",
    f"{GROUPS}; {READ_GROUP}; XADD {B} 1 f v, XREADGROUP GROUP g d BLOCK 0 STREAMS {B} >",
    f"{GROUPS}; {READ_GROUP}; XGROUP DESTROY {B} g; {READ_GROUP}; {GROUPS}; {READ_GROUP}; DEL {C}",
    f"BLPOP {A} {B} -1; BZPOPMIN {A} {B} x; BLMOVE {A} {B} UP LEFT x; BLMPOP x 2 {A} {B} LEFT COUNT 0;"
    f"XREAD BLOCK 0 STREAMS {A} {B} 0 x; XREAD BLOCK -1 STREAMS {A} {B} 0 0; XREAD BLOCK 0 STREAMS {A} {B} > >",
]
"""Semicolons separate clients, and commas the commands of a pipeline."""


def play(fleet, scenario):
    clients, history = [], []
    for node, pipeline in enumerate(scenario.split(";"), 1):
        clients.append(connect(fleet, node))
        clients[-1].ask(*map(str.strip, pipeline.split(",")))
        fleet.settle()
        history.append([repr(client.replies()) for client in clients])
    for client in clients:
        client.hang_up()
    run(fleet, "FLUSHALL")
    return history


@pytest.mark.slow
def test_replies_equal_those_of_one_shard(fleet):
    reference = Fleet(1)
    for scenario in SCENARIOS:
        assert play(fleet, scenario) == play(reference, scenario), scenario
        assert not has_waiters(fleet)


def mixed_waiters(fleet):
    keys = [f"{A} {B}", B, f"{B2} {B}", f"{B} {C}", B, f"{D} {B}", B]
    return [block(fleet, f"BLPOP {each} 0", node) for node, each in enumerate(keys, 2)]


def assert_served_in_order(fleet, waiters):
    run(fleet, f"RPUSH {B} 0 1 2 3 4 5 6")
    assert b"".join(elements(waiters)) == b"0123456"
    assert not has_waiters(fleet)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("event", ["", "migration", "old level"])
def test_workers_with_the_same_keys_share_placeholders_and_keep_their_order(fleet, event, monkeypatch):
    if event == "old level":
        monkeypatch.setattr("redraft.sharding.transactions.blocking.waits.SHARED_WAITS", NEWEST + 1)
    waiters = [block(fleet, f"BLPOP {keys} 0") for keys in [f"{A} {B}", f"{B} {A}"] * 2 + [B] + [f"{A} {B}"] * 3]
    waiters.pop(0).hang_up()
    if event == "migration":
        run(fleet, f"REDRAFT MOVE {key_slot(B.encode())} 3")
        finish_moves(fleet)
    fleet.pass_time(RAFT_TICK_MS)
    leaders = [shard for shard in shards(fleet) if shard.raft.leader]
    assert max(len(shard.keyspace.waiters) for shard in leaders) == (7 if event == "old level" else 3)
    assert_served_in_order(fleet, waiters)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("pop", "push"), [("BLPOP", "RPUSH {}"), ("BZPOPMIN", "ZADD {} 0")])
def test_a_key_of_the_wrong_type_fails_only_the_workers_that_an_element_wakes(fleet, pop, push):
    waiters = [block(fleet, f"{pop} {keys} 0") for keys in [f"{A} {B}", f"{A} {B}", f"{B} {A}", f"{A} {B}"]]
    run(fleet, f"SET {B} x", push.format(A) + " 1")
    assert [len(each.replies()) for each in waiters] == [1, 0, 0, 0]
    run(fleet, push.format(A) + " 2")
    assert [len(each.replies()) for each in waiters] == [0, 1, 0, 0]
    run(fleet, push.format(A) + " 3")
    assert "WRONGTYPE" in str(waiters[2].replies())
    assert elements(waiters[3:]) == [b"3"]
    assert not has_waiters(fleet)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("delay", range(10))
@pytest.mark.parametrize("ending", ["push", "close"])
def test_a_worker_that_joins_a_placeholder_while_it_ends_is_still_served(ending, delay):
    fleet = sharded_fleet("remote")
    first, second = block(fleet, f"BLPOP {A} {B} 0", 3), connect(fleet, 3)
    second.ask(f"BLPOP {A} {B} 0")
    tick(fleet, delay)
    if ending == "push":
        run(fleet, f"RPUSH {A} 1")
    else:
        first.hang_up()
    fleet.settle()
    run(fleet, f"RPUSH {B} 2")
    assert elements([first, second]) == ([b"1", b"2"] if ending == "push" else [b"2"])
    assert not has_waiters(fleet)


@pytest.mark.slow(quick_cases=1)
def test_workers_that_arrive_together_drain_more_than_one_try_serves(fleet):
    size = MAX_WAITS + 10
    run(fleet, f"RPUSH {B} " + " ".join(map(str, range(size))))
    workers = [connect(fleet, 3) for _ in range(2 * size)]
    for worker in workers:
        worker.ask(f"BLPOP {A} {B} 0")
    fleet.settle()
    run(fleet, f"RPUSH {A} " + " ".join(map(str, range(size, 2 * size))))
    assert [*map(int, elements(workers))] == [*range(2 * size)]
    assert not has_waiters(fleet)


@pytest.mark.slow(quick_cases=1)
def test_waiters_keep_their_order_through_a_migration(fleet):
    waiters = mixed_waiters(fleet)
    run(fleet, f"REDRAFT MOVE {key_slot(B.encode())} 1")
    finish_moves(fleet)
    assert len(fleet[1].node.shards[0].shard.keyspace.waiters) == len(waiters)
    assert_served_in_order(fleet, waiters)


@pytest.mark.slow
def test_waiters_keep_their_order_through_a_leader_change():
    fleet = sharded_fleet()
    waiters = mixed_waiters(fleet)
    shard_ctx = fleet[2].node.shards[1]
    shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, 3)
    fleet.pass_time(300)
    assert shard_ctx.shard.raft.leader_id == 3
    assert_served_in_order(fleet, waiters)


@pytest.mark.slow(quick_cases=1)
def test_reads_and_moves_continue_when_a_migration_separates_their_keys(fleet):
    readers = [block(fleet, f"XREAD BLOCK 0 STREAMS {B} {{{B2}}}s $ $", node) for node in (1, 2)]
    mover = block(fleet, f"BRPOPLPUSH {B2} {{{B}}}l 0")
    block(fleet, f"BLPOP {B2} 0")
    run(fleet, f"REDRAFT MOVE {key_slot(B.encode())} 3")
    finish_moves(fleet)
    run(fleet, f"XADD {B} 1 f v", f"RPUSH {B2} x")
    assert [each.replies() for each in readers] == [[[[B.encode(), [[b"1-0", [b"f", b"v"]]]]]]] * 2
    assert mover.replies() == [b"x"]


def test_a_wait_ends_by_timeout_unblock_or_disconnect(fleet):
    timed, unblocked, failed, gone = [block(fleet, f"BLPOP {B} {C} {timeout}") for timeout in (0.2, 0, 0, 0)]
    assert b"blocked_clients:4" in run(fleet, "INFO clients")[0]
    assert run(fleet, f"CLIENT UNBLOCK {unblocked.id}", f"CLIENT UNBLOCK {failed.id} ERROR") == [1, 1]
    gone.hang_up()
    fleet.pass_time(300)
    assert timed.replies() == unblocked.replies() == [None]
    assert str(failed.replies()[0]).startswith("UNBLOCKED")
    assert not has_waiters(fleet)


@pytest.mark.slow(quick_cases=1)
def test_a_placeholder_is_removed_although_a_stalled_shard_rejects_the_first_attempt(fleet, monkeypatch):
    client = block(fleet, f"BLPOP {B} {C} 0")
    for shard in shards(fleet):
        monkeypatch.setattr(shard, "holds_back", lambda: True)
    client.hang_up()
    fleet.pass_time(RAFT_TICK_MS)
    assert [outcome for shard in shards(fleet) for outcome in shard.reject_held_back("CLUSTERDOWN")]
    monkeypatch.undo()
    assert has_waiters(fleet)
    fleet.pass_time(2000)
    assert not has_waiters(fleet)


def test_a_lost_node_is_evicted_although_a_stalled_shard_rejects_the_first_attempt(monkeypatch):
    fleet = sharded_fleet("remote")
    block(fleet, f"BLPOP {A} {B} 0", 3)
    leaders = [shard for shard in shards(fleet) if shard.raft.leader and shard.keyspace.waiters]
    for shard in leaders:
        monkeypatch.setattr(shard, "holds_back", lambda: True)
    fleet.cut(3)
    fleet.pass_time(RAFT_TICK_MS)
    assert [outcome for shard in leaders for outcome in shard.reject_held_back("CLUSTERDOWN")]
    monkeypatch.undo()
    fleet.pass_time(4000)
    assert not any(shard.keyspace.waiters for shard in leaders)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("loses_links", [False, True])
@pytest.mark.parametrize("delay", range(1, 9))
def test_a_wait_that_ends_during_its_registration_leaves_no_placeholder(delay, loses_links):
    fleet = sharded_fleet("remote")
    client = connect(fleet, 3)
    client.ask(f"BLPOP {A} {B} 0")
    tick(fleet, delay)
    if loses_links:
        fleet.cut(3)
    else:
        client.hang_up()
    fleet.pass_time(6000)
    assert not any(shard.keyspace.waiters for shard in shards(fleet) if shard.raft.leader)


def test_a_placeholder_is_withdrawn_by_a_node_that_does_not_know_the_leader():
    fleet = sharded_fleet("remote")
    client = block(fleet, f"BLPOP {A} {B} 0", 3)
    fleet[3].node.shards[0].shard.raft.leader_id = NO_NODE
    client.hang_up()
    assert not has_waiters(fleet)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("ending", ["UNBLOCK", "KILL ID"])
def test_ending_a_wait_at_any_step_loses_no_element(ending):
    fleet, outcomes = sharded_fleet("remote"), set()
    for delay in range(12):
        waiter = block(fleet, f"BLPOP {B} {C} 0")
        connect(fleet, 3).ask(f"RPUSH {C} x")
        tick(fleet, delay)
        (ended,) = run(fleet, f"CLIENT {ending} {waiter.id}")
        (left,) = run(fleet, f"DEL {C}")
        assert any(waiter.replies()) != left
        assert ended == (left if ending == "UNBLOCK" else 1)
        outcomes.add(left)
    assert outcomes == {0, 1}
    assert not has_waiters(fleet)


def test_idle_waiters_log_nothing_and_one_element_wakes_one():
    fleet = sharded_fleet("one node")
    waiters = [block(fleet, f"BLPOP {B} {C} 0") for _ in range(5)]
    statistics = fleet[1].node.transactions.statistics
    fleet.pass_time(3000)
    run(fleet, f"RPUSH {C} 1")
    assert (statistics.commits, statistics.batches) == (3, 6)  # the first two log a placeholder, which all share
    run(fleet, f"RPUSH {C} 2 3 4")
    assert (statistics.commits, statistics.batches) == (4, 7)
    assert elements(waiters) == [b"1", b"2", b"3", b"4"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("other", [A, C], ids=["one shard", "two shards"])
@pytest.mark.parametrize("look", [f"LPOP {A}", f"LINDEX {A} 0", f"EVAL return(redis.call([[LPOP]],[[{A}]])) 0"])
def test_a_waiter_is_served_before_the_next_command_sees_its_element(fleet, look, other, node):
    waiters = [block(fleet, f"BLPOP {A} {B} 0", each) for each in (2, 3)]
    replies = say(fleet, connect(fleet, node), f"LLEN {other}", f"RPUSH {A} 0", look, f"RPUSH {A} 1 2", look)
    assert replies == [0, 1, None, 2, b"2"]
    assert elements(waiters) == [b"0", b"1"]


def test_a_partitioned_node_delays_nobody_and_its_waiters_resume():
    fleet = sharded_fleet("remote")
    first, second, third = block(fleet, f"BLPOP {A} {B} 0", 3), *[block(fleet, f"BLPOP {A} 0") for _ in range(2)]
    fleet.cut(3)
    run(fleet, f"RPUSH {A} 1")
    assert elements([second]) == [b"1"]
    fleet.heal()
    fleet.pass_time(500)
    run(fleet, f"RPUSH {A} 2 3")
    assert elements([first, third]) == [b"2", b"3"]


def test_a_node_that_ignores_a_wake_up_is_evicted(monkeypatch):
    fleet = sharded_fleet("remote")
    block(fleet, f"BLPOP {A} {B} 0", 3)
    second = block(fleet, f"BLPOP {A} 0")
    monkeypatch.setattr(fleet[3].node.transactions.waits, "on_wake", lambda message: None)
    run(fleet, f"RPUSH {A} 1")
    assert second.replies() == []
    fleet.pass_time(2 * fleet[1].node.settings.election_timeout)
    assert elements([second]) == [b"1"]


@pytest.mark.slow
def test_a_placeholder_that_a_later_leader_commits_does_not_outlive_its_client(monkeypatch):
    fleet = sharded_fleet()
    monkeypatch.setattr(Notifier, "on_link_lost", lambda self, node: None)  # the outage precedes its leadership
    with prepared(fleet, f"BLPOP {A} {B} 0"):
        fleet.kill(1)
        fleet.pass_time(3000)
    waiters = fleet[2].node.shards[0].shard.keyspace.waiters
    assert waiters.placeholders
    fleet.pass_time(3000)
    assert not waiters.placeholders


def test_a_cut_does_not_wait_for_a_reserved_key(monkeypatch):
    fleet = sharded_fleet("remote")
    monkeypatch.setattr(fleet[3].node.transactions.waits, "on_wake", lambda message: None)
    block(fleet, f"BLPOP {A} {B} 0", 3)
    assert run(fleet, f"RPUSH {A} x") == [1]
    [reply] = say(fleet, connect(fleet), "REDRAFT CUT")
    assert not isinstance(reply, Exception)


@pytest.mark.slow
def test_a_script_does_not_starve_anew_for_each_busy_queue_that_it_finds(monkeypatch):
    fleet, wakes = sharded_fleet("remote"), []
    waits, client = fleet[3].node.transactions.waits, connect(fleet)
    deliver, queues = waits.on_wake, [key_in(1, f"queue{number}") for number in range(12)]
    monkeypatch.setattr(waits, "on_wake", wakes.append)
    script = "return(" + "+".join(f"redis.call('LLEN','{key}')" for key in queues) + ")"
    waiters = [block(fleet, f"BLPOP {key} {key_in(2, key)} 0", 3) for key in queues]
    run(fleet, f"RPUSH {queues[0]} x")
    assert say(fleet, client, f"EVAL {script} 1 {A}") == []
    for key in queues[1:9]:  # the next queue is reserved before the script reaches it
        fleet.pass_time(fleet[1].node.settings.election_timeout // 2)
        earlier, wakes[:] = [*wakes], []
        run(fleet, f"RPUSH {key} x")
        for wake in earlier:
            deliver(wake)
    assert client.replies() == [0]
    assert elements(waiters[:4]) == [b"x"] * 4


def test_a_push_stays_behind_a_starved_request_while_slow_waiters_run(monkeypatch):
    fleet, wakes = sharded_fleet("remote"), []
    waits, timeout_ms = fleet[3].node.transactions.waits, fleet[1].node.settings.election_timeout
    deliver = waits.on_wake
    monkeypatch.setattr(waits, "on_wake", wakes.append)
    for number, key in enumerate([B] * 6 + [A]):
        block(fleet, f"BLPOP {key} {key_in(2, f'own{number}:')} 0", 3)

    def serve(count):
        for _ in range(count):
            fleet.pass_time(timeout_ms // 2)
            deliver(wakes.pop(0))
        fleet.pass_time(100)

    monkeypatch.setattr(Notifier, "_evict", lambda self, node: None)
    run(fleet, f"RPUSH {B} 1 2 3 4 5 6")
    reader = block(fleet, f"EXISTS {A} {B}")
    serve(2)
    fleet.pass_time(timeout_ms // 2)
    pusher = block(fleet, f"RPUSH {A} x")
    serve(3)
    assert pusher.replies() == []
    serve(1)
    assert (reader.replies(), pusher.replies()) == ([0], [1])


def test_a_read_holds_back_no_push_while_a_linked_key_is_stalled(monkeypatch):
    fleet, healthy = sharded_fleet("remote"), key_in(1, "healthy")
    monkeypatch.setattr(fleet[3].node.transactions.waits, "on_wake", lambda message: None)
    monkeypatch.setattr(Notifier, "_evict", lambda self, node: None)
    block(fleet, f"BLPOP {B} {B2} {C} 0", 3)
    block(fleet, f"BLPOP {healthy} {A} 0")
    run(fleet, f"RPUSH {B} x")
    fleet[2].node.shards[1].locks.stalled = KeySet(writes={(0, B.encode())})
    block(fleet, f"EXISTS {B2} {healthy}", 2)
    fleet.pass_time(2 * fleet[1].node.settings.election_timeout)
    assert run(fleet, f"RPUSH {healthy} x") == [1]


def test_watch_waits_for_the_waiter_behind_a_removed_placeholder(monkeypatch):
    fleet = sharded_fleet()
    monkeypatch.setattr(fleet[1].node.transactions.waits, "on_wake", lambda message: None)
    first, second, watcher = block(fleet, f"BLPOP {A} {B} 0"), block(fleet, f"BLPOP {A} 0"), connect(fleet)
    say(fleet, watcher, f"RPUSH {A} 1")
    say(fleet, watcher, f"WATCH {A}", "MULTI", f"LPOP {A}")
    first.hang_up()
    tick(fleet, 1)
    assert say(fleet, watcher, "EXEC") == [b"OK", b"OK", b"QUEUED", [None]]
    assert elements([second]) == [b"1"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("other", "elements", "locked"),
    [
        ("BLPOP {a} {own} 0", 0, []),
        ("BLPOP {a} {own} 0", 2, [0, 1]),
        ("BLMOVE {a} {own} LEFT LEFT 0", 0, []),
        ("BLMOVE {a} {own} LEFT LEFT 0", 1, [0]),
        ("BLMOVE {own} {a} LEFT LEFT 0", 0, range(10)),
    ],
)
def test_a_pop_locks_only_the_keys_of_the_waiters_that_it_may_affect(other, elements, locked, monkeypatch):
    fleet, own = sharded_fleet("remote"), [f"{{{A}}}{number}" for number in range(10)]
    monkeypatch.setattr(fleet[3].node.transactions.waits, "on_wake", lambda message: None)
    block(fleet, f"BLPOP {A} {B} 0", 3)
    for key in own:
        block(fleet, other.format(a=A, own=key))
    if elements:
        run(fleet, f"RPUSH {A}" + " x" * elements)
    keys = KeySet(writes={(0, A.encode())})
    fleet[1].node.shards[0].locks.waiter_keys.add_linked(keys, {*keys.writes}, 0)
    assert keys.names() == {(0, A.encode()), *[(0, own[number].encode()) for number in locked]}


@pytest.mark.parametrize(
    ("lines", "served", "most_locked"),
    [
        (
            [f"EVAL redis.call([[RPUSH]],KEYS[1],1);redis.call([[MSET]],ARGV[1],1,KEYS[2],1) 2 {A} {B} {{{A}}}job"],
            1,
            30,
        ),
        ([f"EVAL redis.call([[RPUSH]],ARGV[1],1);redis.call([[SET]],KEYS[2],1) 2 {B} {C} {A}"], 1, 30),
        (["MULTI", f"RENAME {B} {{{A}}}other", f"RPUSH {A} 1", "EXEC"], 1, 30),
        ([f"RENAME {B} {A}"], 50, 70),
    ],
)
def test_a_transaction_locks_the_part_of_a_crowd_that_it_may_serve(lines, served, most_locked):
    fleet, own = sharded_fleet("one node"), [f"{{{A}}}{number}" for number in range(60)]
    run(fleet, f"RPUSH {B}" + " x" * 50)
    clients = [block(fleet, f"BLMOVE {A} {key} LEFT LEFT 0") for key in own]
    with prepared(fleet, *lines):
        locked = fleet[1].node.shards[0].locks.held()
        assert {(0, key.encode()) for key in own[:served]} <= locked.writes
        assert len(locked.names()) <= most_locked
    assert [bool(each.replies()) for each in clients] == [True] * served + [False] * (60 - served)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("line", "served", "most_locked"),
    [(f"XADD {A} * f v", 1, 20), (f"XACK {A} g 1", 0, 20), (f"DEL {A}", 40, 50), (f"XGROUP DESTROY {A} g", 40, 50)],
)
def test_a_transaction_locks_the_stream_consumers_that_it_may_serve(line, served, most_locked):
    fleet, own = sharded_fleet("remote"), [f"{{{A}}}{number}" for number in range(40)]
    run(fleet, *[f"XGROUP CREATE {key} g $ MKSTREAM" for key in (A, *own)])
    clients = [block(fleet, f"XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS {A} {key} > >") for key in own]
    with prepared(fleet, "MULTI", line, f"INCR {B}", "EXEC"):
        locked = fleet[1].node.shards[0].locks.held().names()
        assert {(0, key.encode()) for key in own[:served]} <= locked
        assert len(locked) <= most_locked
    assert [bool(each.replies()) for each in clients] == [True] * served + [False] * (40 - served)


def test_a_pop_from_a_full_first_key_needs_no_other_shard():
    fleet = sharded_fleet()
    run(fleet, f"RPUSH {A} 1 2 3")
    with prepared(fleet, f"RPUSH {B} x", f"RPUSH {C} x"):
        assert run(fleet, f"BLPOP {A} {B} 0") == [[A.encode(), b"1"]]


@pytest.mark.parametrize("has_other", [False, True])
def test_a_pop_tries_all_keys_if_the_first_has_been_emptied(has_other):
    fleet = sharded_fleet()
    run(fleet, f"RPUSH {A} 1 2 3", f"SET {C} x", *[f"RPUSH {B} x"] * has_other)
    with prepared(fleet, f"DEL {A} {C}"):
        client = block(fleet, f"BLPOP {A} {B} {0.001 * has_other}")
    run(fleet, f"RPUSH {B} y")
    assert client.replies() == [[B.encode(), b"x" if has_other else b"y"]]


def test_a_blocking_read_waits_for_a_prepared_transaction():
    fleet = sharded_fleet()
    run(fleet, f"XADD {B} 1 f v")
    connect(fleet).ask("MULTI", f"XADD {B} 2 f v", f"SET {C} x", "EXEC")
    for _ in range(20):
        if not fleet[2].node.shards[1].shard.keyspace.ledger.keyed:
            fleet.tick_all()
    [[[_, entries]]] = say(fleet, connect(fleet, 2), f"XREAD BLOCK 0 STREAMS {B} 0")
    assert len(entries) == 2


@pytest.mark.slow
def test_racing_consumers_take_every_element_once(fleet):
    random = Random(1)
    consumers = {
        connect(fleet, node): f"BLPOP {keys} 0"
        for node, keys in enumerate([f"{A} {B}", f"{B} {A} {C}", B, f"{C} {B}", C, f"{C} {A}"], 1)
    }
    for client, line in consumers.items():
        client.ask(*[line] * 41)
    for number in range(40):
        connect(fleet, random.randint(1, 3)).ask(f"RPUSH {random.choice([A, B, C])} {number}")
        tick(fleet, random.randrange(8))
    fleet.settle()
    assert sorted(map(int, elements(consumers))) == list(range(40))


def test_a_command_is_counted_once_however_often_it_is_tried(fleet):
    block(fleet, f"BLPOP {A} {B} 0")
    run(fleet, f"RPUSH {A} 1")
    assert b"cmdstat_blpop:calls=1," in run(fleet, "INFO commandstats")[0]


def test_a_wait_can_be_ended_while_a_shard_is_unavailable():
    fleet = sharded_fleet("remote")
    timed = block(fleet, f"BLPOP {A} {C} 0.2")
    fleet.cut(3)
    unblocked = block(fleet, f"BLPOP {A} {C} 0")
    assert run(fleet, f"RPUSH {A} 1", f"CLIENT UNBLOCK {unblocked.id}") == [1, 1]
    fleet.pass_time(300)
    assert timed.replies() == unblocked.replies() == [None]
    fleet.heal()
    fleet.pass_time(500)
    assert run(fleet, f"LLEN {A}") == [1]
    assert not has_waiters(fleet)


def test_info_counts_timeouts_and_watches_on_every_route(fleet):
    for keys in A, B, f"{A} {B}":
        for timeout in 0, 100_000:
            block(fleet, f"BLPOP {keys} {timeout}")
            block(fleet, f"XREAD BLOCK {timeout} STREAMS {keys}" + " 0" * len(keys.split()))
        run(fleet, f"WATCH {keys}")
    info, listing = run(fleet, "INFO clients", "CLIENT LIST")
    assert {b"blocked_clients:12", b"clients_in_timeout_table:6", b"watching_clients:3"} <= set(info.split())
    if len(fleet.worlds) == 1:
        assert b" watch=2 " in listing


def block_together(fleet, lines, node=1):
    clients = [connect(fleet, node) for _ in lines]
    for client, line in zip(clients, lines, strict=True):
        client.ask(line)
    fleet.pass_time(RAFT_TICK_MS)
    return clients


@pytest.mark.slow
@pytest.mark.parametrize("pushes_first", [False, True])
def test_moves_to_many_destinations_share_their_placeholder_and_transactions(fleet, pushes_first):
    own = [f"{{{(B, C, D)[number % 3]}}}{number}" for number in range(MAX_WAITS + 20)]
    push, statistics = f"LPUSH {A} {' '.join(own)}", fleet[1].node.transactions.statistics
    run(fleet, push if pushes_first else "PING")
    clients = block_together(fleet, [f"BRPOPLPUSH {A} {each} 0" for each in own])
    assert len(shards(fleet)[0].keyspace.waiters) == (not pushes_first)
    run(fleet, "PING" if pushes_first else push)
    assert statistics.batches <= 4
    expected = [[each.encode()] for each in own]
    assert [each.replies() for each in clients] == run(fleet, *[f"LRANGE {each} 0 -1" for each in own]) == expected
    assert not has_waiters(fleet)


@pytest.mark.slow
def test_moves_restore_their_placeholders_together_whatever_their_destinations():
    fleet, own = sharded_fleet("remote"), [f"{{{(B, C, D)[number % 3]}}}{number}" for number in range(12)]
    clients = [block(fleet, f"BRPOPLPUSH {A} {each} 0", 2 + number % 2) for number, each in enumerate(own)]
    transactions, locks = fleet[2].node.transactions, []
    batches, want = transactions.statistics.batches, LockSet.want
    with mock.patch.object(LockSet, "want", lambda self, shards: locks.append(shards) or want(self, shards)):
        transactions.waits.on_link_lost(fleet[1].node.id)
        fleet.pass_time(200)
    assert (locks, transactions.statistics.batches - batches) == ([{0}], 1)
    run(fleet, f"LPUSH {A} {' '.join(own)}")
    assert [each.replies() for each in clients] == [[each.encode()] for each in own]


@pytest.mark.parametrize("during_try", [False, True])
def test_an_old_wake_up_makes_no_restoring_move_lock_a_destination(during_try):
    fleet = sharded_fleet("remote")
    clients = block_together(fleet, [f"BRPOPLPUSH {A} {each} 0" for each in (B, C, D)], 2)
    waits, leader, locks, want = fleet[2].node.transactions.waits, fleet[1].node.id, [], LockSet.want
    (token,) = waits._groups
    with mock.patch.object(LockSet, "want", lambda self, shards: locks.append(shards) or want(self, shards)):
        if during_try:
            waits.on_link_lost(leader)
        waits.on_wake(Wake(1, token, supply=1, is_removed=not during_try))
        fleet.pass_time(200)
        waits.on_link_lost(leader)
        fleet.pass_time(200)
    assert locks == [{0}, {0}]
    run(fleet, f"LPUSH {A} 1 2 3")
    assert [each.replies() for each in clients] == [[b"1"], [b"2"], [b"3"]]


def test_a_full_destination_refuses_a_new_move_wherever_it_is_in_its_group():
    fleet = sharded_fleet("remote")
    say(fleet, fleet[3].connect(), f"SET {{{C}}}filler 1", "CONFIG SET maxmemory 1")
    clients = block_together(fleet, [f"BRPOPLPUSH {A} {each} 0" for each in (B, D, C, B2)])
    run(fleet, f"LPUSH {A} 1 2 3 4")
    replies = [each.replies()[0] for each in clients]
    assert str(replies.pop(2)).startswith("OOM")
    assert (sorted(replies), run(fleet, f"LLEN {A}", f"LLEN {C}")) == ([b"1", b"2", b"3"], [1, 0])


@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("line", [f"BLPOP {A} 0.5", f"XREAD BLOCK 500 STREAMS {A} $"])
def test_a_wait_for_locks_counts_toward_the_timeout_of_a_command_in_one_shard(node, line):
    fleet = sharded_fleet("remote")
    run(fleet, f"SET {A} 1")
    with prepared(fleet, "MULTI", f"DEL {A}", f"SET {D} 1", "EXEC"):
        client = block(fleet, line, node)
        fleet.pass_time(200)
    assert client.replies() == []  # after 400 ms
    fleet.pass_time(150)
    assert client.replies() == [None]


def test_an_unavailable_destination_fails_only_its_own_move():
    fleet = sharded_fleet("remote")
    failing, *others = block_together(fleet, [f"BRPOPLPUSH {A} {each} 0" for each in (C, B, D, B2)])
    fleet.cut(3)
    run(fleet, f"LPUSH {A} 1 2")
    fleet.pass_time(2000)
    assert sorted(reply for each in others for reply in each.replies()) == [b"1", b"2"]
    fleet.pass_time(6000)
    assert "CLUSTERDOWN" in str(failing.replies())
    run(fleet, f"LPUSH {A} 3")
    assert [reply for each in others for reply in each.replies()] == [b"3"]


@pytest.mark.parametrize("blocks_first", [True, False])
def test_a_destination_in_doubt_delays_only_its_own_move(blocks_first):
    fleet, lines = sharded_fleet("one node"), [f"BRPOPLPUSH {A} {each} 0" for each in (B, B2, D)]
    clients = block_together(fleet, lines if blocks_first else [])
    with prepared(fleet, "MULTI", f"RPUSH {B} x", f"SET {C} 1", "EXEC"):
        clients = clients or block_together(fleet, lines)
        run(fleet, f"LPUSH {A} 1 2 3")
        fleet.pass_time(2500)
        assert [len(each.replies()) for each in clients] == [0, 1, 1]
    assert clients[0].replies() == [b"3"]


@pytest.mark.slow(quick_cases=1)
def test_consumers_that_share_placeholders_are_each_created_and_served(fleet):
    run(fleet, *GROUPS.split("; "))
    clients = block_together(fleet, [READ_GROUP.replace("g c ", f"g c{each} ") for each in range(70)])
    assert max(len(shard.keyspace.waiters) for shard in shards(fleet)) <= 4
    assert [*map(len, run(fleet, f"XINFO CONSUMERS {B} g", f"XINFO CONSUMERS {C} g"))] == [70, 70]
    run(fleet, "MULTI", *[f"XADD {C} * f v"] * 70, "EXEC")
    owners = {entry: consumer for entry, consumer, *_ in run(fleet, f"XPENDING {C} g - + 99")[0]}
    assert [owners[each.replies()[0][0][1][0][0]] for each in clients] == [b"c%d" % each for each in range(70)]


def test_a_crowd_whose_tries_must_wait_is_blocked_outside_the_coordinator():
    fleet = sharded_fleet("one node")
    coordinator = fleet[1].node.transactions.coordinator
    with mock.patch.object(fleet[1].node.transactions.waits, "on_wake"):
        block(fleet, f"BLPOP {A} {B} 0")
        run(fleet, f"LPUSH {A} reserved")
        block_together(fleet, [f"BLPOP {A} {{{B}}}{each} 0" for each in range(3 * TRIES_PER_KEY)])
    sizes = [len(each.operations) for each in coordinator.attempts.values()]
    assert len(coordinator.queue) + sum(sizes) == TRIES_PER_KEY
    assert b"blocked_clients:%d" % (3 * TRIES_PER_KEY + 1) in run(fleet, "INFO clients")[0].split()
    assert run(fleet, f"LPUSH {C} x", f"BLPOP {D} {C} 0") == [1, [C.encode(), b"x"]]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("line", "served", "most_keys"),
    [
        (f"MULTI, SADD {B} x, LPUSH {A} 1, EXEC", 1, 4),
        (f"MULTI, SADD {B} x, LPUSH {A} 1 2 3 4 5 6, EXEC", 6, 10),
        (f"MULTI, SADD {B} x, LPUSH {{{A}}}7 1, EXEC", 0, 2),
        (f"EVAL redis.call('LPUSH',KEYS[1],1);redis.call('INCR',KEYS[2]) 2 {A} {B}", 1, 25),
        (f"EVAL redis.call('LPUSH',KEYS[1],1);redis.call('INCR','{C}') 2 {A} {B}", 1, 25),
        (f"RENAME {D} {A}", 40, 61),
    ],
)
def test_a_push_locks_the_keys_of_the_waiters_that_it_serves_and_few_others(line, served, most_keys):
    fleet, own, locked = sharded_fleet(), [f"{{{A}}}{number}" for number in range(60)], set()
    clients = block_together(fleet, [f"BRPOPLPUSH {A} {each} 0" for each in own])
    run(fleet, f"LPUSH {D}" + " x" * 40, f"SCRIPT LOAD {line.split()[1]}" if line.startswith("EVAL") else "PING")
    connect(fleet, 2).ask(*line.split(", "))
    for _ in range(40):
        fleet.tick_all()
        locked.update(*[each.locked_keys().names() for each in shards(fleet)[0].keyspace.ledger.all_prepared()])
    assert sum(bool(each.replies()) for each in clients) == served
    assert {(0, each.encode()) for each in (A, *own[:served])} <= locked
    assert len(locked) <= most_keys


@pytest.mark.parametrize("is_fault", [False, True])
def test_overdue_tries_make_room_for_others_only_if_they_wait_for_a_fault(is_fault):
    fleet = sharded_fleet()
    coordinator = fleet[1].node.transactions.coordinator
    if is_fault:
        say(fleet, connect(fleet, 2), "CLIENT PAUSE 60000 WRITE")
    else:
        with mock.patch.object(LockSet, "acquire", return_value=False):
            say(fleet, connect(fleet, 3), f"DEL {A} {C}")
    block_together(fleet, [f"BLPOP {A} {{{B}}}{each} 0" for each in range(TRIES_PER_KEY + 1)])
    fleet.pass_time(2500)
    sizes = [len(each.operations) for each in coordinator.attempts.values()]
    assert len(coordinator.queue) + sum(sizes) == TRIES_PER_KEY + is_fault


def test_overdue_tries_that_wait_for_a_silent_leader_make_room_for_others():
    fleet = sharded_fleet()
    admission = fleet[1].node.transactions.waits._admission
    with mock.patch.object(Participant, "receive"):
        block_together(fleet, [f"BLPOP {B} {{{C}}}{each} 0" for each in range(TRIES_PER_KEY + 1)])
        assert admission._queues
        fleet.pass_time(1200)
        assert not admission._queues


@pytest.mark.slow
@pytest.mark.parametrize("moved", [A, B])
def test_a_waiter_is_served_while_a_crowd_restores_its_placeholders(moved):
    fleet = sharded_fleet()
    clients = block_together(fleet, [f"BLPOP {A} {{{B}}}{each} 0" for each in range(200)])
    admission = fleet[1].node.transactions.waits._admission
    with mock.patch("redraft.sharding.transactions.blocking.admission.TRIES_PER_KEY", 4):
        run(fleet, f"REDRAFT MOVE {key_slot(moved.encode())} 3")
        with mock.patch.object(fleet, "settle", fleet.tick_all):
            while fleet[1].node.config.metadata.moves or not admission._queues:
                fleet.pass_time(RAFT_TICK_MS)
            fleet.pass_time(4 * RAFT_TICK_MS)
        tick(fleet, 40)
        connect(fleet, 2).ask(f"LPUSH {A} x")
        tick(fleet, 70)
        assert b"x" in elements(clients)
        assert admission._queues
    finish_moves(fleet)
    run(fleet, f"LPUSH {{{B}}}199 y")
    assert elements(clients) == [b"y"]


@pytest.mark.slow
def test_a_push_passes_a_crowd_that_has_long_waited_for_its_first_tries(monkeypatch):
    fleet = sharded_fleet()
    monkeypatch.setattr("redraft.sharding.transactions.blocking.admission.TRIES_PER_KEY", 2)
    monkeypatch.setattr(fleet, "settle", fleet.tick_all)  # each message takes a heartbeat interval
    for node in (2, 3):
        block_together(fleet, [f"BLPOP {A} {{{B}}}{node}:{each} 0" for each in range(60)], node)
    fleet.pass_time(6000)
    pusher = connect(fleet, 2)
    for _ in range(3):  # the first reserves the key, which starves the tries
        pusher.ask(f"LPUSH {A} x")
        for _ in range(60):
            fleet.pass_time(RAFT_TICK_MS)
            if replies := pusher.replies():
                break
        assert replies == [1]
    assert len(shards(fleet)[0].keyspace.waiters) < 60, "most of the crowd is still arriving"


def test_a_leader_that_regains_its_lease_wakes_no_placeholder():
    fleet = sharded_fleet()
    block(fleet, f"BLPOP {A} {B} 0")
    with mock.patch.object(fleet[1].node.transactions.waits, "on_wake") as on_wake:
        with prepared(fleet, "MULTI", f"SET {{{A}}}other 1", f"SET {C} 1", "EXEC"):
            fleet[1].node.shards[0].leadership.became_ready.emit()
        fleet.pass_time(3000)
    assert not on_wake.called


@pytest.mark.slow
def test_a_node_whose_try_is_slow_keeps_its_placeholders_for_longer():
    fleet = sharded_fleet()
    block(fleet, f"BLPOP {A} {B} 0", 3)
    with (
        mock.patch.object(LockSet, "acquire", return_value=False),
        mock.patch.object(fleet[1].node.transactions._notifiers[0], "_evict") as evict,
    ):
        run(fleet, f"LPUSH {A} x")
        fleet.pass_time(2000)
        assert not evict.called
        fleet.pass_time(4000)
        assert evict.called

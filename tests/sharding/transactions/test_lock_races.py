"""Key locks: commands that reach a locked key, plans that change, fairness and isolation."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.keyspace.key_set import KeySet
from redraft.node.replica.locks.starvation import LEASE_TICKS
from redraft.node.replica.locks.table import MAX_TURN_TICKS, Turn
from redraft.node.sessions.blocked import WaitKind
from redraft.sharding.transactions import execution
from support.cross_shard import A, B, C, D, key_in, sharded_fleet
from support.fleet import say

A2, B2, C2 = (key_in(shard, "other") for shard in range(3))


def is_prepared(fleet, node, shard):
    return bool(fleet[node].node.shards[shard].shard.keyspace.ledger.all_prepared())


def run_until(fleet, condition):
    for _ in range(50):
        if condition():
            return
        fleet.tick_all()
    raise AssertionError("the condition never held")


def leave_in_doubt(fleet, line):
    """Run a transaction of node 1, and kill node 3 once it has prepared."""
    fleet[1].connect().ask(line)
    run_until(fleet, lambda: is_prepared(fleet, 3, 2))
    fleet.kill(3)
    fleet.settle()


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("prefix", [["AUTH pw"], ["RESET", "AUTH pw"], ["MULTI", "EXEC x"], ["PING"]], ids=str)
def test_a_write_waits_for_its_lock_whatever_precedes_it(prefix):
    fleet = sharded_fleet(requirepass="pw")
    mover, writer = fleet[2].connect(), fleet[1].connect()
    say(fleet, mover, "AUTH pw", f"SET {A} 1")
    if "AUTH" not in prefix[0]:
        say(fleet, writer, "AUTH pw")
    mover.ask(f"RENAME {A} {B}")
    run_until(fleet, lambda: is_prepared(fleet, 1, 0))
    reply = say(fleet, writer, *prefix, f"INCRBY {A} 10")[-1]
    assert (reply, say(fleet, mover, f"MGET {A} {B}")[-1]) == (10, [b"10", b"1"])


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("prefix", [[], ["CLIENT REPLY SKIP"]], ids=str)
@pytest.mark.parametrize("call", ["redis.call('set',ARGV[1],'new')", "return(redis.call('set',ARGV[1],'new'))"])
@pytest.mark.parametrize("count", [1, 3])
def test_a_script_waits_for_an_undeclared_key(prefix, call, count):
    fleet = sharded_fleet()
    mover, writer = fleet[2].connect(), fleet[1].connect()
    say(fleet, writer, *[f"EVAL {call} 1 {{{A}}}x {A}"] * 3, f"SET {A} old")
    mover.ask(f"RENAME {A} {B}")
    run_until(fleet, lambda: is_prepared(fleet, 1, 0))
    say(fleet, writer, *prefix, *[f"EVAL {call} 1 {{{A}}}x {A}"] * count)
    assert say(fleet, mover, f"MGET {A} {B}")[-1] == [b"new", b"old"]


def test_a_write_beside_a_refused_unit_is_applied_once(monkeypatch):
    monkeypatch.setattr(execution, "MAX_UNIT_BYTES", 500)
    fleet = sharded_fleet()
    one, other = fleet[1].connect(), fleet[1].connect()
    one.ask(f"INCR {A}", f"INCR {B}", f"EVAL redis.call('set',KEYS[1],string.rep('x',1000)) 2 {A2} {B2}")
    other.ask(f"EVAL redis.call('get','{C}') 2 {A} {B}")
    fleet.settle()
    assert "at most 128 MiB" in str(one.replies()[-1])
    assert say(fleet, one, f"MGET {A} {B}") == [[b"1", b"1"]]


def test_postponed_calls_keep_their_database():
    fleet = sharded_fleet()
    say(fleet, fleet[2].connect(), f"BLPOP {A} {B} 0")
    client = fleet[1].connect()
    say(fleet, client, f"EVAL redis.call('rpush','{A}','x') 1 {A2}", f"LLEN {A}", f"SET {A2} v", "SELECT 1")
    fleet.pass_time(200)
    assert say(fleet, client, f"GET {A2}", "SELECT 0", f"GET {A2}")[-3:] == [None, b"OK", b"v"]


def completes_under_load(fleet, load, victim, line):
    """Whether a command is answered within 300 rounds, while each client of `load` repeats its own."""
    for number in range(340):
        for position, (client, repeated) in enumerate(load):
            if number == position or client.replies():
                client.ask(repeated)
        if number == 40:
            victim.ask(line)
        fleet.tick_all()
        if victim.replies():
            return True
    return False


@pytest.mark.slow
def test_scripts_that_read_an_undeclared_key_do_not_starve_its_writer():
    fleet = sharded_fleet("remote")
    script = f"redis.call('get','{B}');redis.call('incr',KEYS[1]);redis.call('incr',KEYS[2])"
    load = [(fleet[1].connect(), f"EVAL {script} 2 {{{A}}}{n} {{{C}}}{n}") for n in range(10)]
    assert completes_under_load(fleet, load, fleet[2].connect(), f"SET {B} 1")


def test_single_shard_scripts_on_an_undeclared_key_do_not_starve_a_transaction():
    fleet = sharded_fleet()
    load = [(fleet[1].connect(), f"EVAL return(redis.call('incr','{A}')) 1 {{{A}}}x") for _ in range(6)]
    assert completes_under_load(fleet, load, fleet[2].connect(), f"MSET {A} 0 {B} 0")


@pytest.mark.slow
def test_a_client_is_not_in_doubt_because_of_a_chain_of_conflicts():
    fleet = sharded_fleet("remote")
    clients = [fleet[1].connect() for _ in range(3)]
    for client, keys in zip(clients, [(D, B), (B, A), (A, C)], strict=True):
        client.ask("MSET {} 1 {} 1".format(*keys))
    run_until(fleet, lambda: is_prepared(fleet, 3, 2))
    fleet.kill(3)
    fleet.pass_time(5500)
    assert clients[0].replies() == [b"OK"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("count", [5, 40])
def test_a_large_shared_batch_does_not_refuse_other_clients(count):
    fleet = sharded_fleet("remote")
    leave_in_doubt(fleet, f"MSET {B} 1 {C} 1")
    clients = [fleet[1].connect() for _ in range(count + 2)]
    for client in clients:
        client.ask(*[f"SET {B if client is clients[-2] else B2} 1"] * 30)
    fleet.pass_time(5500)
    assert clients[-1].replies() == [b"OK"] * 30


def test_a_refused_read_does_not_refuse_the_writes_behind_it():
    fleet = sharded_fleet("remote")
    leave_in_doubt(fleet, f"MSET {B} 1 {C} 1")
    fleet.pass_time(5500)
    assert say(fleet, fleet[2].connect(), f"SET {B2} 1", f"GET {B}", f"SET {B2} 2")[-1] == b"OK"


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("delay", range(7, 10))
def test_a_whole_shard_lock_does_not_overtake_a_checked_watch(delay):
    fleet = sharded_fleet()
    watcher, pusher, flusher, busy = (fleet[1].connect() for _ in range(4))
    say(fleet, fleet[2].connect(), f"BLPOP {A} {B} 0")
    say(fleet, watcher, f"SET {A2} 1", f"WATCH {A2}", "MULTI", f"INCR {A2}")
    pusher.ask(f"RPUSH {A} x")
    flusher.ask("FLUSHALL")
    for _ in range(delay):
        fleet.tick_all()
        busy.ask(f"INCR {{{A}}}busy")
    watcher.ask("EXEC")
    fleet.pass_time(300)
    assert watcher.replies() in ([None], [[2]])


def test_a_blocking_read_at_a_follower_survives_a_prepared_transaction():
    fleet = sharded_fleet()
    writer, reader = fleet[1].connect(), fleet[3].connect()
    for delay in range(10):
        writer.ask("MULTI", f"XADD {A} {delay + 1}-0 f v", f"SET {B} 1", "EXEC")
        for _ in range(delay):
            fleet.tick_all()
        reader.ask(f"XREAD BLOCK 0 STREAMS {A} {delay}-0")
        fleet.pass_time(200)
        assert reader.replies(), delay


@pytest.mark.slow
@pytest.mark.parametrize("last", ["PING", "PUBLISH c m"])
def test_a_stalled_participant_does_not_hold_committed_keys(last):
    fleet = sharded_fleet("remote")
    fleet[1].connect().ask("MULTI", f"SET {B} 1", f"SET {C} 1", last, "EXEC")
    run_until(fleet, lambda: is_prepared(fleet, 3, 2))
    fleet.down.add(3)  # its links stay open
    with mock.patch.object(type(fleet[1].node.network.liveness), "is_in_grace", return_value=True):
        fleet.settle()
        assert not is_prepared(fleet, 2, 1)
        (reader := fleet[2].connect()).ask(f"GET {B}")
        fleet.pass_time(8000)
        assert reader.replies() == [b"1"]


@pytest.mark.slow
def test_a_wait_times_out_while_its_key_is_in_doubt():
    fleet = sharded_fleet("remote")
    say(fleet, waiter := fleet[2].connect(), f"BLPOP {B} 1")
    leave_in_doubt(fleet, f"DEL {B} {C}")
    fleet.pass_time(15_000)
    assert str(waiter.replies()[0]).startswith("UNKNOWN")


def test_a_waiter_does_not_spread_a_doubt_to_its_other_keys():
    fleet = sharded_fleet("remote")
    say(fleet, fleet[2].connect(), f"BLPOP {B} {B2} 1")
    leave_in_doubt(fleet, f"DEL {B} {C}")
    fleet.pass_time(5500)
    assert say(fleet, fleet[2].connect(), f"LLEN {B2}") == [0]


def test_a_scan_for_other_keys_works_beside_a_doubt():
    fleet = sharded_fleet("remote")
    leave_in_doubt(fleet, f"MSET {A} 1 {C} 1")
    fleet.pass_time(5500)
    assert say(fleet, fleet[1].connect(), "SELECT 1", f"SET {A} 1", "SCAN 0 COUNT 1")[-1][1] == [A.encode()]


@pytest.mark.slow
def test_a_large_doubt_adds_no_work_to_other_transactions():
    fleet = sharded_fleet("remote")
    leave_in_doubt(fleet, f"DEL {C} " + " ".join(f"{{{B}}}{n}" for n in range(5000)))
    fleet.pass_time(5500)
    with mock.patch.object(KeySet, "update", autospec=True, side_effect=KeySet.update) as update:
        assert say(fleet, fleet[1].connect(), f"MSET {A} 1 {B2} 1") == [b"OK"]
    copied = sum(len(call.args[1].writes) for call in update.call_args_list)
    assert copied < 5000


def test_waiting_clients_add_no_work_to_other_commands():
    fleet = sharded_fleet("remote")
    leave_in_doubt(fleet, f"MSET {B} 1 {C} 1")
    for _ in range(500):
        fleet[2].connect().ask(f"INCR {B}")
    fleet.settle()
    with mock.patch.object(KeySet, "conflicts", autospec=True, side_effect=KeySet.conflicts) as conflicts:
        assert say(fleet, fleet[2].connect(), f"SET {B2} 1") == [b"OK"]
    assert conflicts.call_count < 500


def test_a_multi_key_command_behind_a_lock_does_not_delay_other_keys():
    fleet = sharded_fleet("remote")
    leave_in_doubt(fleet, f"MSET {B} 1 {C} 1")
    fleet.pass_time(1500)
    say(fleet, fleet[1].connect(), f"MSET {B} 1 {B2} 1 {A} 1")
    assert say(fleet, fleet[1].connect(), f"MSET {B2} 1 {A} 1") == [b"OK"]


def test_a_starved_command_holds_back_pushes_for_as_long_as_its_turn_is_renewed():
    fleet = sharded_fleet()
    fleet[2].connect().ask(f"BLPOP {A} {B} 0")
    fleet.pass_time(200)
    locks, queue = fleet[1].node.shards[0].locks, {(0, A.encode())}
    locks.enqueue(turn := Turn(KeySet(writes={*queue}), lambda: None))
    locks.tick(lambda _: True, 100)
    for _ in range(2 * LEASE_TICKS):
        turn.ready_ticks = 0
        locks.tick(lambda _: True, 100)
        locks.step()
        assert locks.is_wanted(KeySet(writes=queue))
    for _ in range(MAX_TURN_TICKS + LEASE_TICKS):
        locks.tick(lambda _: True, 100)
    locks.step()
    assert not locks.is_wanted(KeySet(writes=queue))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("order", ["strict", "relaxed"])
@pytest.mark.parametrize(("name", "replies"), [("INCR", [2, 1]), ("GET", [b"1", None])])
def test_a_turn_ends_at_once_if_more_input_sends_its_commands_another_way(order, name, replies):
    """No time passes, so the turn cannot expire."""
    fleet = sharded_fleet(pipeline_order=order)
    client = fleet[1].connect()
    say(fleet, client, f"{name} {A2}", f"{name} {C2}")  # so that the router knows the command
    fleet[2].connect().ask(f"MSET {A} 1 {B} 1")
    run_until(fleet, lambda: is_prepared(fleet, 1, 0))
    client.ask(f"{name} {A}")
    fleet[1].tick()
    assert client.session.blocked.kind is WaitKind.LOCK
    assert say(fleet, client, f"{name} {D}") == replies
    assert say(fleet, fleet[2].connect(), f"MSET {A} 0 {B} 0") == [b"OK"]


@pytest.mark.slow
def test_a_turn_ends_at_once_if_its_session_is_answered_another_way_and_blocks_again():
    fleet = sharded_fleet()
    client = fleet[1].connect()
    say(fleet, client, f"MSET {A} 1 {B} 1")
    say(fleet, client, f"GET {A2}", f"GET {C2}")
    fleet[2].connect().ask(f"RENAMENX {A} {B}")
    run_until(fleet, lambda: fleet[1].node.shards[0].locks.holders)
    client.ask(f"GET {A}")
    assert say(fleet, client, f"GET {D}", f"BLPOP {key_in(3, 'list')} 0") == [b"1", None]
    assert say(fleet, fleet[2].connect(), f"MSET {A} 0 {B} 0") == [b"OK"]


def test_a_turn_ends_at_once_if_its_read_continues_as_a_stale_one():
    fleet = sharded_fleet()
    client = fleet[1].connect()
    say(fleet, client, "READONLY")
    fleet[2].connect().ask(f"MSET {A} 1 {B} 1")
    run_until(fleet, lambda: is_prepared(fleet, 1, 0))
    client.ask(f"GET {A}")
    fleet[1].tick()
    for world in fleet.worlds.values():
        world.clock.ns += 450_000_000  # the lease ends
    fleet.settle()
    assert client.replies() == [b"1"]
    assert say(fleet, fleet[2].connect(), f"MSET {A} 0 {B} 0") == [b"OK"]

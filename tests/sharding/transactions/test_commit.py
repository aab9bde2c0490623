"""Cross-shard operations are atomic and ordered, whichever node fails at whichever step."""

from __future__ import annotations

from itertools import count

import pytest

from redraft.sharding.transactions import client_operations
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, sharded_fleet
from support.fleet import say


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


def connect_all(fleet):
    return [world.connect() for world in fleet.worlds.values()]


def is_prepared(fleet, node, shard):
    return bool(fleet[node].node.shards[shard].shard.keyspace.ledger.all_prepared())


def run_until(fleet, condition):
    for _ in range(50):
        if condition():
            return
        fleet.tick_all()
    raise AssertionError("the condition never held")


@pytest.mark.slow(quick_cases=1)
def test_a_transaction_spans_shards_whether_pipelined_or_not(fleet):
    for total, client in enumerate(connect_all(fleet)):
        lines = ["MULTI", f"INCR {A}", f"INCR {B}", f"LPOP {B}", f"MGET {B} {C} {A}", "EXEC"]
        for value, replies in enumerate(
            [say(fleet, client, *lines), [say(fleet, client, line)[0] for line in lines]], 2 * total + 1
        ):
            assert replies[:-1] == [b"OK"] + [b"QUEUED"] * 4
            assert str(replies[-1].pop(2)).startswith("WRONGTYPE")
            assert replies[-1] == [value, value, [b"%d" % value, None, b"%d" % value]]


def test_session_commands_run_inside_a_cross_shard_transaction(fleet):
    client = fleet[1].connect()
    lines = [f"SET {B} 0", "SELECT 1", f"SET {B} 1", "PING", f"SETRANGE {C} 1 x", f"GET {B}"]
    assert say(fleet, client, "MULTI", *lines, "EXEC")[-1] == [b"OK", b"OK", b"OK", b"PONG", 2, b"1"]
    assert say(fleet, client, f"MGET {B} {C}", "SELECT 0", f"MGET {B} {C}") == [[b"1", b"\0x"], b"OK", [b"0", None]]


def test_contending_coordinators_all_commit_in_one_order(fleet):
    clients = connect_all(fleet) + connect_all(fleet)
    for number, client in enumerate(clients):
        client.ask("MULTI", *[f"RPUSH {key} {number}" for key in (D, C, B, A)], "EXEC")
    fleet.settle()
    assert sorted(client.replies()[-1] for client in clients) == [[number + 1] * 4 for number in range(len(clients))]
    assert not any(world.node.transactions.statistics.retries for world in fleet.worlds.values())


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "lines", [["MSET {0} {2} {1} {2}"], ["SET {0} {2}", "SET {1} {2}"], ["SET {0} {2}", "PING", "SET {1} {2}"]]
)
def test_no_reader_sees_a_later_write_without_an_earlier_one(fleet, lines):
    writer, readers = fleet[1].connect(), connect_all(fleet)
    say(fleet, writer, f"MSET {A} 0 {B} 0")
    for delay in range(1, 14):
        writer.ask(*[line.format(B, A, delay) for line in lines])
        for _ in range(delay):
            fleet.tick_all()
        for reader in readers:
            reader.ask(f"GET {A}", "PING", f"GET {B}")
        fleet.settle()
        for later, _, earlier in [reader.replies() for reader in readers]:
            assert int(earlier) >= int(later)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("changed", [A, B, C, D])
def test_watches_cover_all_their_shards_and_end_with_exec(fleet, changed):
    for client in connect_all(fleet):
        assert say(fleet, client, f"WATCH {B}", f"WATCH {A} {C}") == [b"OK", b"OK"]
        say(fleet, fleet[1].connect(), f"SET {changed} x")
        assert say(fleet, client, "MULTI", f"SET {D} y", "EXEC")[-1] == ([b"OK"] if changed == D else None)
        assert say(fleet, client, "MULTI", f"SET {D} y", "EXEC")[-1] == [b"OK"]
    assert not any(each.watches.watchers for world in fleet.worlds.values() for each in world.node.shards)


@pytest.mark.slow(quick_cases=1)
def test_only_one_of_two_watchers_in_a_batch_commits(fleet):
    clients = [fleet[1].connect(), fleet[1].connect()]
    for client in clients:
        say(fleet, client, f"WATCH {B} {C}", "MULTI", f"INCR {B}", f"INCR {A}")
    for client in clients:
        client.send(b"EXEC\r\n")
    fleet.settle()
    assert [client.replies() for client in clients] == [[[1, 1]], [None]]


def test_a_prepared_transaction_delays_only_reads_of_its_keys_and_aborts_their_watchers():
    fleet = sharded_fleet()
    watcher, reader, other = (fleet[2].connect() for _ in range(3))
    say(fleet, watcher, f"WATCH {B}", "MULTI", f"SET {B} lost")
    fleet[1].connect().ask(f"MSET {B} 1 {C} 1")
    run_until(fleet, lambda: is_prepared(fleet, 2, 1))
    watcher.send(b"EXEC\r\n")
    reader.send(f"GET {B}\r\n".encode())
    other.send(f"GET {key_in(1, 'other')}\r\n".encode())
    fleet[2].tick()
    assert (reader.replies(), other.replies()) == ([], [None])
    fleet.settle()
    assert (watcher.replies(), reader.replies()) == ([None], [b"1"])


@pytest.mark.slow
@pytest.mark.parametrize("victim", [1, 2], ids=["coordinator", "participant"])
@pytest.mark.parametrize("layout", ["replicated", "remote"])
def test_a_crash_at_any_step_leaves_all_or_nothing_and_no_lock(layout, victim):
    outcomes = set()
    for steps in count():
        fleet = sharded_fleet(layout)
        client = fleet[1].connect()
        client.ask("MULTI", f"INCR {A}", f"INCR {B}", f"INCR {C}", "EXEC")
        for _ in range(steps):
            fleet.tick_all()
        if client.replies():
            break
        fleet.kill(victim)
        if layout == "remote":
            fleet.start(victim)
        fleet.pass_time(2500)
        values = say(fleet, fleet[3].connect(), f"INCR {A}", f"INCR {B}", f"INCR {C}")
        assert values in ([1, 1, 1], [2, 2, 2])
        outcomes.add(values[0])
        if victim != 1:
            reply = client.replies()[-1]
            assert reply == [1, 1, 1] or str(reply).startswith("UNKNOWN")
    assert outcomes == ({1, 2} if victim == 1 else {2})


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("layout", "followers"), [("replicated", 1), ("remote", 0)])
def test_wait_inside_a_transaction_counts_the_majority_at_every_node(layout, followers):
    fleet = sharded_fleet(layout)
    for client in connect_all(fleet):
        assert say(fleet, client, "MULTI", f"SET {B} 1", "WAIT 0 0", "EXEC")[-1] == [b"OK", followers]


@pytest.mark.slow(quick_cases=1)
def test_a_write_pause_holds_cross_shard_writes_but_no_reads(fleet):
    admin, client = connect_all(fleet)[-1], fleet[1].connect()
    say(fleet, admin, "CLIENT PAUSE 1000 WRITE")
    assert say(fleet, client, f"SUNION {B} {C}", f"EVAL_RO return(1) 2 {B} {C}") == [[], 1]
    assert say(fleet, client, f"MSET {B} 1 {C} 1") == []
    fleet.pass_time(1100)
    assert client.replies() == [b"OK"]


def test_a_leaderless_shard_fails_the_units_that_need_it_and_the_writes_behind_them():
    fleet = sharded_fleet("remote")
    fleet.kill(3)
    waiting = fleet[1].connect()
    assert say(fleet, waiting, f"SET {D} kept", f"MSET {A} lost {C} lost", f"SET {D} lost", f"GET {D}") == []
    assert say(fleet, fleet[1].connect(), f"MSET {A} 1 {B} 1") == [b"OK"]
    fleet.pass_time(5200)
    assert [str(each)[:11] for each in waiting.replies()] == ["b'OK'", "CLUSTERDOWN", "CLUSTERDOWN", "b'kept'"]
    assert say(fleet, waiting, f"MGET {A} {D}") == [[b"1", b"kept"]]


@pytest.mark.slow
def test_a_key_in_doubt_is_refused_until_the_lost_participant_returns():
    fleet = sharded_fleet("remote")
    client, writer = fleet[1].connect(), fleet[2].connect()
    client.ask(f"MSET {B} 1 {C} 1")
    run_until(fleet, lambda: is_prepared(fleet, 3, 2))
    fleet.kill(3)
    writer.ask(f"INCR {B}")
    fleet.pass_time(5500)
    assert str(client.replies()[0]).startswith("UNKNOWN")
    assert str(writer.replies()[0]).startswith("CLUSTERDOWN")
    fleet.start(3)
    fleet.pass_time(1000)
    assert say(fleet, client, f"MGET {B} {C}") == [[b"1", b"1"]]


def test_a_full_shard_refuses_the_whole_write_but_not_deletions():
    fleet = sharded_fleet("remote")
    client = fleet[1].connect()
    say(fleet, fleet[2].connect(), f"SET {B} old", "CONFIG SET maxmemory 1")
    assert str(say(fleet, client, f"MSET {A} 1 {B} 1")[0]).startswith("OOM")
    assert str(say(fleet, client, "MULTI", f"SET {A} 1", f"SET {B} 1", "EXEC")[-1]).startswith("EXECABORT")
    assert say(fleet, client, f"MGET {A} {B}", f"DEL {A} {B}") == [[None, b"old"], 1]


def test_a_transaction_beyond_the_size_limit_writes_nothing(fleet, monkeypatch):
    monkeypatch.setattr(client_operations, "MAX_UNIT_BYTES", 100)
    refusal, values = say(fleet, fleet[1].connect(), f"MSET {A} 1 {B} {'x' * 100}", f"MGET {A} {B}")
    assert "at most 128 MiB" in str(refusal)
    assert values == [None, None]

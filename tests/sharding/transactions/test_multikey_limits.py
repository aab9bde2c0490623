"""Cross-shard commands with large values, limits, cursors, expiry, waiters, migrations and the change feed."""

from __future__ import annotations

import hiredis
import pytest

from redraft.sharding.transactions.multikey import shard_reads
from redraft.slots import key_slot
from redraft.values import codec
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, sharded_fleet
from support.fleet import RAFT_TICK_MS, say
from support.shards import finish_moves
from support.world import World

MEMBERS = " ".join(map(str, range(1000)))


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


def run(fleet, *lines):
    return say(fleet, fleet[1].connect(), *lines)


def atomically(fleet, *lines):
    return run(fleet, "MULTI", *lines, "EXEC")[-1]


def test_a_large_collection_is_not_copied_to_use_a_few_members(fleet, monkeypatch):
    run(fleet, f"SADD {A} 1 x", f"SADD {B} {MEMBERS}", f"ZADD {C} {MEMBERS}", f"RPUSH {D} {MEMBERS}")
    sizes, freeze, new = [], codec.freeze, key_in(0, "new")
    monkeypatch.setattr(codec, "freeze", lambda value: sizes.append(len(value)) or freeze(value))
    assert run(fleet, f"SINTER {A} {B}", f"SMOVE {B} {A} 7", f"RPOPLPUSH {D} {new}") == [[b"1"], 1, b"999"]
    assert run(fleet, f"ZRANGESTORE {D} {C} 0 1", f"SINTERSTORE {C} {A} {B}", f"RENAME {A} {B}") == [2, 1, b"OK"]
    assert max(sizes) == 3


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", [f"RENAME {B} {D}", f"SINTERCARD 2 {B} {C}"])
def test_copying_too_much_refuses_the_whole_transaction(fleet, monkeypatch, line):
    monkeypatch.setattr(shard_reads, "MAX_COPIED_BYTES", 1000)
    run(fleet, f"SADD {B} {MEMBERS}", f"SADD {C} {MEMBERS}")
    assert "may copy at most" in str(atomically(fleet, f"SET {A} 1", line))
    assert run(fleet, f"EXISTS {A} {D}", f"SCARD {B}") == [0, 1000]


@pytest.mark.slow
def test_a_result_beyond_the_nodes_memory_is_refused_before_it_is_built():
    fleet = sharded_fleet("remote", memory_capacity=256 << 20)
    run(fleet, "SETRANGE w1 1000000 x", f"RPUSH {B}" + " 1" * 5000, f"SET {C} old")
    refusal, kept = run(fleet, f"SORT {B} GET w* STORE {C}", f"GET {C}")
    assert (str(refusal)[:3], kept) == ("OOM", b"old")


def test_independent_commands_share_their_round_trips():
    fleet = sharded_fleet("remote")
    run(fleet, *[f"SET {{{B}}}{number} {number}" for number in range(20)])
    assert atomically(fleet, *[f"RENAME {{{B}}}{number} {{{C}}}{number}" for number in range(20)]) == [b"OK"] * 20
    assert fleet[1].node.transactions.statistics.probes == 3


@pytest.mark.slow(quick_cases=1)
def test_scan_cursors_are_valid_inside_and_outside_transactions(fleet):
    run(fleet, f"MSET {MEMBERS}")
    cursor, found = 0, []
    for page in range(100):
        ((cursor, keys),) = (run if page % 3 == 2 else atomically)(fleet, f"SCAN {int(cursor)} COUNT 40")
        found += keys
        if cursor == b"0":
            break
    assert sorted(map(int, found)) == list(range(0, 1000, 2))


@pytest.mark.slow(quick_cases=1)
def test_randomkey_draws_from_every_shard_that_has_keys(fleet):
    assert atomically(fleet, "RANDOMKEY") == [None]
    assert set(atomically(fleet, f"MSET {B} 1 {D} 1", *["RANDOMKEY"] * 30)[1:]) == {B.encode(), D.encode()}


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "script",
    [
        "for i = 1, 40 do redis.call('DEL', redis.call('RANDOMKEY')) end",
        """local cursor = '0'
        repeat
            local page = redis.call('SCAN', cursor, 'COUNT', 3)
            for _, key in ipairs(page[2]) do redis.call('DEL', key) end
            cursor = page[1]
        until cursor == '0'""",
    ],
    ids=["RANDOMKEY", "SCAN"],
)
def test_a_script_can_delete_the_remote_keys_that_it_discovers(script):
    fleet = sharded_fleet("remote")
    run(fleet, "MSET " + " ".join(map(str, range(80))))
    client = fleet[1].connect()
    client.send(hiredis.pack_command(("EVAL", script, 0)))
    assert say(fleet, client, "DBSIZE") == [None, 0]


def test_an_expired_key_is_neither_a_source_nor_an_obstacle(fleet):
    run(fleet, f"SET {A} kept", f"SET {B} gone PX 1", f"SET {C} gone PX 1")
    for world in fleet.worlds.values():
        world.clock.ns += 5_000_000
    assert atomically(fleet, f"COPY {B} {D}", f"RENAMENX {A} {C}", f"TTL {C}") == [0, 1, -1]


@pytest.mark.slow
def test_a_renamed_list_serves_a_blocked_client(fleet):
    waiting = fleet[1].connect()
    say(fleet, waiting, f"BLPOP {C} 0")
    assert run(fleet, f"RPUSH {B} x y", f"RENAME {B} {C}", f"LLEN {C}") == [2, b"OK", 1]
    fleet.pass_time(RAFT_TICK_MS)
    assert waiting.replies() == [[C.encode(), b"x"]]


def test_swapping_twice_restores_the_databases(fleet):
    atomically(fleet, f"MSET {A} 1 {B} 2", "SWAPDB 0 1", "SWAPDB 0 1")
    assert run(fleet, f"MGET {A} {B}") == [[b"1", b"2"]]


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("ticks", [2, 4, 6, 10])
@pytest.mark.parametrize("move", [f"MOVE {key_slot(B.encode())} 3", "SPLIT 2 AT 4097"])
def test_swapdb_applies_to_keys_that_are_migrating(move, ticks):
    fleet = sharded_fleet("one node")
    run(fleet, f"SET {B} 0", "SELECT 1", f"SET {{{B}}}1 1")
    fleet[1].connect().ask(f"REDRAFT {move}")
    for _ in range(ticks):
        fleet[1].node.raft_tick()
        fleet.tick_all()
    run(fleet, "SWAPDB 0 1")
    finish_moves(fleet)
    assert fleet[1].node.slot_map.owners[key_slot(B.encode())] != 1
    assert run(fleet, "KEYS *", "SELECT 1", "KEYS *")[::2] == [[f"{{{B}}}1".encode()], [B.encode()]]


def test_stored_results_survive_a_restart_and_replay_from_the_change_feed():
    fleet, copy = sharded_fleet("one node"), World().connect()
    run(fleet, f"SADD {A} x", f"PEXPIREAT {A} 9000000000000", f"RENAME {A} {B}", f"ZUNIONSTORE {C} 1 {B}")
    for changes in run(fleet, *[f"REDRAFT CHANGES {shard} FROM -" for shard in (1, 2, 3)]):
        for _, *argv in (each for _, _, commands in changes for each in commands):
            if argv[0] != b"REDRAFT":
                copy(*argv)
    fleet.kill(1)
    fleet.start(1)
    fleet.pass_time(2 * RAFT_TICK_MS)
    lines = [f"EXISTS {A}", f"SMEMBERS {B}", f"PEXPIRETIME {B}", f"ZSCORE {C} x"]
    assert run(fleet, *lines) == [*map(copy, lines)] == [0, [b"x"], 9000000000000, b"1"]

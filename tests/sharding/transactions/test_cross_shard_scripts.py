"""Scripts, functions and REDRAFT ONCE behave as on one server, wherever their keys are."""

from __future__ import annotations

import shlex
from itertools import count
from random import Random

import hiredis
import pytest

from redraft.ids import SLOT_COUNT
from redraft.keyspace.library import sha1
from redraft.node.scripts import spanning
from redraft.slots import key_slot
from support.cross_shard import LAYOUTS, A, B, C, D, UnreplicatedWorld, key_in, sharded_fleet
from support.fleet import RAFT_TICK_MS, Fleet
from support.shards import OneShardWorld, finish_moves, know_each_other

INCR_BOTH = "return {redis.call('incr', KEYS[1]), redis.pcall('incr', KEYS[2] or ARGV[1])}"
LIBRARY = f"#!lua name=lib\nredis.register_function('both', function(KEYS, ARGV) {INCR_BOTH} end)"


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


def send(client, *lines):
    client.send(b"".join(hiredis.pack_command(tuple(shlex.split(line))) for line in lines))


def say(fleet, client, *lines):
    send(client, *lines)
    fleet.settle()
    return client.replies()


def connect_all(fleet):
    return [world.connect() for world in fleet.worlds.values()]


def sha_of(source):
    return sha1(source.encode())


@pytest.mark.slow(quick_cases=1)
def test_scripts_functions_and_once_use_declared_keys_of_several_shards(fleet):
    assert say(fleet, fleet[1].connect(), f'FUNCTION LOAD "{LIBRARY}"', f'SCRIPT LOAD "{INCR_BOTH}"')[0] == b"lib"
    total = 0
    for client in connect_all(fleet):
        for call in (f"EVALSHA {sha_of(INCR_BOTH)}", f'EVAL "{INCR_BOTH}"', "FCALL both"):
            total += 2
            once = f"REDRAFT ONCE n{total} {call} 2 {B} {C}"
            assert say(fleet, client, f"{call} 2 {B} {C}", once, once) == [[total - 1] * 2, [total] * 2, [total] * 2]
        read = f"EVAL_RO \"return redis.call('mget', unpack(KEYS))\" 2 {C} {D}"
        assert say(fleet, client, read) == [[b"%d" % total, None]]
        assert "read-only scripts" in str(say(fleet, client, f'EVAL_RO "{INCR_BOTH}" 2 {A} {B}')[0])


def commits(world):
    statistics = world.node.transactions.statistics
    return statistics.commits + statistics.reads


def random_lines(random, tag, own):
    """A pipeline mainly for the shard of key B, whose scripts may reach key C. `own` makes the keys private to one
    client."""
    home, away, third = (f"{{{key}}}{own}" for key in (B, C, A))

    def command():
        other = random.choice([home, home, away])
        write = f"redis.call('set', KEYS[1] .. 'x', 1) {INCR_BOTH} --{tag}"
        read = f"return redis.call('mget', KEYS[1], ARGV[1]) --{tag}"
        return random.choice([
            *[f'EVAL "{write}" 1 {home} {other}'] * 4, f'EVAL_RO "{read}" 1 {home} {other}',
            f'REDRAFT ONCE {own}{tag} EVAL "{write}" 1 {home} {other}', f"SET {home} {random.randrange(99)}",
            f"INCRBY {home} 100", f"GET {home}", f"DEL {home}x", "PING", f"SELECT {random.randrange(2)}",
            f"INCR {third}", f"GET {third}", f"INCRBY {away} 100",
        ])  # fmt: skip

    lines = []
    for _ in range(8):
        lines += ["MULTI", command(), command(), "EXEC"] if random.random() < 0.25 else [command()]
    return lines


@pytest.mark.slow
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("order", ["strict", "relaxed"])
@pytest.mark.parametrize("batch_bytes", [300, 1 << 20])
def test_pipelines_whose_scripts_leave_the_shard_match_a_single_shard(monkeypatch, layout, order, batch_bytes):
    fleet = sharded_fleet(layout, pipeline_order=order)
    monkeypatch.setattr("redraft.shard.shard.BATCH_BYTES", batch_bytes)
    random, reference = Random(batch_bytes), Fleet(1)
    pairs = [(client, reference[1].connect()) for client in connect_all(fleet) + connect_all(fleet)]
    for tag in range(10):
        expected = []
        for own, (client, twin) in enumerate(pairs):
            lines = random_lines(random, tag, own)
            expected.append(say(reference, twin, *lines))
            send(client, *lines[:6])
            fleet.tick_all() if random.random() < 0.3 else None
            send(client, *lines[6:])
        fleet.settle()
        assert [client.replies() for client, _ in pairs] == expected
    keys = [f"GET {{{key}}}{own}" for key in (B, C) for own in range(len(pairs))]
    for client in connect_all(fleet):  # followers have applied the rebuilt entries
        assert [say(fleet, client, line)[0] for line in keys] == say(reference, reference[1].connect(), *keys)


def test_a_script_that_left_its_shard_is_coordinated_by_its_client_s_node_until_it_stays(monkeypatch):
    monkeypatch.setattr(spanning, "FORGET_AFTER_CALLS", 2)
    fleet = sharded_fleet()
    client, seen = fleet[1].connect(), []
    for other in (B, C, C, B, B, B):
        say(fleet, client, f'EVAL "{INCR_BOTH}" 1 {B} {other}')
        seen.append((commits(fleet[1]), commits(fleet[2])))
    assert seen == [(0, 0), (1, 0), (2, 0), (3, 0), (4, 0), (4, 0)]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize(
    "call", ['EVAL "{source}"', "EVALSHA {sha}", "FCALL both", 'REDRAFT ONCE {name} EVAL "{source}"']
)
@pytest.mark.parametrize("leaving", [f"1 {B} {C}", f"1 {{{A}}}:wait {C}", f"1 {{{key_in(1, 'near')}}}:wait {C}"])
def test_calls_with_a_hash_tag_stay_in_their_shard_while_other_calls_of_the_script_leave(node, call, leaving):
    fleet = sharded_fleet()
    client = fleet[node].connect()
    say(fleet, client, f'FUNCTION LOAD "{LIBRARY}"', f'SCRIPT LOAD "{INCR_BOTH}"')
    names = count()

    def coordinated(keys):
        before = sum(map(commits, fleet.worlds.values()))
        start = call.format(source=INCR_BOTH, sha=sha_of(INCR_BOTH), name=next(names))
        assert isinstance(say(fleet, client, f"{start} {keys}")[0], list)
        return sum(map(commits, fleet.worlds.values())) - before

    for _ in range(3):
        assert coordinated(leaving) == 1
        assert coordinated(f"1 {{{B}}}:wait {{{B}}}:17") == 0


def test_a_call_with_a_hash_tag_is_predicted_from_the_earlier_calls_with_that_tag():
    fleet = sharded_fleet()
    say(fleet, fleet[1].connect(), f'EVAL "{INCR_BOTH}" 1 {{{B}}}:wait {C}')
    node = fleet[1].node

    def expected(*words):
        argv = [word.encode() for word in ("EVAL", INCR_BOTH, *words)]
        return {*node.scripting.spanning.expected_shards(node.table.find(b"eval"), argv)}

    assert expected("2", f"{{{B}}}:active", f"other:{{{B}}}") == {2}
    assert expected("2", f"{{{B}}}:wait", B) == expected("1", f"{{{A}}}:wait") == set()
    assert expected() == expected("9", B) == expected("many") == set()


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("mode", ["READWRITE", "READONLY"])
def test_keyless_scripts_see_all_shards(fleet, mode):
    say(fleet, fleet[1].connect(), f"SET {C} 1")
    for number, client in enumerate(connect_all(fleet)):
        say(fleet, client, mode)
        for call, reply in [("'dbsize'", 1), ("'keys', '*'", [C.encode()]), ("'randomkey'", C.encode())]:
            line = f'EVAL_RO "return redis.pcall({call}) --{number}%d" 0'
            assert say(fleet, client, line % 0, "PING") == [reply, b"PONG"]
            assert say(fleet, client, "MULTI", "PING", line % 1, "EXEC")[-1] == [b"PONG", reply]


@pytest.mark.slow(quick_cases=1)
def test_watches_and_reply_modes_apply_to_a_script_that_leaves(fleet):
    for number, client in enumerate(connect_all(fleet)):
        line = f'EVAL "{INCR_BOTH} --{number}%d" 1 {B} {C}'
        assert say(fleet, client, f"DEL {B} {C}", f"WATCH {B}", "MULTI", line % 0, "EXEC")[-1] == [[1, 1]]
        assert say(fleet, client, "CLIENT REPLY SKIP", line % 1, f"INCR {B}") == [3]
        assert say(fleet, client, f"WATCH {B}", line % 2, "MULTI", f"INCR {B}", "EXEC")[-1] is None


def test_cluster_aware_clients_cannot_leave_the_shard(fleet):
    for client in connect_all(fleet):
        replies = say(fleet, client, "CLIENT REDIRECT MOVED", f"EVAL \"return redis.call('get', '{C}')\" 0")
        assert "non local key" in str(replies[1])


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("name", ["EVAL", "EVAL_RO"])
@pytest.mark.parametrize(
    ("first", "second"),
    [
        ("q:{b}:1", "q:{a}:1"),
        ("q:{b}:1", "q:{bb}:1"),
        ("q:{b}:1", "{a}q:{b}:1"),
        ("{}{b}3", "{}{b}1"),
    ],
)
def test_a_local_key_does_not_admit_a_similar_one_of_another_shard(fleet, name, first, second):
    assert key_slot(first.encode()) * 4 // SLOT_COUNT != key_slot(second.encode()) * 4 // SLOT_COUNT
    client = fleet[1].connect()
    line = f"{name} \"return {{redis.call('get', KEYS[1]), redis.call('get', ARGV[1])}}\" 1 {first} {second}"
    assert say(fleet, client, f"MSET {first} 1 {second} 2", line) == [b"OK", [b"1", b"2"]]


def test_repeated_runs_agree_on_time_and_randomness_and_have_side_effects_once(fleet, caplog):
    client, listener, monitor = (fleet[1].connect() for _ in range(3))
    say(fleet, listener, "SUBSCRIBE news")
    say(fleet, monitor, "CONFIG SET slowlog-log-slower-than 0", "MONITOR")
    source = (
        "redis.call('publish', 'news', 'x') redis.log(redis.LOG_WARNING, 'ran') "
        "return redis.call('sadd', KEYS[1], math.random()) + redis.call('sadd', KEYS[2], redis.call('time')[2])"
    )
    line = f'EVAL "{source}" 2 {B} {C}'
    assert say(fleet, client, line, "MULTI", line, line, "EXEC")[::4] == [2, [2, 1]]  # one TIME per EXEC
    assert (
        len(listener.replies())
        == caplog.messages.count("ran")
        == fleet[1].node.table.find(b"eval").statistics.calls
        == 3
    )
    assert sum(b'lua] "publish"' in each for each in monitor.replies()) == 3
    assert sum(entry[3][0] == b"EVAL" for entry in say(fleet, client, "SLOWLOG GET 99")[0]) == 3


def test_a_loop_that_only_a_predicted_reply_causes_ends():
    fleet = sharded_fleet("remote")
    source = "local n = redis.call('incr', KEYS[1]) while n ~= 1 do pcall(type, n) end return n"
    assert say(fleet, fleet[1].connect(), f'EVAL "{source}" 2 {B} {C}') == [1]


def test_a_killed_script_is_not_run_again(fleet):
    world, kills = fleet[1], []
    world.node.scripting.busy.poll_sockets = lambda: kills.append(world.node.scripting.busy.kill(is_function=False))
    world.node.settings.busy_reply_threshold, world.clock.look_ns = 1, 10_000
    replies = say(fleet, world.connect(), f'EVAL "while true do end" 2 {B} {C}', f"INCR {C}")
    assert ("killed by user" in str(replies[0]), replies[1], len(kills)) == (True, 1, 1)


@pytest.mark.slow
def test_a_script_sent_to_one_node_is_known_everywhere_until_flushed(fleet):
    first = fleet[1].connect()
    for number, client in enumerate(connect_all(fleet)):
        sha = sha_of(f"return {number}")
        for is_known in (True, False):
            say(fleet, first, f'EVAL "return {number}" 1 {D}' if is_known else "SCRIPT FLUSH")
            fleet.pass_time(RAFT_TICK_MS)
            assert say(fleet, client, f"SCRIPT EXISTS {sha}") == [[is_known]]
            assert say(fleet, client, "MULTI", f"SCRIPT EXISTS {sha}", "EXEC")[-1] == [[is_known]]
            replies = say(fleet, client, "MULTI", f"EVALSHA {sha} 1 {B}", "EXEC")[-1]
            replies += say(fleet, client, f"EVALSHA_RO {sha} 1 {C}") + say(fleet, client, f"EVALSHA {sha} 0")
            assert [str(each)[:8] for each in replies] == [str(number) if is_known else "NOSCRIPT"] * 3


@pytest.mark.slow(quick_cases=1)
def test_library_commands_see_each_other_in_a_transaction(fleet):
    for number, client in enumerate(connect_all(fleet)):
        lines = [f'FUNCTION LOAD "{LIBRARY}"', "FUNCTION LIST", "FUNCTION DUMP", f"FCALL both 1 {B} {C}"]
        _, listed, dump, counts = say(fleet, client, "MULTI", *lines, "EXEC")[-1]
        assert [listed, dump, counts] == [*say(fleet, client, *lines[1:3]), [number + 1] * 2]
        assert say(fleet, client, *[f"REDRAFT ONCE {number} FUNCTION DELETE lib"] * 2) == [b"OK"] * 2
        assert "not found" in str(say(fleet, client, f"FCALL both 1 {D}")[0])


@pytest.mark.slow(quick_cases=1)
def test_once_wraps_writes_to_several_or_all_shards(fleet):
    for client in connect_all(fleet):
        lines = ["REDRAFT ONCE a FLUSHALL", f"REDRAFT ONCE b MSETNX {B} 1 {C} 2", f"REDRAFT ONCE c RENAME {C} {D}"]
        assert say(fleet, client, *lines, f"MGET {B} {C} {D}") == [b"OK", 1, b"OK", [b"1", None, b"2"]]


@pytest.mark.slow
def test_scripts_stay_whole_through_the_first_split(monkeypatch):
    monkeypatch.setattr("redraft.keyspace.library.MAX_SCRIPT_BYTES", 200)
    fleet = Fleet(world=OneShardWorld)
    fleet.elect()
    know_each_other(fleet)
    clients, rounds = connect_all(fleet), 40
    say(fleet, clients[0], 'SCRIPT LOAD "return 7"')
    send(fleet[1].connect(), "REDRAFT SPLIT 1 INTO 2")
    for number in range(rounds):
        for client in clients:
            send(client, f'EVAL "{INCR_BOTH} --{number}" 1 {A} {D}')
        fleet.pass_time(RAFT_TICK_MS) if number % 2 else fleet.tick_all()
    finish_moves(fleet)
    assert sorted(reply for each in clients for reply in each.replies()) == [[n + 1] * 2 for n in range(3 * rounds)]
    assert 0 < sum(map(commits, fleet.worlds.values())) < 3 * rounds
    assert say(fleet, clients[2], f"EVALSHA {sha_of('return 7')} 1 {D}") == [7]


@pytest.mark.parametrize("name", ["EVAL", "EVAL_RO"])
@pytest.mark.parametrize("other", [A, B])
def test_monitors_see_each_call_once_whether_or_not_the_script_leaves(name, other):
    fleet = sharded_fleet("one node")
    client, monitor = fleet[1].connect(), fleet[1].connect()
    say(fleet, monitor, "MONITOR")
    line = f"{name} \"redis.call('get', KEYS[1]) redis.call('ttl', ARGV[1]) --%d\" 1 {A} {other}"
    say(fleet, client, line % 0)
    say(fleet, client, "MULTI", line % 1, "EXEC")
    assert [each.split()[3] for each in monitor.replies() if b"lua]" in each] == [b'"get"', b'"ttl"'] * 2


def test_a_series_of_blind_writes_is_cut_at_the_call_that_leaves(fleet):
    client = fleet[1].connect()
    line = f"EVAL \"redis.call('set', KEYS[1], ARGV[2]) return redis.call('append', ARGV[1], ARGV[2])\" 1 {B} %s %d"
    for _ in range(2):
        say(fleet, client, line % (B, 0))
    near = key_in(1, "near")
    lines = [line % (key, number) for number, key in enumerate([near, near, C, near])]
    assert say(fleet, client, *lines) == [1, 2, 1, 3]
    assert say(fleet, client, f"MGET {B} {near} {C}") == [[b"3", b"013", b"2"]]


def test_a_node_without_replicas_runs_scripts_and_honours_a_flush():
    fleet = Fleet(5, world=UnreplicatedWorld)
    fleet[1].node.config.raft.campaign()
    know_each_other(fleet)
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert not any(each.shard.has_data for each in fleet[5].node.shards)
    client, other, sha = fleet[5].connect(), fleet[1].connect(), sha_of(INCR_BOTH)
    say(fleet, other, f'EVAL "{INCR_BOTH}" 1 {D} {D}', f'FUNCTION LOAD "{LIBRARY}"')
    lines = [f"EVALSHA {sha} 2 {B} {C}", f"FCALL both 2 {B} {C}", f"SCRIPT EXISTS {sha}", "FUNCTION DUMP"]
    assert say(fleet, client, "MULTI", *lines, "EXEC")[-1] == [[1, 1], [2, 2], [1], *say(fleet, other, lines[-1])]
    say(fleet, other, "SCRIPT FLUSH")
    for line in (lines[0], f"EVALSHA {sha} 1 {A} {A}"):
        assert str(say(fleet, client, line)[0]).startswith("NOSCRIPT")


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("ticks", range(1, 18, 4))
def test_a_handover_is_all_or_nothing_when_its_leader_is_cut_off(ticks):
    fleet = sharded_fleet()
    clients = [fleet[1].connect(), fleet[2].connect()]
    for client in clients:
        send(client, f"INCR {{{B}}}x", f'EVAL "{INCR_BOTH}" 1 {B} {C}', f"INCR {{{B}}}y")
    for _ in range(ticks):
        fleet.tick_all()
    fleet.cut(2)
    fleet.pass_time(30 * RAFT_TICK_MS)
    fleet.heal()
    fleet.pass_time(30 * RAFT_TICK_MS)
    replies = [client.replies() for client in clients]
    assert [len(each) for each in replies] == [3, 3]
    [counts] = say(fleet, fleet[3].connect(), f"MGET {B} {C} {{{B}}}y")
    assert counts[0] == counts[1] == counts[2]
    assert int(counts[0] or 0) >= sum(isinstance(each[1], list) for each in replies)


@pytest.mark.parametrize("is_sharded", [False, True])
def test_a_transaction_sees_its_own_scripts_and_functions(is_sharded):
    fleet = sharded_fleet() if is_sharded else Fleet()
    if not is_sharded:
        fleet.elect()
        know_each_other(fleet)
    sha = sha1(b"return 1")
    reads = f"SCRIPT EXISTS {sha}", f"SCRIPT SHOW {sha}", "FUNCTION LIST", "FUNCTION DUMP"
    for node in 1, 2:
        client = fleet[node].connect()
        for writes in ("SCRIPT LOAD 'return 1'", f'FUNCTION LOAD "{LIBRARY}"'), ("SCRIPT FLUSH", "FUNCTION FLUSH"):
            before = say(fleet, client, *reads)
            replies = say(fleet, client, "MULTI", *reads, *writes, *reads, "EXEC")[-1]
            assert str(replies[:4]) == str(before)
            assert str(replies[6:]) == str(say(fleet, client, *reads)) != str(before)

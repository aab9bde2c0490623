"""A script gives the same result at a coordinator without its shards as on one shard, in few rounds of probes."""

from __future__ import annotations

import hiredis
import pytest
from msgspec.structs import replace

from redraft.sharding.transactions import execution
from redraft.sharding.transactions.prediction.remote_shard import RemoteShard
from support.cross_shard import A, B, C, sharded_fleet
from support.fleet import Fleet

KEYS = [f"stock:{number}" for number in range(3000)]
STOCK = [("MSET", *(word for number, key in enumerate(KEYS) for word in (key, number)))]
MEMBERS = [f"{number:060}" for number in range(10_000)]
"""Enough for a key of over 1 MiB, whose scan index is built in several steps."""
BURN = "for _ = 1, 6e5 do end"


def ask(fleet, *argv):
    client = fleet[1].connect()
    client.send(hiredis.pack_command(argv))
    for _ in range(100):
        fleet.settle()
        if replies := client.replies():
            return replies[0]
    raise AssertionError("no reply")


def evaluate(fleet, source, keys=(B, C)):
    """The reply of a script, in which `r` is `redis.call` and `n` the default result, and its rounds of probes."""
    statistics = fleet[1].node.transactions.statistics
    before = statistics.probes
    reply = ask(fleet, "EVAL", f"local r, n = redis.call, 0 do {source} end return n", len(keys), *keys)
    assert not isinstance(reply, Exception), reply
    return reply, statistics.probes - before


def scan(call, body, step=1):
    return (
        f"local c = '0' repeat local p = r({call}) c = p[1] "
        f"for i = 1, #p[2], {step} do local k = p[2][i] {body} end until c == '0'"
    )


def pop(name, body):
    return f"while true do local k = r('{name}', KEYS[1]) if not k then break end {body} end"


def hash_of(count):
    return [("HSET", B, *(word for number in range(count) for word in (MEMBERS[number], number)))]


CHECK = "if r('get', k) ~= k:sub(7) then return -1 end n = n + 1"
DELETE = "n = n + r('del', k)"
TO_SETS = "for _, key in ipairs(r('keys', '*')) do r('del', key) r('sadd', key, 1) end"
LOOPS = {
    "keys, delete": (STOCK, f"for _, k in ipairs(r('keys', '*')) do {DELETE} end", 6),
    "keys, check": (STOCK, f"for _, k in ipairs(r('keys', '*')) do {CHECK} end", 6),
    "scan, delete": (STOCK, scan("'scan', c", DELETE), 7),
    "scan, check": (STOCK, scan("'scan', c", CHECK), 7),
    "scan a pattern, delete some": (
        STOCK, scan("'scan', c, 'match', '*1*'", f"if r('get', k) % 2 == 0 then {DELETE} end"), 7),
    "scan, delete pages": (STOCK, scan("'scan', c", "n = n + r('unlink', unpack(p[2]))", 1000), 6),
    "scan, read pages": (
        STOCK, scan("'scan', c", "for _, v in ipairs(r('mget', unpack(p[2]))) do n = n + v end", 1000), 6),
    "scan, rename": (STOCK, scan("'scan', c, 'match', 'stock:*0'", "r('rename', k, 'old' .. k) n = n + 1"), 10),
    "scan, then flush": (STOCK, scan("'scan', c", "n = n + 1 if n == 5 then r('flushdb') end", 1000), 7),
    "scan, delete ahead": (
        STOCK, scan("'scan', c", "n = n + 1 if n == 5 then r('del', unpack(r('keys', '*'))) end", 1000), 7),
    "scan a type, change ahead": (
        STOCK, scan("'scan', c, 'type', 'string'", f"n = n + 1 if n == 5 then {TO_SETS} end", 1000), 7),
    "hscan, delete": (hash_of(2000), scan("'hscan', KEYS[1], c", "n = n + r('hdel', KEYS[1], k)", 2), 5),
    "hscan a large key, delete": (hash_of(10_000), scan("'hscan', KEYS[1], c", "n = n + r('hdel', KEYS[1], k)", 2), 8),
    "sscan, check": ([*STOCK, ("SADD", B, *KEYS)], scan("'sscan', KEYS[1], c", CHECK), 12),
    "sscan a large key": ([("SADD", B, *MEMBERS)], scan("'sscan', KEYS[1], c", "n = n + k"), 6),
    "zscan, delete": (
        [("ZADD", B, *(word for key in KEYS for word in (1, key)))],
        scan("'zscan', KEYS[1], c", "n = n + r('zrem', KEYS[1], k)", 2), 5),
    "lpop, push": ([("RPUSH", B, *KEYS)], pop("lpop", "n = r('rpush', KEYS[2], k)"), 4),
    "lpop, check": ([*STOCK, ("RPUSH", B, *KEYS)], pop("lpop", CHECK), 10),
    "spop, delete": ([*STOCK, ("SADD", B, *KEYS)], pop("spop", DELETE), 8),
    "srandmember, remove": ([("SADD", B, *KEYS[:600])], pop("srandmember", "n = n + r('srem', KEYS[1], k)"), 4),
    "move until empty": ([("RPUSH", B, *KEYS)], "while r('rpoplpush', KEYS[1], KEYS[2]) do n = n + 1 end", 4),
    "check computed names": (STOCK, f"for i = 0, 2999 do local k = 'stock:' .. i {CHECK} end", 10),
    "follow a chain": (STOCK, "while n < 2999 do n = r('get', 'stock:' .. n) + 1 end", 10),
    "update a large string": (
        [("SET", B, "1" * (3 << 20))],
        "for i = 1, 300 do n = r('getrange', KEYS[1], 0, 5) + 1 r('setrange', KEYS[1], 0, n) end", 7),
    "compute between calls": ([], f"for i = 1, 60 do n = r('incrby', KEYS[i % 2 + 1], n % 7 + 1) {BURN} end", 5),
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.parametrize("name", LOOPS)
def test_a_loop_gives_the_result_of_one_shard(name):
    commands, source, max_probes = LOOPS[name]
    results = []
    for fleet in (Fleet(1), sharded_fleet("remote")):
        for argv in commands:
            ask(fleet, *argv)
        reply, probes = evaluate(fleet, source)
        results.append((reply, ask(fleet, "KEYS", "*")))
    assert results[0][0] == results[1][0] > 0
    assert sorted(results[0][1]) == sorted(results[1][1])
    assert probes <= max_probes


@pytest.mark.slow
def test_a_loop_that_may_exit_at_any_declared_key_needs_two_probes():
    fleet = sharded_fleet("remote")
    ask(fleet, *STOCK[0])
    assert evaluate(fleet, f"for _, k in ipairs(KEYS) do {CHECK} end", KEYS) == (3000, 2)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("source", "probes"),
    [
        ("if tonumber(r('get', KEYS[1])) > 0 then n = r('incr', KEYS[2]) end", [2, 1, 1]),
        ("r('set', KEYS[2], r('incr', KEYS[1]))", [2, 2, 2]),
    ],
)
def test_two_dependent_calls_need_a_second_probe_only_for_unexpected_calls(source, probes):
    fleet = sharded_fleet("remote")
    ask(fleet, "SET", B, 5)
    assert [evaluate(fleet, source)[1] for _ in probes] == probes


OBJECTS = "local t = {'first', name = 0} for i = 1, 50 do t[{id = i}] = 1 t[function() return i end] = 2 end "
APPEND = "n = n .. (type(k) == 'table' and k.id or type(k) == 'function' and -k() or k)"
VARYING = {
    "clock": ("n = os.clock()", 2),
    "busy-wait": ("local t = os.clock() while os.clock() - t < 0.02 do n = n + 1 end", 2),
    "memory": ("n = collectgarbage('count') .. ' ' .. gcinfo()", 2),
    "addresses": ("n = tostring({}) .. tostring(function() end) .. tostring(coroutine.create(function() end))", 2),
    "random and time": ("n = math.random() .. r('time')[2]", 2),
    "pairs of strings": (f"local t = {{}} for i = 1, 99 do t['k' .. i] = 1 end for k in pairs(t) do {APPEND} end", 2),
    "pairs of objects": (f"{OBJECTS} for k in pairs(t) do {APPEND} end", 6),
    "next of objects": (f"{OBJECTS} while next(t) do local k = next(t) t[k] = nil {APPEND} end", 6),
    "foreach of objects": (f"{OBJECTS} table.foreach(t, function(k) {APPEND} end)", 6),
    "packed objects": (f"{OBJECTS} n = cmsgpack.pack(t)", 6),
}


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("name", VARYING)
def test_a_value_that_varies_between_runs_can_be_stored(name):
    source, max_probes = VARYING[name]
    fleet = sharded_fleet("remote")
    reply, probes = evaluate(fleet, f"{source} n = n .. '' for i = 1, 3 do r('set', KEYS[i], n) end", (A, B, C))
    assert ask(fleet, "MGET", A, B, C) == [reply] * 3
    assert probes <= max_probes


def test_a_scan_keeps_its_count_and_its_cursor_works_outside_the_script():
    fleet = sharded_fleet("remote")
    ask(fleet, *STOCK[0])
    source = "n = {'0'} for i = 2, 6 do n[1], n[i] = unpack(r('scan', n[1], 'COUNT', 7)) end"
    (cursor, *pages), _ = evaluate(fleet, source)
    assert [*map(len, pages)] == [7] * 5
    while cursor != b"0":
        cursor, page = ask(fleet, "SCAN", cursor, "COUNT", 1000)
        pages.append(page)
    assert sorted(key.decode() for page in pages for key in page) == sorted(KEYS)


COUNT_UP = "for i = 1, 100 do n = r('get', KEYS[1]) + 1 r('set', KEYS[1], n) end"


@pytest.mark.slow
def test_probes_work_without_the_fields_that_an_older_node_lacks(monkeypatch):
    next_probe = RemoteShard.next_probe
    monkeypatch.setattr(RemoteShard, "next_probe", lambda *arguments: replace(next_probe(*arguments), copies=None))
    fleet = sharded_fleet("remote")
    ask(fleet, "SET", B, 5)
    assert evaluate(fleet, COUNT_UP) == (105, 5)


@pytest.mark.parametrize("wrong_probes", [1, 1000])
def test_a_wrong_copy_costs_only_probes(monkeypatch, wrong_probes):
    on_probed, left = RemoteShard.on_probed, iter(range(wrong_probes, 0, -1))

    def with_missing_keys(self, probed):
        is_wrong = probed.results and next(left, 0)
        on_probed(self, replace(probed, records=dict.fromkeys(probed.records, b"")) if is_wrong else probed)

    monkeypatch.setattr(RemoteShard, "on_probed", with_missing_keys)
    fleet = sharded_fleet("remote")
    ask(fleet, "SET", B, 5)
    reply, probes = evaluate(fleet, "for i = 1, 100 do n = r('incr', KEYS[1]) r('rpush', KEYS[1] .. 'x', n) end")
    assert (reply, ask(fleet, "LINDEX", f"{B}x", 0)) == (105, b"6")
    assert probes <= 5


def test_results_from_before_a_restart_are_only_predictions(monkeypatch):
    on_probed, restarted = RemoteShard.on_probed, []

    def then_restart(self, probed):
        on_probed(self, probed)
        if not restarted:
            restarted.append(self.restart(self._time_ms + 1))

    fleet = sharded_fleet("remote")
    source = "r('incr', KEYS[1]) n = r('incr', KEYS[2])"
    assert evaluate(fleet, source, (A, B)) == (1, 1)
    monkeypatch.setattr(RemoteShard, "on_probed", then_restart)
    assert evaluate(fleet, source, (A, B)) == (2, 2)


@pytest.mark.slow
def test_a_short_script_copies_no_large_key(monkeypatch):
    on_probed, copied = RemoteShard.on_probed, {}
    monkeypatch.setattr(
        RemoteShard, "on_probed", lambda self, each: (copied.update(each.records), on_probed(self, each))
    )
    fleet = sharded_fleet("remote")
    ask(fleet, "RPUSH", B, *MEMBERS)
    assert evaluate(fleet, "n = r('rpush', KEYS[2], r('lpop', KEYS[1]))") == (1, 2)
    assert [*copied] == [(0, C.encode())]


@pytest.mark.parametrize("is_slow", [False, True])
def test_a_short_loop_copies_a_paged_value_only_if_probes_are_slow(monkeypatch, is_slow):
    on_probed, copied = RemoteShard.on_probed, {}
    monkeypatch.setattr(
        RemoteShard, "on_probed", lambda self, each: (copied.update(each.records), on_probed(self, each))
    )
    if is_slow:
        monkeypatch.setattr(execution, "SLOW_PROBING_NS", -1)
    fleet = sharded_fleet("remote")
    ask(fleet, "RPUSH", B, *[f"{number:02000}" for number in range(2500)])
    reply, probes = evaluate(fleet, "for i = 1, 20 do n = r('lindex', KEYS[1], n) + 1 end r('set', KEYS[2], n)")
    assert (reply, (0, B.encode()) in copied, probes < 20) == (20, is_slow, is_slow)

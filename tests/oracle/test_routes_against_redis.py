"""A call has the same reply, keyspace events and statistics as in Redis 8.8, on every route and at every node.

Lookups are compared in two steps, because a few calls look up other keys than in Redis: each route with single calls at
a single node, and those with Redis.
"""

from __future__ import annotations

from functools import cache
from random import Random

import pytest

from oracle import conditional_commands, hash_expiry_commands, redis_8_10_commands, timeseries_commands
from oracle.commands import Command, slipping, with_times_apart
from oracle.comparing import Allowances, Typed, assert_alike, only_shape, unordered, unordered_deeply
from oracle.drawing import draw
from oracle.families import FAMILIES, PLAIN
from oracle.routes import (
    DIRECT_ROUTES,
    LAYOUTS,
    SCRIPT_ROUTES,
    Observation,
    Route,
    alone,
    cluster,
    lines,
    observe_fleet,
    observe_redis,
    pipelined,
    read_only_script,
    script,
    script_series,
    transaction,
)
from redraft.commands.conditions import CONDITIONS
from support.processes import RedisServer, ReplyError, as_bytes
from support.tries import tries

GENERATORS = FAMILIES | {
    "keys": PLAIN, "conditions": conditional_commands.redis_command, "field expiry": hash_expiry_commands.command,
}  # fmt: skip
SETUP = {
    "streams": "XGROUP CREATE s1 g1 0 MKSTREAM | XGROUP CREATE s2 g1 0 MKSTREAM | XADD s1 1-1 f v",
    "sort": "RPUSH l 1 2 10 | SET w_1 5 | HSET h_2 f 3",
}
FIXED_GROUPS = """
MSET a 1 b 2 c x | RPUSH l 1 2 3 | SADD s 1 2 | SADD t 2 3 | ZADD z 1 m | XADD x 1-1 f v | HSET h f x | SET w1 1
GET a | GET none | LLEN a | MGET a none c | INCR c | HINCRBY h f 1 | GETSET b 1 | GETDEL none | GET | NOSUCH a
GET a | GET none | GET l | GET a
GETDEL b | GETDEL b | GETDEL b
LTRIM l 0 -1 | SADD s 1 | LPOP none | XACK none g 1
SET b 1 GET | SET b 2 GET
MGET a b none c l
EXISTS a none b a | TOUCH a none | TTL none | OBJECT REFCOUNT none | XREAD STREAMS x none 0 0
SUNION s t none | SINTERSTORE u s t | SDIFF s a | ZUNIONSTORE v 3 z s none | BITOP OR d a none | COPY a e | COPY none e
LMOVE l m LEFT LEFT | LMOVE l a LEFT LEFT | SMOVE s t 1 | MSETNX a 1 f 1 | RENAME e f | LMPOP 2 none m LEFT
SORT s BY w* GET w* | SORT_RO t BY w* | SORT t GET w* STORE u | SORT t BY nosort LIMIT 0 0 | PFCOUNT none p
BLPOP none l 0 | XREAD STREAMS none a 0 0 | XREADGROUP GROUP g c STREAMS x none > >
XREAD BLOCK x STREAMS x none 0 0 | XREAD BLOCK 1 STREAMS x none 0 0 | XREAD BLOCK 1 STREAMS a none 0 0
XREAD BLOCK 1 STREAMS x none $ $ | XREADGROUP GROUP g c BLOCK 1 STREAMS x none > > | BLPOP none p 0.001
DBSIZE | KEYS none | DEL a b none | MSET a 1 b | ECHO a | TIME | SELECT 0 | SELECT 99
"""
FEWER_KEYMISSES = {b"xread", b"sort", b"sort_ro"}
"""See docs/reference/pubsub.md."""
UNPREDICTABLE = {b"spop", b"select", b"object"}
"""SPOP changes a set at random, a script's SELECT ends with it, and encodings are compared elsewhere."""


def _sign(reply: Typed) -> Typed:
    """Ignore the size of the positive numbers in a reply."""
    if isinstance(reply, tuple) and isinstance(reply[1], list):
        return reply[0], [*map(_sign, reply[1])]
    return min(reply, 1) if isinstance(reply, int) else reply


def _length(reply: Typed) -> Typed:
    return len(reply[1]) if isinstance(reply, tuple) else only_shape(reply)


ALLOWANCES: Allowances = {
    **dict.fromkeys(b"keys smembers sinter sunion sdiff hkeys hvals hgetall sort sort_ro".split(), unordered),
    **dict.fromkeys(
        b"georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch".split(), unordered_deeply
    ),
    **dict.fromkeys(b"srandmember hrandfield zrandmember sscan hscan zscan xinfo xpending time".split(), _length),
    **dict.fromkeys(b"ttl pttl expiretime pexpiretime httl hpttl hexpiretime hpexpiretime".split(), _sign),
}


def _agree(call: Command, mine: Typed, real: Typed) -> bool:
    allow = ALLOWANCES.get(call[0].lower(), lambda reply: reply)
    return bool(allow(mine) == allow(real))


def _generated(seed: str) -> list[list[Command]]:
    groups = []
    for family, generator in GENERATORS.items():
        random, strategy = Random(seed + family), slipping(generator)
        drawn = with_times_apart([tuple(map(as_bytes, draw(strategy, random))) for _ in range(tries(20))])
        calls = lines("FLUSHALL", *SETUP.get(family, "SET text 1").split("|"))
        calls += [call for call in drawn if call[0].lower() not in UNPREDICTABLE]
        while calls:
            size = random.choice([2, 6, 16])
            groups.append(calls[:size])
            del calls[:size]
    return groups


@cache
def workload(port: int, seed: str) -> tuple[list[list[Command]], list[Observation]]:
    """Groups of calls, each to be sent as one pipeline, transaction or script, and their results as single calls.

    A generated call whose reply already differs then is omitted, since the test of its data type covers that.
    """
    groups = _generated(seed) if seed else [lines(*line.split("|")) for line in FIXED_GROUPS.strip().splitlines()]
    while True:
        single = observe_fleet(*cluster("1 shard, leader"), alone, groups)
        agreed = [
            [call for call, *both in zip(calls, ours.replies, theirs.replies, strict=True) if _agree(call, *both)]
            for calls, ours, theirs in zip(groups, single, observe_redis(port, alone, groups), strict=True)
        ]
        if agreed == groups or not seed:
            return groups, single
        assert sum(map(len, agreed)) > 0.95 * sum(map(len, groups))
        groups = [*filter(None, agreed)]


@cache
def in_redis(port: int, route: Route, seed: str) -> list[Observation]:
    return observe_redis(port, route, workload(port, seed)[0])


def _differences(what: str, ours: dict[str, int], expected: dict[str, int]) -> list[str]:
    return [
        f"{what} {name}: {ours.get(name, 0)}, expected {expected.get(name, 0)}"
        for name in sorted(ours | expected)
        if ours.get(name, 0) != expected.get(name, 0)
    ]


def _compare(port: int, layout: str, route: Route, seed: str = "", *, with_events: bool = True) -> None:
    groups, singles = workload(port, seed)
    observed, report = observe_fleet(*cluster(layout), route, groups, with_events=with_events), []
    for calls, ours, theirs, single in zip(groups, observed, in_redis(port, route, seed), singles, strict=True):
        found = _differences("cluster", ours.counts, theirs.counts)
        if route in DIRECT_ROUTES:  # a script's calls are counted where it runs
            found += _differences("node", ours.local_counts, theirs.counts)
        lookups = {name: count for name, count in single.lookups.items() if with_events or "keymiss" not in name}
        found += _differences("lookups", ours.lookups, lookups)
        if with_events and ours.events != theirs.events:
            found.append(f"events: {ours.events}, expected {theirs.events}")
        for call, mine, real in zip(calls, ours.replies, theirs.replies, strict=True):
            if not _agree(call, mine, real):
                found.append(f"reply to {call}: {mine!r}, expected {real!r}")
        if found:
            report += [f"after {b' | '.join(map(b' '.join, calls))!r}:", *found]
    if report:
        pytest.fail("\n".join(report), pytrace=False)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", DIRECT_ROUTES + SCRIPT_ROUTES)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_call_means_the_same_on_every_route(redis8: RedisServer, layout: str, route: Route) -> None:
    _compare(redis8.port, layout, route)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", [*DIRECT_ROUTES, script, read_only_script])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_generated_calls_mean_the_same_on_every_route(redis8: RedisServer, layout: str, route: Route) -> None:
    _compare(redis8.port, layout, route, seed=route.__name__)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", [pipelined, transaction, script_series])
@pytest.mark.parametrize("layout", LAYOUTS)
def test_the_fast_paths_without_a_subscriber_count_the_same(redis8: RedisServer, layout: str, route: Route) -> None:
    _compare(redis8.port, layout, route, with_events=False)


@cache
def _newest_calls(route: Route) -> tuple[list[list[Command]], list[Observation]]:
    """Calls that Redis 8.8 lacks, and their results by a route at a single node."""
    random = Random(route.__name__)
    strategies = redis_8_10_commands.setup, redis_8_10_commands.command, redis_8_10_commands.waits(b"0.001", b"1")
    groups = [lines(*[f"XGROUP CREATE {key} g 0 MKSTREAM" for key in ("s1", "s2")])]
    groups += [[draw(each, random) for each in random.choices(strategies, (4, 4, 1), k=8)] for _ in range(tries(12))]
    return groups, observe_fleet(*cluster("1 shard, leader"), route, groups)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", DIRECT_ROUTES + SCRIPT_ROUTES)
@pytest.mark.parametrize("layout", [*LAYOUTS][1:])
def test_the_calls_of_redis_8_10_mean_the_same_at_every_node(layout: str, route: Route) -> None:
    groups, expected = _newest_calls(route)
    for calls, ours, single in zip(groups, observe_fleet(*cluster(layout), route, groups), expected, strict=True):
        assert (ours.replies, ours.events, ours.counts) == (single.replies, single.events, single.counts), calls
        if all(call[0].lower() != b"xreadgroup" for call in calls):  # see docs/reference/compatibility.md
            assert ours.lookups == single.lookups, calls


@cache
def _time_series_calls(route: Route) -> tuple[list[list[Command]], list[Observation]]:
    """Like `_newest_calls`. `test_timeseries_against_redis.py` compares the single node with Redis's module."""
    random = Random(route.__name__)
    groups = [lines(*[f"TS.CREATE {key} LABELS a 1" for key in ("ts1", "ts2", "ts3", "w1", "w2")])]
    groups.append(lines("TS.CREATERULE ts1 ts2 AGGREGATION sum 10", "TS.CREATERULE w1 w2 AGGREGATION twa 7"))
    groups += [[draw(timeseries_commands.command, random) for _ in range(8)] for _ in range(tries(12))]
    return groups, observe_fleet(*cluster("1 shard, leader"), route, groups)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", DIRECT_ROUTES + SCRIPT_ROUTES)
@pytest.mark.parametrize("layout", [*LAYOUTS][1:])
def test_the_calls_of_time_series_mean_the_same_at_every_node(layout: str, route: Route) -> None:
    groups, expected = _time_series_calls(route)
    for calls, ours, single in zip(groups, observe_fleet(*cluster(layout), route, groups), expected, strict=True):
        assert (ours.events, ours.counts, ours.lookups) == (single.events, single.counts, single.lookups), calls
        for call, *replies in zip(calls, ours.replies, single.replies, strict=True):
            assert_alike(repr(call), call, *replies, {b"ts.info": timeseries_commands.without_sizes})


@pytest.mark.slow
def test_a_successful_call_looks_up_the_same_keys_as_in_redis(redis8: RedisServer) -> None:
    groups = [[call] for seed in ("", "alone") for calls in workload(redis8.port, seed)[0] for call in calls]
    observed = observe_fleet(*cluster("1 shard, leader"), alone, groups), observe_redis(redis8.port, alone, groups)
    report = []
    for [call], ours, theirs in zip(groups, *observed, strict=True):
        is_conditional_set = call[0].lower() == b"set" and CONDITIONS & {*map(bytes.lower, call)}
        if not (isinstance(theirs.replies[0], ReplyError) or is_conditional_set):  # see docs/reference/compatibility.md
            found = _differences(str(call), ours.lookups, theirs.lookups)
            report += [each for each in found if "keymiss" not in each or call[0].lower() not in FEWER_KEYMISSES]
    if report:
        pytest.fail("\n".join(report), pytrace=False)

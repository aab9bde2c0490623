"""The data commands that changed between Redis 7.0 and 8.8 match the reported version, on one shard and on eight."""

from __future__ import annotations

import shlex
from contextlib import closing

import pytest

from oracle.comparing import TypedConnection, agree, connect, unordered_deeply
from support.real_cluster import eventually

MAX = 2**63 - 1
GROUPS = "XGROUP CREATE a g 0 MKSTREAM; XGROUP CREATE b g 0 MKSTREAM"
READ = "XREADGROUP GROUP g c BLOCK 0 STREAMS a b > >"
CURSORS = "''", "' '", "' 0'", "+0", "-0", "-1", "-01"
CALLS = {
    "bit ranges": "BITCOUNT a x 1 y; BITCOUNT a 0 1 y; BITPOS a 0 1 x y; BITPOS a 0 x; SET a 1; BITCOUNT a -1 -2 y",
    "timeouts": f"BLPOP a 1e400; BLPOP a b inf; BZMPOP 1e18 2 a b MIN; BLMOVE a b LEFT LEFT inf; BLPOP a -inf;"
    f"RPUSH b 1; BLPOP a b {MAX // 1000 - 9}; XADD a 1 f v; XREAD BLOCK {MAX} STREAMS a 0",
    "LREM": f"RPUSH a 1 2; LREM a {-MAX - 1} 1; LREM a {-MAX} 2",
    "SORT": "RPUSH a '' 1; SORT a; SORT a STORE b; RPUSH c ' 1'; SORT c STORE d; RPUSH e 1; SET w1 ''; SORT e BY w*",
    "cursors": ";".join(f"{scan} {at}" for scan in ("SCAN", "SSCAN a", "HSCAN a", "ZSCAN a") for at in CURSORS),
    "NOVALUES": "SADD a 1; ZADD b 1 m; SSCAN a 0 NOVALUES; ZSCAN b 0 NOVALUES; SCAN 0 NOVALUES",
    "stream errors": f"{GROUPS}; XREAD STREAMS a b 0; XREAD STREAMS a b c 0 0; {READ} >; {READ[:-1]}+",
    "strings": f"INCR a; OBJECT REFCOUNT a; MSET a {'v' * 40} bb {'v' * 40}; OBJECT ENCODING a; OBJECT ENCODING bb",
    "lists": f"RPUSH a {'v' * 8170}; OBJECT ENCODING a; RPUSH a {'v' * 20}; OBJECT ENCODING a; LPOP a;"
    "OBJECT ENCODING a",
    "sets": f"SADD a {'v' * 64} {' '.join(map(str, range(127)))}; OBJECT ENCODING a; SADD a w; OBJECT ENCODING a;"
    f"SADD b {'v' * 65}; OBJECT ENCODING b",
}
WAKES = {
    "deleted stream": (GROUPS, READ, "DEL b"),
    "replaced stream": (GROUPS, READ, "SET b 1"),
    "destroyed group": (GROUPS, READ, "XGROUP DESTROY a g"),
    "many entries": (GROUPS, READ, ";".join(["XADD a 1-* f v"] * 1001)),
    "wrong type": ("PING", "BLPOP a b 0", "SET a 1; RPUSH b 1"),
    "two lists": ("PING", "BLPOP {t}a {t}b 0", "RPUSH {t}b 1; RPUSH {t}a 2"),
    "two streams": ("PING", "XREAD BLOCK 0 STREAMS {t}a {t}b 0 0", "XADD {t}b 1 f v; XADD {t}a 1 f v"),
}


def commands(text):
    return [tuple(map(str.encode, shlex.split(line))) for line in text.split(";")]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("case", CALLS)
def test_replies_and_effects_match(each_server, oracle, case):
    calls = commands(CALLS[case])
    for route in calls, [(b"MULTI",), *calls, (b"EXEC",)]:
        agree(each_server.port, oracle.port, 2, route, {})


@pytest.mark.slow(quick_cases=1)
def test_a_script_has_the_same_effects(each_server, oracle):
    script = b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0"
    for case in "LREM", "SORT":
        agree(each_server.port, oracle.port, 2, [script + call for call in commands(CALLS[case])], {})


def test_a_small_set_is_scanned_in_one_call(server, redis8):
    agree(server.port, redis8.port, 2, commands("SADD a w x y z; SSCAN a 0 COUNT 1"), {b"sscan": unordered_deeply})


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("case", WAKES)
def test_a_blocked_command_gets_the_same_reply(each_server, oracle, case):
    before, (blocking,), after = map(commands, WAKES[case])

    def reply(port):
        with closing(connect(port, 2)) as client, closing(TypedConnection(port)) as waiter:
            client.pipeline(before)
            waiter.send(blocking)
            eventually(lambda: b"\nblocked_clients:1" in client("INFO", "clients"))
            client.pipeline([(b"MULTI",), *after, (b"EXEC",)])
            return waiter.read()

    assert reply(each_server.port) == reply(oracle.port)

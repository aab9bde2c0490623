"""Replies that changed after Redis 7.0 match Redis 8.8 by default, and Redis 7.0 with `redis-version 7.0.15`."""

from __future__ import annotations

import struct
from contextlib import closing
from decimal import Decimal
from math import isfinite
from pathlib import Path
from random import Random

import pytest

from oracle.commands import Command
from oracle.comparing import agree, connect
from redraft.resp.doubles import format_double
from support.processes import RedisServer, Server
from support.real_cluster import RealCluster, eventually

SCORES = """0 7 19.99 -0.1 1e17 4611686018427387904 4611686018427388928 -5e18 1.234567890123e19 1.2345678901e19 0.0001
    0.000012 0.0000123 0.0001234 0.00123456789 1e-7 1234.5678912 12345.6789123 1700000000.123456 5e-324 inf -inf"""
DOUBLES = [
    "ZADD z " + " ".join(f"{score} m{score}" for score in SCORES.split()), "ZRANGE z 0 -1 WITHSCORES",
    "ZSCAN z 0 MATCH m[01]*",  # between 2^62 and 2^63, Redis 7.0 uses an exponent and redraft does not
    "ZSCORE z m19.99", "ZMSCORE z m-0.1 none", "ZINCRBY y 0.1 a", "ZADD y INCR 1.1 b", "ZUNION 2 y z WITHSCORES",
    "ZDIFF 2 y z WITHSCORES", "ZPOPMIN z 3", "ZMPOP 2 none y MIN", "ZRANDMEMBER y 1 WITHSCORES", "BZPOPMIN none y 0",
    "ZADD large 19.99 " + "x" * 65, "ZSCAN large 0", "GEOADD g 13.361389 38.115556 a 0 0 b", "GEOPOS g a b",
    "GEORADIUS g 0 0 1 km WITHCOORD WITHDIST", "GEOSEARCH g FROMMEMBER a BYRADIUS 1 km WITHCOORD",
]  # fmt: skip
POPS = [
    "BLPOP l 0", "BRPOP none l 0", "BRPOPLPUSH l m 0", "BLMOVE l m LEFT LEFT 0", "BZPOPMIN z 0", "BZPOPMAX none z 0",
    "BLPOP l -1", "BZPOPMIN m 0",
]  # fmt: skip
CALL = b"return redis.pcall(unpack(ARGV))"


@pytest.fixture
def ports(each_server: Server, oracle: RedisServer) -> tuple[int, int]:
    return each_server.port, oracle.port


def on_each_route(ports: tuple[int, int], commands: list[Command]) -> None:
    for protocol in 2, 3:
        for calls in commands, [(b"MULTI",), *commands, (b"EXEC",)]:
            agree(*ports, protocol, calls, {}, encodings=False)


def split(lines: list[str], script: bytes = b"") -> list[Command]:
    prefix = (b"EVAL", script, b"0") if script else ()
    return [(*prefix, *line.encode().split()) for line in lines]


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("script", [b"", CALL, b"redis.setresp(3) " + CALL])
def test_doubles_in_replies_match(ports: tuple[int, int], script: bytes) -> None:
    on_each_route(ports, split(DOUBLES, script))


def test_doubles_from_lua_match(ports: tuple[int, int]) -> None:
    script = b"local n = tonumber(ARGV[1]) return {redis.call('ECHO', n), {double = n}}"
    on_each_route(ports, split([*SCORES.split(), "-0", "-7", "nan"], script))


@pytest.mark.slow(quick_cases=1)
def test_blocking_pops_in_scripts_match(ports: tuple[int, int]) -> None:
    on_each_route(ports, split(["RPUSH l a b c d", "ZADD z 1 x 2 y", *POPS, *POPS, "RPUSH l kept"], CALL))
    agree(*ports, 2, split([f"COMMAND INFO {line.split()[0]}" for line in POPS]), {})


def test_command_introspection_matches(ports: tuple[int, int]) -> None:
    calls = "PING", "GET", "nosuch", "OBJECT", "SINTERSTORE a b"
    lines = [f"COMMAND {question} {call}" for question in ("GETKEYS", "GETKEYSANDFLAGS") for call in calls]
    agree(*ports, 2, split([*lines, "COMMAND INFO command|getkeys scan msetnx sinterstore acl|save"]), {})


def test_the_errors_of_waits_match(each_server: Server, redis8: RedisServer) -> None:
    lines = ["WAITAOF 2 0 0", "WAITAOF -1 0 0", "WAITAOF x 0 0", f"WAITAOF 0 0 {2**63 - 1}", f"WAIT 0 {2**63 - 1}"]
    on_each_route((each_server.port, redis8.port), split(lines))


@pytest.mark.slow
def test_every_node_of_a_cluster_matches(tmp_path: Path, redis8: RedisServer) -> None:
    cluster = RealCluster(tmp_path)
    try:
        cluster.start_empty()
        eventually(lambda: all(cluster.info(node, "server")["redis_version"] != "7.0.15" for node in cluster.ports))
        for port in cluster.ports.values():
            on_each_route((port, redis8.port), split(DOUBLES) + split(["RPUSH l a b c d e", *POPS], CALL))
    finally:
        cluster.stop()


def test_doubles_differ_only_where_redis_misses_the_shortest_digits(redis8: RedisServer) -> None:
    random = Random(0)
    numbers = [*filter(isfinite, struct.unpack("2000d", random.randbytes(16_000)))]
    numbers += [float(f"{random.randrange(10**size)}e{scale}") for size in range(1, 18) for scale in range(-25, 25)]
    with closing(connect(redis8.port, 2)) as client:
        texts = client.pipeline(split([f"ZINCRBY z{at} {number!r} m" for at, number in enumerate(numbers)]))
    different = [(number, text) for number, text in zip(numbers, texts, strict=True) if format_double(number) != text]
    assert len(different) < len(numbers) / 100
    for number, text in different:
        assert Decimal(format_double(number).decode()) == Decimal(repr(number)) != Decimal(text.decode())


def test_a_pipelined_publish_precedes_its_own_message(each_server: Server, redis8: RedisServer) -> None:
    received = []
    for port in each_server.port, redis8.port:
        with closing(connect(port, 3)) as client:
            lines = ["SUBSCRIBE x", "PUBLISH x 1", "PUBLISH x 2", "SET a 1", "SET b 1", "PUBLISH x 3", "GET a"]
            received.append(client.pipeline(split(lines)) + [client.read() for _ in range(3)])
    assert received[0] == received[1]

"""Server statistics have the same sections, fields and order as in a real redis-server."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest

from oracle.comparing import Typed, TypedConnection
from support.processes import RedisServer, ReplyError, Server


@pytest.fixture(scope="module")
def logging_redis(tmp_path_factory: pytest.TempPathFactory, redis_server: RedisServer) -> Iterator[RedisServer]:
    """A redis-server with AOF enabled, to match redraft's log."""
    real = RedisServer(tmp_path_factory.mktemp("logging"), "--appendonly", "yes")
    yield real
    real.stop()


def info(connection: TypedConnection, *sections: str) -> dict[str, dict[str, str]]:
    """INFO by section and field."""
    found: dict[str, dict[str, str]] = {}
    for line in connection("INFO", *sections).decode().split("\r\n"):
        if line.startswith("# "):
            fields = found[line[2:]] = {}
        elif line:
            name, _, value = line.partition(":")
            fields[name] = value
    return found


def work(connection: TypedConnection) -> None:
    """Reset the server and run a mixed workload."""
    assert connection("FLUSHALL") == connection("CONFIG", "RESETSTAT") == ("+", b"OK")
    for line in READS.strip().splitlines():
        connection(*line.split())


READS = """
SET text 1
HSET hash field 1
RPUSH list a
SET gone 1 PX 100000
GET text
GET none
GET hash
HGET hash field
HGET hash none
HGET none field
LRANGE list 5 6
LRANGE none 0 -1
MGET text none hash
EXISTS text none text
TTL text
TTL none
TYPE none
STRLEN none
OBJECT ENCODING text
KEYS *
DBSIZE
INCR text
SUNION none nothing
GETRANGE text 5 6
"""


def test_info_fields_and_their_order_match_redis(server: Server, logging_redis: RedisServer) -> None:
    connections = [TypedConnection(server.port), TypedConnection(logging_redis.port)]
    for connection in connections:
        work(connection)
    mine, real = (info(connection, "everything") for connection in connections)
    assert list(mine)[: len(real)] == list(real)
    for section in set(real) - {"Commandstats", "Errorstats", "Latencystats"}:
        shared = [name for name in mine[section] if name in real[section]]
        assert shared == list(real[section]), section
        numbers = {name for name, value in real[section].items() if re.fullmatch(r"-?[0-9]+", value)}
        assert all(re.fullmatch(r"-?[0-9]+", mine[section][name]) for name in numbers), section


def test_reads_hit_and_miss_as_in_redis(server: Server, redis_server: RedisServer) -> None:
    counts = []
    for port in (server.port, redis_server.port):
        connection = TypedConnection(port)
        work(connection)
        stats = info(connection, "stats")["Stats"]
        counts.append((stats["keyspace_hits"], stats["keyspace_misses"]))
    assert counts[0] == counts[1]


@pytest.mark.parametrize(
    "sections", ["", "all", "default", "cpu server", "modules", "nosuch", "everything modules", "commandstats CLIENTS"]
)
def test_sections_are_chosen_as_in_redis(server: Server, redis_server: RedisServer, sections: str) -> None:
    mine, real = (list(info(TypedConnection(port), *sections.split())) for port in (server.port, redis_server.port))
    assert [
        name for name in mine if name not in ("Raft", "Search", "Shards", "Standby", "Storage", "Transactions")
    ] == real


def shape(reply: Typed) -> Typed:
    """Remove numeric values and histogram buckets from a reply."""
    if isinstance(reply, tuple) and isinstance(reply[1], list):
        names, values = reply[1][::2], reply[1][1::2]
        if names and isinstance(names[0], int):
            return reply[0], "steps" if values == sorted(values) else values
        return reply[0], [(name, shape(value)) for name, value in zip(names, values, strict=True)]
    return reply[0] if isinstance(reply, tuple) else type(reply)


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize(
    "line", ["MEMORY STATS", "LATENCY HISTOGRAM get hash nosuch", "LATENCY HISTOGRAM config set", "LATENCY GRAPH none"]
)
def test_statistics_have_the_same_structure_as_in_redis(
    server: Server, redis_server: RedisServer, protocol: int, line: str
) -> None:
    reported = []
    for port in (server.port, redis_server.port):
        connection = TypedConnection(port)
        work(connection)
        connection("HELLO", protocol)
        reply = connection(*line.split())
        reported.append(reply if isinstance(reply, ReplyError) else shape(reply))
    assert reported[0] == reported[1]


def test_latencystats_reports_the_configured_percentiles(server: Server, redis_server: RedisServer) -> None:
    for port in (server.port, redis_server.port):
        connection = TypedConnection(port)
        work(connection)
        connection("CONFIG", "SET", "latency-tracking-info-percentiles", "0 50 99.95 100")
        reported = info(connection, "latencystats")["Latencystats"]["latency_percentiles_usec_hget"]
        parts = dict(part.split("=") for part in reported.split(","))
        assert list(parts) == ["p0", "p50", "p99.95", "p100"]
        values = [float(value) for value in parts.values()]
        assert values == sorted(values)
        connection("CONFIG", "SET", "latency-tracking", "no")
        assert info(connection, "latencystats") == {"Latencystats": {}}
        connection("CONFIG", "SET", "latency-tracking", "yes", "latency-tracking-info-percentiles", "50 99 99.9")


LOOKED_FOR = """
GETSET text 1 | GETSET none 1 | GETDEL text | GETDEL none | GETEX text | GETEX none PERSIST | SET text 1 GET
SET none 1 GET | SET text 1 XX | SET none 1 NX | SETNX none 1 | APPEND text a | INCR none | LPOP none
HDEL none a | SPOP none | DEL none text | SINTERSTORE to set none | SDIFFSTORE to none set
ZUNIONSTORE to 2 sorted set | ZRANGESTORE to none 0 -1 | ZREM none a | PFCOUNT none | PFMERGE to none
BITOP AND to text none | BITFIELD text GET u8 0 | BITFIELD none GET u8 0 | SORT list | BITFIELD none SET u8 0 1
XACK stream group 1-1 | XACK none group 1-1 | COPY text to | COPY none to | RENAME text to | HMGET none a
HMGET hash none | SMISMEMBER none 1 | ZMSCORE none 1 | BITPOS none 1 | SSCAN none 0 | HSCAN none 0
ZSCAN none 0 | GEOPOS none a | GEOHASH none a | GEOHASH sorted none | XINFO STREAM none | XPENDING none group
HGETALL text | TTL none | EVAL_RO return{redis.call('MGET','text','none')} 0
EVAL return{redis.call('GET','text'),redis.call('HMGET','none','a')} 0
EVAL return{redis.call('GETDEL','text')} 0
BITFIELD_RO none GET u8 0 | BITFIELD_RO text GET u8 0 | XREAD STREAMS stream none 0 0
SORT list BY weight* GET weight* GET # | SORT_RO list BY weight* | SORT list GET weight* STORE to
"""
SOME_KEYS = "SET text 5 | RPUSH list 1 2 | HSET hash a 1 | SADD set 1 2 | ZADD sorted 1 a | XADD stream 1-1 a b"


@pytest.mark.slow(quick_cases=10)
@pytest.mark.parametrize("line", [line.strip() for line in LOOKED_FOR.replace("\n", "|").split("|") if line.strip()])
def test_keys_are_hit_and_missed_by_the_same_commands(server: Server, redis_server: RedisServer, line: str) -> None:
    counts = []
    for port in (server.port, redis_server.port):
        connection = TypedConnection(port)
        for command in ("FLUSHALL", *SOME_KEYS.split(" | "), "SET weight1 1", "CONFIG RESETSTAT", line):
            connection(*command.split())
        stats = info(connection, "stats")["Stats"]
        counts.append((stats["keyspace_hits"], stats["keyspace_misses"]))
    assert counts[0] == counts[1]


def test_config_get_covers_every_redis_option(server: Server, redis_server: RedisServer) -> None:
    mine, real = (set(TypedConnection(port)("CONFIG", "GET", "*")[1][::2]) for port in (server.port, redis_server.port))
    left_out = {b"tls-replication", b"tls-ciphersuites"}  # see `redraft.config.options`
    assert real - mine == left_out

"""Real Redis and Valkey servers, and `redraft import`, follow redraft."""

from __future__ import annotations

import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from redraft import testing
from redraft.testing import wait_until
from redraft.testing.ports import free_port
from support.processes import Connection, RedisServer, ReplyError, run_redraft
from support.releases import server_program

pytestmark = pytest.mark.slow

MANUAL = Path(__file__).parents[2] / "docs" / "reference" / "migrating.md"
SECONDS = 40
WRITES = """SET @s v EX 1000 | INCRBYFLOAT @f 0.1 | SETBIT @b 99 1 | RPUSH @l a b c | LMOVE @l @m LEFT RIGHT
    | SADD @t a b c d e | SPOP @t 2 | SUNIONSTORE @u @t | ZADD @z 1 a 2 b | ZPOPMIN @z | HSET @h a 1 b 2 | EXPIRE @h 900
    | XADD @x * a 1 | XADD @x * a 2 | XGROUP CREATE @x g 0 | XREADGROUP GROUP g c COUNT 1 STREAMS @x > | COPY @x @y
    | PFADD @p a b | GEOADD @g 13 52 a | RENAME @s @r | SET @gone v PX 1 | SET @moved v | MOVE @moved 3"""
LARGE_RESULTS = "COPY @many {@many}c DB 3 | ZUNIONSTORE {@many}z 1 @many | SORT @many ALPHA STORE {@many}l"
FIELD_TTLS = " | HEXPIRE @h 500 FIELDS 1 a | HSETEX @e EX 500 FIELDS 2 a 1 b 2 | COPY @e @c | COPY @e @d"
READS = {
    b"string": ["GET @"],
    b"list": ["LRANGE @ 0 -1"],
    b"set": ["SORT_RO @ ALPHA"],
    b"zset": ["ZRANGE @ 0 -1 WITHSCORES"],
    b"hash": ["HMGET @ a b", "HPEXPIRETIME @ FIELDS 2 a b"],
    b"stream": ["XRANGE @ - +", "XPENDING @ g"],
}


@pytest.fixture
def redis(tmp_path):
    servers = []

    def start(release, *options):
        options = "--logfile", str(tmp_path / "redis.log"), "--propagation-error-behavior", "panic", *map(str, options)
        servers.append(RedisServer(tmp_path / "redis", *options, program=server_program(release)))
        return servers[-1]

    yield start
    for each in servers:
        each.stop()


def write(source, prefix, lines):
    replies = [source(*each.split()) for each in lines.replace("@", prefix).split("|")]
    replies.append(source("RPUSH", prefix + "large", *[b"%0100d" % each for each in range(12_000)]))
    replies.append(source("SADD", prefix + "many", *[b"%01000d" % each for each in range(1200)]))
    replies += [source(*each.split()) for each in LARGE_RESULTS.replace("@", prefix).split("|")]
    replies.append(
        source("FUNCTION", "LOAD", f"#!lua name={prefix}\nredis.register_function('{prefix}', function() end)")
    )
    assert not [each for each in replies if isinstance(each, ReplyError)]


def contents(server):
    found = {"functions": sorted(each[1] for each in server("FUNCTION", "LIST"))}
    for database in (3, 0):
        server("SELECT", database)
        for key in server("KEYS", "*"):
            reads = [each.replace("@", key.decode()) for each in (*READS[server("TYPE", key)], "PEXPIRETIME @")]
            replies = [server(*each.split()) for each in reads]
            found[database, key] = [[-1, -1] if "unknown command" in str(each) else each for each in replies]
    return found


def drain(source):
    assert isinstance(source("REDRAFT", "STANDBY", "DRAIN", SECONDS * 1000), list)


@pytest.mark.parametrize("release", ["redis7", "redis8", "valkey9"])
def test_all_types_follow_across_a_broken_link_a_split_and_a_stopped_replica(start, redis, release):
    server, lines = start("--initial-shards", "3"), WRITES + ("" if release == "redis7" else FIELD_TTLS)
    write(source := Connection(server.port), "copied", lines)
    replica = redis(release, "--replicaof", "127.0.0.1", server.port)
    drain(source)
    write(source, "streamed", lines)
    assert source("CLIENT", "KILL", "TYPE", "replica") == 1
    assert not isinstance(source("REDRAFT", "SPLIT", 1), ReplyError)
    write(source, "resumed", lines)
    drain(source)
    replica.process.send_signal(signal.SIGSTOP)
    for number in range(200):
        source("SET", "filler", b"%0100000d" % number)
        assert int(re.search(rb"omem=(\d+)", source("CLIENT", "LIST", "TYPE", "replica"))[1]) <= 256 << 10
    source("CLIENT", "KILL", "TYPE", "replica")  # inside a batch
    replica.process.send_signal(signal.SIGCONT)
    drain(source)
    assert contents(Connection(replica.port)) == contents(source)
    assert b"sync_full:1\r\nsync_partial_ok:2\r\n" in source("INFO", "stats")


def test_redis_8_8_gets_streams_with_its_own_back_lengths(start, redis):
    server = start("--initial-shards", "3", "--repl-format", "redis-8.8")
    source = Connection(server.port)
    source("XADD", "a", 1, "f", b"x" * (2**14 - 6), "g", 1)
    replica = redis("redis8", "--replicaof", "127.0.0.1", server.port)
    drain(source)
    assert source("COPY", "a", "b") == 1  # to another shard, so that it is sent as a payload
    drain(source)
    for key in "ab":
        assert Connection(replica.port)("XRANGE", key, "-", "+") == source("XRANGE", key, "-", "+")


def test_a_replica_that_lacks_a_type_logs_why_and_keeps_its_data(server, redis, tmp_path):
    source, replica = Connection(server.port), redis("redis7", "--replicaof", "127.0.0.1", server.port)
    source("HSET", "h", "f", "v")
    drain(source)
    source("HEXPIRE", "h", 100, "FIELDS", 1, "f")
    wait_until(lambda: "hash fields with TTLs" in (tmp_path / "redis.log").read_text(), seconds=SECONDS)
    assert Connection(replica.port)("HGET", "h", "f") == b"v"


def test_a_replica_with_too_few_databases_fails_at_once(server, redis, tmp_path):
    replica = redis("redis8", "--databases", 2)
    Connection(replica.port)("REPLICAOF", "127.0.0.1", server.port)
    assert replica.process.wait(SECONDS) == 1
    assert "more than 2 databases" in (tmp_path / "redis.log").read_text()


def test_a_replica_continues_at_any_process_of_a_shared_port(start, redis):
    start("--processes", "2", "--port", str(port := free_port(3)), ready=False).wait_printed("ready; try")
    source = Connection(port)
    replica = redis("valkey9", "--replicaof", "127.0.0.1", port)
    for number in range(4):
        source("SET", number, "v")
        drain(source)
        assert b"psync_replicas:1" in Connection(port)("INFO", "replication")
        assert source("CLIENT", "KILL", "TYPE", "replica") == 1
    assert (Connection(replica.port)("DBSIZE"), b"sync_full:1\r" in source("INFO", "stats")) == (4, True)


def test_an_import_follows_redraft(start, tmp_path):
    ports = start("--initial-shards", "3").port, start(directory=tmp_path / "target").port
    source, target = map(Connection, ports)
    write(source, "copied", WRITES + FIELD_TTLS)
    words = "import", f"redis://127.0.0.1:{ports[0]}", "-a", f"127.0.0.1:{ports[1]}"
    assert run_redraft(*words, "--cut-over", "5").wait(SECONDS) == 4
    importer = run_redraft(*words)
    try:
        wait_until(lambda: 0 < target("TTL", "copiedr") <= 1000, seconds=SECONDS)
        source("CLIENT", "KILL", "TYPE", "replica")
        wait_until(lambda: source("CLIENT", "LIST", "TYPE", "replica"), seconds=SECONDS)
        write(source, "streamed", WRITES + FIELD_TTLS)
    finally:
        importer.send_signal(signal.SIGINT)
    assert importer.wait(SECONDS) == 0, importer.stdout.read()
    assert contents(target) == contents(source)


def transfer_until_fenced(port, name):
    client, count = Connection(port), 0
    calls = [each.encode().split() for each in ("MULTI", "DECR bank", f"INCR {name}", "EXEC")]
    while "READONLY" not in str(replies := client.pipeline(calls)):
        count += isinstance(replies[-1], list)
    return count


def test_the_manuals_cut_over_loses_no_write_under_load_and_after_the_loss_of_a_leader(redis, tmp_path):
    steps = re.findall(r"^redis-cli -h (NODE|REDIS) ([^#\n]*)", MANUAL.read_text(), re.MULTILINE)
    names, server = ["a", "b", "c"], redis("redis8")
    with ThreadPoolExecutor() as pool, testing.cluster(gateway=True, initial_shards=4) as cluster:
        leader, port = cluster.leader(), cluster.gateway.port
        hosts = {"NODE": (source := Connection(port)), "REDIS": (replica := Connection(server.port))}

        def run(steps):
            for host, line in steps:
                reply = hosts[host](*line.replace("NODE 6379", f"127.0.0.1 {leader.port}").replace("'", "").split())
                assert reply in (b"OK", [b"127.0.0.1:%d" % server.port]), line

        def has_transfers(count):
            balances = [int(each or 0) for each in replica("MGET", "bank", *names)]
            assert sum(balances) == 0
            return -balances[0] > count

        writers = [pool.submit(transfer_until_fenced, port, each) for each in names]
        run(steps[:-3])
        wait_until(lambda: has_transfers(50), seconds=SECONDS)
        leader.kill()
        replica("REPLICAOF", "127.0.0.1", port)
        so_far = -int(source("GET", "bank"))
        wait_until(lambda: has_transfers(so_far + 50), seconds=SECONDS)
        hosts["NODE"] = Connection(cluster.leader().port)
        run(steps[-3:])
        assert replica("MGET", "bank", *names) == source("MGET", "bank", *names)
        assert all(int(replica("GET", name)) >= each.result() for name, each in zip(names, writers, strict=True))
        assert replica("SET", "k", "v") == b"OK"
    assert (tmp_path / "redis.log").read_text().count("Full resync from") == 1

"""Compare expensive commands on large collections with Redis.

Both servers hold the same collections of 200,000 members. One client repeats each command for --seconds; one that
consumes its value runs once, on a fresh copy. Reports server CPU time per command, which barely depends on machine
load, and the maximum PING latency of another client, which does. The ten highest ratios come last. To isolate the
command's cost, redraft runs with `appendfsync no` and is flushed before each case, and Redis runs without persistence.
Redis 8 is used if `tools/install-servers` has installed it.

    tools/bench heavy
    tools/bench heavy --members 1000000 --most 30
    tools/bench heavy --only sort,geo --seconds 2 --json heavy.json
"""

from __future__ import annotations

import multiprocessing
import random
import signal
import sys
import time
from multiprocessing.connection import Connection as Pipe
from pathlib import Path
from typing import Any, NamedTuple

from benchmarks.common import (
    add_json_option,
    cpu_seconds,
    exit_on_signals,
    make_parser,
    temporary_directory,
    write_json,
)
from support.processes import Connection, RedisServer, ReplyError, Server
from support.releases import find_server

PROBE_PAUSE_SECONDS = 0.0005
IDLE_SECONDS, IDLE_SHARE = 0.1, 0.05
WORST_CASES = 10
TIMEOUT_SECONDS = 600
REDRAFT, REDIS = "redraft", "redis"
MADE = b"made"


class Case(NamedTuple):
    """A named command to benchmark."""

    name: str
    words: list[bytes]
    copied: bytes = b""
    """The key whose copy the command consumes."""


def data(members: int) -> list[list[bytes]]:
    """Return the commands that create the data set."""
    rng = random.Random(1)
    numbers = [b"member:%d" % number for number in range(members)]
    commands: list[list[bytes]] = []

    def add(*head: bytes, items: list[bytes], step: int = 1) -> None:
        for first in range(0, len(items), 1000 * step):
            commands.append([*head, *items[first : first + 1000 * step]])

    add(b"SADD", b"s1", items=numbers)
    add(b"SADD", b"s2", items=numbers[::2] + [b"other:%d" % number for number in range(members // 2)])
    add(b"SADD", b"ints", items=[b"%d" % number for number in range(members)])
    add(b"RPUSH", b"l", items=[b"%d" % rng.randrange(members) for _ in range(members)])
    add(b"HSET", b"h", items=[word for each in numbers for word in (each, b"value")], step=2)
    add(b"HSET", b"ttls", items=[word for each in numbers for word in (each, b"value")], step=2)
    for first in range(0, members, 1000):
        some = numbers[first : first + 1000]
        commands.append([b"HEXPIRE", b"ttls", b"%d" % (90_000 + first), b"FIELDS", b"%d" % len(some), *some])
    scores = [b"%.3f" % (rng.random() * members) for _ in numbers]
    add(b"ZADD", b"z1", items=[word for pair in zip(scores, numbers, strict=True) for word in pair], step=2)
    scores = [b"%d" % rng.randrange(members) for _ in numbers]
    add(b"ZADD", b"z2", items=[word for pair in zip(scores, numbers, strict=True) for word in pair], step=2)
    add(b"ZADD", b"lex", items=[word for each in numbers for word in (b"0", each)], step=2)
    coordinates = [(b"%.5f" % rng.uniform(-10, 30), b"%.5f" % rng.uniform(35, 60)) for _ in numbers]
    add(b"GEOADD", b"geo", items=[w for p, n in zip(coordinates, numbers, strict=True) for w in (*p, n)], step=3)
    for first in range(0, members, 1000):
        commands.append([b"MSET", *(w for n in range(first, first + 1000) for w in (b"key:%d" % n, b"%d" % (n % 977)))])
    for each in range(members):
        commands.append([b"XADD", b"x", b"%d-1" % (each + 1), b"field", b"value"])
    commands.append([b"XGROUP", b"CREATE", b"x", b"unread", b"0"])
    commands.append([b"XGROUP", b"CREATE", b"x", b"g", b"0"])
    for _ in range(0, members, 1000):
        commands.append([b"XREADGROUP", b"GROUP", b"g", b"c", b"COUNT", b"1000", b"STREAMS", b"x", b">"])
    for name in (b"bits1", b"bits2"):
        commands.append([b"SET", name, rng.randbytes(4 << 20)])
    for name in (b"hll1", b"hll2", b"hll3"):
        add(b"PFADD", name, items=numbers[: members // 2])
    for name in (b"text1", b"text2"):
        commands.append([b"SET", name, bytes(rng.choices(b"abcdefgh", k=3000))])
    return commands


def key_of(words: list[bytes]) -> bytes:
    """The key that a command of `data` writes."""
    return words[{b"XGROUP": 2, b"XREADGROUP": -2}.get(words[0], 1)]


def cases(members: int) -> list[Case]:
    """Return the commands to benchmark."""
    half = b"%d" % (members // 2)
    some = [b"member:%d" % number for number in random.Random(2).sample(range(members), min(members, 1000))]
    listed = """
        geo-count GEORADIUS geo 10 45 200 km COUNT 10
        geo-any GEOSEARCH geo FROMLONLAT 10 45 BYRADIUS 200 km COUNT 10 ANY
        geo-all GEOSEARCH geo FROMLONLAT 10 45 BYRADIUS 500 km ASC WITHDIST
        geo-box GEOSEARCH geo FROMLONLAT 10 45 BYBOX 800 800 km
        geo-store GEOSEARCHSTORE d geo FROMLONLAT 10 45 BYRADIUS 500 km
        zunionstore ZUNIONSTORE d 2 z1 z2
        zinterstore ZINTERSTORE d 2 z1 z2
        zdiff ZDIFF 2 z1 s2
        zintercard ZINTERCARD 2 z1 z2
        zrange-all ZRANGE z1 0 -1
        zrange-scores ZRANGE z1 0 -1 WITHSCORES
        zrangebyscore ZRANGEBYSCORE z1 (1000 +inf LIMIT HALF 100
        zrangebylex ZRANGEBYLEX lex [member:1 [member:2
        zcount ZCOUNT z1 1000 HALF
        zrank ZRANK z1 member:777
        zrangestore ZRANGESTORE d z1 0 -1
        zrandmember ZRANDMEMBER z1 1000
        sinter SINTER s1 s2
        sintercard SINTERCARD 2 s1 s2
        sinterstore SINTERSTORE d s1 s2
        sunion SUNION s1 s2
        sunionstore SUNIONSTORE d s1 s2
        sdiff SDIFF s1 s2
        smembers SMEMBERS s1
        smembers-ints SMEMBERS ints
        srandmember SRANDMEMBER s1 1000
        smismember SMISMEMBER s1 member:1 nobody member:3
        sort SORT l
        sort-limit SORT l LIMIT 0 10
        sort-alpha SORT l ALPHA
        sort-by SORT l BY key:* GET # GET key:* LIMIT 0 1000
        sort-store SORT l STORE d
        lrange-all LRANGE l 0 -1
        lindex LINDEX l HALF
        lpos LPOS l nobody
        linsert LINSERT l BEFORE nobody x
        hgetall HGETALL h
        hkeys HKEYS h
        hrandfield HRANDFIELD h 1000 WITHVALUES
        xrange-all XRANGE x - +
        xrange-part XRANGE x HALF + COUNT 100
        keys-all KEYS *
        keys-prefix KEYS key:1*
        keys-infix KEYS *777*
        scan-1000 SCAN 0 COUNT 1000
        lcs LCS text1 text2
        lcs-len LCS text1 text2 LEN
        bitop-and BITOP AND d bits1 bits2
        bitop-not BITOP NOT d bits1
        bitcount BITCOUNT bits1
        bitcount-bits BITCOUNT bits1 3 30000000 BIT
        bitpos BITPOS bits1 0 3 -1
        pfcount PFCOUNT hll1 hll2 hll3
        pfmerge PFMERGE d hll1 hll2 hll3
        dump-zset DUMP z1
        copy COPY z1 d REPLACE
        getrange GETRANGE bits1 0 -1
        hget HGET h member:777
        hmget HMGET h SOME
        httl HTTL ttls FIELDS 1000 SOME
        hvals HVALS h
        hscan HSCAN h 0 COUNT 1000
        sscan SSCAN s1 0 COUNT 1000
        zscan ZSCAN z1 0 COUNT 1000
        zmscore ZMSCORE z1 SOME
        zunion ZUNION 2 z1 z2
        zinter ZINTER 2 z1 z2
        xpending XPENDING x g - + HALF
        xinfo XINFO STREAM x
        dump-hash DUMP h
        dump-list DUMP l
        dump-stream DUMP x
        hdel HDEL copy:h SOME
        hdel-ttls HDEL copy:ttls SOME
        hexpire HEXPIRE copy:ttls 80000 FIELDS 1000 SOME
        srem SREM copy:s1 SOME
        spop SPOP copy:s1 HALF
        zrem ZREM copy:z1 SOME
        zpopmin ZPOPMIN copy:z1 HALF
        zremrangebyscore ZREMRANGEBYSCORE copy:z1 -inf HALF
        zremrangebylex ZREMRANGEBYLEX copy:lex - [member:5
        lpop LPOP copy:l HALF
        lrem LREM copy:l 0 777
        ltrim LTRIM copy:l HALF -1
        xtrim XTRIM copy:x MAXLEN HALF
        xtrim-delref XTRIM copy:x MAXLEN HALF DELREF
        xreadgroup XREADGROUP GROUP unread c COUNT HALF STREAMS copy:x >
        xautoclaim XAUTOCLAIM copy:x g d 0 0 COUNT HALF JUSTID
        xgroup-delconsumer XGROUP DELCONSUMER copy:x g c
        del DEL copy:z1
    """
    numbers = [b"%d" % number for number in range(members)]
    found = []
    for line in listed.strip().splitlines():
        name, *words = line.split()
        copied = next((word.removeprefix("copy:") for word in words if word.startswith("copy:")), "")
        special = {"HALF": [half], "SOME": some, "d": [MADE], f"copy:{copied}": [MADE]}
        argv = [each for word in words for each in special.get(word, [word.encode()])]
        found.append(Case(name, argv, copied.encode()))
    found += [
        Case("sadd-many", [b"SADD", MADE, *numbers]),
        Case("zadd-many", [b"ZADD", MADE, *(word for each in numbers for word in (each, each))]),
        Case("hset-many", [b"HSET", MADE, *(word for each in numbers for word in (each, b"v"))]),
        Case("mset-many", [b"MSET", *(word for each in numbers for word in (b"key:" + each, b"7"))]),
        Case("mget-many", [b"MGET", *(b"key:" + each for each in numbers)]),
    ]
    return found


def probe(port: int, pipe: Pipe) -> None:
    """PING periodically until signalled on `pipe`, then send back the maximum latency in nanoseconds."""
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    client, longest = Connection(port, timeout=TIMEOUT_SECONDS), 0
    client(b"PING")
    pipe.send(0)
    while not longest or not pipe.poll(PROBE_PAUSE_SECONDS):  # at least one sample
        began = time.perf_counter_ns()
        client(b"PING")
        longest = max(longest, time.perf_counter_ns() - began)
    pipe.send(longest)


class Result(NamedTuple):
    """The result of one case on one server."""

    cpu_us: float
    """Server CPU time per command."""
    others_ms: float
    """Maximum PING latency of another client."""


def call(client: Connection, case: Case) -> None:
    """Run a case's command, which must succeed."""
    if isinstance(reply := client(*case.words), ReplyError):
        sys.exit(f"tools/bench heavy: {case.name} failed: {reply}")


def wait_idle(pid: int) -> None:
    """Wait until a server has finished its background work, such as compactions."""
    before = -1.0
    while (used := cpu_seconds(pid)) - before > IDLE_SHARE * IDLE_SECONDS:
        before = used
        time.sleep(IDLE_SECONDS)


def measure(case: Case, port: int, pid: int, seconds: float, *, flushes: bool) -> Result:
    """Repeat a command for `seconds` and return its cost."""
    client = Connection(port, timeout=TIMEOUT_SECONDS)
    client(b"DEL", MADE)
    if case.copied:
        client(b"COPY", case.copied, MADE)
    if flushes:
        client(b"SAVE")
    wait_idle(pid)
    here, there = multiprocessing.Pipe()
    other = multiprocessing.Process(target=probe, args=(port, there), daemon=True)
    other.start()
    here.recv()
    began, used, runs = time.monotonic(), cpu_seconds(pid), 0
    while not runs or (not case.copied and time.monotonic() - began < seconds):
        call(client, case)
        runs += 1
    used = cpu_seconds(pid) - used
    here.send(None)
    longest_ns = here.recv()
    other.join()
    client.close()
    return Result(used / runs * 1e6, longest_ns / 1e6)


def load(port: int, commands: list[list[bytes]]) -> None:
    """Load a data set into a server."""
    client = Connection(port, timeout=TIMEOUT_SECONDS)
    waiting = 0
    for words in commands:
        client.send(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
        waiting += 1
        if waiting == 100:
            for _ in range(waiting):
                client.read()
            waiting = 0
    for _ in range(waiting):
        client.read()
    client.close()


def worst_cases(found: dict[str, dict[str, Any]]) -> list[str]:
    """The names of the results with the highest ratios, in descending order."""
    return sorted(found, key=lambda name: -found[name]["ratio"])[:WORST_CASES]


def main(argv: list[str]) -> None:
    """Run the benchmark and print a table."""
    parser = make_parser("heavy", __doc__)
    add = parser.add_argument
    add("--members", type=int, default=200_000, help="members per collection (default %(default)s)")
    add("--seconds", type=float, default=0.5, help="how long each command is repeated (default %(default)s)")
    add("--only", default="", help="comma-separated name prefixes (default: all)")
    add("--most", type=float, default=0, help="fail if any CPU ratio to Redis exceeds this value")
    add_json_option(parser)
    options = parser.parse_args(argv)
    if (program := find_server("redis8") or find_server("redis7")) is None:
        sys.exit("redis-server is required for the comparison; install it (Debian: redis-server)")
    exit_on_signals()
    wanted = [case for case in cases(options.members) if case.name.startswith(tuple(options.only.split(",")))]
    named = {word for case in wanted for word in (case.copied, *case.words)}
    found: dict[str, dict[str, Any]] = {}
    above = []
    with temporary_directory() as directory:
        base = Path(directory)
        servers = {
            REDRAFT: Server(base / REDRAFT, "--appendfsync", "no").wait_ready(),
            REDIS: RedisServer(base / REDIS, program=program),
        }
        try:
            commands = [each for each in data(options.members) if each[0] == b"MSET" or key_of(each) in named]
            for server in servers.values():
                load(server.port, commands)
            del commands, named
            print(f"{'':20}{'Redis':>12}{'redraft':>12}{'':>9}   max PING ms (Redis, redraft)")
            for case in wanted:
                results = {
                    name: measure(case, server.port, server.process.pid, options.seconds, flushes=name == REDRAFT)
                    for name, server in servers.items()
                }
                ours, theirs = results[REDRAFT], results[REDIS]
                ratio = ours.cpu_us / theirs.cpu_us
                print(
                    f"{case.name:20}{theirs.cpu_us:10.0f} µs{ours.cpu_us:10.0f} µs{ratio:7.1f} ×"
                    f"{theirs.others_ms:10.1f} {ours.others_ms:10.1f}",
                    flush=True,
                )
                found[case.name] = {
                    "ratio": ratio, **{name: result._asdict() for name, result in results.items()}
                }  # fmt: skip
                if options.most and ratio > options.most:
                    above.append(case.name)
        finally:
            for server in servers.values():
                server.stop()
    print("\nHighest ratios:", ", ".join(f"{name} {found[name]['ratio']:.1f}" for name in worst_cases(found)))
    write_json(options.json, found)
    if above:
        sys.exit(f"above {options.most:g} ×: {', '.join(above)}")

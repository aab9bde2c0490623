"""The workloads of `tools/bench mixes`. A request is the commands that a client sends before it waits for replies."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial
from hashlib import sha1
from random import Random
from typing import NamedTuple

Command = tuple[str | int, ...]

VALUE = "0123456789" * 10
COLLECTIONS = 16
"""Number of leaderboards, streams, queues and sets; enough to spread over eight shards."""
KEYS_PER_USER = 5
"""Ratio of cached strings to sessions, counters, locks and collection members."""

KEY_PREFIXES = ("key", "session", "counter", "board", "events", "quota", "jobs", "queue", "online", "lock", "window")
RESTRICTED_RULES = ("resetkeys", *(f"~{each}:*" for each in KEY_PREFIXES), "+@all", "-@dangerous", "+info", "+save")
"""The ACL rules of an application that runs all workloads."""

LIMIT_SCRIPT = """
local used = redis.call('INCRBY', KEYS[1], ARGV[1])
local reset = redis.call('PTTL', KEYS[1])
if reset < 0 then
    reset = tonumber(ARGV[2])
    redis.call('PEXPIRE', KEYS[1], reset)
end
return {used, reset}
"""
SCHEDULE_SCRIPT = """
local job = cjson.decode(ARGV[1])
job.state = 'delayed'
redis.call('HSET', KEYS[2], 'payload', cjson.encode(job), 'due', job.due)
redis.call('ZADD', KEYS[1], job.due, job.id)
return redis.call('ZCARD', KEYS[1])
"""
UNLOCK_SCRIPT = """
if redis.call('GET', KEYS[1]) ~= ARGV[1] then return 0 end
return redis.call('DEL', KEYS[1])
"""
DIGESTS = {script: sha1(script.encode()).hexdigest() for script in (LIMIT_SCRIPT, SCHEDULE_SCRIPT, UNLOCK_SCRIPT)}


def string_key(number: int) -> str:
    """Return a key name in redis-benchmark's format, so that its GETs hit."""
    return f"key:{number:012d}"


def set_strings(numbers: range) -> Iterator[Command]:
    """Yield a SET for each key number."""
    return (("SET", string_key(number), VALUE) for number in numbers)


class Traffic:
    """A seeded generator of requests. Each method that returns a list of commands is one workload."""

    def __init__(self, keys: int) -> None:
        self._keys = keys
        self._users = max(1, keys // KEYS_PER_USER)
        self._random = Random(0)
        self._sequence = 0

    def initial_data(self) -> Iterator[Command]:
        """Yield the commands that load the scripts and the data that the workloads read."""
        yield from (("SCRIPT", "LOAD", script) for script in DIGESTS)
        yield from set_strings(range(self._keys))
        for user in range(self._users):
            yield "HSET", f"session:{user}", "user", user, "visited", 0, "path", "/"
        for number in range(COLLECTIONS):
            users = range(number, self._users + COLLECTIONS, COLLECTIONS)
            yield "ZADD", f"board:{number}", *(word for user in users for word in (user, f"user{user}"))
            yield "RPUSH", f"queue:{number}", *[VALUE] * 100

    def _key(self) -> str:
        return string_key(self._random.randrange(self._keys))

    def _user(self) -> int:
        return self._random.randrange(self._users)

    def _next_id(self) -> int:
        self._sequence += 1
        return self._sequence

    def cache(self, depth: int = 1, writes: float = 0.2) -> list[Command]:
        keys = [self._key() for _ in range(depth)]
        return [("SET", key, VALUE, "EX", 3600) if self._random.random() < writes else ("GET", key) for key in keys]

    def session(self) -> list[Command]:
        key = f"session:{self._user()}"
        return [("HGETALL", key), ("HSET", key, "visited", self._next_id(), "path", "/cart"), ("EXPIRE", key, 3600)]

    def transaction(self) -> list[Command]:
        key = f"counter:{self._user()}"
        return [("MULTI",), ("INCR", key), ("EXPIRE", key, 3600), ("EXEC",)]

    def leaderboard(self) -> list[Command]:
        user = self._user()
        key, member = f"board:{user % COLLECTIONS}", f"user{user}"
        return [
            ("ZINCRBY", key, self._random.randint(1, 500), member),
            ("ZREVRANK", key, member),
            ("ZREVRANGE", key, 0, 9, "WITHSCORES"),
        ]

    def stream(self) -> list[Command]:
        user = self._user()
        key = f"events:{user % COLLECTIONS}"
        return [
            ("XADD", key, "MAXLEN", "~", 1000, "*", "user", user, "payload", VALUE),
            ("XREVRANGE", key, "+", "-", "COUNT", 5),
        ]

    def mget(self) -> list[Command]:
        return [("MGET", *(self._key() for _ in range(20)))]

    def limiter(self) -> list[Command]:
        return [("EVALSHA", DIGESTS[LIMIT_SCRIPT], 1, f"quota:{self._user()}", 1, 3_600_000)]

    def job(self) -> list[Command]:
        user = self._user()
        queue = f"jobs:{{{user % COLLECTIONS}}}"
        job = {"id": user, "due": self._next_id(), "task": "resize", "input": {"widths": [64, 512], "url": VALUE * 2}}
        return [("EVALSHA", DIGESTS[SCHEDULE_SCRIPT], 2, queue, f"{queue}:{user}", json.dumps(job))]

    def queue(self) -> list[Command]:
        key = f"queue:{self._user() % COLLECTIONS}"
        return [("LPUSH", key, VALUE), ("RPOP", key), ("LLEN", key)]

    def membership(self) -> list[Command]:
        key = f"online:{self._user() % COLLECTIONS}"
        return [*((name, key, f"user{self._user()}") for name in ("SADD", "SISMEMBER", "SREM")), ("SCARD", key)]

    def lock(self) -> list[Command]:
        key, token = f"lock:{self._user()}", f"{self._random.getrandbits(128):x}"
        return [("SET", key, token, "NX", "PX", 30_000), ("EVALSHA", DIGESTS[UNLOCK_SCRIPT], 1, key, token)]

    def window(self) -> list[Command]:
        key, now = f"window:{self._user() % 200}", self._next_id()
        return [
            ("MULTI",),
            ("ZREMRANGEBYSCORE", key, "-inf", now - 1000),
            ("ZADD", key, now, f"request{now}"),
            ("ZCARD", key),
            ("EXPIRE", key, 3600),
            ("EXEC",),
        ]

    def repeated(self, test: str, depth: int) -> list[Command]:
        return [("SET", self._key(), VALUE) if test == "set" else ("GET", self._key()) for _ in range(depth)]


class Workload(NamedTuple):
    """One row of the results."""

    description: str
    request: Callable[[Traffic], list[Command]]
    redis_benchmark: tuple[str, int] | None = None
    """The test and pipeline depth, if redis-benchmark measures throughput and CPU."""


MIXES = {
    "cache": Workload("GET and SET EX", Traffic.cache),
    "cache-16": Workload("GET and SET EX, pipeline of 16", partial(Traffic.cache, depth=16)),
    "session": Workload("HGETALL, HSET, EXPIRE", Traffic.session),
    "transaction": Workload("MULTI, INCR, EXPIRE, EXEC", Traffic.transaction),
    "leaderboard": Workload("leaderboard", Traffic.leaderboard),
    "stream": Workload("stream", Traffic.stream),
    "mget": Workload("MGET of 20", Traffic.mget),
    "limiter": Workload("rate-limiter script", Traffic.limiter),
    "job": Workload("job script with cjson", Traffic.job),
    "queue": Workload("list queue", Traffic.queue),
    "membership": Workload("set membership", Traffic.membership),
    "lock": Workload("lock and unlock", Traffic.lock),
    "window": Workload("sliding window", Traffic.window),
}
WORKLOADS = MIXES | {
    f"{test}-{depth}": Workload(
        f"redis-benchmark {test.upper()} -P {depth}", partial(Traffic.repeated, test=test, depth=depth), (test, depth)
    )
    for depth in (1, 16)
    for test in ("set", "get")
}

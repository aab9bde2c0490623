"""Compares the cache hit ratios of redraft and redis-server on the same Zipf trace.

    PYTHONPATH=tests python -m support.zipf 1000000

sends that many requests under LRU and LFU and prints the hit ratios. A miss sets the key. Each server's memory limit
fits the same number of keys by its own accounting.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Iterator
from itertools import accumulate
from pathlib import Path
from random import Random

from support.processes import Connection, RedisServer, Server

KEYS = 20_000
FITTING_KEYS = 3000
VALUE = b"x" * 2000
"""Large enough to dwarf the index overhead, which grows in steps."""
AT_ONCE = 50
"""Requests per pipeline."""
POLICIES = ("allkeys-lru", "allkeys-lfu")


def trace(requests: int, seed: int) -> Iterator[list[bytes]]:
    """Yield pipelines of keys. The key of rank n has probability proportional to 1/n."""
    random = Random(seed)
    weights = list(accumulate(1 / rank for rank in range(1, KEYS + 1)))
    for _ in range(requests // AT_ONCE):
        yield [b"key:%06d" % number for number in random.choices(range(KEYS), cum_weights=weights, k=AT_ONCE)]


def hit_rate(connection: Connection, policy: str, requests: int, seed: int = 1) -> float:
    """The hit ratio in the second half of the trace, when the cache is full."""
    connection.pipeline([(b"CONFIG", b"SET", b"maxmemory", b"0"), (b"FLUSHALL",)])
    connection("CONFIG", "SET", "maxmemory-policy", policy)
    for first in range(0, FITTING_KEYS, AT_ONCE):
        connection.pipeline([(b"SET", b"key:%06d" % number, VALUE) for number in range(first, first + AT_ONCE)])
    reported = dict(line.partition(b":")[::2] for line in connection("INFO", "memory").splitlines())
    used = int(reported[b"used_memory"]) - int(reported[b"mem_not_counted_for_evict"])
    connection.pipeline([(b"FLUSHALL",), (b"CONFIG", b"SET", b"maxmemory", b"%d" % used)])
    found = []
    for keys in trace(requests, seed):
        replies = connection.pipeline([(b"GET", key) for key in keys])
        missing = [key for key, reply in zip(keys, replies, strict=True) if reply is None]
        if missing:
            assert set(connection.pipeline([(b"SET", key, VALUE) for key in missing])) == {b"OK"}
        found.append(AT_ONCE - len(missing))
    connection("CONFIG", "SET", "maxmemory", 0)
    connection("CONFIG", "SET", "maxmemory-policy", "noeviction")
    second_half = found[len(found) // 2 :]
    return sum(second_half) / len(second_half) / AT_ONCE


def main(requests: int) -> None:
    """Measure both servers and print their hit ratios."""
    with tempfile.TemporaryDirectory() as directory:
        redraft = Server(Path(directory, "redraft")).wait_ready()
        redis = RedisServer(Path(directory, "redis"))
        try:
            for policy in POLICIES:
                rates = [hit_rate(Connection(each.port), policy, requests) for each in (redraft, redis)]
                print(f"{policy}: redraft {rates[0]:.1%}, redis-server {rates[1]:.1%}", flush=True)
        finally:
            redraft.kill()
            redis.stop()


if __name__ == "__main__":
    main(int(sys.argv[1]))

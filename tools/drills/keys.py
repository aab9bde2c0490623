"""Check that three nodes with far more keys than fit in memory keep their data and stay within their capacity.

The nodes are filled with sessions that have a TTL. They then go through kill -9, a node replacement, a split, the
expiry of a tenth of the keys at one instant, and a backup and restore. Meanwhile a client overwrites, deletes and reads
random keys, and checks every reply. After each stage, the replicas' digests must be equal and DBSIZE exact.

    tools/drill keys --millions 2 --capacity-mb 300
    tools/drill keys --millions 20 --capacity-mb 1024 --directory /var/tmp

The second takes over three hours on two cores. With `--grow`, one node is filled and the others then join it, which is
faster there. To run it in parts, add `--keep DIR --until STAGE`, and later repeat the command with the same directory.

The exit status is 1 if any data differs, or if a node's peak RSS exceeds its capacity and the runtime's allowance.
"""

from __future__ import annotations

import argparse
import sys
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import nullcontext, suppress
from itertools import batched
from pathlib import Path
from random import Random
from typing import Any

import msgspec
from benchmarks.common import add_directory_option, add_json_option, positive, temporary_directory, write_json
from benchmarks.keys import name_of, value_of

from drills.three_nodes import MB, ThreeNodes, execute, info, print_stage, wait_for
from redraft.server.system.capacity import RUNTIME_BYTES
from redraft.slots import key_slot

PIPELINE = 2000
TRAFFIC_PIPELINE, TRAFFIC_PAUSE_SECONDS = 20, 0.05
KINDS = 10
EXPIRING, CHANGING = 0, 1
"""The remainders of the key numbers that expire together, and of those that the traffic changes."""
CHANGING_KEYS = 50_000
SAMPLED_KEYS = 20_000
TIMED_DIVISOR = 8
"""This fraction of the expiring keys is written first, to learn how far away their shared deadline must be."""
STAGES = ("fill", "crash", "replace", "split", "expire", "restore")
STATE_FILE = "drill.json"

Results = dict[str, dict[str, float]]


class Sessions(msgspec.Struct):
    """The data set, and what it must be now."""

    keys: int
    changed: dict[int, bytes | None] = {}
    expiry_ms: int = 0
    """When the expiring keys end; 0 until that is chosen."""
    has_expired: bool = False

    def is_right(self, number: int, reply: Any) -> bool:
        """Whether a GET has returned what it must."""
        if number % KINDS == EXPIRING and self.expiry_ms:
            return reply is None or (reply == value_of(number) and not self.has_expired)
        return reply == self.changed.get(number, value_of(number))

    def count(self) -> int:
        expired = len(range(EXPIRING, self.keys, KINDS)) if self.has_expired else 0
        return self.keys - expired - [*self.changed.values()].count(None)


class Progress(msgspec.Struct):
    """The state of a run between two stages."""

    sessions: Sessions
    capacity_bytes: int
    ports: dict[int, int]
    nodes: list[int]
    results: Results


class Drill(ThreeNodes):
    """The stages, and the traffic beside them."""

    def __init__(self, directory: Path, keys: int, capacity_bytes: int) -> None:
        retained_bytes = min(64 * MB, 10 * keys)  # so little that a new node needs a snapshot
        super().__init__(
            directory, keys, ("--memory-capacity", str(capacity_bytes), "--log-retain-bytes", str(retained_bytes))
        )
        self.sessions, self._capacity_bytes = Sessions(keys), capacity_bytes
        self.requests = 0
        self._random = Random(0)

    def send(self, commands: list[list[bytes]]) -> list[Any]:
        """Run a pipeline of idempotent commands at any node that is up."""
        while True:
            with suppress(OSError, EOFError, IndexError):
                return execute(self._random.choice([*self.servers.values()]), commands)
            time.sleep(0.1)

    def check_reads(self, numbers: Iterable[int]) -> None:
        for some in batched(numbers, PIPELINE, strict=False):
            for number, reply in zip(some, self.send([[b"GET", name_of(each)] for each in some]), strict=True):
                if not self.sessions.is_right(number, reply):
                    raise AssertionError(f"{name_of(number)!r} is {reply!r}")

    def run_traffic(self, is_done: threading.Event) -> None:
        random, sessions = self._random, self.sessions
        changing = range(CHANGING, sessions.keys, KINDS)[:CHANGING_KEYS]
        while not is_done.wait(TRAFFIC_PAUSE_SECONDS):
            numbers = random.sample(changing, TRAFFIC_PIPELINE)
            self.check_reads([*numbers, *random.choices(range(sessions.keys), k=TRAFFIC_PIPELINE)])
            values = {number: random.choice((None, random.randbytes(100))) for number in numbers}
            self.send([
                [b"DEL", name_of(number)] if value is None else [b"SET", name_of(number), value, b"EX", b"86400"]
                for number, value in values.items()
            ])  # fmt: skip
            sessions.changed |= values
            self.requests += 3 * TRAFFIC_PIPELINE

    # Stages.

    def load(self) -> None:
        for numbers in batched(range(self.sessions.keys), PIPELINE, strict=False):
            self.write([[b"SET", name_of(each), value_of(each), b"EX", b"86400"] for each in numbers])

    def rewrite(self) -> None:
        """Write enough that a node which is down falls behind."""
        for numbers in batched(range(KINDS - 1, self.sessions.keys, KINDS)[:CHANGING_KEYS], PIPELINE, strict=False):
            self.write([[b"SET", name_of(each), value_of(each), b"EX", b"86400"] for each in numbers])

    def expire(self) -> None:
        sessions = self.sessions
        before = [info(server, "stats", "expired_keys") for server in self.servers.values()]
        # In slot order, since a pipeline for several shards is several times slower.
        expiring = sorted(range(EXPIRING, sessions.keys, KINDS), key=lambda number: key_slot(name_of(number)))
        timed, began = expiring[: len(expiring) // TIMED_DIVISOR], time.monotonic()
        for numbers in batched(timed, PIPELINE, strict=False):
            self.write([[b"EXPIRE", name_of(each), b"86400"] for each in numbers])
        estimated_seconds = (time.monotonic() - began) * TIMED_DIVISOR
        sessions.expiry_ms = int(1000 * (time.time() + 10 + 2 * estimated_seconds))
        for numbers in batched(expiring, PIPELINE, strict=False):
            self.write([[b"PEXPIREAT", name_of(each), b"%d" % sessions.expiry_ms] for each in numbers])
        if (seconds := sessions.expiry_ms / 1000 - time.time()) < 0:
            sys.exit("the deadline has passed before all keys had it")
        time.sleep(seconds + 0.1)
        sessions.has_expired = True
        expected = [count + len(expiring) for count in before]
        wait_for(
            "the expiry", lambda: [info(each, "stats", "expired_keys") for each in self.servers.values()] == expected
        )

    def run_stage(self, stage: Callable[[], None]) -> dict[str, float]:
        """Run and check one stage. The peak RSS is the maximum since the start of each process."""
        self.peak_rss_bytes = self.requests = 0
        began, is_done = time.monotonic(), threading.Event()
        if stage in (self.fill, self.grow, self.restore):  # these need keys that do not change
            stage()
        else:
            failures: list[BaseException] = []
            threading.excepthook = lambda failed: failures.append(failed.exc_value)
            traffic = threading.Thread(target=self.run_traffic, args=(is_done,), daemon=True)
            traffic.start()
            stage()
            is_done.set()
            traffic.join()
            if failures:
                raise failures[0]
        seconds = time.monotonic() - began
        self.check()
        return {
            "seconds": seconds,
            "checked_requests": self.requests,
            "spilled_keys": min(info(each, "memory", "key_cache_spilled_keys") for each in self.servers.values()),
            "peak_rss_mb": self.peak_rss_bytes / MB,
        }

    def check(self) -> None:
        """Check some values, the size and the digests, while nothing changes."""
        self.keys = self.sessions.count()
        self.check_reads([*self.sessions.changed, *self._random.choices(range(self.sessions.keys), k=SAMPLED_KEYS)])
        if (size := self.send([[b"DBSIZE"]])[0]) != self.keys:
            sys.exit(f"DBSIZE is {size} instead of {self.keys}")
        wait_for("the replicas to converge", self.has_converged)
        for server in self.servers.values():
            self.sample(server)

    def save(self, results: Results) -> None:
        """Save what `resume` needs."""
        progress = Progress(self.sessions, self._capacity_bytes, self.ports, [*self.servers], results)
        (self.directory / STATE_FILE).write_bytes(msgspec.json.encode(progress))

    def resume(self) -> Results:
        """Start and check the nodes of a run that ended between two stages, and return its results."""
        path = self.directory / STATE_FILE
        if not path.exists():
            sys.exit(f"{self.directory} is not empty, and no run has ended there between two stages")
        progress = msgspec.json.decode(path.read_bytes(), type=Progress)
        if (progress.sessions.keys, progress.capacity_bytes) != (self.keys, self._capacity_bytes):
            sys.exit(f"that run has {progress.sessions.keys} keys and a capacity of {progress.capacity_bytes // MB} MB")
        self.sessions, self.ports = progress.sessions, progress.ports
        for node in progress.nodes:
            self.start(node)
        self.check()
        return progress.results


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="tools/drill keys", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--millions", type=positive(float), default=20, help="number of keys (default %(default)s)")
    parser.add_argument("--capacity-mb", type=positive(int), default=1024, help="of each node (default %(default)s)")
    parser.add_argument("--grow", action="store_true", help="fill one node, and then add the other two")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the data here, and continue an earlier run")
    parser.add_argument("--until", choices=STAGES, default=STAGES[-1], help="the last stage (default %(default)s)")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    if options.millions < 0.1:
        parser.error("--millions must be at least 0.1")
    if options.keep and options.directory:
        parser.error("--keep and --directory exclude each other")
    max_rss_mb = options.capacity_mb + RUNTIME_BYTES / MB
    with nullcontext(options.keep) if options.keep else temporary_directory(options.directory) as name:
        Path(name).mkdir(parents=True, exist_ok=True)
        drill = Drill(Path(name), int(options.millions * 1e6), options.capacity_mb * MB)
        print(f"{drill.keys} keys, bound: {max_rss_mb:.0f} MB of RSS")
        with drill.stopping():
            results = drill.resume() if any(drill.directory.iterdir()) else {}
            for stage in STAGES[: STAGES.index(options.until) + 1]:
                if stage not in results:
                    (drill.directory / STATE_FILE).unlink(missing_ok=True)
                    run = drill.grow if stage == "fill" and options.grow else getattr(drill, stage)
                    results[stage] = drill.run_stage(run)
                    drill.save(results)
                print_stage(stage, results[stage], is_ok=results[stage]["peak_rss_mb"] <= max_rss_mb)
    write_json(options.json, results)
    return int(any(found["peak_rss_mb"] > max_rss_mb for found in results.values()))

"""Check that a restore has every write acknowledged up to the time that `redraft backup list` reports.

Three nodes archive to a slow S3 mock on 127.0.0.1 under redis-benchmark, while a client per shard increments a counter
and records when each value was acknowledged. The archiving node, which leads the metadata group, is killed; later the
other two are killed under load as well. The archive is then verified and restored, to its end and to earlier times.

    tools/drill archive --shards 8 --latency-ms 30 --seconds 15

The exit status is 1 if a write is missing, a later write is present, or the archive does not verify.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]

import redis  # noqa: E402

from redraft.cli.backup.times import parse_time  # noqa: E402
from redraft.ids import SLOT_COUNT  # noqa: E402
from redraft.slots import key_slot  # noqa: E402
from support.processes import Server  # noqa: E402
from support.real_cluster import RealCluster, eventually  # noqa: E402
from support.s3 import BUCKET, MockS3  # noqa: E402

LOCATION = f"s3://{BUCKET}/drill"
CLOCK_TOLERANCE_MS = 250
"""How far a shard's clock may trail ours on a loaded machine. Missing writes get no tolerance."""


def now_ms() -> int:
    return time.time_ns() // 1_000_000


class Counter(threading.Thread):
    """Increments one key until `stop` is set."""

    def __init__(self, client: redis.Redis, key: bytes, stop: threading.Event) -> None:
        super().__init__(daemon=True)
        self.client, self.key, self.stop = client, key, stop
        self.history: list[tuple[int, int, int]] = []
        """When each increment was sent and acknowledged, and its result."""

    def run(self) -> None:
        while not self.stop.wait(0.01):
            with suppress(redis.RedisError):
                sent_ms, value = now_ms(), self.client.incr(self.key)
                self.history.append((sent_ms, now_ms(), value))

    def bounds(self, at_ms: int) -> tuple[int, int]:
        """The lowest and highest correct value as of a time."""
        later = (value - 1 for sent_ms, _, value in self.history if sent_ms > at_ms + CLOCK_TOLERANCE_MS)
        acknowledged = (value for _, acknowledged_ms, value in self.history if acknowledged_ms <= at_ms)
        return max(acknowledged, default=0), min(later, default=sys.maxsize)


def redraft(*words: object) -> str:
    done = subprocess.run([sys.executable, "-m", "redraft", *map(str, words)], stdout=subprocess.PIPE, text=True)
    if done.returncode:
        sys.exit(f"{done.stdout}redraft {words[0]} has failed")
    return done.stdout


def key_in(shard: int, shards: int) -> bytes:
    keys = (b"drill:%d" % number for number in count())
    return next(key for key in keys if key_slot(key) == (2 * shard + 1) * SLOT_COUNT // (2 * shards))


def archiver(cluster: RealCluster, nodes: list[int]) -> int:
    """Wait until one of `nodes` is archiving, and return it."""
    found: list[int] = []

    def look() -> bool:
        found[:] = [node for node in nodes if cluster.info(node, "storage")["archive_log_status"] == "ok"]
        return bool(found)

    eventually(look)
    return found[0]


def run_load(cluster: RealCluster, options: argparse.Namespace) -> tuple[list[Counter], int, int]:
    """Return the counters, and the times at which the leader and the other nodes were killed."""
    with ExitStack() as stack:
        stop = threading.Event()
        stack.callback(stop.set)
        stack.callback(cluster.stop)
        for node in cluster.ports:
            cluster.start(node, "--initial-shards", str(options.shards), "--archive-log", LOCATION)
        cluster.wait_settled()
        leader = archiver(cluster, list(cluster.ports))
        others = cluster.others(leader)
        keys = [key_in(shard, options.shards) for shard in range(options.shards)]
        counters = [Counter(cluster.client(others[0]), key, stop) for key in keys]
        for counter in counters:
            counter.start()

        def benchmark() -> None:
            """Keep redis-benchmark running for a while; it exits when a failover gives it an error."""
            words = f"redis-benchmark -h 127.0.0.1 -p {cluster.ports[others[1]]} -t set -r 100000 -c 20 -P 8 -l -q"
            end = time.monotonic() + options.seconds
            while time.monotonic() < end:
                process = subprocess.Popen(words.split(), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
                stack.enter_context(process)
                stack.callback(process.kill)
                with suppress(subprocess.TimeoutExpired):
                    process.wait(end - time.monotonic())

        benchmark()
        print(f"killing node {leader}, which leads {cluster.leaders(leader).count(leader)} shards and archives")
        cluster.servers[leader].kill()
        killed_ms = now_ms()
        benchmark()
        info = cluster.info(successor := archiver(cluster, others), "storage")
        print(f"node {successor} took over with {info['archive_log_gaps']} gaps")
        ended_ms = now_ms()
        cluster.stop()
    return counters, killed_ms, ended_ms


def check_restore(path: Path, counters: list[Counter], at_ms: int, *, is_latest: bool) -> bool:
    redraft("restore", "--from", LOCATION, "--dir", path, *([] if is_latest else ["--at", at_ms]))
    server = Server(path).wait_ready()
    try:
        client = server.client()
        values, keys = [int(client.get(counter.key) or 0) for counter in counters], client.dbsize()
    finally:
        server.kill()
    bounds = [counter.bounds(at_ms) for counter in counters]
    is_exact = all(
        low <= value and (is_latest or value <= high) for value, (low, high) in zip(values, bounds, strict=True)
    )
    print(f"{path.name}: {'ok' if is_exact else 'WRONG'}, {keys} keys")
    print(f"  acknowledged {[low for low, _ in bounds]}\n  restored     {values}")
    return is_exact and all(values)


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="tools/drill archive", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--shards", type=int, default=8)
    parser.add_argument("--latency-ms", type=float, default=30, help="latency added to each S3 request")
    parser.add_argument(
        "--seconds", type=float, default=15, help=("duration of the load before and after the first kill")
    )
    options = parser.parse_args(argv)
    if not shutil.which("redis-benchmark"):
        parser.error("redis-benchmark is not installed")
    s3 = MockS3(options.latency_ms / 1000)
    environment = s3.environment()
    os.environ.clear()
    os.environ.update(environment)
    with tempfile.TemporaryDirectory() as directory:
        os.environ["TMPDIR"] = directory
        counters, killed_ms, ended_ms = run_load(RealCluster(Path(directory)), options)
        print(redraft("backup", "verify", LOCATION), end="")
        listed = json.loads(redraft("backup", "list", LOCATION, "--json").splitlines()[-1])
        until_ms = parse_time(listed["restorable-until"])
        print(f"restorable until {(ended_ms - until_ms) / 1000:.1f} s before the last nodes were killed")
        print(f"uploaded {s3.uploaded_bytes / 1e6:.1f} MB")
        results = [
            check_restore(Path(directory, name), counters, at_ms, is_latest=name == "latest")
            for name, at_ms in (("latest", until_ms), ("listed-time", until_ms), ("leader-kill", killed_ms))
        ]
    return int(not all(results))

"""Measure idle CPU and memory, and the wake-up and failover times of quiesced shards.

A single node, three nodes, and three nodes with 1,000 shards are started and left idle. Reports the highest CPU
(percent of one core) and RSS of any node and keepalive process. The many-shard run then writes to quiesced shards one
at a time, kills a node, and writes to every shard that it led.

    tools/bench idle
    tools/bench idle --only shards --shards 64 --seconds 5 --json idle.json
    tools/bench idle --only shards --silent  # the failed node's connections stay open, as after a power loss
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import statistics
import sys
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import datetime
from pathlib import Path

import hiredis

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    children,
    cpu_seconds,
    make_parser,
    slot_tags,
    temporary_directory,
    write_json,
)
from redraft.ids import SLOT_COUNT
from redraft.testing import wait_until
from support.processes import Connection, Server
from support.real_cluster import TIMEOUT_SECONDS, RealCluster

PARTS = ("one", "three", "shards")
SETTLE_SECONDS = 13.0
"""The first shard and the metadata group quiesce ten seconds after a node's last command."""
POLL_SECONDS = 1.0
"""Interval between shard status polls; one poll costs about 50 ms with 1,000 shards."""
WAKES = 100
"""Maximum number of quiesced shards to wake."""
WAKE_PAUSE_SECONDS = 0.05

Results = dict[str, float]


def resident_mb(pid: int) -> float:
    """Return the RSS of a process in MB."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


def idle_cost(name: str, servers: list[Server], options: argparse.Namespace) -> Results:
    """Leave the nodes idle and return their CPU and memory use."""
    time.sleep(options.calm)
    keepalives = {server.process.pid: children(server.process.pid) for server in servers}
    before = {pid: cpu_seconds(pid) for node, own in keepalives.items() for pid in (node, *own)}
    began = time.monotonic()
    time.sleep(options.seconds)
    percent = {pid: 100 * (cpu_seconds(pid) - used) / (time.monotonic() - began) for pid, used in before.items()}
    return {
        f"{name}_cpu_percent": max(percent[node] for node in keepalives),
        f"{name}_least_cpu_percent": min(percent[node] for node in keepalives),
        f"{name}_pulse_cpu_percent": max(sum(percent[pid] for pid in own) for own in keepalives.values()),
        f"{name}_mb": max(map(resident_mb, keepalives)),
        f"{name}_pulse_mb": max(sum(map(resident_mb, own)) for own in keepalives.values()),
    }


def keys_of(shards: int) -> list[bytes]:
    """Return one key per shard, from the middle of its slot range."""
    by_slot = slot_tags()
    return [by_slot[(2 * index + 1) * SLOT_COUNT // (2 * shards)].encode() for index in range(shards)]


def write(connection: Connection, key: bytes) -> None:
    """Set a key, retrying while its shard has no leader."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while (reply := connection("SET", key, "value")) != b"OK":
        if not str(reply).startswith(("UNKNOWN", "CLUSTERDOWN")) or time.monotonic() > deadline:
            sys.exit(f"SET failed: {reply}")


def wait_for(condition: Callable[[], bool], what: str) -> None:
    """Poll until the condition holds. Raises TimeoutError."""
    wait_until(condition, f"still waiting until {what}", TIMEOUT_SECONDS, interval_seconds=POLL_SECONDS)


def leaders_balanced(cluster: RealCluster) -> bool:
    """Return whether leaders are evenly distributed over the nodes."""
    led = Counter(cluster.leaders(1))
    return not led[0] and max(led.values()) - min(led[node] for node in cluster.ports) <= 1


def all_quiesced(cluster: RealCluster) -> bool:
    """Return whether all shards are quiesced except the first, which INFO wakes."""
    infos = (cluster.info(node, "shards") for node in cluster.ports)
    return all(each["shards_at_rest"] >= each["shards"] - 1 for each in infos)


def measure_wakeup(cluster: RealCluster, keys: list[bytes]) -> Results:
    """Measure write latency to quiesced shards through one node, which leads a third of them."""
    took_ms = []
    with closing(Connection(cluster.ports[1])) as connection:
        for key in keys[1 : 1 + WAKES]:
            time.sleep(WAKE_PAUSE_SECONDS)
            began = time.perf_counter()
            write(connection, key)
            took_ms.append((time.perf_counter() - began) * 1000)
    return {"wake_median_ms": statistics.median(took_ms), "wake_max_ms": max(took_ms)}


def measure_failover(cluster: RealCluster, keys: list[bytes], *, is_silent: bool) -> Results:
    """Fail the node that leads the most shards and time their recovery, with one writing client per shard."""
    leaders = cluster.leaders(1)
    victim = max(cluster.ports, key=leaders.count)
    others, pid = cluster.others(victim), cluster.servers[victim].process.pid
    led = [key for key, leader in zip(keys, leaders, strict=True) if leader == victim]
    with ExitStack() as stack:
        ports = (cluster.ports[others[number % len(others)]] for number in range(len(led)))
        waiting = {key: stack.enter_context(closing(Connection(port))) for key, port in zip(led, ports, strict=True)}
        for connection in waiting.values():
            connection("PING")
        pids = [pid, *children(pid)]
        began, died = time.monotonic(), datetime.now()
        for each in pids:
            os.kill(each, signal.SIGSTOP if is_silent else signal.SIGKILL)
            if is_silent:
                stack.callback(os.kill, each, signal.SIGKILL)
        while waiting:
            if time.monotonic() - began > TIMEOUT_SECONDS:
                sys.exit(f"{len(waiting)} shards still reject writes after {TIMEOUT_SECONDS} s")
            for key, connection in waiting.items():
                connection.send(hiredis.pack_command((b"SET", key, b"value")))
            waiting = {key: connection for key, connection in waiting.items() if connection.read() != b"OK"}
        took = time.monotonic() - began
        after = cluster.leaders(others[0])
    moved = sum(victim != leader != now for leader, now in zip(leaders, after, strict=True))
    return {
        "shards_of_the_dead": len(led),
        "all_led_again_s": (
            max(last_elected_at(cluster.servers[node], node) for node in others) - died
        ).total_seconds(),
        "all_serve_again_s": took,
        "other_shards_with_a_new_leader": moved,
    }


def last_elected_at(server: Server, node: int) -> datetime:
    """Return when a node last became a shard leader. Reads its log, because polling would slow it down."""
    times = re.findall(rf":M (.+) \* shard \d+: node {node} leads \(", server.output)
    return datetime.strptime(times[-1], "%d %b %Y %H:%M:%S.%f") if times else datetime.min


def bench_single_node(directory: Path, options: argparse.Namespace) -> Results:
    """Measure a single node."""
    server = Server(directory)
    try:
        with closing(Connection(server.wait_ready().port)) as connection:
            write(connection, b"key")
        return idle_cost("one_node", [server], options)
    finally:
        server.kill()


def bench_three_nodes(directory: Path, options: argparse.Namespace) -> Results:
    """Measure three nodes with one shard."""
    cluster = RealCluster(directory)
    try:
        cluster.start_empty("--loglevel", "notice")
        return idle_cost("three_nodes", [*cluster.servers.values()], options)
    finally:
        cluster.stop()


def shards(directory: Path, options: argparse.Namespace) -> Results:
    """Measure three nodes with many shards."""
    cluster, keys, began = RealCluster(directory), keys_of(options.shards), time.monotonic()
    try:
        words = ("--initial-shards", str(options.shards), "--loglevel", "notice")
        with ThreadPoolExecutor() as threads:
            list(threads.map(lambda node: cluster.start(node, *words), cluster.ports))
        wait_for(cluster.is_settled, "all shards have a leader")
        results = {"shards": options.shards, "founded_s": time.monotonic() - began}
        with closing(Connection(cluster.ports[1])) as connection:
            replies = connection.pipeline([(b"SET", key, b"value") for key in keys])
            for key, reply in zip(keys, replies, strict=True):
                if reply != b"OK":
                    write(connection, key)
        cluster.balance_leaders()
        wait_for(
            lambda: leaders_balanced(cluster) and all_quiesced(cluster), "leaders are balanced and shards are quiesced"
        )
        results |= idle_cost("many_shards", [*cluster.servers.values()], options)
        results |= measure_wakeup(cluster, keys)
        wait_for(lambda: all_quiesced(cluster), "shards are quiesced again")
        return results | measure_failover(cluster, keys, is_silent=options.silent)
    finally:
        cluster.stop()


def main(argv: list[str]) -> None:
    """Run the benchmark and print the results."""
    parser = make_parser("idle", __doc__)
    parser.add_argument(
        "--only", choices=PARTS, action="append", help=("run only this setup: one node, three nodes, or many shards")
    )
    parser.add_argument("--shards", type=int, default=1000, help="(default %(default)s)")
    parser.add_argument(
        "--seconds", type=float, default=20, help=("duration of the CPU measurement (default %(default)s)")
    )
    parser.add_argument(
        "--calm", type=float, default=SETTLE_SECONDS, help=("seconds to wait before measuring (default %(default)s)")
    )
    parser.add_argument("--silent", action="store_true", help="fail the node with SIGSTOP instead of SIGKILL")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    if options.shards < 2:
        parser.error("--shards must be at least 2")
    results: Results = {}
    for part, measure in zip(PARTS, (bench_single_node, bench_three_nodes, shards), strict=True):
        if part in (options.only or PARTS):
            with temporary_directory(options.directory) as name:
                found = measure(Path(name), options)
            for title, value in found.items():
                print(f"{title.replace('_', ' '):<34}{value:>10.2f}", flush=True)
            results |= found
    write_json(options.json, results)

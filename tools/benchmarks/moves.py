"""Measure slot migration speed and its effect on clients.

The cluster has three nodes and two shards. The phases are:

- --moves: 1,000 slots migrate back and forth while clients SET and GET at half the maximum throughput. Reports the
  cutover pause, and the latency of other slots before and during migration.
- --fields: a large hash migrates. Reports the maximum PING latency on any node.
- --copy-mb: incompressible 1 KB values migrate without load (speed, network bytes), then back under half and full load
  (effect on other slots).
- --split-mb: an idle shard is split in half and merged again. Reports duration, network bytes, and the maximum PING
  latency until the images are flushed.
- --half-load-mb: runs instead of the other phases. 1 KB values migrate under half load. Reports the speed, and the p99
  latency of other slots relative to its baseline.

    tools/bench moves --half-load-mb 150     # under a minute
    tools/bench moves                        # 100 migrations
    tools/bench moves --moves 10 --copy-mb 20 --fields 100000 --json moves.json
    tools/bench moves --moves 0 --copy-mb 1000 --fields 0
    tools/bench moves --moves 0 --copy-mb 0 --fields 0 --split-mb 1000
    tools/bench moves --moves 10 --redis 10  # compare with Redis Cluster

Latency is measured from each command's scheduled send time, to avoid coordinated omission.
"""

from __future__ import annotations

import gc
import itertools
import select
import statistics
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

import hiredis

from benchmarks.common import (
    add_directory_option,
    add_json_option,
    make_parser,
    percentile,
    slot_tags,
    temporary_directory,
    write_json,
)
from redraft.cli.commands.slots import move, require_completed, split, wait
from redraft.cli.common.client import NodeClient, RefusedError
from redraft.ids import SLOT_COUNT
from redraft.slots import key_slot
from support.processes import Connection
from support.real_cluster import RealCluster, eventually
from support.redis_cluster import RedisCluster

MOVED = range(1000)
"""The slots that move."""
CLIENTS = 50
PIPELINE = 500
WARM_SECONDS = 3.0
IDLE_CORES = 0.4
"""Total CPU use below which the cluster counts as idle; background key sorting continues for minutes."""
BASELINE_ROUNDS = 2
"""Baseline rounds before the large migration, and again after it."""


class Sample(NamedTuple):
    """A completed request."""

    is_moved: bool
    """Whether the request's slot is in the migrating range."""
    took_ms: float


class Request(NamedTuple):
    """A request in flight."""

    words: tuple[bytes, ...]
    slot: int
    began: float


class LoadGenerator(threading.Thread):
    """A load generator with `count` unpipelined clients and a fixed total request rate (0 for unlimited)."""

    def __init__(
        self, ports: list[int], count: int, rate: float, value: bytes, names: dict[int, str],
        owners: dict[int, int] | None = None,
    ) -> None:  # fmt: skip
        """If `owners` (slot to port) is given, clients route by slot and follow redirects."""
        super().__init__(daemon=True)
        self._ports = ports
        self._count = count
        self._rate = rate
        self._value = value
        self._names = names
        self._owners = owners
        each = count if owners else -(-count // len(ports))
        self._free = {port: [Connection(port) for _ in range(each)] for port in ports}
        self._in_flight: dict[int, tuple[Connection, int, Request, bool]] = {}
        self._poll = select.poll()
        self._is_stopped = False
        self.done: list[Sample] = []
        self.errors: Counter[str] = Counter()
        """Number of retried requests, by error prefix."""
        self.start()

    def run(self) -> None:
        random, due = Random(1), time.perf_counter()
        while not self._is_stopped:
            now = time.perf_counter()
            while len(self._in_flight) < self._count and due <= now:
                slot = random.randrange(SLOT_COUNT)
                key = f"{{{self._names[slot]}}}:{random.randrange(8)}".encode()
                words = (b"SET", key, self._value) if random.random() < 0.5 else (b"GET", key)
                port = self._owners[slot] if self._owners else max(self._ports, key=lambda port: len(self._free[port]))
                self._send(port, Request(words, slot, due if self._rate else now))
                due = due + 1 / self._rate if self._rate else now
            for descriptor, _ in self._poll.poll(1 if len(self._in_flight) < self._count else 100):
                self._on_reply(descriptor)

    def _send(self, port: int, request: Request, *, is_asking: bool = False) -> None:
        connection = self._free[port].pop()
        asking = hiredis.pack_command((b"ASKING",)) if is_asking else b""
        connection.send(asking + hiredis.pack_command(request.words))
        self._in_flight[connection._socket.fileno()] = connection, port, request, is_asking
        self._poll.register(connection._socket.fileno(), select.POLLIN)

    def _on_reply(self, descriptor: int) -> None:
        connection, port, request, was_asking = self._in_flight.pop(descriptor)
        self._poll.unregister(descriptor)
        reply = [connection.read() for _ in range(1 + was_asking)][-1]
        self._free[port].append(connection)
        if not isinstance(reply, Exception):
            self.done.append(Sample(request.slot in MOVED, (time.perf_counter() - request.began) * 1000))
            return
        kind, *where = str(reply).split()
        if self._owners is None or kind not in ("MOVED", "ASK", "TRYAGAIN"):
            sys.exit(f"unexpected error reply: {reply}")
        self.errors[kind] += 1
        if kind != "TRYAGAIN":
            port = int(where[1].rpartition(":")[2])
        if kind == "MOVED":
            self._owners[request.slot] = port
        self._send(port, request, is_asking=kind == "ASK")

    def stop(self) -> list[Sample]:
        """Stop the load and return the completed requests."""
        self._is_stopped = True
        self.join()
        free = (each for connections in self._free.values() for each in connections)
        for each in [*free, *(connection for connection, *_ in self._in_flight.values())]:
            each.close()
        return self.done


Load = Callable[[float], LoadGenerator]
"""Starts a load generator at the given requests per second."""


def sample_load(clients: LoadGenerator) -> list[Sample]:
    """Run the load for `WARM_SECONDS` and return the completed requests."""
    time.sleep(WARM_SECONDS)
    return clients.stop()


def fill(port: int, names: dict[int, str], slots: range, value: bytes, count: int) -> None:
    """Set `count` keys, distributed evenly over `slots`."""
    connection = Connection(port)
    for first in range(0, count, PIPELINE):
        numbers = range(first, min(count, first + PIPELINE))
        keys = [f"{{{names[slots[number % len(slots)]]}}}:{number // len(slots)}" for number in numbers]
        connection.pipeline([(b"SET", key.encode(), value) for key in keys])


def migrate_repeatedly(port: int, times: int) -> list[dict[str, int]]:
    """Migrate the slots back and forth and return the cluster's report for each migration."""
    found = []
    with NodeClient(f"127.0.0.1:{port}") as node:
        for number in range(times):
            found += move(node, f"{MOVED[0]}-{MOVED[-1]}", 1 if number % 2 else 2, waits=True)
    return found


def bench_redis_cluster(
    directory: Path, moves: int, rate: float, value: bytes, names: dict[int, str]
) -> dict[str, float]:
    """Run the same migrations on Redis Cluster with redis-cli, at the same request rate."""
    cluster = RedisCluster(directory)
    try:
        owners = cluster.owners()
        for port in cluster.ports:
            slots = [slot for slot, owner in owners.items() if owner == port]
            fill(port, names, range(slots[0], slots[-1] + 1), value, 8 * len(slots))
        clients, took = LoadGenerator(cluster.ports, CLIENTS, rate, value, names, owners), []
        for number in range(moves):
            began = time.monotonic()
            cluster.reshard(number % 2, 1 - number % 2, len(MOVED))
            took.append(time.monotonic() - began)
        done = clients.stop()
    finally:
        cluster.stop()
    moved, others = ([each.took_ms for each in done if each.is_moved is kind] for kind in (True, False))
    return {
        "redis_move_median_s": statistics.median(took),
        "redis_commands_a_second": len(done) / sum(took),
        "redis_moved_p99_ms": percentile(moved, 0.99),
        "redis_moved_max_ms": max(moved),
        "redis_others_p99_ms": percentile(others, 0.99),
        **{f"redis_{kind.lower()}_a_move": clients.errors[kind] / moves for kind in ("MOVED", "ASK", "TRYAGAIN")},
    }


def can_migrate(port: int) -> bool:
    """Return whether the cluster's feature level allows slot migration yet."""
    with NodeClient(f"127.0.0.1:{port}") as node:
        try:
            node("REDRAFT", "MOVE", "0", "1")
        except RefusedError:
            return False
    return True


def small_moves(ports: list[int], start_load: Load, half_rate: float, times: int) -> dict[str, float]:
    """Measure `times` migrations under a load of `half_rate` requests per second."""
    before = [each.took_ms for each in sample_load(start_load(half_rate))]
    busy, began = start_load(half_rate), time.monotonic()
    moves = migrate_repeatedly(ports[0], times)
    seconds = time.monotonic() - began
    during = busy.stop()
    pauses = [each["pause-us"] / 1000 for each in moves]
    moved, others = ([each.took_ms for each in during if each.is_moved is kind] for kind in (True, False))
    return {
        "moves": len(moves),
        "pause_median_ms": statistics.median(pauses),
        "pause_p99_ms": percentile(pauses, 0.99),
        "move_median_s": statistics.median(each["milliseconds"] / 1000 for each in moves),
        "attempts": sum(each["attempts"] for each in moves),
        "commands_a_second_during_moves": len(during) / seconds,
        "others_p50_ms": percentile(others, 0.5),
        "others_p99_ms": percentile(others, 0.99),
        "others_p50_before_ms": percentile(before, 0.5),
        "others_p99_before_ms": percentile(before, 0.99),
        "moved_p99_ms": percentile(moved, 0.99),
        "moved_max_ms": max(moved, default=0.0),
    }


def migrate_once(port: int) -> dict[str, int]:
    """Migrate the slots to the other shard."""
    with NodeClient(f"127.0.0.1:{port}") as node:
        for shard in (1, 2):
            if moves := move(node, f"{MOVED[0]}-{MOVED[-1]}", shard, waits=True):
                return moves[0]
    sys.exit("no slot migration took place")


def wait_until_idle(cluster: RealCluster) -> None:
    """Wait until the nodes have flushed and deleted the source copies of migrated keys."""
    used = 0.0
    while True:
        before, used = used, sum(cluster.info(node, "cpu")["used_cpu_user"] for node in cluster.ports)
        if used - before < IDLE_CORES:
            return
        time.sleep(1)


def fill_large(port: int, megabytes: int) -> None:
    """Fill the migrating slots with random 1 KB values. Every call uses the same keys."""
    connection, random = Connection(port), Random(1)
    keys = (key for number in itertools.count() if key_slot(key := b"large:%d" % number) <= MOVED[-1])
    for _ in range(megabytes * 1000 // PIPELINE):
        connection.pipeline([(b"SET", next(keys), random.randbytes(1000)) for _ in range(PIPELINE)])


def received(cluster: RealCluster) -> int:
    """Return the total network bytes received by all nodes."""
    return sum(cluster.info(node, "stats")["total_net_input_bytes"] for node in cluster.ports)


def large_moves(cluster: RealCluster, start_load: Load, half_rate: float, megabytes: int) -> dict[str, float]:
    """Migrate `megabytes` of data without load, then back under load."""
    port = cluster.ports[1]
    fill_large(port, megabytes)

    def others(rate: float) -> list[float]:
        return [each.took_ms for each in sample_load(start_load(rate)) if not each.is_moved]

    wait_until_idle(cluster)
    before, copied = received(cluster), migrate_once(port)
    sent = received(cluster) - before
    wait_until_idle(cluster)
    baseline = [(others(half_rate), others(0)) for _ in range(BASELINE_ROUNDS)]
    with ThreadPoolExecutor(1) as thread:
        moving, during = thread.submit(migrate_once, port), []
        while not moving.done():
            during.append((others(half_rate), others(0)))
    during = during[:-1] or during  # the migration finished during the last round
    wait_until_idle(cluster)
    baseline += [(others(half_rate), others(0)) for _ in range(BASELINE_ROUNDS)]
    results = {
        "copy_mb_a_second": copied["bytes"] / 1000 / copied["milliseconds"],
        "copy_mb_between_nodes": sent / 1e6,
        "loaded_copy_mb_a_second": moving.result()["bytes"] / 1000 / moving.result()["milliseconds"],
        "loaded_copy_pause_ms": moving.result()["pause-us"] / 1000,
    }
    for name, rounds in (("calm", baseline), ("copying", during)):
        results[f"others_{name}_p50_ms"] = statistics.median(percentile(each, 0.5) for each, _ in rounds)
        results[f"others_{name}_p99_ms"] = statistics.median(percentile(each, 0.99) for each, _ in rounds)
        results[f"others_{name}_most_a_second"] = statistics.median(len(each) for _, each in rounds) / WARM_SECONDS
    return results


def half_load_move(cluster: RealCluster, start_load: Load, half_rate: float, megabytes: int) -> dict[str, float]:
    """Migrate `megabytes` under half load. The baseline is measured before and afterwards."""

    def cpu_seconds() -> float:
        used = [cluster.info(node, "cpu") for node in cluster.ports]
        return sum(each["used_cpu_user"] + each["used_cpu_sys"] for each in used)

    def baseline() -> list[Sample]:
        for node in cluster.ports:
            cluster.ask(node, "SAVE")
        wait_until_idle(cluster)
        return sample_load(start_load(half_rate))

    fill_large(cluster.ports[1], megabytes)
    calm = baseline()
    cpu_before, began, load = cpu_seconds(), time.monotonic(), start_load(half_rate)
    moved = migrate_once(cluster.ports[1])
    during = load.stop()
    results = {
        "half_load_mb_a_second": moved["bytes"] / 1000 / moved["milliseconds"],
        "half_load_pause_ms": moved["pause-us"] / 1000,
        "half_load_cores": (cpu_seconds() - cpu_before) / (time.monotonic() - began),
    }
    wait_until_idle(cluster)
    for name, samples in (("calm", calm + baseline()), ("copying", during)):
        others = [each.took_ms for each in samples if not each.is_moved]
        results[f"others_{name}_samples"] = len(others)
        results[f"others_{name}_p50_ms"] = percentile(others, 0.5)
        results[f"others_{name}_p99_ms"] = percentile(others, 0.99)
    return results | {"others_p99_ratio": results["others_copying_p99_ms"] / results["others_calm_p99_ms"]}


@contextmanager
def pinging(cluster: RealCluster, results: dict[str, float], name: str) -> Iterator[None]:
    """PING all nodes while the block runs and record the maximum latency in `results`."""
    is_over = threading.Event()

    def longest_wait_ms(port: int) -> float:
        asked, longest = Connection(port), 0.0
        while not is_over.wait(0.002):
            began = time.perf_counter()
            asked.pipeline([(b"PING",)])
            longest = max(longest, time.perf_counter() - began)
        return longest * 1000

    def max_stall_ms() -> float:
        """Measure the longest 2 ms sleep, which reveals stalls of the whole (virtual) machine."""
        longest, woke = 0.0, time.perf_counter()
        while not is_over.wait(0.002):
            before, woke = woke, time.perf_counter()
            longest = max(longest, woke - before)
        return longest * 1000

    with ThreadPoolExecutor(len(cluster.ports) + 1) as threads:
        waits, stall = threads.map(longest_wait_ms, cluster.ports.values()), threads.submit(max_stall_ms)
        try:
            yield
        finally:
            is_over.set()
        results[f"{name}_longest_ping_ms"] = max(waits)
        results[f"{name}_longest_nap_of_2_ms"] = stall.result()


def large_key(cluster: RealCluster, tag: str, fields: int) -> dict[str, float]:
    """Migrate a large hash, measuring until the source has deleted it."""
    connection, key = Connection(cluster.ports[1]), f"{{{tag}}}:hash".encode()
    for first in range(0, fields, 10_000):
        pairs = [word for n in range(first, min(fields, first + 10_000)) for word in (b"field:%d" % n, b"%d" % n)]
        connection.pipeline([(b"HSET", key, *pairs)])
    wait_until_idle(cluster)
    results: dict[str, float] = {}
    with pinging(cluster, results, "hash"):
        results["hash_move_s"] = migrate_once(cluster.ports[1])["milliseconds"] / 1000
        time.sleep(WARM_SECONDS)
    return results


def split_and_merge(cluster: RealCluster, megabytes: int) -> dict[str, float]:
    """Split a shard holding `megabytes` of data in half, then merge the halves."""
    results: dict[str, float] = {}

    def measure(name: str, change: Callable[[], list[dict[str, int]]]) -> dict[str, int]:
        wait_until_idle(cluster)
        keys = stored_keys()
        with pinging(cluster, results, name):
            before, (done,) = received(cluster), change()
            results[f"{name}_mb"] = done["bytes"] / 1e6
            results[f"{name}_s"] = done["milliseconds"] / 1000
            results[f"{name}_pause_ms"] = done["pause-us"] / 1000
            results[f"{name}_mb_between_nodes"] = (received(cluster) - before) / 1e6
            eventually(lambda: not any(map(is_flushing, cluster.ports)))
            eventually(lambda: stored_keys() == keys)  # the PINGs keep the nodes from becoming idle
        return done

    def stored_keys() -> int:
        """Includes the source's copies of migrated keys."""
        rows = (row for node in cluster.ports for row in cluster.info(node, "everything").values())
        return sum(row["keys"] for row in rows if isinstance(row, dict) and "applied_index" in row)

    def is_flushing(node: int) -> bool:
        return bool(cluster.info(node, "persistence")["current_save_keys_total"])

    with NodeClient(f"127.0.0.1:{cluster.ports[1]}") as node:
        move(node, f"{MOVED[0]}-{MOVED[-1]}", 1, waits=True)
        fill_large(cluster.ports[1], megabytes)
        new = measure("split", lambda: split(node, 1, "AT", str(MOVED[len(MOVED) // 2])))["to"]
        measure("merge", lambda: require_completed(wait(node, node("REDRAFT", "MERGE", "1", str(new)))))
    return results


def main(argv: list[str]) -> None:
    """Run the benchmark and print the results."""
    parser = make_parser("moves", __doc__)
    parser.add_argument("--moves", type=int, default=100, help="number of 1,000-slot migrations (default %(default)s)")
    parser.add_argument("--redis", type=int, default=0, metavar="N", help="also run N migrations on Redis Cluster")
    parser.add_argument("--value-bytes", type=int, default=100, help="(default %(default)s)")
    parser.add_argument("--copy-mb", type=int, default=200, help="size of the large migration (default %(default)s)")
    parser.add_argument("--split-mb", type=int, default=0, help="size of the shard to split and merge (default: skip)")
    parser.add_argument("--fields", type=int, default=1_000_000, help="fields in the large hash (default %(default)s)")
    parser.add_argument("--half-load-mb", type=int, default=0, help="only migrate this much data under half load")
    parser.add_argument("--move-rest", metavar="MS", help="a fixed move-rest, instead of the adaptive default")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    gc.disable()  # the client's pauses would count as latency
    if options.half_load_mb:
        options.moves = options.fields = options.copy_mb = 0
    pacing = ["--move-rest", options.move_rest, "--move-adaptive", "no"] if options.move_rest else []
    with temporary_directory(options.directory) as name, ExitStack() as stack:
        cluster, names, value = RealCluster(Path(name)), slot_tags(), b"v" * options.value_bytes
        stack.callback(cluster.stop)
        for node in cluster.ports:
            cluster.start(node, "--initial-shards", "2", "--loglevel", "notice", *pacing)
        ports = [*cluster.ports.values()]
        eventually(lambda: can_migrate(ports[0]))
        fill(ports[0], names, range(SLOT_COUNT), value, 8 * SLOT_COUNT)

        def start_load(rate: float) -> LoadGenerator:
            return LoadGenerator(ports, CLIENTS, rate, value, names)

        half_rate = len(sample_load(start_load(0))) / WARM_SECONDS / 2
        results = {"commands_a_second": half_rate}
        if options.half_load_mb:
            results |= half_load_move(cluster, start_load, half_rate, options.half_load_mb)
        if options.moves:
            results |= small_moves(ports, start_load, half_rate, options.moves)
        if options.fields:
            results |= large_key(cluster, names[0], options.fields)
            cluster.ask(1, "UNLINK", f"{{{names[0]}}}:hash")
        if options.copy_mb:
            results |= large_moves(cluster, start_load, half_rate, options.copy_mb)
        if options.split_mb:
            results |= split_and_merge(cluster, options.split_mb)
        cluster.stop()
        if options.redis:
            results |= bench_redis_cluster(Path(name), options.redis, half_rate, value, names)
    for title, measurement in results.items():
        print(f"{title.replace('_', ' '):<34}{measurement:>10.1f}")
    write_json(options.json, results)

"""Request latency and its stages, in virtual time with known link and fsync delays."""

from __future__ import annotations

from collections import defaultdict

import pytest

from redraft.cli.commands.top import latency_lines
from redraft.common.request_latency import STAGES
from redraft.features.monitoring.cluster_activity import ClusterActivity
from redraft.features.monitoring.history import History
from redraft.features.monitoring.metrics import scrape
from redraft.http.plots import charts
from redraft.node.stats.request_sampler import SAMPLES_PER_SECOND, RequestSampler
from support.caching import start_fleet, tracking_client
from support.cross_shard import A, B, C, prepared, run, sharded_fleet, start
from support.fleet import RAFT_TICK_MS
from support.gateways import GatewayFleet
from support.overview import view_at
from support.shards import ShardedWorld

LINK_MS, FSYNC_MS = 3, 10
MS = 1_000_000


class Delayed:
    """Runs a fleet in steps of a millisecond. Nodes 1, 2 and 3 lead the shards of A, B and C."""

    def __init__(self, layout: str = "replicated", **settings: object) -> None:
        self.fleet = sharded_fleet(layout, **settings)
        self.now_ms = 0
        self._arrivals, self._synced_ms = defaultdict(list), {}

    def _work(self) -> None:
        fleet = self.fleet
        for number, world in fleet.worlds.items():
            world.hold = True
            world.node.begin_tick()
            if self._synced_ms.get(number) == self.now_ms:
                del self._synced_ms[number]
                persists = world.node.persisting
                world._write(persists)
                world.node.on_persisted(persists)
        fleet.frames = self._arrivals.pop(self.now_ms, [])
        for _ in range(2):
            fleet.tick_all()
            self._arrivals[self.now_ms + LINK_MS] += fleet.frames
            fleet.frames = []
        for number, world in fleet.worlds.items():
            if world.node.persisting:
                self._synced_ms.setdefault(number, self.now_ms + FSYNC_MS)

    def step(self) -> None:
        self._work()
        self.now_ms += 1
        for world in self.fleet.worlds.values():
            world.clock.ns += MS

    def wait(self, client, replies: int = 1) -> int:
        """Return the milliseconds until a client has its replies."""
        for waited_ms in range(500):
            self.step()
            if not (replies := replies - len(client.replies())):
                return waited_ms
        raise AssertionError("no reply")


def measured(fleet, node):
    """By kind: the requests, their total milliseconds, and those in each stage."""
    return {
        kind: (sum(each.buckets.values()), each.total_ns / MS, *[each.stage_ns.get(stage, 0) / MS for stage in STAGES])
        for kind, each in fleet[node].node.stats.requests.totals().items()
        if each.buckets
    }


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(
    ("layout", "node", "lines", "kind", "stages"),
    [  # locks, replication, fsync, other
        ("one node", 1, [f"SET {A} v"], "write", (0, 0, 10, 0)),
        ("replicated", 1, [f"SET {A} v"], "write", (0, 6, 10, 0)),
        ("replicated", 2, [f"SET {A} v"], "write", (0, 6, 10, 6)),
        ("replicated", 2, [f"SET {A} v", f"GET {A}"], "write", (0, 6, 10, 6)),
        ("replicated", 2, ["MULTI", f"INCR {A}", "EXEC"], "write", (0, 6, 10, 6)),
        ("remote", 2, [f"SET {A} v"], "write", (0, 0, 10, 6)),
        ("replicated", 1, [f"GET {A}"], "read", (0, 0, 0, 0)),
        ("replicated", 2, [f"GET {A}"], "read", (0, 6, 0, 0)),
        ("replicated", 3, [f"GET {B}"], "read", (0, 6, 0, 0)),
        ("remote", 2, [f"GET {A}"], "read", (0, 0, 0, 6)),
        ("one node", 1, [f"MGET {A} {B}"], "cross-shard", (0, 0, 0, 0)),
        ("one node", 1, [f"MSET {A} 1 {B} 2"], "cross-shard", (0, 0, 10, 0)),  # one phase
        ("remote", 3, [f"MSET {A} 1 {B} 2"], "cross-shard", (6, 0, 20, 12)),
        ("remote", 1, [f"MSET {A} 1 {B} 2"], "cross-shard", (6, 0, 20, 12)),
        # The reply follows the votes. Each leader also syncs the other's PREPARE, which hides the replication.
        ("replicated", 3, [f"MSET {A} 1 {B} 2"], "cross-shard", (6, 0, 20, 6)),
    ],
)
def test_only_the_clients_node_records_what_the_client_waited(layout, node, lines, kind, stages) -> None:
    cluster = Delayed(layout)
    client = cluster.fleet[node].connect()
    client.ask(*lines)
    waited_ms = cluster.wait(client, len(lines))
    assert measured(cluster.fleet, node) == {kind: (1, waited_ms, *stages)}
    assert not any(measured(cluster.fleet, other) for other in cluster.fleet.worlds if other != node)


def test_parallel_parts_of_a_relaxed_pipeline_count_once() -> None:
    cluster = Delayed("remote", pipeline_order="relaxed")
    cluster.wait(start(cluster.fleet, *[f"SET {key} v" for key in (A, B, C)]), 3)
    assert measured(cluster.fleet, 1) == {"write": (1, 16, 0, 0, 10, 6)}


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("node", "line"), [(1, f"INCR {A}"), (2, f"INCR {A}"), (2, f"GET {A}"), (3, f"DEL {A} {B}")])
def test_a_connection_that_is_never_idle_has_each_request_timed(node: int, line: str) -> None:
    cluster = Delayed()
    client, pending, waited_ms = cluster.fleet[node].connect(), 0, 0
    while pending or cluster.now_ms < 60:
        if cluster.now_ms in range(0, 60, 4):
            client.ask(line)
            pending += 1
        cluster.step()
        pending -= len(client.replies())
        waited_ms += pending
    assert [each[:2] for each in measured(cluster.fleet, node).values()] == [(15, waited_ms)]


@pytest.mark.slow
@pytest.mark.parametrize("node", [2, 3])
@pytest.mark.parametrize(("line", "kind"), [(f"INCR {B}", "write"), (f"DEL {B} {C}", "cross-shard")])
def test_a_wait_for_a_locked_key_counts_as_locks(node: int, line: str, kind: str) -> None:
    fleet = sharded_fleet()
    with prepared(fleet, f"MSET {A} 1 {B} 2"):
        client = start(fleet, line, node=node)
        fleet.settle()
        fleet.pass_time(200)
    assert client.replies()
    count, total_ms, locks_ms, *_ = measured(fleet, node)[kind]
    assert (count, locks_ms) == (1, total_ms)
    assert 200 <= total_ms <= 300


@pytest.mark.slow
@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize(("node", "keys"), [(1, A), (2, A), (2, f"{A} {B}")])
def test_a_wait_for_data_is_not_latency(node: int, keys: str, is_busy: bool) -> None:
    fleet = sharded_fleet()
    if is_busy:
        raise_the_load(fleet, node)
    client = start(fleet, f"GET {C}", f"BLPOP {keys} 0", f"SET {C} v", node=node)
    fleet.settle()
    client.ask(f"GET {C}")
    fleet.pass_time(500)
    run(fleet, f"RPUSH {A} job", node=3)
    assert len(client.replies()) == 4
    assert measured(fleet, node) == {}


def raise_the_load(fleet, node: int) -> None:
    client = fleet[node].connect()
    while fleet[node].node.stats.requests.sampler.weight < 64:
        client.pipeline("PING")


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize(
    ("line", "kind"), [(f"INCR {A}", "write"), (f"GET {A}", "read"), (f"DEL {A} {B}", "cross-shard")]
)
def test_each_request_that_a_failover_delays_counts_once(line: str, kind: str, is_busy: bool) -> None:
    fleet = sharded_fleet()
    if is_busy:
        raise_the_load(fleet, 2)
    fleet.kill(1)
    waiting, waited_ms = [fleet[2].connect() for _ in range(100)], 0
    for client in waiting:
        client.ask(line)
    fleet.settle()
    while waiting := [each for each in waiting if not each.replies()]:
        fleet.pass_time(RAFT_TICK_MS)
        waited_ms += RAFT_TICK_MS * len(waiting)
    assert waited_ms >= 100 * 300
    assert {name: each[:2] for name, each in measured(fleet, 2).items()} == {kind: (100, waited_ms)}


@pytest.mark.parametrize("is_busy", [False, True])
def test_a_reply_that_waits_for_a_siblings_invalidations_counts_as_other(is_busy: bool) -> None:
    fleet = start_fleet("follower", shared_port=6380, shared_port_nodes="10.0.0.1:7000 10.0.0.3:7000")
    tracking_client(fleet)
    if is_busy:
        raise_the_load(fleet, 1)
    fleet.down.add(3)
    assert run(fleet, "SET a v") == []
    fleet.pass_time(1000)
    assert measured(fleet, 1) == {"write": (1, 1000, 0, 0, 0, 0 if is_busy else 1000)}


def test_a_client_that_gives_up_counts_until_then() -> None:
    fleet = sharded_fleet()
    fleet.cut(2)
    client = start(fleet, f"SET {A} v", node=2)
    fleet.settle()
    fleet.pass_time(300)
    client.hang_up()
    assert measured(fleet, 2) == {"write": (1, 300, 0, 0, 0, 300)}


def test_commands_without_data_or_a_reply_are_not_timed() -> None:
    fleet = sharded_fleet("one node")
    client = fleet[1].connect()
    for line in ("PING", "INFO", "NONSENSE", "MULTI", "SET k v", "DISCARD", "CLIENT REPLY OFF", "SET k v"):
        client.pipeline(line)
    assert (measured(fleet, 1), fleet[1].node.stats.requests.traces) == ({}, {})


def test_the_sample_is_small_and_fair_to_a_periodic_workload() -> None:
    sampler, counts, samples = RequestSampler("seed", 0), [0, 0], 0
    for number in range(200_000):  # 20 seconds
        if next(sampler.choices):
            counts[number % 2] += sampler.take(number * 100_000)
            samples += 1
    assert counts == pytest.approx([100_000, 100_000], rel=0.1)
    assert samples == pytest.approx(20 * SAMPLES_PER_SECOND, rel=0.1)
    for second in (21, 22):
        sampler.tick(second * 1000 * MS)
    assert sampler.weight == 1


@pytest.mark.slow
def test_metrics_top_and_the_page_show_the_same_request() -> None:
    cluster = Delayed()
    fleet = cluster.fleet
    histories = {number: History(world.node) for number, world in fleet.worlds.items()}
    activities = {number: ClusterActivity(fleet[number].node, each) for number, each in histories.items()}
    assert cluster.wait(start(fleet, f"SET {A} v", node=2)) == 22
    metrics = {each.metric.name: dict(each.samples) for each in scrape(fleet[2].node) if each}
    buckets, count, seconds = metrics["redraft_request_duration_seconds"]["write",]
    assert (min(bound for bound, calls in buckets if calls), count, seconds) == (0.032768, 1, 0.022)
    assert metrics["redraft_request_stage_seconds_total"]["write", "fsync"] == 0.01
    assert " ".join(latency_lines(view_at(fleet, 3))[2].split()) == "2 write 1 22.19 22.19 22.19 0% 27% 45% 27%"

    for number, history in histories.items():
        fleet[number].clock.ns += 10_000 * MS
        history.tick()
        fleet[number].clock.ns += 2000 * MS
    found = []
    activities[3].gather(found.append)
    fleet.settle()
    reads, writes, *_ = charts(found[0].points, 0)
    assert (reads.lines[0].latest, writes.lines[0].latest, writes.shares["fsync"]) == ("-", "22.2 ms", 10 / 22)
    assert latency_lines(view_at(fleet, 3)) == []
    run(fleet, "CONFIG RESETSTAT", node=2)
    assert measured(fleet, 2) == {}


@pytest.mark.slow
def test_a_member_shows_the_requests_at_its_gateways() -> None:
    fleet = GatewayFleet(ShardedWorld, cluster_secret="secret")
    gateway = fleet.add_gateway()
    ClusterActivity(gateway.node, history := History(gateway.node))
    fleet[1].hold = True
    gateway.connect().ask("SET a v")
    fleet.settle()
    fleet.pass_time(50)
    fleet[1].release()
    fleet.settle()
    view = view_at(fleet, 2)
    row = " ".join(latency_lines(view, view)[2].split())
    assert row == f"gateway-{gateway.id} write 1 48.39 48.39 48.39 0% 0% 100% 0%"
    gateway.clock.ns += 10_000 * MS
    history.tick()
    fleet[2].clock.ns += 12_000 * MS
    found = []
    ClusterActivity(fleet[2].node, History(fleet[2].node)).gather(found.append)
    fleet.settle()
    assert found[0].points[-1].requests == view.gateway_latency[gateway.id]

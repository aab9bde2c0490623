"""Gathers the history and the migration progress of all nodes for the web page.

The asking node keeps the samples that it receives, so a refresh transfers only new ones and the history of a failed
node stays in the charts. Percentiles come from the sum of the nodes' histograms, never from their percentiles.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

import msgspec

from redraft.cluster.descriptions import format_slots
from redraft.cluster.slot_moves import SlotMove
from redraft.commands.statistics import LATENCY_BUCKETS
from redraft.common.activity import INTERVAL_SECONDS, MAX_SAMPLES, Activity, Migration, Point
from redraft.common.request_latency import summarize
from redraft.features.monitoring.everyone import ask_everyone
from redraft.features.monitoring.history import Buckets, History, Sample, cluster_time_ms, interval_at
from redraft.ids import NodeId
from redraft.node.node import Node
from redraft.node.stats.command_stats import percentile_ns
from redraft.node.transport.queries import QueryKind
from redraft.sharding.migration.migrations import Migrations

SAMPLING_DELAY_MS = 2000
"""An interval is shown this long after its end, when all nodes have sampled it."""


class Report(msgspec.Struct, frozen=True):
    """One node's activity."""

    samples: list[Sample]
    migrations: list[Migration]
    """Those that the node is carrying out."""


ACTIVITY = QueryKind("activity", dict[NodeId, int], Report)
"""The question gives, for each node, the last interval for which the sender has its sample."""


class ClusterActivity:
    """Reports this node's activity, and merges the reports of all nodes."""

    def __init__(self, node: Node, history: History) -> None:
        self._node = node
        self._history = history
        self._samples: dict[int, dict[NodeId, Sample]] = {}
        """The received samples, by interval and node."""
        self._points: dict[int, Point] = {}
        """The merged `_samples`."""
        node.network.queries.serve(ACTIVITY, self._report)

    def gather(self, on_done: Callable[[Activity], object], only: NodeId | None = None) -> None:
        """Query all members and gateways, and call `on_done` with the result. Its points describe the whole cluster,
        or `only` one node."""
        node = self._node
        members = sorted({node.id, *node.config.metadata.nodes})
        known = {member: interval for interval in sorted(self._samples) for member in self._samples[interval]}
        ask_everyone(node, ACTIVITY, known, lambda reports: on_done(self._merge(members, reports, only)))

    def _report(self, sender: NodeId, known: dict[NodeId, int]) -> Report:
        node, moves = self._node, self._node.config.metadata.moves
        return Report(
            self._history.after(known.get(node.id, 0)),
            [
                _migration(number, moves[number], "running", each.percent, each.keys, each.pause_us)
                for number, each in node.features[Migrations].manager.progress.items()
                if number in moves
            ],
        )

    def _merge(self, members: list[NodeId], reports: dict[NodeId, Report], only: NodeId | None) -> Activity:
        now_ms = cluster_time_ms(self._node)
        self._store(reports, interval_at(now_ms - SAMPLING_DELAY_MS))
        return Activity(
            now_ms,
            self._cluster_points() if only is None else self._node_points(only),
            self._merge_migrations(reports.values()),
            [member for member in (members if only is None else [only]) if member not in reports],
        )

    def _cluster_points(self) -> list[Point]:
        expected = {*self._node.config.metadata.nodes}
        return [
            point if self._samples[interval].keys() >= expected else point._replace(is_partial=True)
            for interval, point in sorted(self._points.items())
        ]

    def _node_points(self, node: NodeId) -> list[Point]:
        """One node's points, whose throughput includes the commands that it has only forwarded."""
        points = []
        for interval, samples in sorted(self._samples.items()):
            if (sample := samples.get(node)) is not None:
                point = _point(interval, [sample])
                points.append(
                    point._replace(commands_per_second=sample.handled_per_second or point.commands_per_second)
                )
        return points

    def _store(self, reports: dict[NodeId, Report], newest: int) -> None:
        """Add the reported samples, and keep the hour that ends with the interval `newest`."""
        changed = set()
        for member, report in reports.items():
            for sample in report.samples:
                self._samples.setdefault(sample.interval, {})[member] = sample
                changed.add(sample.interval)
        for interval in changed:
            self._points[interval] = _point(interval, self._samples[interval].values())
        for interval in [each for each in self._samples if not newest - MAX_SAMPLES < each <= newest]:
            del self._samples[interval], self._points[interval]

    def _merge_migrations(self, reports: Iterable[Report]) -> list[Migration]:
        table = self._node.config.metadata
        found = {number: _migration(number, move, "waiting") for number, move in table.moves.items()}
        found |= {each.id: each for report in reports for each in report.migrations}
        for ended in table.ended:
            end = ended.end
            state, percent = ("done", 100) if end.is_done else ("cancelled", 0)
            found[end.move] = _migration(end.move, ended.move, state, percent, end.keys, end.pause_us)
        return [found[number] for number in sorted(found, reverse=True)]


def _migration(number: int, move: SlotMove, state: str, *progress: int) -> Migration:
    return Migration(number, format_slots(move.slots), move.source, move.to, state, *progress)


def _point(interval: int, samples: Collection[Sample]) -> Point:
    commands = _merge_buckets(each.command_ns for each in samples)
    return Point(
        time_s=interval * INTERVAL_SECONDS,
        commands_per_second=max(0.0, sum(each.commands_per_second for each in samples)),
        command_p50_s=_percentile_s(commands, 50, 1e-9),
        command_p99_s=_percentile_s(commands, 99, 1e-9),
        fsync_p99_s=_percentile_s(_merge_buckets(each.fsync_us for each in samples), 99, 1e-6),
        tick_p99_s=_percentile_s(_merge_buckets(each.tick_us for each in samples), 99, 1e-6),
        total_rss_bytes=sum(each.rss_bytes for each in samples),
        max_rss_bytes=max(each.rss_bytes for each in samples),
        lag_entries=max(each.lag_entries for each in samples),
        clients=sum(each.clients for each in samples),
        requests=summarize(each.requests for each in samples),
    )


def _merge_buckets(histograms: Iterable[Buckets]) -> list[int]:
    merged = [0] * LATENCY_BUCKETS
    for histogram in histograms:
        for bits, count in histogram.items():
            merged[bits] += count
    return merged


def _percentile_s(histogram: list[int], percent: int, unit_seconds: float) -> float | None:
    return percentile_ns(histogram, percent) * unit_seconds if any(histogram) else None

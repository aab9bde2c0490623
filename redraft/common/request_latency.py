"""The latency of clients' requests from receipt to reply: histograms that can be added, and their summaries."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterable, Mapping

import msgspec

READ, WRITE, CROSS_SHARD = KINDS = "read", "write", "cross-shard"
LOCKS, REPLICATION, FSYNC, OTHER = STAGES = "locks", "replication", "fsync", "other"
"""What a request can be waiting for. It is in one stage at a time."""
BUCKETS_PER_DOUBLING = 8
"""Keeps a percentile within 5% of a measured value."""


class LatencySummary(msgspec.Struct, frozen=True, rename="kebab"):
    """The requests of one kind during some period."""

    requests: int
    p50_seconds: float
    p99_seconds: float
    max_seconds: float
    shares: dict[str, float]
    """The fraction of their time in each stage; empty if unknown."""


class Latencies(msgspec.Struct, array_like=True):
    """The latencies of some requests of one kind."""

    buckets: dict[int, int] = {}
    """The key b counts durations of up to 2 ** (b / BUCKETS_PER_DOUBLING) µs that exceed the previous bound."""
    total_ns: int = 0
    stage_ns: dict[str, int] = {}

    def record(self, took_ns: int, count: int) -> None:
        """Add `count` requests of one duration."""
        bucket = math.ceil(BUCKETS_PER_DOUBLING * math.log2(max(took_ns / 1000, 1)))
        self.buckets[bucket] = self.buckets.get(bucket, 0) + count
        self.total_ns += took_ns * count

    def __add__(self, other: Latencies) -> Latencies:
        buckets = Counter(self.buckets) + Counter(other.buckets)
        return Latencies(buckets, self.total_ns + other.total_ns, Counter(self.stage_ns) + Counter(other.stage_ns))

    def __sub__(self, other: Latencies) -> Latencies:
        buckets = Counter(self.buckets) - Counter(other.buckets)
        return Latencies(buckets, self.total_ns - other.total_ns, Counter(self.stage_ns) - Counter(other.stage_ns))

    def summary(self) -> LatencySummary:
        """Summarize at least one request."""
        staged_ns = sum(self.stage_ns.values())
        shares = {stage: self.stage_ns.get(stage, 0) / staged_ns for stage in STAGES if staged_ns}
        p50, p99, longest = map(self._percentile_seconds, (50, 99, 100))
        return LatencySummary(sum(self.buckets.values()), p50, p99, longest, shares)

    def _percentile_seconds(self, percent: int) -> float:
        rank = sum(self.buckets.values()) * percent / 100
        for bucket in sorted(self.buckets):
            if (rank := rank - self.buckets[bucket]) <= 0:
                break
        return math.exp2((bucket - 0.5) / BUCKETS_PER_DOUBLING) / 1e6

    def log2_buckets(self) -> list[int]:
        """The counts in buckets whose bounds are powers of two, for `metric.histogram`."""
        counts = [0] * (max(self.buckets, default=0) // BUCKETS_PER_DOUBLING + 2)
        for bucket, count in self.buckets.items():
            counts[math.ceil(bucket / BUCKETS_PER_DOUBLING)] += count
        return counts


def merge_latencies(parts: Iterable[Mapping[str, Latencies]]) -> dict[str, Latencies]:
    """Add the latencies of several nodes or periods, by kind. The result is a copy, and has all kinds."""
    merged = {kind: Latencies() for kind in KINDS}
    for part in parts:
        for kind in merged.keys() & part.keys():
            merged[kind] += part[kind]
    return merged


def summarize(parts: Iterable[Mapping[str, Latencies]]) -> dict[str, LatencySummary]:
    """Summarize several nodes or periods, for each kind that had requests."""
    return {kind: each.summary() for kind, each in merge_latencies(parts).items() if each.buckets}

"""Data types for Prometheus metrics and their samples."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

COUNTER, GAUGE, HISTOGRAM = "counter", "gauge", "histogram"


class Metric(NamedTuple):
    """The declaration of a metric."""

    name: str
    """The metric name, including its unit and, for a counter, the suffix `_total`."""
    kind: str
    help: str
    labels: tuple[str, ...] = ()


class Histogram(NamedTuple):
    """A distribution of durations."""

    buckets: Sequence[tuple[float, int]]
    """(upper bound in seconds, cumulative count), in ascending order."""
    calls: int
    total_seconds: float


Samples = Sequence[tuple[tuple[str, ...], float | Histogram]]
"""Pairs of label values and sample value."""


class Family(NamedTuple):
    """A metric's samples."""

    metric: Metric
    samples: Samples


def histogram(log2_buckets: Sequence[int], bits: range, unit_seconds: float, total_seconds: float) -> Histogram:
    """Build a histogram from power-of-two counts, with one bucket per exponent in `bits`. `log2_buckets[b]` counts
    durations in [2**(b-1), 2**b) units."""
    buckets = [(2**each * unit_seconds, sum(log2_buckets[: each + 1])) for each in bits]
    return Histogram(buckets, sum(log2_buckets), total_seconds)

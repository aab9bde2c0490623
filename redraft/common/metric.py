"""A metric as Prometheus means it: what it is called, and its samples at one moment."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

COUNTER, GAUGE, HISTOGRAM = "counter", "gauge", "histogram"


class Metric(NamedTuple):
    """The declaration of a metric."""

    name: str
    """With its unit, and `_total` where it is a counter."""
    kind: str
    help: str
    labels: tuple[str, ...] = ()


class Histogram(NamedTuple):
    """How long things took."""

    buckets: Sequence[tuple[float, int]]
    """Seconds, and how many took no longer, in ascending order."""
    calls: int
    total_seconds: float


Samples = Sequence[tuple[tuple[str, ...], float | Histogram]]
"""The values of the labels, and the value."""


class Family(NamedTuple):
    """A metric's samples."""

    metric: Metric
    samples: Samples


def histogram(by_bits: Sequence[int], bits: range, unit_seconds: float, total_seconds: float) -> Histogram:
    """A histogram of counts by powers of two: `by_bits[b]` is of times shorter than 2**b units, and not shorter than
    half of that. It has a bucket for each of the chosen `bits`."""
    buckets = [(2**each * unit_seconds, sum(by_bits[: each + 1])) for each in bits]
    return Histogram(buckets, sum(by_bits), total_seconds)


class Series(NamedTuple):
    """A figure as it was from time to time, for a plot."""

    title: str
    unit: str
    """`s`, `B` (bytes) or nothing."""
    values: Sequence[float]
    """The newest is the last one."""
    interval_seconds: int

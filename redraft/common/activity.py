"""The recent activity of a cluster: what its nodes measure and the web page plots."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from redraft.common.request_latency import LatencySummary
from redraft.ids import GroupId, NodeId

INTERVAL_SECONDS = 10
"""The sampling period. Intervals are numbered from the Unix epoch, so that the samples of all nodes line up."""
MAX_SAMPLES = 360


class Point(NamedTuple):
    """The whole cluster during one interval. A percentile is None if nothing was timed."""

    time_s: int
    """The Unix time at which the interval ended."""
    commands_per_second: float
    command_p50_s: float | None
    command_p99_s: float | None
    fsync_p99_s: float | None
    tick_p99_s: float | None
    total_rss_bytes: int
    max_rss_bytes: int
    lag_entries: int
    clients: int
    requests: Mapping[str, LatencySummary] = {}
    """By kind, for those that had requests."""
    is_partial: bool = False
    """Whether a present member has no sample, so that the sums may be too low."""


class Migration(msgspec.Struct, frozen=True):
    """A running or finished slot migration."""

    id: int
    slots: str
    source: GroupId
    destination: GroupId
    state: str
    percent: int = 0
    keys: int = 0
    pause_us: int = 0


class Activity(NamedTuple):
    """The merged reports of the nodes that answered."""

    now_ms: int
    points: Sequence[Point]
    """Oldest first."""
    migrations: Sequence[Migration]
    """Newest first."""
    missing: Sequence[NodeId]
    """The members that did not report."""

"""Geometry and labels of the SVG charts, computed on the server so that they work without JavaScript.

Positions are percentages of the plot area from its top left corner, so a chart can stretch while its text does not.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

from redraft.common.activity import INTERVAL_SECONDS, Point
from redraft.common.request_latency import KINDS

MIN_SPAN_SECONDS = 120
TIME_STEPS_SECONDS = (30, 60, 120, 300, 600, 900)
"""The possible distances between the labels of the time axis."""
MAX_STEPS = 4
"""The maximum number of intervals between the labels of an axis."""
_UNITS = {
    "": ((1e9, "G"), (1e6, "M"), (1e3, "k"), (1, "")),
    "B": ((1e12, " TB"), (1e9, " GB"), (1e6, " MB"), (1e3, " kB"), (1, " B")),
    "s": ((1, " s"), (1e-3, " ms"), (1e-6, " µs")),
}
_TOTAL = "total"
_CHARTS = (
    ("Throughput", "commands per second", "", {_TOTAL: "commands_per_second"}),
    ("Execution time", "per command, log scale", "s", {"p50": "command_p50_s", "p99": "command_p99_s"}),
    ("Memory", "resident", "B", {_TOTAL: "total_rss_bytes", "largest node": "max_rss_bytes"}),
    ("Replication lag", "log entries", "", {"slowest replica": "lag_entries"}),
    ("Disk and event loop", "p99, log scale", "s", {"fsync": "fsync_p99_s", "tick": "tick_p99_s"}),
    ("Clients", "connections", "", {_TOTAL: "clients"}),
)
"""The title, subtitle and unit of each chart, and the `Point` field of each of its lines."""
_LATENCY_LINES = {"p50": "p50_seconds", "p99": "p99_seconds", "max": "max_seconds"}
"""The `LatencySummary` field of each line of a request latency chart."""


class Tick(NamedTuple):
    """A labelled position on an axis."""

    position: float
    label: str


class Axis(NamedTuple):
    """A vertical axis from zero to `top`, or a logarithmic one that spans `decades` below it."""

    top: float
    ticks: list[Tick]
    decades: int = 0

    def position(self, value: float) -> float:
        """Return the vertical position of a value."""
        if self.decades:
            return min(100.0, 100 * math.log10(self.top / value) / self.decades)
        return 100 - 100 * value / self.top


class Line(NamedTuple):
    """One series of a chart."""

    name: str
    latest: str
    path: str


class Chart(NamedTuple):
    """A line chart over time."""

    title: str
    subtitle: str
    times: list[Tick]
    axis: Axis
    lines: list[Line]
    shares: Mapping[str, float]
    """For request latency, the fraction of each stage in the newest interval."""


def _scale(value: float, unit: str) -> tuple[float, str]:
    return next((step for step in _UNITS[unit] if value >= step[0]), _UNITS[unit][-1])


def format_quantity(value: float, unit: str = "") -> str:
    """Format a value with a scaled unit (`s`, `B` or none) and at most one decimal.

    >>> format_quantity(1536, "B"), format_quantity(0.0042, "s"), format_quantity(12345), format_quantity(7)
    ('1.5 kB', '4.2 ms', '12.3k', '7')
    """
    divisor, name = _scale(value, unit)
    number = value / divisor
    return f"{number:.{int(number < 100)}f}".removesuffix(".0") + name


def value_axis(peak: float, unit: str) -> Axis:
    """Return an axis with round steps that reaches at least `peak`."""
    minimum = max(peak / MAX_STEPS, 1)
    power = 10 ** math.floor(math.log10(minimum))
    step = next(power * factor for factor in (1, 2, 5, 10, 20) if power * factor >= minimum)
    steps = max(2, math.ceil(peak / step))
    labels = ["0", *(format_quantity(step * number, unit) for number in range(1, steps + 1))]
    return Axis(step * steps, [Tick(round(100 - 100 * at / steps, 1), label) for at, label in enumerate(labels)])


def duration_axis(seconds: Sequence[float]) -> Axis:
    """Return a logarithmic axis, on which one slow interval does not flatten all others."""
    low = max(-7, math.floor(math.log10(min(seconds, default=1e-6))))
    needed = max(2, math.ceil(math.log10(max(seconds, default=1e-6))) - low)
    step = math.ceil(needed / MAX_STEPS)
    decades = step * math.ceil(needed / step)
    ticks = [
        Tick(round(100 - 100 * at / decades, 1), format_quantity(10 ** (low + at), "s"))
        for at in range(0, decades + 1, step)
    ]
    return Axis(10 ** (low + decades), ticks, decades)


def charts(points: Sequence[Point], now_ms: int) -> list[Chart]:
    """Lay out all charts on one time axis, in UTC, with the newest point at the right edge."""
    first_s, end_s = (points[0].time_s, points[-1].time_s) if points else (now_ms // 1000,) * 2
    span_s = max(end_s - first_s, MIN_SPAN_SECONDS)
    step_s = next((each for each in TIME_STEPS_SECONDS if each * MAX_STEPS >= span_s), TIME_STEPS_SECONDS[-1])
    start_s = end_s - span_s
    times = [
        Tick(round(100 * (time_s - start_s) / span_s, 1), _time_of_day(time_s, with_seconds=step_s < 60))
        for time_s in range(start_s + -start_s % step_s, end_s + 1, step_s)
    ]

    def chart(title: str, subtitle: str, unit: str, readers: Mapping[str, Callable[[Point], float | None]]) -> Chart:
        series = {
            name: {point.time_s: value for point in points if (value := read(point)) is not None}
            for name, read in readers.items()
        }
        plotted = [value for values in series.values() for value in values.values()]
        axis = duration_axis(plotted) if unit == "s" else value_axis(max(plotted, default=0), unit)
        lines = []
        for name, values in series.items():
            latest = format_quantity(values[end_s], unit) if end_s in values else "-"
            lines.append(Line(name, latest, _path(values, axis, start_s, span_s)))
        return Chart(title, subtitle, times, axis, lines, {})

    found, newest = [], points[-1].requests if points else {}
    for kind in KINDS:
        readers = {name: partial(_latency, kind, field) for name, field in _LATENCY_LINES.items()}
        latency = chart(f"{kind.capitalize()} latency", "receipt to reply, log scale", "s", readers)
        found.append(latency._replace(shares=newest[kind].shares) if kind in newest else latency)
    for title, subtitle, unit, fields in _CHARTS:
        readers = {name: partial(_value, field, False if name == _TOTAL else None) for name, field in fields.items()}
        if _TOTAL in fields and any(point.is_partial for point in points):
            readers["without some nodes"] = partial(_value, fields[_TOTAL], True)
        found.append(chart(title, subtitle, unit, readers))
    return found


def _value(field: str, is_partial: bool | None, point: Point) -> float | None:
    """A point's field, unless only the other kind of point is wanted."""
    return getattr(point, field) if is_partial in (None, point.is_partial) else None


def _latency(kind: str, field: str, point: Point) -> float | None:
    return getattr(point.requests[kind], field) if kind in point.requests else None


def _path(values: dict[int, float], axis: Axis, start_s: int, span_s: int) -> str:
    """Connect consecutive samples. A missing sample leaves a gap, and an isolated one becomes a dot."""
    parts = []
    for time_s, value in values.items():
        point = f"{100 * (time_s - start_s) / span_s:.1f},{axis.position(value):.1f}"
        parts.append(f"L{point}" if time_s - INTERVAL_SECONDS in values else f"M{point}h.01")
    return "".join(parts)


def _time_of_day(time_s: int, *, with_seconds: bool) -> str:
    return f"{time_s // 3600 % 24:02}:{time_s // 60 % 60:02}" + (f":{time_s % 60:02}" if with_seconds else "")

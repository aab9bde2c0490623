"""Geometry and labels of the SVG plots, computed on the server so that they work without JavaScript."""

from __future__ import annotations

from typing import NamedTuple

from redraft.common.metric import Series

HEIGHT = 60
MIN_SAMPLES = 30
"""Minimum span of the x axis, in samples: five minutes."""
_UNITS = {
    "": ((1e9, "G"), (1e6, "M"), (1e4, "k"), (1, "")),
    "B": ((1 << 30, " GB"), (1 << 20, " MB"), (1 << 10, " kB"), (1, " B")),
    "s": ((1, " s"), (1e-3, " ms"), (1e-6, " µs")),
}
_DIVISOR = {"k": 1e3}


def format_quantity(value: float, unit: str = "") -> str:
    """Format a value with a scaled unit and at most one decimal.

    >>> format_quantity(1536, "B"), format_quantity(0.0042, "s"), format_quantity(12345), format_quantity(7)
    ('1.5 kB', '4.2 ms', '12.3k', '7')
    """
    steps = _UNITS[unit]
    threshold, name = next((step for step in steps if value >= step[0]), steps[-1])
    number = value / _DIVISOR.get(name, threshold)
    return f"{number:.1f}".removesuffix(".0") + name


class Plot(NamedTuple):
    """The SVG attributes of a line chart, and the time that it covers."""

    view_box: str
    points: str
    minutes: int


def plot(series: Series) -> Plot | None:
    """Lay out a series with its newest sample at the right edge. Returns None if it has no samples."""
    values = series.values
    if not values:
        return None
    scale = (HEIGHT - 2) / (max(values) or 1)
    width = max(len(values) - 1, MIN_SAMPLES)
    begin = width - len(values) + 1
    points = " ".join(f"{begin + at},{HEIGHT - 1 - value * scale:.1f}" for at, value in enumerate(values))
    minutes = max(1, round(len(values) * series.interval_seconds / 60))
    return Plot(f"0 0 {width} {HEIGHT}", points, minutes)

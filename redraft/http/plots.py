"""Plots of the last hour: lines in SVG, made here, so that they need no script."""

from __future__ import annotations

from redraft.common.metric import Series
from redraft.http.markup import Html, element, joined

HEIGHT = 60
LEAST_SAMPLES = 30
"""A plot's width stands for all its samples, but for at least this many: five minutes."""
_UNITS = {
    "": ((1e9, "G"), (1e6, "M"), (1e4, "k"), (1, "")),
    "B": ((1 << 30, " GB"), (1 << 20, " MB"), (1 << 10, " kB"), (1, " B")),
    "s": ((1, " s"), (1e-3, " ms"), (1e-6, " µs")),
}
_DIVISOR = {"k": 1e3}


def shown(value: float, unit: str = "") -> str:
    """A figure for people, in three digits or so.

    >>> shown(1536, "B"), shown(0.0042, "s"), shown(12345), shown(7)
    ('1.5 kB', '4.2 ms', '12.3k', '7')
    """
    steps = _UNITS[unit]
    least, name = next((step for step in steps if value >= step[0]), steps[-1])
    number = value / _DIVISOR.get(name, least)
    return f"{number:.1f}".removesuffix(".0") + name


def plot(series: Series) -> Html:
    """A figure with its last value, its highest, and a line."""
    values = series.values
    if not values:
        return element("figure", element("figcaption", series.title) + element("p", "Comes in some seconds."))
    now, most = shown(values[-1], series.unit), shown(max(values), series.unit)
    scale = (HEIGHT - 2) / (max(values) or 1)
    width = max(len(values) - 1, LEAST_SAMPLES)
    begin = width - len(values) + 1
    points = " ".join(f"{begin + at},{HEIGHT - 1 - value * scale:.1f}" for at, value in enumerate(values))
    line = element("polyline", points=points, vector_effect="non-scaling-stroke")
    minutes = max(1, round(len(values) * series.interval_seconds / 60))
    about = f"{series.title}: {now} now, at most {most} within {minutes} min"
    drawn = element(
        "svg", line, viewBox=f"0 0 {width} {HEIGHT}", preserveAspectRatio="none", role="img", aria_label=about
    )
    caption = element("figcaption", joined((series.title, " ", element("strong", now))))
    return element("figure", joined((caption, drawn, element("small", f"at most {most} within {minutes} min"))))

"""LATENCY GRAPH: an event's samples as a picture of letters (Redis: latency.c, sparkline.c).

A column is a sample, the oldest on the left, as high as its share of what lies between the least and the worst. A row
has three heights of its own, `_`, `o` and `#`, and what is higher than a row stands on its `|`. Below a column, read
downwards, is how long ago that was.
"""

from __future__ import annotations

from itertools import zip_longest

from redraft.node.stats.latency import Event

COLUMNS = 80
ROWS = 4
HEIGHTS = "_o#"


def graph(name: str, event: Event, now_s: int) -> str:
    """The graph below a title with the lowest and the highest latency; it wraps after `COLUMNS` samples."""
    samples = list(event.samples)
    low, high = (choose(sample.latency_ms for sample in samples) for choose in (min, max))
    title = f"{name} - high {high} ms, low {low} ms (all time high {event.worst_ms} ms)\n{'-' * COLUMNS}\n"
    columns = [_column(sample.latency_ms - low, high - low) + " " + _age(now_s - sample.time_s) for sample in samples]
    parts = []
    for begin in range(0, len(columns), COLUMNS):
        rows = zip_longest(*columns[begin : begin + COLUMNS], fillvalue=" ")
        parts.append("".join("".join(row) + "\n" for row in rows))
    return title + "\n".join(parts)


def _column(above: int, span: int) -> str:
    """One sample, from the top down."""
    steps = ROWS * len(HEIGHTS)
    full, rest = divmod(min(above * steps // (span or 1), steps - 1), len(HEIGHTS))
    return " " * (ROWS - 1 - full) + HEIGHTS[rest] + "|" * full


def _age(seconds: int) -> str:
    for unit_s, unit in ((86_400, "d"), (3600, "h"), (60, "m")):
        if seconds >= unit_s:
            return f"{seconds // unit_s}{unit}"
    return f"{seconds}s"

"""LATENCY GRAPH: an ASCII chart of an event's samples (Redis: latency.c, sparkline.c).

Each column is a sample, oldest first, scaled between the minimum and the maximum. The top of a column is `_`, `o` or
`#`, which gives three levels per row, and `|` fills the rows below. The sample's age is written vertically underneath.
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
    """Render one sample's column, top to bottom."""
    steps = ROWS * len(HEIGHTS)
    full, rest = divmod(min(above * steps // (span or 1), steps - 1), len(HEIGHTS))
    return " " * (ROWS - 1 - full) + HEIGHTS[rest] + "|" * full


def _age(seconds: int) -> str:
    for unit_s, unit in ((86_400, "d"), (3600, "h"), (60, "m")):
        if seconds >= unit_s:
            return f"{seconds // unit_s}{unit}"
    return f"{seconds}s"

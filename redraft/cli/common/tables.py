"""Plain-text formatting of tables and their values."""

from __future__ import annotations

from typing import Any

import msgspec

from redraft.cluster.live_copies import NONE, PRIMARY, Replication


def format_cell(value: Any) -> str:
    """Format a table cell.

    >>> format_cell(None), format_cell(0), format_cell([1, 2])
    ('-', '0', '1 2')
    """
    if isinstance(value, list):
        return " ".join(map(str, value)) or "-"
    return "-" if value in (None, "") else str(value)


def format_table(rows: list[dict[str, Any]]) -> list[str]:
    """Format rows with identical keys as aligned lines under a header.

    >>> format_table([{"id": 1, "role": "leader"}, {"id": 12, "role": None}])
    ['id  role', '1   leader', '12  -']
    """
    if not rows:
        return []
    table = [list(rows[0])] + [[format_cell(value) for value in row.values()] for row in rows]
    widths = [max(map(len, column)) for column in zip(*table, strict=True)]
    return ["  ".join(word.ljust(width) for word, width in zip(line, widths, strict=True)).rstrip() for line in table]


def size(count: int) -> str:
    """Format a byte count in decimal units.

    >>> size(999), size(2_340_000)
    ('999 B', '2.3 MB')
    """
    for unit, name in ((10**9, "GB"), (10**6, "MB"), (10**3, "kB")):
        if count >= unit:
            return f"{count / unit:.1f} {name}"
    return f"{count} B"


def format_gateways(gateways: list[dict[str, Any]]) -> list[str]:
    """The table of gateways, given the fields of each `GatewaySummary`."""
    return format_table(
        [{"gateway": each["address"], "version": each["version"], "clients": each["clients"]} for each in gateways]
    )


def format_replication(report: Replication) -> list[str]:
    """A cluster's role, and the table of its followers."""
    lines = [f"role: {PRIMARY if (report.role, report.state) == (PRIMARY, NONE) else report.describe()}"]
    if report.failure:
        lines.append(f"the last switchover was abandoned: {report.failure}")
    if report.retained_bytes:
        lines.append(f"writes retained for followers: up to {size(report.retained_bytes)} per node")
    rows = msgspec.to_builtins(report.followers)
    return lines + format_table([{name: cell for name, cell in row.items() if name != "error"} for row in rows])

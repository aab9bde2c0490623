"""Collects what the usage page displays: memory and traffic by key prefix, and the largest and hottest keys."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from redraft.common.key_prefix import redacted, top_prefix
from redraft.common.usage import HotKey, LargeKey, PrefixSize, PrefixTraffic
from redraft.http.browser.location import browser_url
from redraft.http.problems import Problem
from redraft.http.view import Argv, NodeView, may_show, missing_right

SCAN = (b"SCAN", b"0")
"""The right to open the page, since it shows the names of keys."""
HOT_KEYS = (b"HOTKEYS", b"GET")
MIN_TRAFFIC_SECONDS = 2
MAX_GROUPS = 30
MAX_CHILDREN = 10
MIN_CHILD_SHARE = 0.02
"""A longer prefix gets a row below its first name if it has this share of that name's total."""


class PrefixRow(NamedTuple):
    """A row of a table by prefix."""

    database: int
    prefix: str
    url: str | None
    is_child: bool
    """Whether the row is a part of the one above."""
    share: float
    figures: list[float]


def _memory_usage(key: bytes) -> Argv:
    return b"MEMORY", b"USAGE", key


async def usage(node: NodeView) -> dict[str, Any]:
    """Return the variables of `usage.html`. In place of the rows of a hidden table, a string gives the reason."""
    if not node.is_enabled(SCAN):
        raise Problem(404, "this page needs the command SCAN, which is renamed or disabled")
    shows_sizes = node.is_enabled(_memory_usage(b""))

    def visible[Row: (PrefixSize, PrefixTraffic, LargeKey, HotKey)](rows: list[Row]) -> list[Row]:
        return [row for row in rows if row.database == 0 or may_show(node, (b"SELECT", b"%d" % row.database))]

    shows_traffic = may_show(node, HOT_KEYS)
    if shows_traffic:
        await node.traffic_sample()  # starts the sampling, which continues while the keys are examined
    sample, missing_shards = await node.key_sample()
    largest = [key for key in visible(sample.largest) if shows_sizes and node.permits(_memory_usage(key.key))]
    context: dict[str, Any] = {
        "sample": sample,
        "missing_shards": missing_shards,
        "sizes": prefix_rows(visible(sample.prefixes), lambda row: [row.size_bytes, row.keys, row.keys_with_ttl]),
        "largest": _linked(largest),
    }
    if not shows_traffic:
        return context | {"traffic": None, "rates": missing_right(HOT_KEYS), "hottest": missing_right(HOT_KEYS)}
    traffic = await node.traffic_sample()
    if traffic.seconds < MIN_TRAFFIC_SECONDS:
        await node.yield_to_loop(MIN_TRAFFIC_SECONDS - traffic.seconds)
        traffic = await node.traffic_sample()
    return context | {
        "traffic": traffic,
        "rates": prefix_rows(visible(traffic.prefixes), lambda row: [row.commands, row.writes, row.request_bytes]),
        "hottest": _linked(visible(traffic.hottest)),
    }


def _linked[Key: (LargeKey, HotKey)](keys: Iterable[Key]) -> list[tuple[Key, str]]:
    return [(key, browser_url("", key.database, key=key.key)) for key in keys]


def prefix_rows[Row: (PrefixSize, PrefixTraffic)](
    reported: Iterable[Row], figures_of: Callable[[Row], list[float]]
) -> list[PrefixRow]:
    """Add up the nodes' rows by the first name of their prefixes, in descending order of the first figure. The major
    longer prefixes follow each such row."""
    groups: dict[tuple[int, str], dict[str, list[float]]] = defaultdict(dict)
    for row in reported:
        shown = redacted(row.prefix)
        siblings = groups[row.database, top_prefix(shown)]
        siblings[shown] = _sum([siblings[shown], figures_of(row)]) if shown in siblings else figures_of(row)
    totals = {name: _sum(group.values()) for name, group in groups.items()}
    grand_total = sum(figures[0] for figures in totals.values()) or 1

    def new_row(database: int, prefix: str, figures: list[float], *, is_child: bool = False) -> PrefixRow:
        return PrefixRow(database, prefix, _search_url(database, prefix), is_child, figures[0] / grand_total, figures)

    ranked = sorted(totals, key=totals.__getitem__, reverse=True)
    rows = []
    for database, top in ranked[:MAX_GROUPS]:
        group, total = groups[database, top], totals[database, top]
        if len(group) == 1:
            rows.append(new_row(database, next(iter(group)), total))
            continue
        rows.append(new_row(database, top, total))
        children = _with_nested(group)
        major = [prefix for prefix in group if prefix != top and children[prefix][0] >= MIN_CHILD_SHARE * total[0]]
        for prefix in sorted(major, key=children.__getitem__, reverse=True)[:MAX_CHILDREN]:
            rows.append(new_row(database, prefix, children[prefix], is_child=True))
    if rest := ranked[MAX_GROUPS:]:
        figures = _sum([totals[name] for name in rest])
        rows.append(PrefixRow(-1, f"{len(rest):,} more", None, False, figures[0] / grand_total, figures))
    return rows


def _with_nested(figures: dict[str, list[float]]) -> dict[str, list[float]]:
    """Add the figures of each prefix, such as `a:b:c:*`, to the shorter ones that cover it, such as `a:b:*`."""
    totals = dict(figures)
    for prefix, own in figures.items():
        names = prefix.split(":")[:-1]
        for length in range(1, len(names)):
            if (covering := ":".join([*names[:length], "*"])) in totals:
                totals[covering] = _sum([totals[covering], own])
    return totals


def _sum(rows: Iterable[list[float]]) -> list[float]:
    return [sum(column) for column in zip(*rows, strict=True)]


def _search_url(database: int, prefix: str) -> str:
    """The key browser's page for a result of `key_prefix`, in which bytes are escaped as in Python."""
    start = prefix.removesuffix("*").encode().decode("unicode_escape").encode("latin-1")
    return browser_url("", database, prefix=start or None)

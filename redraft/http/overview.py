"""Collects the cluster state that the overview page displays."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from typing import Any

from redraft.http.plots import plot
from redraft.http.view import NodeView, as_text
from redraft.resp.client import ErrorReply

Row = dict[str, Any]
SLOWLOG_ROWS = 10
ERROR_ROWS = 10
LEADER_ROWS = 20
CLIENT_ROWS = 20
_LOCAL_QUERIES = (
    (b"REDRAFT", b"STATUS"),
    (b"REDRAFT", b"VIEW"),
    (b"REDRAFT", b"SHARDS"),
    (b"SLOWLOG", b"GET", b"%d" % SLOWLOG_ROWS),
    (b"REDRAFT", b"LEADERS"),
    (b"INFO", b"errorstats"),
    (b"INFO", b"memory"),
)
_LEADER_QUERIES = ((b"REDRAFT", b"MEMBERS"), (b"REDRAFT", b"MOVES"))
"""These need a leader, so they are sent only while the node is ready."""


async def overview(node: NodeView) -> dict[str, Any]:
    """Query the node and return the variables of `panels.html`."""
    client_ids = [b"%d" % each for each in node.recent_clients(CLIENT_ROWS)]
    replies = await node.ask(*_LOCAL_QUERIES, (b"CLIENT", b"LIST", b"ID", *(client_ids or [b"0"])))
    status, members, shards, slowlog, leader_changes, errors, memory, clients = map(_decode, replies)
    migrations: Any = []
    warnings = node.troubles()
    if not node.why_not_ready():
        leader_view, migrations = map(_decode, await node.ask(*_LEADER_QUERIES))
        members = leader_view or members
    return {
        "warnings": warnings,
        "status": status,
        "members": members,
        "shards": shards,
        "shards_by_node": _shards_by_node(shards),
        "leader_counts": Counter(shard["leader-id"] for shard in shards),
        "plots": [(series, plot(series)) for series in node.history()],
        "value_cache": _parse_value_cache(memory or ""),
        "migrations": sorted(migrations, key=lambda each: -int(each["id"])),
        "leader_changes": leader_changes[:LEADER_ROWS],
        "clients": _parse_clients(clients or ""),
        "slowlog": slowlog,
        "errors": _parse_errors(errors or "")[:ERROR_ROWS],
    }


def _decode(reply: Any) -> Any:
    """Decode the strings in a reply. An error reply becomes an empty list."""
    return [] if isinstance(reply, ErrorReply) else as_text(reply)


def _shards_by_node(shards: Sequence[Row]) -> dict[int, list[Row]]:
    """Map each node ID to the shards that have a voter or learner on it."""
    by_node: dict[int, list[Row]] = defaultdict(list)
    for shard in shards:
        for node in {*shard["replicas"], *shard["learners"]}:
            by_node[node].append(shard)
    return by_node


def _parse_clients(text: str) -> list[dict[str, str]]:
    """Parse CLIENT LIST lines such as `id=3 addr=127.0.0.1:50112 … cmd=get …`."""
    return [dict(field.partition("=")[::2] for field in line.split(" ")) for line in text.splitlines()]


def _parse_value_cache(info: str) -> list[dict[str, float]]:
    """Parse INFO lines such as `value_cache_hits:3` into one table row, or none if INFO was refused."""
    prefix = "value_cache_"
    fields = [line.removeprefix(prefix).split(":") for line in info.splitlines() if line.startswith(prefix)]
    return [{name: float(value) for name, value in fields}] if fields else []


def _parse_errors(info: str) -> list[list[str]]:
    """Parse INFO lines such as `errorstat_WRONGTYPE:count=3`, most frequent first."""
    rows = [line.removeprefix("errorstat_").split(":count=") for line in info.splitlines() if ":count=" in line]
    return sorted(rows, key=lambda row: -int(row[1]))

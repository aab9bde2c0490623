"""Gathers the recent clients, the slow logs and the statistics by command of all nodes and gateways."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from heapq import nlargest, nsmallest
from itertools import islice
from types import NoneType

import msgspec

from redraft.common.usage import ClientActivity, CommandRow, SlowCommandRow
from redraft.features.monitoring.everyone import ask_everyone
from redraft.ids import NodeId
from redraft.node.node import Node
from redraft.node.sessions.census import Trait
from redraft.node.sessions.client_info import describe, is_redis_client
from redraft.node.stats.command_stats import CommandCounts, command_counts, merge_counts, percentile_ns, public
from redraft.node.stats.slowlog import SlowEntry
from redraft.node.transport.queries import QueryKind

MAX_ROWS = 20
MAX_CANDIDATES = 200
"""A node chooses among this many of its newest connections, and as many that have just sent input."""
SHOWN_FIELDS = ("id", "addr", "name", "idle", "flags", "db", "tot-mem", "cmd", "user", "lib-name")
MAX_FIELD_CHARS = 200


class _Report(msgspec.Struct, frozen=True):
    """One node's part. Its counts leave out what another node counts too."""

    connections: int
    clients: list[dict[str, str]]
    slowlog: list[SlowEntry]
    commands: list[CommandCounts]
    errors: dict[str, int]


_REPORT = QueryKind("client-activity", NoneType, _Report)


def serve_client_activity(node: Node) -> None:
    """Answer the query of this module from now on."""
    node.network.queries.serve(_REPORT, lambda sender, question: _report(node))


def gather_client_activity(node: Node, on_done: Callable[[ClientActivity], object]) -> None:
    """Pass the merged reports of all nodes and gateways to `on_done`."""
    ask_everyone(node, _REPORT, None, lambda reports: on_done(_merge(reports)))


def recent_clients(node: Node) -> list[dict[str, str]]:
    """Some CLIENT LIST fields of the most recently active clients, without peers and HTTP requests."""
    sources = reversed(node.registry.clients.values()), reversed(node.stats.requests.unsearched)
    candidates = {session: None for source in sources for session in islice(source, MAX_CANDIDATES)}
    sessions = filter(is_redis_client, candidates)
    found = []
    for session in nlargest(MAX_ROWS, sessions, key=lambda session: session.last_active_ms):
        fields = dict(field.partition("=")[::2] for field in describe(session, node).rstrip("\n").split(" "))
        found.append({name: fields[name][:MAX_FIELD_CHARS] for name in SHOWN_FIELDS})
    return found


def _report(node: Node) -> _Report:
    recorder = node.stats.recorder
    census = node.registry.census.totals()
    counts = command_counts(node.table, recorder.all_duplicates())
    administrative = {command.name for command in public(node.table) if "admin" in command.flags}
    return _Report(
        connections=census.clients - census.traits[Trait.HTTP],
        clients=recent_clients(node),
        slowlog=recorder.slowlog.entries(MAX_ROWS),
        commands=[count for count in counts if count.name not in administrative],  # nodes send those to each other
        errors=recorder.distinct_errors(),
    )


def _merge(reports: dict[NodeId, _Report]) -> ClientActivity:
    clients = [(rank, node, fields) for node, report in reports.items() for rank, fields in enumerate(report.clients)]
    recent = nsmallest(MAX_ROWS, clients, key=lambda client: (int(client[2]["idle"]), client[0]))
    errors = Counter[str]()
    for report in reports.values():
        errors.update(report.errors)
    commands = [_command_row(counts) for counts in merge_counts(report.commands for report in reports.values())]
    return ClientActivity(
        connections=sum(report.connections for report in reports.values()),
        clients=[(node, fields) for _, node, fields in recent],
        slowlog=_merge_slowlogs(reports),
        commands=nlargest(MAX_ROWS, (row for row in commands if row.calls > 0), key=lambda row: row.total_seconds),
        errors=(+errors).most_common(MAX_ROWS),
    )


def _merge_slowlogs(reports: dict[NodeId, _Report]) -> list[SlowCommandRow]:
    """A forwarded command is in the logs of its client's node and of the leader, with the same duration."""
    rows = {
        (entry.duration_us, tuple(entry.argv), entry.client_address): SlowCommandRow(
            entry.time_s, entry.duration_us, entry.argv, entry.client_address, entry.client_name
        )
        for report in reports.values()
        for entry in reversed(report.slowlog)
    }
    return nlargest(MAX_ROWS, rows.values())


def _command_row(counts: CommandCounts) -> CommandRow:
    total_seconds = counts.nanoseconds / 1e9
    is_timed = counts.executions > 0
    return CommandRow(
        counts.name,
        counts.calls,
        max(0, counts.failed_calls) + counts.rejected_calls,
        total_seconds,
        total_seconds / counts.executions if is_timed else None,
        percentile_ns(counts.latency_buckets, 99) / 1e9 if is_timed else None,
    )

"""INFO: chooses the sections, and formats them.

`redis_sections` and `info_sections` have the fields of one node. At the shared port of `--processes`, the sections in
`_COMBINED` cover all processes. At a gateway, those in `cluster_info.sections` describe the cluster.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import msgspec

from redraft.cluster.live_copies import Replication, combine
from redraft.commands.modules import modules_section
from redraft.commands.table import command
from redraft.features.monitoring import info_sections, redis_sections
from redraft.features.monitoring.cluster_info import sections as cluster_sections
from redraft.features.monitoring.cluster_info.collector import ClusterInfo
from redraft.features.monitoring.info_merge import (
    Lines,
    ReplicaKeys,
    expired_fields,
    expired_keys,
    merge_fields,
    replica_keys,
)
from redraft.features.monitoring.memory_fields import derive_fields
from redraft.features.pubsub.channels import Channels
from redraft.features.search.info import search_section
from redraft.features.standby.info import replication_report, standby_section
from redraft.features.standby.psync.link import ReplicaStatus
from redraft.features.standby.service import StandbyService
from redraft.node.admission.standalone import is_cluster_enabled
from redraft.node.node import Node, SessionContext
from redraft.node.sessions.gather import node_operation
from redraft.node.sessions.session import Session
from redraft.node.sessions.subscriptions import NAMED, PATTERN, SHARD
from redraft.node.stats.command_stats import CommandCounts, command_counts, commandstats, merge_counts
from redraft.resp.reply import Verbatim
from redraft.sharding.transactions.status import transactions_section

type Sections = dict[str, tuple[str, Callable[[Node], Lines]]]
"""The title and the reader of each section, by name."""

NON_DEFAULT_SECTIONS = ("commandstats", "latencystats", "gatewaystats")
"""Sections that only `INFO all` and `INFO everything` show."""


@command(
    "INFO", -1, "loading stale", group="server", since="1.0.0", acl="dangerous",
    summary="Report node statistics: the default sections, or the given ones",
    tips=("nondeterministic_output", "request_policy:all_shards", "response_policy:special"), syntax="[section...]",
    history="7.0.0 Takes several sections", traits="in_place reports_data",
)  # fmt: skip
def info(context: SessionContext, argv: list[bytes]) -> Any:
    node, session = context.node, context.session
    if node.features[ClusterInfo].describes_cluster:
        return _info_of_gateway(context, _wanted_sections(argv[1:], GATEWAY_SECTIONS))
    wanted = _wanted_sections(argv[1:], SECTIONS)
    combined = sorted(wanted & _COMBINED.keys())
    if "replication" in wanted and node.features[StandbyService].status.state.is_recording:
        combined.append("replication")
    if not (combined and node.clients.siblings.of(session)):
        return _format(node, session, SECTIONS, wanted, [])
    return context.gather(_process_report, combined, partial(_format, node, session, SECTIONS, wanted))


def _wanted_sections(words: list[bytes], offered: Sections) -> set[str]:
    asked = {word.lower().decode("latin-1") for word in words} or {"default"}
    if asked & {"all", "everything"}:
        return set(offered)
    return {name for name in offered if name in asked or ("default" in asked and name not in NON_DEFAULT_SECTIONS)}


def _info_of_gateway(context: SessionContext, wanted: set[str]) -> Any:
    node = context.node
    reply = partial(_format, node, context.session, GATEWAY_SECTIONS, wanted, [])
    if wanted.isdisjoint((*cluster_sections.OF_CLUSTER, "gateway")):
        return reply()
    with_commands = not wanted.isdisjoint(cluster_sections.BY_COMMAND)
    return context.reply_after(partial(node.features[ClusterInfo].refresh, with_commands=with_commands), reply)


def _format(
    node: Node, session: Session, offered: Sections, wanted: set[str], reports: list[_ProcessReport]
) -> Verbatim:
    sections = {}
    for name, (title, section) in offered.items():
        if name == "replication" and name in wanted:
            followers = [follower for report in reports for follower in report.followers]
            replicas = redis_sections.psync_replicas(followers or node.features[StandbyService].replicas.statuses())
            sections[title] = redis_sections.replication_section(node, session) | replicas
        elif name in wanted:
            sections[title] = _COMBINED[name](node, reports) if reports and name in _COMBINED else section(node)
    return format_sections(sections)


def format_sections(sections: Mapping[str, Mapping[str, object]]) -> Verbatim:
    """Format the reply to INFO from each section's title and fields. A tuple is a repeated field."""
    parts = []
    for title, fields in sections.items():
        pairs = [(field, one) for field, each in fields.items() for one in (each if type(each) is tuple else [each])]
        # Paths and error messages may contain line breaks and undecodable bytes.
        lines = "".join(" ".join(f"{field}:{value}".splitlines()) + "\r\n" for field, value in pairs)
        parts.append(f"# {title}\r\n{lines}")
    return Verbatim("txt", "\r\n".join(parts).encode(errors="replace"))


SECTIONS: Sections = {
    "server": ("Server", redis_sections.server),
    "clients": ("Clients", redis_sections.clients),
    "memory": ("Memory", redis_sections.memory),
    "persistence": ("Persistence", redis_sections.persistence),
    "stats": ("Stats", redis_sections.stats),
    "replication": ("Replication", redis_sections.replication_section),
    "cpu": ("CPU", redis_sections.cpu),
    "modules": ("Modules", lambda node: modules_section(node.table.level)),
    "commandstats": ("Commandstats", lambda node: commandstats(command_counts(node.table))),
    "errorstats": ("Errorstats", lambda node: redis_sections.errorstats(node.stats.recorder.errors())),
    "latencystats": ("Latencystats", lambda node: redis_sections.latency_percentiles(node, command_counts(node.table))),
    "cluster": ("Cluster", lambda node: {"cluster_enabled": int(is_cluster_enabled(node))}),
    "keyspace": ("Keyspace", lambda node: redis_sections.keyspace(replica_keys(node))),
    "raft": ("Raft", info_sections.raft),
    "shards": ("Shards", info_sections.shards),
    "storage": ("Storage", info_sections.storage),
    "transactions": ("Transactions", transactions_section),
    "search": ("Search", search_section),
    "standby": ("Standby", lambda node: standby_section(replication_report(node))),
}
GATEWAY_SECTIONS: Sections = {
    **{name: (title, cluster_sections.OF_CLUSTER.get(name, read)) for name, (title, read) in SECTIONS.items()},
    # These come last, because redis-cli takes the first field whose name ends with the one that it seeks.
    "gateway": ("Gateway", cluster_sections.gateway),
    "gatewaystats": ("Gatewaystats", cluster_sections.gateway_stats),
}


class _ProcessReport(msgspec.Struct, frozen=True, array_like=True):
    """One process's contribution to INFO at the shared port, without what a sibling counts as well."""

    sections: dict[str, Lines]
    commands: list[CommandCounts]
    errors: dict[str, int]
    replicas: list[ReplicaKeys]
    followers: list[ReplicaStatus] = []
    replication: Replication = Replication()


@node_operation("info", list[str], _ProcessReport)
def _process_report(node: Node, wanted: list[str]) -> _ProcessReport:
    duplicates = node.stats.recorder.duplicates
    errors = Counter(node.stats.recorder.errors()) - Counter(duplicates.errors)
    sections = {name: SECTIONS[name][1](node) for name in wanted if name in _FIELDWISE}
    if "stats" in sections:
        sections["stats"] |= _distinct_stats(node) | {"total_error_replies": errors.total()}
    return _ProcessReport(
        sections,
        command_counts(node.table, duplicates) if {"commandstats", "latencystats"} & {*wanted} else [],
        dict(errors),
        replica_keys(node) if {"keyspace", "stats"} & {*wanted} else [],
        node.features[StandbyService].replicas.statuses(),
        replication=replication_report(node),
    )


def _distinct_stats(node: Node) -> Lines:
    """Replace the fields of `stats` whose sum would include traffic between nodes, or a channel several times."""
    counts = node.stats.counters
    return {
        "total_connections_received": max(0, counts.connections_received - counts.peer_connections),
        "total_commands_processed": node.stats.recorder.commands_processed()
        - node.stats.recorder.duplicates.commands(),
        "instantaneous_ops_per_sec": max(0, counts.operations.per_second - counts.duplicate_operations.per_second),
        "total_net_input_bytes": max(0, counts.input_bytes - counts.peer_input_bytes),
        "instantaneous_input_kbps": f"{max(0, counts.input.per_second - counts.peer_input.per_second) / 1024:.2f}",
        "pubsub_channels": node.features[Channels].names(NAMED),
        "pubsub_patterns": node.features[Channels].names(PATTERN),
        "pubsubshard_channels": node.features[Channels].names(SHARD),
    }


def _combine_fields(name: str, node: Node, reports: list[_ProcessReport]) -> Lines:
    return merge_fields([report.sections[name] for report in reports])


def _combine_stats(node: Node, reports: list[_ProcessReport]) -> Lines:
    return _combine_fields("stats", node, reports) | {
        "expired_keys": expired_keys(each for report in reports for each in report.replicas),
        "expired_subkeys": expired_fields(each for report in reports for each in report.replicas),
        "processes": len(node.clients.siblings.nodes()) + 1,
        "processes_responding": len(reports),
    }


_FIELDWISE = ("clients", "memory", "persistence", "stats", "cpu", "transactions")
_COMBINED: dict[str, Callable[[Node, list[_ProcessReport]], Lines]] = {
    **{name: partial(_combine_fields, name) for name in _FIELDWISE},
    "memory": lambda node, reports: derive_fields(_combine_fields("memory", node, reports)),
    "stats": _combine_stats,
    "standby": lambda node, reports: standby_section(combine(each.replication for each in reports)),
    "commandstats": lambda node, reports: commandstats(merge_counts(each.commands for each in reports)),
    "errorstats": lambda node, reports: redis_sections.errorstats(
        sum((Counter(each.errors) for each in reports), Counter())
    ),
    "latencystats": lambda node, reports: redis_sections.latency_percentiles(
        node, merge_counts(each.commands for each in reports)
    ),
    "keyspace": lambda node, reports: redis_sections.keyspace([each for report in reports for each in report.replicas]),
}

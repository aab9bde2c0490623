"""Gathers the cluster view (`cluster.view`) on demand, by asking every reachable node for its report.

A report only reads local state, so it needs no leader and wakes no quiesced shard. Below the feature level of peer
queries, the view rests on this node's report alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from types import NoneType

from msgspec import structs

from redraft import __version__
from redraft.cluster.reports import NodeReport, NodeUsage, ReplicaReport, ShardReport
from redraft.cluster.view import ClusterView
from redraft.cluster.view_assembly import assemble_view
from redraft.common.request_latency import LatencySummary
from redraft.ids import NodeId
from redraft.keyspace.keyspace import Keyspace
from redraft.node.node import Node
from redraft.node.shards.context import ShardContext
from redraft.node.status.members import member_statuses, peer_positions
from redraft.node.status.readiness import FREE_PERCENT
from redraft.node.status.transactions import MAX_UNDECIDED_MS, oldest_undecided_ms
from redraft.node.transport.queries import QueryKind

REPORT = QueryKind("report", NoneType, NodeReport)
LATENCY = QueryKind("request-latency", NoneType, dict[str, LatencySummary])
GATEWAY_TIMEOUT_MS = 200
"""A vanished gateway must not hold up the view for long."""


def serve_reports(node: Node) -> None:
    """Answer requests for this node's report from now on."""
    node.network.queries.serve(REPORT, lambda sender, question: node_report(node))
    node.network.queries.serve(LATENCY, lambda sender, question: node.stats.requests.recent())


def gather_view(node: Node, on_done: Callable[[ClusterView], object]) -> None:
    """Pass the cluster view to `on_done`: within the query timeouts, or at once if there is no peer to wait for."""

    def on_reports(reports: dict[NodeId, NodeReport]) -> None:
        reports[node.id] = node_report(node)
        reached = {each for report in reports.values() for each in report.reachable()}
        view = assemble_view(node.id, reports, reached)
        node.network.queries.ask(
            LATENCY,
            None,
            [node.id] if node.is_gateway else node.peers.gateways(),
            lambda latency: on_done(structs.replace(view, gateway_latency=latency)),
            timeout_ms=GATEWAY_TIMEOUT_MS,
        )

    node.network.queries.ask(
        REPORT, None, filter(node.network.members.is_reachable, node.peers.linked_to()), on_reports
    )


def node_report(node: Node) -> NodeReport:
    """Describe this node, its replicas, and what it knows about the others."""
    table, process, slots = node.config.metadata, node.process, node.slot_map.ranges()
    shards = {}
    for shard_ctx in node.listed_shards():
        group, raft = shard_ctx.shard.group, shard_ctx.shard.raft
        placement = table.shards[group].replicas if group in table.shards else raft.conf.voters
        replica = _replica_report(node, shard_ctx) if raft.conf.has(node.id) or raft.leader is not None else None
        shards[group] = ShardReport(tuple(slots[shard_ctx.shard_index]), placement, raft.leader_id, raft.term, replica)
    usage = NodeUsage(
        version=__version__,
        commands_per_second=node.stats.counters.operations.per_second,
        connections=len(node.registry.clients),
        rss_bytes=process.rss_bytes(),
        disk_free_percent=int(process.disk_free_percent()),
        shared_port=node.settings.shared_port,
        latency=node.stats.requests.recent(),
    )
    zones = {member: record.zone for member, record in table.nodes.items() if record.zone}
    members, problems = member_statuses(node), [*_problems(node)]
    return NodeReport(
        node.id, members, shards, table.replication_factor, usage, process.archive_until_ms(), problems, zones,
        node.settings.shared_values(),
    )  # fmt: skip


def visible_keys(keyspace: Keyspace) -> int:
    """Count the keys of all databases, except those that a slot migration hides."""
    return sum(keyspace.count_visible(each, is_exact=False) for each in keyspace.databases.values())


def _replica_report(node: Node, shard_ctx: ShardContext) -> ReplicaReport:
    shard, raft = shard_ctx.shard, shard_ctx.shard.raft
    return ReplicaReport(
        conf=raft.conf,
        commit_index=raft.commit_index,
        applied_index=shard.applied.index,
        keys=visible_keys(shard.keyspace) if shard.is_held else None,
        is_halted=raft.is_halted,
        size_bytes=shard.keyspace.memory_bytes() if shard.is_held else None,
        commands_per_second=node.stats.shard_load.commands_per_second(shard_ctx),
        positions=peer_positions(node, shard),
        snapshots=tuple(shard_ctx.sending_snapshots),
        amnesiacs=(*raft.amnesiac_peers, *([node.id] if raft.amnesiac else [])),
        is_pinned=shard_ctx.leadership.is_pinned(),
    )


def _problems(node: Node) -> Iterator[str]:
    if node.storage.integrity.unrepaired:
        yield f"unrepaired corruption in {', '.join(sorted(node.storage.integrity.unrepaired))}"
    if warning := node.user_service.passwords.warning:
        yield warning
    if node.network.clock_offsets.is_skewed:
        yield "its clock is out of sync"
    if (free := node.process.disk_free_percent()) < FREE_PERCENT or node.disk.is_full:
        yield f"its disk is nearly full: {free:.0f}% free"
    if node.is_memory_full:
        yield "it is nearly out of memory, so its shards refuse writes that add data"
    if error := node.process.archive_error():
        yield f"archiving is failing: {error}"
    if node.memory.eviction_hold.warning:
        yield node.memory.eviction_hold.warning
    if node.policy.min_replicas.warning:
        yield node.policy.min_replicas.warning
    if (age_ms := oldest_undecided_ms(node)) > MAX_UNDECIDED_MS:
        yield f"a cross-shard transaction has been undecided for {age_ms // 1000} s: see redraft transactions"

"""Gathers the cluster view (`cluster.view`) on demand, by asking every reachable node for its report.

A report only reads local state, so it needs no leader and wakes no quiesced shard. Below the feature level of peer
queries, the view rests on this node's report alone.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from types import NoneType

from msgspec import structs

from redraft import __version__
from redraft.cluster.reports import NodeReport, NodeUsage, ReplicaReport, ShardReport
from redraft.cluster.view import ClusterView
from redraft.cluster.view_assembly import FREE_PERCENT, assemble_view
from redraft.common.addresses import is_loopback, is_wildcard, join_address, split_address
from redraft.common.certificate_dates import expiry_warnings
from redraft.common.request_latency import LatencySummary
from redraft.features.monitoring.everyone import GATEWAY_TIMEOUT_MS
from redraft.features.monitoring.members import member_statuses, peer_positions
from redraft.features.monitoring.readiness import indexing_problem
from redraft.features.standby.info import replication_report
from redraft.features.users.service import UserService
from redraft.ids import NodeId, is_gateway
from redraft.keyspace.keyspace import Keyspace
from redraft.node.node import Node
from redraft.node.shard_context import ShardContext
from redraft.node.transport.queries import QueryKind
from redraft.sharding.migration.migrations import Migrations
from redraft.sharding.placement.placement import Placement
from redraft.sharding.placement.room import spare_bytes
from redraft.sharding.transactions.status import MAX_UNDECIDED_MS, oldest_undecided_ms

REPORT = QueryKind("report", NoneType, NodeReport)
LATENCY = QueryKind("request-latency", NoneType, dict[str, LatencySummary])
"""What older members ask a gateway instead of its report."""


def serve_reports(node: Node) -> None:
    """Answer requests for this node's report from now on."""
    node.network.queries.serve_later(REPORT, partial(_answer, node))
    node.network.queries.serve(LATENCY, lambda sender, question: node.stats.requests.recent())


def _answer(node: Node, sender: NodeId, question: None, respond: Callable[[NodeReport], None]) -> None:
    if is_gateway(sender):  # it has no links to the other gateways
        gather_report(node, respond)
    else:
        respond(_process_report(node) if node.is_gateway else node_report(node))


def gather_report(node: Node, on_done: Callable[[NodeReport], object]) -> None:
    """Pass this node's report to `on_done`, with those of its gateways."""

    def on_reports(reports: dict[NodeId, NodeReport]) -> None:
        gateways = [
            _located(reports.get(each, NodeReport(each, [], {})), node.network.inbound.host_of(each))
            for each in node.peers.gateways()
        ]
        on_done(structs.replace(node_report(node), gateways=gateways))

    node.network.queries.ask(REPORT, None, node.peers.gateways(), on_reports, timeout_ms=GATEWAY_TIMEOUT_MS)


def _located(report: NodeReport, link_host: str) -> NodeReport:
    """Name a gateway by the host of its link if its own address, like that of every sidecar, does not identify it."""
    try:
        host, port = split_address(report.address)
    except ValueError:
        return structs.replace(report, address=link_host)
    is_anonymous = is_wildcard(report.address) or (is_loopback(host) and not is_loopback(link_host))
    return structs.replace(report, address=join_address(link_host, port)) if is_anonymous else report


def gather_view(node: Node, on_done: Callable[[ClusterView], object]) -> None:
    """Pass the cluster view to `on_done`: within the query timeouts, or at once if there is no peer to wait for."""

    def finish(of_peers: dict[NodeId, NodeReport], own: NodeReport) -> None:
        reports = {**of_peers, node.id: own}
        reached = {each for report in reports.values() for each in report.reachable()}
        on_done(assemble_view(node.id, reports, reached))

    peers = filter(node.network.members.is_reachable, node.peers.linked_to())
    node.network.queries.ask(REPORT, None, peers, lambda reports: gather_report(node, partial(finish, reports)))


def node_report(node: Node) -> NodeReport:
    """Describe this node, its replicas, and what it knows about the others."""
    table, process, slots = node.config.metadata, node.process, node.slot_map.ranges()
    shards = {}
    for shard_ctx in node.listed_shards():
        group, raft = shard_ctx.shard.group, shard_ctx.shard.raft
        placement = table.shards[group].replicas if group in table.shards else raft.conf.voters
        replica = _replica_report(node, shard_ctx) if raft.conf.has(node.id) or raft.leader is not None else None
        shards[group] = ShardReport(tuple(slots[shard_ctx.shard_index]), placement, raft.leader_id, raft.term, replica)
    zones = {member: record.zone for member, record in table.nodes.items() if record.zone}
    return structs.replace(
        _process_report(node),
        members=member_statuses(node),
        shards=shards,
        replication_factor=table.replication_factor,
        restorable_until_ms=process.archive_until_ms(),
        problems=[*_problems(node)],
        zones=zones,
        has_split_by_itself=table.hides_shards,
        kept_whole=table.kept_whole,
        spare_bytes=spare_bytes(node),
    )


def _process_report(node: Node) -> NodeReport:
    """The part of a report that concerns neither members nor shards."""
    process, shared = node.process, node.settings.shared_values()
    usage = NodeUsage(
        version=__version__,
        commands_per_second=node.stats.counters.operations.per_second,
        connections=len(node.registry.clients) - (len(node.network.inbound.linked_from()) if node.is_gateway else 0),
        rss_bytes=process.rss_bytes(),
        disk_free_percent=int(process.disk_free_percent()),
        shared_port=node.settings.shared_port,
        latency=node.stats.requests.recent(),
        cross_shard=node.stats.requests.cross_shard.recent(),
    )
    return NodeReport(
        node.id,
        [],
        {},
        usage=usage,
        settings=shared,
        warnings=[*_warnings(node)],
        key_ids=node.cluster.key_ids(),
        address=node.network.members.own_address if node.is_gateway else "",
        shown_settings=dict(node.settings.get(map(str.encode, shared))) if node.is_gateway else {},
        replication=replication_report(node),
    )


def _warnings(node: Node) -> Iterator[str]:
    yield from expiry_warnings(node.certificates(), node.clock.now_ms() / 1000)
    yield from node.process.seed_warnings()
    yield from node.features[Placement].auto_split.warnings()
    yield from node.features[Migrations].manager.warnings()
    if problem := node.process.read_only_problem():
        yield problem
    if hosts := ", ".join(node.features[UserService].logins.failed_hosts(node.network.inbound.linked_from())):
        yield f"a process at {hosts} failed to authenticate as a node in the last minute: check its cluster-secret"


def visible_keys(keyspace: Keyspace) -> int:
    """Count the keys of all databases, except those that a slot migration hides."""
    return sum(keyspace.count_visible(each, is_exact=False) for each in keyspace.visible_databases().values())


def _replica_report(node: Node, shard_ctx: ShardContext) -> ReplicaReport:
    shard, raft = shard_ctx.shard, shard_ctx.shard.raft
    return ReplicaReport(
        conf=raft.conf,
        commit_index=raft.commit_index,
        applied_index=shard.applied.index,
        keys=visible_keys(shard.keyspace) if shard.has_data else None,
        is_halted=raft.is_halted,
        size_bytes=shard.keyspace.memory_bytes() if shard.has_data else None,
        commands_per_second=node.stats.shard_load.commands_per_second(shard_ctx),
        positions=peer_positions(node, shard),
        snapshots=tuple(shard_ctx.sending_snapshots),
        amnesiacs=node.network.state_loss.reported_amnesiacs(shard.group, raft),
        is_pinned=shard_ctx.leadership.is_pinned(),
    )


def _problems(node: Node) -> Iterator[str]:
    if node.storage.integrity.unrepaired:
        yield f"unrepaired corruption in {', '.join(sorted(node.storage.integrity.unrepaired))}"
    if warning := node.features[UserService].passwords.warning:
        yield warning
    if problem := indexing_problem(node):
        yield problem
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

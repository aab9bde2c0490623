"""Queries every node of a cluster directly, and assembles their reports into the cluster view.

Unlike REDRAFT OVERVIEW, this sees both sides of a partition, and includes nodes of older releases, whose reports are
derived from the commands that they have.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import msgspec

from redraft.cli.common.client import (
    PROBE_TIMEOUT_SECONDS,
    CommandSender,
    NodeClient,
    RefusedError,
    Tls,
    pairs,
    read_ranges,
)
from redraft.cli.common.versions import Row, read_shards, read_view
from redraft.cluster.records import ALL_SLOTS
from redraft.cluster.reports import MemberStatus, NodeReport, ReplicaReport, ShardReport
from redraft.cluster.view import ClusterView, decode_view
from redraft.cluster.view_assembly import assemble_view, is_majority, member_list
from redraft.errors import UserError
from redraft.ids import FIRST_SHARD_GROUP, NO_NODE, NodeId
from redraft.raft.messages import ConfState

MAX_PARALLEL_QUERIES = 16

Connect = Callable[[str], NodeClient]
"""Connects to the node at an address."""


class Probe(NamedTuple):
    """The outcome of querying one member."""

    status: Row
    """Its REDRAFT STATUS; empty if the query failed."""
    report: NodeReport | None = None
    failure: str = ""
    """Why the query failed, as a predicate."""
    is_refused: bool = False
    """Whether the node runs but rejected the query."""
    stranger: str = ""
    """What the process at the member's address is, if not that member."""


class Survey(NamedTuple):
    """The cluster view, and a probe for each of its nodes."""

    view: ClusterView
    probes: dict[NodeId, Probe]

    @property
    def has_leader(self) -> bool:
        """Whether a node that answered leads the Raft group that includes all nodes, and still reaches a majority."""
        reports = [probe.report for probe in self.probes.values() if probe.report is not None]
        return any(each.leads_members() and is_majority(each.members, each.reachable()) for each in reports)


def peer_connector(node: NodeClient, tls: Tls | None) -> Connect:
    """A function that connects to other nodes with this connection's credentials and a short timeout."""
    return lambda address: NodeClient(address, node.credentials, tls, PROBE_TIMEOUT_SECONDS)


def survey(node: NodeClient, connect: Connect) -> Survey:
    """Query the node, and then all other members in parallel. Raises UserError if the first query fails."""
    here = pairs(node("REDRAFT", "STATUS"))
    own = read_report(node, here)
    probes, reports, addresses = {own.id: Probe(here, own)}, {own.id: own}, set[tuple[NodeId, str]]()
    with ThreadPoolExecutor(MAX_PARALLEL_QUERIES) as pool:
        # The leader may know members and addresses that the first node does not.
        while pending := [
            each
            for each in member_list(own.id, reports)
            if each.id not in reports and (each.id, each.address) not in addresses
        ]:
            for member, probe in zip(pending, pool.map(lambda each: _probe(each, here, connect), pending), strict=True):
                addresses.add((member.id, member.address))
                probes[member.id] = probe
                if probe.report is not None:
                    reports[member.id] = probe.report
    return Survey(assemble_view(own.id, reports, [each for each in probes if probes[each].is_refused]), probes)


def read_overview(node: CommandSender) -> ClusterView | None:
    """The view that the node gathers; None if its version or the user's rights do not allow it. Raises UserError."""
    try:
        return decode_view(node("REDRAFT", "OVERVIEW"))
    except RefusedError:
        return None


def best_view(node: NodeClient, connect: Connect) -> ClusterView:
    """The node's view or a survey, whichever covers more nodes. Their addresses may be unreachable from here."""
    view = read_overview(node)
    if view is not None and view.serves and all(each.usage for each in view.nodes if each.is_up):
        return view
    direct = survey(node, connect)
    answers = sum(probe.report is not None for probe in direct.probes.values())
    return direct.view if view is None or answers > sum(each.usage is not None for each in view.nodes) else view


def _probe(member: MemberStatus, here: Row, connect: Connect) -> Probe:
    try:
        with connect(member.address) as other:
            status = pairs(other("REDRAFT", "STATUS"))
            if (status["cluster-id"], status["node-id"]) == (here["cluster-id"], member.id):
                return Probe(status, read_report(other, status))
    except RefusedError as error:
        return Probe({}, failure=f"rejected the status query ({error})", is_refused=True)
    except UserError as error:
        return Probe({}, failure=f"does not answer ({str(error).rpartition(': ')[2]})")
    stranger = f"node {status['node-id']}" if status["cluster-id"] == here["cluster-id"] else "of another cluster"
    return Probe({}, failure=f"is missing: the process at that address is {stranger}", stranger=stranger)


def read_report(node: CommandSender, status: Row) -> NodeReport:
    """A node's report, given its REDRAFT STATUS. Raises UserError."""
    try:
        return msgspec.json.decode(node("REDRAFT", "REPORT"), type=NodeReport)
    except RefusedError:  # the older commands raise it again, unless the node just lacks this one
        return _derive_report(node, status)


def _derive_report(node: CommandSender, status: Row) -> NodeReport:
    members = [
        msgspec.convert(row | {"reachable": bool(row["reachable"])}, MemberStatus, strict=False)
        for row in read_view(node, status)
    ]
    halted = {*map(int, status.get("halted-shards", "").split())}
    shards = {row["id"]: _shard_report(row, is_halted=row["id"] in halted) for row in read_shards(node)}
    if not shards:  # the first release has one shard, which its status describes
        voters = tuple(each.id for each in members if each.role != "learner")
        conf = ConfState(voters=voters, learners=tuple(each.id for each in members if each.id not in voters))
        replica = ReplicaReport(conf, status["commit-index"], status["applied-index"], None)
        shards[FIRST_SHARD_GROUP] = ShardReport(ALL_SLOTS, voters, status["leader-id"], status["term"], replica)
    return NodeReport(status["node-id"], members, shards)


def _shard_report(row: Row, *, is_halted: bool) -> ShardReport:
    learners = tuple(row.get("learners", ()))
    voters = tuple(each for each in row["replicas"] if each not in learners)
    replica = None
    if row["applied-index"] is not None:
        conf = ConfState(voters=voters, learners=learners)
        replica = ReplicaReport(conf, row["commit-index"], row["applied-index"], row["keys"], is_halted)
    return ShardReport(read_ranges([row["slots"].encode()]), voters, row["leader-id"] or NO_NODE, row["term"], replica)

"""The cluster health check behind `redraft status` and `redraft health`.

Every node is queried directly, since only it knows its own progress and whether it is the leader; a node that has just
started knows no leader even in a healthy cluster. Reachability and follower progress come from the leader, or from the
first queried node if there is none. With several shards, that is the leader of the metadata group, which includes every
node, and a node's lag is computed by comparing its indexes with those of the shard leaders.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from operator import itemgetter
from typing import NamedTuple

from redraft.cli.common.client import NodeClient, RefusedError, pairs
from redraft.cli.common.tables import format_cell
from redraft.cli.common.versions import Row, read_shards, read_view
from redraft.cluster.view_assembly import MAX_LAG_ENTRIES
from redraft.errors import UserError
from redraft.node.status.readiness import FREE_PERCENT
from redraft.node.status.transactions import MAX_UNDECIDED_MS

MAX_CLOCK_OFFSET_MS = 1000
"""A larger clock offset prevents a node from being leader."""
MAX_PARALLEL_QUERIES = 16

HEALTHY, DEGRADED, NO_LEADER = "well", "degraded", "no leader"
STATUSES = {HEALTHY: 0, DEGRADED: 1, NO_LEADER: 2}
"""Exit statuses of `redraft health`."""

NO_MAJORITY = "no majority"
QUERY_REJECTED = "rejected the status query"
DESPITE_QUORUM = "although a majority is reachable: an election is in progress, or the nodes cannot reach each other"


class HealthReport(NamedTuple):
    """The result of one health check."""

    here: Row
    """The REDRAFT STATUS reply of the first queried node."""
    nodes: list[Row]
    """A row for each member, as `redraft status` shows it."""
    state: str
    """HEALTHY, DEGRADED or NO_LEADER."""
    problems: list[str]
    """A description of each problem."""
    is_single_node: bool = False
    """Whether only the queried node was checked."""
    warnings: Sequence[str] = ()
    """What needs attention but does not degrade the cluster."""
    shard_count: int = 1
    shard_leader: int | None = None
    """The leader of the only shard. After a merge it need not be `leader`."""

    def leader(self) -> int | None:
        """The leader of the Raft group that includes all nodes."""
        return next((row["id"] for row in self.nodes if row["role"] == "leader"), None)

    def status_line(self) -> str:
        """A one-line summary, including warnings."""
        return "; warning: ".join([self._summary(), *self.warnings])

    def _summary(self) -> str:
        if self.problems:
            return f"{self.state}: {'; '.join(self.problems)}"
        if self.is_single_node:
            return f"{self.state}: node {self.nodes[0]['id']} answers"
        leader = self.shard_leader or self.leader()
        leaders = f"all {self.shard_count} shards have a leader" if self.shard_count > 1 else f"node {leader} leads"
        count = len(self.nodes)
        return f"{self.state}: {leaders}, " + (f"all {count} nodes answer" if count > 1 else "single-node cluster")


Connect = Callable[[str], NodeClient]
"""Connects to the node at an address."""


def members(node: NodeClient, connect: Connect) -> tuple[list[Row], bool]:
    """The cluster's members, and whether the list is the leader's view rather than this node's."""
    here = pairs(node("REDRAFT", "STATUS"))
    known = read_view(node, here)
    return _leader_view(known, _probe_all(here, known, connect))


def shard_rows(node: NodeClient, connect: Connect) -> list[Row]:
    """The node's REDRAFT SHARDS, with each shard that it lacks described by the most advanced replica that answers."""
    shards = read_shards(node)
    replicas: dict[int, list[Row]] = {shard["id"]: [] for shard in shards if shard["applied-index"] is None}
    if not replicas:
        return shards
    here = pairs(node("REDRAFT", "STATUS"))
    for probe in _probe_all(here, read_view(node, here), connect, shards):
        for shard in probe.shards:
            if shard["id"] in replicas and shard["applied-index"] is not None:
                replicas[shard["id"]].append(shard)

    def completed(shard: Row) -> Row:
        unknown = shard | {"commit-index": None}
        newest = max(replicas[shard["id"]], key=itemgetter("term", "applied-index"), default=unknown)
        return newest | {"slots": shard["slots"]}  # one slot map for all rows, so that ranges never overlap

    return [completed(shard) if shard["id"] in replicas else shard for shard in shards]


class _NodeProbe(NamedTuple):
    """The replies collected from one node."""

    status: Row
    """The node's REDRAFT STATUS reply; empty if the query failed."""
    failure: str = ""
    """Why the query failed."""
    shards: Sequence[Row] = ()
    """The node's view of the shards; empty if its release predates sharding."""
    view: Sequence[Row] = ()
    """The node's view of the members."""

    def is_leader(self) -> bool:
        """Whether the node leads the Raft group that includes all nodes."""
        return any(member["role"] == "leader" and member["id"] == self.status["node-id"] for member in self.view)

    def leads(self) -> set[int]:
        """The shards that the node itself leads. Its view of other leaders may be stale if it holds no replica."""
        halted = set(map(int, self.status.get("halted-shards", "").split()))  # a corrupt replica serves nothing
        return {shard["id"] for shard in self.shards if shard["leader-id"] == self.status["node-id"]} - halted


def check_cluster(node: NodeClient, connect: Connect) -> HealthReport:
    """Query all members and assess the cluster's health."""
    here = pairs(node("REDRAFT", "STATUS"))
    shards = read_shards(node)
    known = read_view(node, here)
    probes = _probe_all(here, known, connect, shards)
    leader_view, has_leader = _leader_view(known, probes)
    if [member["id"] for member in leader_view] != [member["id"] for member in known]:  # the node's view is stale
        probes = _probe_all(here, leader_view, connect, shards)
    lags = _lags(probes)
    if len(shards) == 1 and any(probe.is_leader() and probe.leads() for probe in probes):
        lags = {}  # the leader's view covers the only shard, and is of one instant
    known = [{**member, "lag": lags.get(member["id"], member["lag"])} for member in leader_view]
    rows, problems = [], []
    for member, probe in zip(known, probes, strict=True):
        status, failure = probe.status, probe.failure
        mismatch = _identity_mismatch(status, member["id"], here["cluster-id"])
        if mismatch:
            status, failure = {}, f"is missing: the process at that address is {mismatch}"
        row = _row(member, status, mismatch)
        rows.append(_with_shard_counts(row, probe) if len(shards) > 1 else row)
        problems += _node_problems(member, status, failure, has_leader=has_leader)
    archivers = {each.status.get("archive-status", "off") for each in probes}
    if has_leader and "standby" in archivers and archivers <= {"standby", "off"}:
        problems.append("the log is not archived: the metadata leader has no archive-log; set it on all nodes")
    leaderless = _leaderless(shards, probes, rows) if len(shards) > 1 or has_leader else []
    if not (has_leader or leaderless):
        leaderless = [_no_leader_reason(rows, probes)]
    state = NO_LEADER if leaderless else DEGRADED if problems else HEALTHY
    warnings = _warnings([probe.status for probe in probes])
    report = HealthReport(here, rows, state, leaderless + problems, warnings=warnings, shard_count=len(shards) or 1)
    return report._replace(shard_leader=shards[0]["leader-id"]) if len(shards) == 1 else report


def _warnings(statuses: list[Row]) -> list[str]:
    repaired = [
        f"node {status['node-id']} has repaired corrupt files ({count} since its start): check its disk"
        for status in statuses
        if (count := status.get("corruptions-repaired"))
    ]
    undecided = [
        f"node {status['node-id']} has had a cross-shard transaction undecided for {age_ms // 1000} s: "
        "its shards refuse writes until each has a reachable leader"
        for status in statuses
        if (age_ms := status.get("oldest-undecided-ms", 0)) > MAX_UNDECIDED_MS
    ]
    lost = [
        f"node {status['node-id']} has lost {count} {'value' if count == 1 else 'values'} to corruption: see its log"
        for status in statuses
        if (count := status.get("lost-values"))
    ]
    return lost + repaired + undecided


def _probe_all(here: Row, known: list[Row], connect: Connect, shards: Sequence[Row] = ()) -> list[_NodeProbe]:
    """Query the other members in parallel; `here` is the first node's status. If its `shards` are given, also fetch
    each member's view of them."""

    def probe(member: Row) -> _NodeProbe:
        if member["id"] == here["node-id"]:
            return _NodeProbe(here, shards=shards, view=known)
        try:
            with connect(member["address"]) as other:
                status = pairs(other("REDRAFT", "STATUS"))
                if status["cluster-id"] != here["cluster-id"]:
                    return _NodeProbe(status)  # its leader and shards say nothing about this cluster
                others = read_shards(other) if shards else ()
                return _NodeProbe(status, shards=others, view=read_view(other, status))
        except RefusedError as error:
            return _NodeProbe({}, f"{QUERY_REJECTED} ({str(error).removeprefix('redraft: ')})")
        except UserError as error:
            return _NodeProbe({}, f"does not answer ({str(error).rpartition(': ')[2]})")

    with ThreadPoolExecutor(MAX_PARALLEL_QUERIES) as pool:
        return list(pool.map(probe, known))


def _leader_view(known: list[Row], probes: list[_NodeProbe]) -> tuple[list[Row], bool]:
    """The leader's view of the members (`known` if there is no leader), and whether there is a leader. If two nodes
    claim leadership, the one that reaches more members wins: the other is a partitioned, stale leader."""
    views = [[*probe.view] for probe in probes if probe.is_leader()]
    return max(views, key=lambda view: sum(member["reachable"] or 0 for member in view), default=known), bool(views)


def _lags(probes: list[_NodeProbe]) -> dict[int, int]:
    """For each node, how many committed entries it has not applied, in the shard where it is furthest behind. For a
    node that does not answer, this is the highest lag that any other node reports."""
    committed = {
        shard["id"]: shard["commit-index"] for probe in probes for shard in probe.shards if shard["id"] in probe.leads()
    }
    found: dict[int, int] = {}
    for probe in probes:
        for shard in probe.shards:
            if shard["id"] in committed and shard["applied-index"] is not None:
                lag = max(0, committed[shard["id"]] - shard["applied-index"])
                found[probe.status["node-id"]] = max(lag, found.get(probe.status["node-id"], 0))
    answering = {probe.status.get("node-id") for probe in probes if probe.shards}
    for member in (member for probe in probes if probe.shards for member in probe.view):
        if member["id"] not in answering and member["lag"] is not None:
            found[member["id"]] = max(member["lag"], found.get(member["id"], 0))
    return found


def check_node(node: NodeClient) -> HealthReport:
    """Check a single node, using no command that it would forward. It can be healthy without its peers or a leader."""
    here = pairs(node("REDRAFT", "STATUS"))
    member = next((each for each in read_view(node, here) if each["id"] == here["node-id"]), None)
    if member is None:
        problem = f"node {here['node-id']} is not a member: it is still joining, or was removed"
        return HealthReport(here, [], DEGRADED, [problem], is_single_node=True)
    problems = _node_problems(member, here, "", has_leader=False)
    state = DEGRADED if problems else HEALTHY
    return HealthReport(
        here, [_row(member, here, "")], state, problems, is_single_node=True, warnings=_warnings([here])
    )


def _row(member: Row, status: Row, mismatch: str) -> Row:
    row = {"id": member["id"], "address": member["address"], "role": member["role"], "answers": int(bool(status))}
    row |= {name: status.get(name) for name in ("term", "commit-index", "applied-index")}
    # For a node that does not answer, the leader's match index is a lower bound.
    row["last-index"] = status.get("last-index", member["match-index"])
    row |= {"lag": member["lag"], "state": mismatch or member["state"]}
    row |= {name: member.get(name) for name in ("reachable", "snapshot", "forgetful")}
    return row | {name: status.get(name) for name in ("version", "clock-offset-ms", "disk-free-percent")}


def _with_shard_counts(row: Row, probe: _NodeProbe) -> Row:
    """Extend a node's row for a cluster with several shards."""
    if not row["answers"]:  # the match index belongs to one group, so it is not comparable with the others' sums
        return row | dict.fromkeys(("last-index", "shards-held", "shards-led"))
    held = sum(shard["applied-index"] is not None for shard in probe.shards)
    return row | {"shards-held": held, "shards-led": len(probe.leads())}


def _identity_mismatch(status: Row, node: int, cluster_id: str) -> str:
    """Describe the process at a member's address if it is not that member, as when two clusters share an address by
    mistake; otherwise return an empty string."""
    if status and status["cluster-id"] != cluster_id:
        return "of another cluster"
    return f"node {status['node-id']}" if status and status["node-id"] != node else ""


def _node_problems(member: Row, status: Row, failure: str, *, has_leader: bool) -> list[str]:
    """Describe the problems of one node."""
    name = f"node {member['id']} at {member['address']}"
    if failure:
        return [f"{name} {failure}"]
    found = []
    if has_leader and member["reachable"] == 0:
        found.append(f"{name} is up, but its leader cannot reach it")
    if status.get("forgotten") or member.get("forgetful"):
        found.append(f"{name} has lost Raft state ({status.get('forgotten') or 'it is catching up'})")
    elif member["snapshot"]:
        found.append(f"{name} is behind: it is being sent a snapshot ({member['snapshot']} bytes)")
    elif (member["lag"] or 0) > MAX_LAG_ENTRIES:
        found.append(f"{name} is behind by {member['lag']} entries")
    if abs(offset := status.get("clock-offset-ms", 0)) > MAX_CLOCK_OFFSET_MS:
        found.append(f"the clock of {name} is {abs(offset)} ms {'ahead' if offset > 0 else 'behind'}")
    if hold := status.get("eviction-hold"):
        found.append(f"{name}: {hold}")
    if corrupt := status.get("corrupt"):
        found.append(f"{name} has unrepaired corruption in {corrupt}: do not restart it, and see its log")
    if (free := status.get("disk-free-percent", 100)) < FREE_PERCENT:
        found.append(f"the disk of {name} is nearly full: {free} % free")
    if trouble := status.get("archive-trouble"):
        found.append(f"{name} cannot archive the log: {trouble}")
    return found


def _leaderless(shards: list[Row], probes: list[_NodeProbe], rows: list[Row]) -> list[str]:
    """Describe the shards that have no leader, and why. `shards` is the first queried node's view."""
    reachable = {row["id"]: probe for probe, row in zip(probes, rows, strict=True) if row["answers"]}
    refusing = {row["id"] for probe, row in zip(probes, rows, strict=True) if probe.failure.startswith(QUERY_REJECTED)}
    led = {shard["id"] for shard in shards if shard["leader-id"] in refusing}
    replicas: dict[int, list[int]] = {shard["id"]: [] for shard in shards}
    for probe in reachable.values():
        led |= probe.leads()
        if probe.is_leader() and not probe.shards:  # the first release, whose leader leads the only shard
            led |= replicas.keys()
        # Only a replica knows the shard's current replica set.
        replicas |= {shard["id"]: shard["replicas"] for shard in probe.shards if shard["applied-index"] is not None}
    lost, has_majority = list[int](), list[int]()
    for shard, nodes in replicas.items():
        if shard not in led:
            (has_majority if 2 * len((reachable.keys() | refusing) & {*nodes}) > len(nodes) else lost).append(shard)
    return [
        f"no node leads shard{'s' if len(each) > 1 else ''} {format_cell(each)}{why}"
        for each, why in ((lost, f": {NO_MAJORITY} of its nodes answers"), (has_majority, f", {DESPITE_QUORUM}"))
        if each
    ]


def _no_leader_reason(rows: list[Row], probes: list[_NodeProbe]) -> str:
    voters = [row for row in rows if row["role"] != "learner"]
    reachable = sum(row["answers"] for row in voters)
    if 2 * reachable > len(voters):
        return f"no node leads, {DESPITE_QUORUM}"
    if any(probe.failure.startswith(QUERY_REJECTED) for probe in probes):
        return "no leader was found, but some running nodes refused the query"
    return f"there is {NO_MAJORITY}: {reachable} of {len(voters)} voters answer"

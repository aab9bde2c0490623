"""The cluster health check behind `redraft status` and `redraft health`.

Every node is queried directly, since only it knows its own progress and whether it is the leader; a node that has just
started knows no leader even in a healthy cluster. Reachability and follower progress come from the leader, or from the
first queried node if there is none. With several shards, that is the leader of the metadata group, which includes every
node, and a node's lag is computed by comparing its indexes with those of the shard leaders.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

from redraft.cli.common.client import NodeClient, RefusedError, pairs
from redraft.cli.common.tables import shown
from redraft.cli.common.versions import Row, read_shards, read_view
from redraft.errors import UserError
from redraft.node.status.readiness import BEHIND_ENTRIES, FREE_PERCENT

CLOCK_MS = 1000
"""A larger clock offset prevents a node from being leader."""
MOST_ASKED_AT_ONCE = 16

WELL, DEGRADED, NO_LEADER = "well", "degraded", "no leader"
STATUSES = {WELL: 0, DEGRADED: 1, NO_LEADER: 2}
"""Exit statuses of `redraft health`."""

NO_MAJORITY = "no majority"
REFUSES = "rejected the status query"
THOUGH_THERE = "although a majority is reachable: an election is in progress, or the nodes cannot reach each other"


class Survey(NamedTuple):
    """The result of one health check."""

    here: Row
    """The REDRAFT STATUS reply of the first queried node."""
    nodes: list[Row]
    """A row for each member, as `redraft status` shows it."""
    state: str
    """WELL, DEGRADED or NO_LEADER."""
    wrong: list[str]
    """A description of each problem."""
    is_of_one: bool = False
    """Whether only the queried node was checked."""
    warnings: Sequence[str] = ()
    """What needs attention but does not degrade the cluster."""

    def in_a_line(self) -> str:
        """A one-line summary, including warnings."""
        return "; warning: ".join([self._summary(), *self.warnings])

    def _summary(self) -> str:
        if self.wrong:
            return f"{self.state}: {'; '.join(self.wrong)}"
        if self.is_of_one:
            return f"{self.state}: node {self.nodes[0]['id']} answers"
        leader = next(row["id"] for row in self.nodes if row["role"] == "leader")
        count = len(self.nodes)
        return f"{self.state}: node {leader} leads, " + (
            f"all {count} nodes answer" if count > 1 else ("single-node cluster")
        )


Ask = Callable[[str], NodeClient]
"""Connects to the node at an address."""


def members(node: NodeClient, ask: Ask) -> tuple[list[Row], bool]:
    """The cluster's members, and whether the list is the leader's view rather than this node's."""
    here = pairs(node("REDRAFT", "STATUS"))
    known = read_view(node, here)
    return _told_by_leader(known, _look_at_all(here, known, ask))


class _Look(NamedTuple):
    """The replies collected from one node."""

    own: Row
    """The node's REDRAFT STATUS reply; empty if the query failed."""
    silence: str = ""
    """Why the query failed."""
    shards: Sequence[Row] = ()
    """The node's view of the shards, if there are several."""
    view: Sequence[Row] = ()
    """The node's view of the members."""

    def is_leader(self) -> bool:
        """Whether the node leads the Raft group that includes all nodes."""
        return any(member["role"] == "leader" and member["id"] == self.own["node-id"] for member in self.view)

    def leads(self) -> set[int]:
        """The shards that the node itself leads. Its view of other leaders may be stale if it holds no replica."""
        return {shard["id"] for shard in self.shards if shard["leader-id"] == self.own["node-id"]}


def survey(node: NodeClient, ask: Ask) -> Survey:
    """Query all members and assess the cluster's health."""
    here = pairs(node("REDRAFT", "STATUS"))
    shards = read_shards(node)
    known = read_view(node, here)
    looks = _look_at_all(here, known, ask, shards)
    told, has_leader = _told_by_leader(known, looks)
    if [member["id"] for member in told] != [member["id"] for member in known]:  # the node's view is stale
        looks = _look_at_all(here, told, ask, shards)
    lags = _lags(looks)
    known = [{**member, "lag": lags.get(member["id"], member["lag"])} for member in told]
    rows, wrong = [], []
    for member, (own, silence, *_) in zip(known, looks, strict=True):
        another = _is_another(own, member["id"], here["cluster-id"])
        if another:
            own, silence = {}, f"is missing: the process at that address is {another}"
        rows.append(_row(member, own, another))
        wrong += _wrong(member, own, silence, has_leader=has_leader)
    archivers = {each.own.get("archive-status", "off") for each in looks}
    if has_leader and "standby" in archivers and archivers <= {"standby", "off"}:
        wrong.append("the log is not archived: the metadata leader has no archive-log; set it on all nodes")
    leaderless = _leaderless(shards, looks, rows) if len(shards) > 1 else []
    if not (has_leader or leaderless):
        leaderless = [_why_nobody_leads(rows, looks)]
    state = NO_LEADER if leaderless else DEGRADED if wrong else WELL
    return Survey(here, rows, state, leaderless + wrong, warnings=_warnings([look.own for look in looks]))


def _warnings(statuses: list[Row]) -> list[str]:
    return [
        f"node {own['node-id']} has repaired corrupt files ({count} since its start): check its disk"
        for own in statuses
        if (count := own.get("corruptions-repaired"))
    ]


def _look_at_all(here: Row, known: list[Row], ask: Ask, shards: Sequence[Row] = ()) -> list[_Look]:
    """Query the other members in parallel; `here` is the first node's status. If there are several `shards`, also fetch
    each member's view of them."""

    def look(member: Row) -> _Look:
        if member["id"] == here["node-id"]:
            return _Look(here, shards=shards, view=known)
        try:
            with ask(member["address"]) as other:
                own = pairs(other("REDRAFT", "STATUS"))
                if own["cluster-id"] != here["cluster-id"]:
                    return _Look(own)  # its leader and shards say nothing about this cluster
                others = read_shards(other) if len(shards) > 1 else ()
                return _Look(own, shards=others, view=read_view(other, own))
        except RefusedError as error:
            return _Look({}, f"{REFUSES} ({str(error).removeprefix('redraft: ')})")
        except UserError as error:
            return _Look({}, f"does not answer ({str(error).rpartition(': ')[2]})")

    with ThreadPoolExecutor(MOST_ASKED_AT_ONCE) as pool:
        return list(pool.map(look, known))


def _told_by_leader(known: list[Row], looks: list[_Look]) -> tuple[list[Row], bool]:
    """The leader's view of the members (`known` if there is no leader), and whether there is a leader. If two nodes
    claim leadership, the one that reaches more members wins: the other is a partitioned, stale leader."""
    views = [[*look.view] for look in looks if look.is_leader()]
    return max(views, key=lambda view: sum(member["reachable"] or 0 for member in view), default=known), bool(views)


def _lags(looks: list[_Look]) -> dict[int, int]:
    """For each node, how many committed entries it has not applied, in the shard where it is furthest behind."""
    committed = {
        shard["id"]: shard["commit-index"] for look in looks for shard in look.shards if shard["id"] in look.leads()
    }
    found: dict[int, int] = {}
    for look in looks:
        for shard in look.shards:
            if shard["id"] in committed and shard["applied-index"] is not None:
                lag = max(0, committed[shard["id"]] - shard["applied-index"])
                found[look.own["node-id"]] = max(lag, found.get(look.own["node-id"], 0))
    return found


def survey_here(node: NodeClient) -> Survey:
    """Check a single node, using no command that it would forward. It can be healthy without its peers or a leader."""
    here = pairs(node("REDRAFT", "STATUS"))
    member = next((each for each in read_view(node, here) if each["id"] == here["node-id"]), None)
    if member is None:
        problem = f"node {here['node-id']} is not a member: it is still joining, or was removed"
        return Survey(here, [], DEGRADED, [problem], is_of_one=True)
    wrong = _wrong(member, here, "", has_leader=False)
    state = DEGRADED if wrong else WELL
    return Survey(here, [_row(member, here, "")], state, wrong, is_of_one=True, warnings=_warnings([here]))


def _row(member: Row, own: Row, another: str) -> Row:
    row = {"id": member["id"], "address": member["address"], "role": member["role"], "answers": int(bool(own))}
    row |= {name: own.get(name) for name in ("term", "commit-index", "applied-index")}
    # For a node that does not answer, the leader's match index is a lower bound.
    row["last-index"] = own.get("last-index", member["match-index"])
    row |= {"lag": member["lag"], "state": another or member["state"]}
    row |= {name: member.get(name) for name in ("reachable", "snapshot", "forgetful")}
    return row | {name: own.get(name) for name in ("version", "clock-offset-ms", "disk-free-percent")}


def _is_another(own: Row, node: int, cluster_id: str) -> str:
    """Describe the process at a member's address if it is not that member, as when two clusters share an address by
    mistake; otherwise return an empty string."""
    if own and own["cluster-id"] != cluster_id:
        return "of another cluster"
    return f"node {own['node-id']}" if own and own["node-id"] != node else ""


def _wrong(member: Row, own: Row, silence: str, *, has_leader: bool) -> list[str]:
    """Describe the problems of one node."""
    name = f"node {member['id']} at {member['address']}"
    if silence:
        return [f"{name} {silence}"]
    found = []
    if has_leader and member["reachable"] == 0:
        found.append(f"{name} is up, but its leader cannot reach it")
    if own.get("forgotten") or member.get("forgetful"):
        found.append(f"{name} has lost Raft state ({own.get('forgotten') or 'it is catching up'})")
    elif member["snapshot"]:
        found.append(f"{name} is behind: it is being sent a snapshot ({member['snapshot']} bytes)")
    elif (member["lag"] or 0) > BEHIND_ENTRIES:
        found.append(f"{name} is behind by {member['lag']} entries")
    if abs(offset := own.get("clock-offset-ms", 0)) > CLOCK_MS:
        found.append(f"the clock of {name} is {abs(offset)} ms {'ahead' if offset > 0 else 'behind'}")
    if hold := own.get("eviction-hold"):
        found.append(f"{name}: {hold}")
    if corrupt := own.get("corrupt"):
        found.append(f"{name} has unrepaired corruption in {corrupt}: do not restart it, and see its log")
    if (free := own.get("disk-free-percent", 100)) < FREE_PERCENT:
        found.append(f"the disk of {name} is nearly full: {free} % free")
    if trouble := own.get("archive-trouble"):
        found.append(f"{name} cannot archive the log: {trouble}")
    return found


def _leaderless(shards: list[Row], looks: list[_Look], rows: list[Row]) -> list[str]:
    """Describe the shards that have no leader, and why. `shards` is the first queried node's view."""
    there = {row["id"]: look for look, row in zip(looks, rows, strict=True) if row["answers"]}
    untold = {row["id"] for look, row in zip(looks, rows, strict=True) if look.silence.startswith(REFUSES)}
    led = {shard["id"] for shard in shards if shard["leader-id"] in untold}
    replicas: dict[int, list[int]] = {shard["id"]: [] for shard in shards}
    for look in there.values():
        led |= look.leads()
        # Only a replica knows the shard's current replica set.
        replicas |= {shard["id"]: shard["replicas"] for shard in look.shards if shard["applied-index"] is not None}
    lost, has_majority = list[int](), list[int]()
    for shard, nodes in replicas.items():
        if shard not in led:
            (has_majority if 2 * len((there.keys() | untold) & {*nodes}) > len(nodes) else lost).append(shard)
    return [
        f"no node leads shard{'s' if len(each) > 1 else ''} {shown(each)}{why}"
        for each, why in ((lost, f": {NO_MAJORITY} of its nodes answers"), (has_majority, f", {THOUGH_THERE}"))
        if each
    ]


def _why_nobody_leads(rows: list[Row], looks: list[_Look]) -> str:
    voters = [row for row in rows if row["role"] != "learner"]
    there = sum(row["answers"] for row in voters)
    if 2 * there > len(voters):
        return f"no node leads, {THOUGH_THERE}"
    if any(look.silence.startswith(REFUSES) for look in looks):
        return "no leader was found, but some running nodes refused the query"
    return f"there is {NO_MAJORITY}: {there} of {len(voters)} voters answer"

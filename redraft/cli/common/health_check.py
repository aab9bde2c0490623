"""All nodes of a cluster asked how they are, and what is wrong with them, for `redraft status` and `redraft health`.

Each node is asked itself, since only it knows how far it is, and whether it leads: one that has just started has heard
of no leader yet, however well its cluster is. The leader reports whom it reaches and how far each follower is; while
nobody leads, the node that was asked first does. With several shards that is the leader of the config group, of which
every node is a member; how far a node is behind the leaders of its shards is seen by comparing what they say.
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
"""A clock that is further off keeps its node from leading."""
MOST_ASKED_AT_ONCE = 16

WELL, DEGRADED, NO_LEADER = "well", "degraded", "no leader"
STATUSES = {WELL: 0, DEGRADED: 1, NO_LEADER: 2}
"""Exit statuses of `redraft health`."""

NO_MAJORITY = "no majority"
REFUSES = "refuses to tell how it is"
THOUGH_THERE = "though a majority answers: an election is under way, or the nodes do not reach each other"


class Survey(NamedTuple):
    """A cluster at one moment."""

    here: Row
    """What the node has answered that was asked first."""
    nodes: list[Row]
    """A row for each member, as `redraft status` shows it."""
    state: str
    """WELL, DEGRADED or NO_LEADER."""
    wrong: list[str]
    """What is wrong, in sentences."""
    is_of_one: bool = False
    """Whether the survey covers only the node that was asked."""
    warnings: Sequence[str] = ()
    """What needs attention but does not degrade the cluster."""

    def in_a_line(self) -> str:
        """A one-line summary for people."""
        return "; warning: ".join([self._summary(), *self.warnings])

    def _summary(self) -> str:
        if self.wrong:
            return f"{self.state}: {'; '.join(self.wrong)}"
        if self.is_of_one:
            return f"{self.state}: node {self.nodes[0]['id']} answers"
        leader = next(row["id"] for row in self.nodes if row["role"] == "leader")
        count = len(self.nodes)
        return f"{self.state}: node {leader} leads, " + (f"all {count} nodes answer" if count > 1 else "it is alone")


Ask = Callable[[str], NodeClient]
"""Connects to the node at an address."""


def members(node: NodeClient, ask: Ask) -> tuple[list[Row], bool]:
    """The members of a cluster, and whether it is their leader who says so; else it is what this node knows of them."""
    here = pairs(node("REDRAFT", "STATUS"))
    known = read_view(node, here)
    return _told_by_leader(known, _look_at_all(here, known, ask))


class _Look(NamedTuple):
    """What one node has answered."""

    own: Row
    """Its answer to REDRAFT STATUS; empty if it gave none."""
    silence: str = ""
    """Why the node does not answer."""
    shards: Sequence[Row] = ()
    """The shards as it knows them, where there are several."""
    view: Sequence[Row] = ()
    """The members as it knows them."""

    def is_leader(self) -> bool:
        """Whether it leads the group of which all nodes are members."""
        return any(member["role"] == "leader" and member["id"] == self.own["node-id"] for member in self.view)

    def leads(self) -> set[int]:
        """The shards that it leads. (A node without a replica of a shard may not have heard that its leader is
        gone.)"""
        return {shard["id"] for shard in self.shards if shard["leader-id"] == self.own["node-id"]}


def survey(node: NodeClient, ask: Ask) -> Survey:
    """Ask all members."""
    here = pairs(node("REDRAFT", "STATUS"))
    shards = read_shards(node)
    known = read_view(node, here)
    looks = _look_at_all(here, known, ask, shards)
    told, has_leader = _told_by_leader(known, looks)
    if [member["id"] for member in told] != [member["id"] for member in known]:  # the node is behind
        looks = _look_at_all(here, told, ask, shards)
    lags = _lags(looks)
    known = [{**member, "lag": lags.get(member["id"], member["lag"])} for member in told]
    rows, wrong = [], []
    for member, (own, silence, *_) in zip(known, looks, strict=True):
        another = _is_another(own, member["id"], here["cluster-id"])
        if another:
            own, silence = {}, f"is not there: what answers is {another}"
        rows.append(_row(member, own, another))
        wrong += _wrong(member, own, silence, has_leader=has_leader)
    archivers = {each.own.get("archive-status", "off") for each in looks}
    if has_leader and "standby" in archivers and archivers <= {"standby", "off"}:
        wrong.append("the log is not archived: who leads the config group has no archive-log; set it on all nodes")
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
    """Look at all members, of which one has answered already. Others are asked for their shards, too, if it has told of
    several."""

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
    """The members as their leader tells them, and whether there is one; else as they are `known`. If two nodes claim to
    lead, the one counts that reaches more members: the other one was cut off, and does not know yet that it leads no
    more."""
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
    """Survey one node alone. It counts as well even if other nodes or a leader are missing, and it is asked nothing
    that it would have to pass on."""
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
    """What answers at a node's address, if that is not the node: two clusters may share an address by mistake."""
    if own and own["cluster-id"] != cluster_id:
        return "of another cluster"
    return f"node {own['node-id']}" if own and own["node-id"] != node else ""


def _wrong(member: Row, own: Row, silence: str, *, has_leader: bool) -> list[str]:
    """What is wrong with one node."""
    name = f"node {member['id']} at {member['address']}"
    if silence:
        return [f"{name} {silence}"]
    found = []
    if has_leader and member["reachable"] == 0:
        found.append(f"{name} answers, but its leader does not hear it")
    if own.get("forgotten") or member.get("forgetful"):
        found.append(f"{name} has forgotten something ({own.get('forgotten') or 'it is catching up'})")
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
        found.append(f"the disk of {name} is nearly full: {free} % are free")
    if trouble := own.get("archive-trouble"):
        found.append(f"{name} cannot archive the log: {trouble}")
    return found


def _leaderless(shards: list[Row], looks: list[_Look], rows: list[Row]) -> list[str]:
    """Which of several shards nobody leads, and why; `shards` is the answer of the node that was asked first."""
    there = {row["id"]: look for look, row in zip(looks, rows, strict=True) if row["answers"]}
    untold = {row["id"] for look, row in zip(looks, rows, strict=True) if look.silence.startswith(REFUSES)}
    led = {shard["id"] for shard in shards if shard["leader-id"] in untold}
    replicas: dict[int, list[int]] = {shard["id"]: [] for shard in shards}
    for look in there.values():
        led |= look.leads()
        # Only who holds a shard knows who else does.
        replicas |= {shard["id"]: shard["replicas"] for shard in look.shards if shard["applied-index"] is not None}
    lost, has_majority = list[int](), list[int]()
    for shard, nodes in replicas.items():
        if shard not in led:
            (has_majority if 2 * len((there.keys() | untold) & {*nodes}) > len(nodes) else lost).append(shard)
    return [
        f"nobody leads shard{'s' if len(each) > 1 else ''} {shown(each)}{why}"
        for each, why in ((lost, f": {NO_MAJORITY} of its nodes answers"), (has_majority, f", {THOUGH_THERE}"))
        if each
    ]


def _why_nobody_leads(rows: list[Row], looks: list[_Look]) -> str:
    voters = [row for row in rows if row["role"] != "learner"]
    there = sum(row["answers"] for row in voters)
    if 2 * there > len(voters):
        return f"nobody leads, {THOUGH_THERE}"
    if any(look.silence.startswith(REFUSES) for look in looks):
        return "no leader was found, but some running nodes refused the query"
    return f"there is {NO_MAJORITY}: {there} of {len(voters)} voters answer"

"""How many failures a cluster survives, and what more nodes would not give it."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from redraft.cluster.reports import NodeReport
from redraft.cluster.view import NodeSummary, ReplicaState, ShardSummary
from redraft.common.plural import counted
from redraft.ids import NodeId

TOLERANT_REPLICAS = 3
_VOTING = (ReplicaState.OK, ReplicaState.LAGGING, ReplicaState.SNAPSHOT)
_SET_REPLICAS = f"redraft config set replicas {TOLERANT_REPLICAS}"


def tolerated_failures(shards: list[ShardSummary], nodes: list[NodeSummary]) -> int:
    """How many more nodes, whichever they are, may fail before a shard or the metadata group loses its majority."""
    voters = [[each.state in _VOTING for each in shard.replicas if each.is_voter] for shard in shards]
    members = [each for each in nodes if each.member.role not in ("learner", "joining")]
    voters.append([each.is_up and not (each.member.stall or each.member.amnesiac) for each in members])
    return max(0, min([sum(each) - len(each) // 2 - 1 for each in voters]))


def describe_tolerance(failures: int) -> str:
    """Phrase the result of `tolerated_failures` as a predicate.

    >>> describe_tolerance(0), describe_tolerance(2)
    ('survives no node failure', 'survives 2 node failures')
    """
    return f"survives {counted(failures, 'node failure') if failures else 'no node failure'}"


def growth_notes(report: NodeReport, nodes: int, zones: Mapping[NodeId, str]) -> Iterator[str]:
    """Say what limits fault tolerance or room, where adding nodes is not enough, or one more is needed."""
    if report.settings is None:  # an older version, whose report is incomplete and which lacks the remedies
        return
    copies = report.replication_factor
    if 0 < copies < TOLERANT_REPLICAS:
        yield f"with replicas {copies}, more nodes add no fault tolerance ({_SET_REPLICAS})"
    elif nodes == TOLERANT_REPLICAS - 1:
        yield "two nodes need each other, so add a third"
    elif 1 < nodes == len(zones) and len(names := {*zones.values()}) == 1:
        yield f"all nodes are in zone {names.pop()}, and fail with it"
    if not copies and nodes >= TOLERANT_REPLICAS:
        yield f"every node holds all data, so more nodes add no room ({_SET_REPLICAS})"
    elif 0 < copies * len(report.shards) <= nodes and "auto-spread" not in report.settings:
        yield "more nodes add no room without more shards (redraft config set auto-spread 128mb, or redraft split)"

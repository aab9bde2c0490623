"""What an operator should do about lost nodes: the one source for `status`, `recover`, `restore` and the web page.

Each step is one line. A step with a command ends with it, after a colon, and words in capitals are placeholders.
`tests/e2e/test_advice.py` runs these commands as printed.
"""

from __future__ import annotations

import shlex

from redraft.cluster.descriptions import format_slots
from redraft.cluster.view import ClusterView, ReplicaState, ShardSummary, name_shards
from redraft.cluster.view_assembly import is_majority, is_quorum
from redraft.raft.messages import ConfState
from redraft.slots import SlotRanges, in_ranges, ranges_of

RECOVER = "redraft recover --dir SURVIVOR... --to NEW"
_NO_DATA = (ReplicaState.DOWN, ReplicaState.EMPTY)
_IDENTITY_OPTIONS = "node-id, initial-cluster, bootstrap, await-cluster, join"
"""The options that tie a node to the cluster in which it was first started."""


def advise(view: ClusterView) -> list[str]:
    """Return the steps that bring a cluster with unreachable nodes back to health."""
    down = [node.member for node in view.nodes if not (node.is_up or node.member.reachable)]
    up = [node.member for node in view.nodes if node.member not in down]
    if not down or not up:
        return []
    restart = f"restart {', '.join(f'node {each.id} at {each.address}' for each in down)}, if possible"
    if is_majority(up + down, [each.id for each in up]) and all(map(_can_elect, view.shards)):
        address = next((each for each in up if each.id == view.origin), up[0]).address
        removals = [
            f"if node {each.id} or its data is permanently lost: redraft remove {each.id} -a {shlex.quote(address)}"
            for each in down
        ]
        steps = [restart, *removals, _join("then replace each removed node", address)]
        if any(node.usage and node.usage.shared_port for node in view.nodes):
            purpose = (
                "or, for one process of a multi-process server, stop the server, delete that process's "
                "subdirectory, and start the server again"
            )
            steps.append(_join(purpose, address, "SAME"))
        return steps
    steps = [
        restart,
        "only if too many are permanently lost, stop all surviving nodes, copy their directories to one machine, and "
        f"force a new cluster, which may lose the latest writes: {RECOVER}",
    ]
    lost = [shard for shard in view.shards if all(each.state in _NO_DATA for each in shard.replicas)]
    if slots := ranges_of(slot for shard in lost for slot in in_ranges(shard.slots)):
        steps.append(_refill(name_shards([shard.id for shard in lost]), slots))
    return steps


def after_recovery(directory: str, lost: dict[int, SlotRanges]) -> list[str]:
    """Return the steps that follow a recovery or restore into `directory`. `lost` has the slots of the shards that are
    empty because no replica survived."""
    steps = [
        f"give the node the old nodes' options, except {_IDENTITY_OPTIONS}, processes",
        "if they include archive-log, point it to a new directory or S3 prefix on every node, since this is a new "
        "cluster",
        f"start it with: redraft server --dir {shlex.quote(directory)}",
    ]
    if slots := ranges_of(slot for ranges in lost.values() for slot in in_ranges(ranges)):
        steps.append(_refill(name_shards(lost), slots))
    return [*steps, _join("add each further node or multi-process server", "HOST:PORT")]


def _can_elect(shard: ShardSummary) -> bool:
    """Whether a shard has a leader, or can elect one without the nodes that are down."""
    unable = (*_NO_DATA, ReplicaState.RECOVERING)
    voters = ConfState(voters=tuple(each.node for each in shard.replicas if each.is_voter))
    return bool(shard.leader) or is_quorum(voters, [each.node for each in shard.replicas if each.state not in unable])


def _join(purpose: str, address: str, directory: str = "EMPTY") -> str:
    return (
        f"{purpose}, with the old options except {_IDENTITY_OPTIONS}: "
        f"redraft server --dir {directory} --join {shlex.quote(address)}"
    )


def _refill(shards: str, slots: SlotRanges) -> str:
    """Without `--slots`, the restore would also bring back the keys that other shards have deleted since."""
    return (
        f"no replica of {shards} survives, so once the new cluster runs, load those keys from a backup: "
        f"redraft restore --from BACKUP --into HOST:PORT --slots {format_slots(slots)} --existing keep"
    )

"""Plans replica moves toward the goals in `cluster.replica_placement`, one step at a time from the current metadata."""

from __future__ import annotations

from collections.abc import Collection

from msgspec import structs

from redraft.cluster.changes import Place
from redraft.cluster.table import ClusterMetadata
from redraft.ids import GroupId, NodeId


def next_placement(
    table: ClusterMetadata, gone: Collection[NodeId] = (), silent: Collection[NodeId] = ()
) -> Place | None:
    """Return the next placement change, or None if none is needed.

    Replicas on `gone` nodes are rebuilt elsewhere if a node is available; otherwise they stay, since their nodes may
    return. `silent` nodes receive no replicas. If a leaving node's replica was assigned to a node that is now silent,
    it is reassigned to the leaving node's successor; or, if the leaving node is silent too and has none, to any other
    node. Nodes are removed one at a time, so the removal of two lost nodes would otherwise stall.
    """
    eligible = {node: record.zone for node, record in table.nodes.items() if not record.leaving and node not in gone}
    for leaving, successor in table.leaving().items():
        for group, shard in table.shards.items():
            lost = [each for each in shard.replicas if each in silent]
            can = successor in eligible and successor not in {*shard.replicas, *shard.leaving, *shard.left, *silent}
            if can and lost and leaving in shard.leaving:
                return Place(group, tuple(sorted({*shard.replicas, successor} - {lost[0]})))
            if lost and not successor and leaving in silent and leaving in shard.leaving:
                planner = table.planner({node: zone for node, zone in eligible.items() if node not in silent})
                planner.fill(group)
                if (replicas := _with_gone(table, group, planner.replicas(group), silent)) != shard.replicas:
                    return Place(group, replicas)
    planner = table.planner(eligible, silent)
    for group, shard in table.shards.items():
        planner.fill(group)
        replicas = _with_gone(table, group, planner.replicas(group), gone)
        if replicas and replicas != shard.replicas:
            return Place(group, replicas)
    if table.retired():  # their replicas are no load, and moving one gains nothing
        return next_placement(structs.replace(table, shards=table.listed_shards()), gone, silent)
    moved = planner.improve()
    return None if moved is None else Place(moved, _with_gone(table, moved, planner.replicas(moved), gone))


def _with_gone(
    table: ClusterMetadata, group: GroupId, replicas: tuple[NodeId, ...], gone: Collection[NodeId]
) -> tuple[NodeId, ...]:
    """Return `replicas` plus the shard's current `gone` nodes that cannot be replaced yet."""
    staying = [node for node, record in table.nodes.items() if not record.leaving]
    kept = [node for node in table.shards[group].replicas if node in gone and node in staying]
    return tuple(sorted((*replicas, *kept[: max(0, min(table.copies, len(staying)) - len(replicas))])))


def plan(table: ClusterMetadata, silent: Collection[NodeId] = ()) -> list[tuple[tuple[NodeId, ...], Place]]:
    """Return all placement steps, each paired with the shard's replica nodes before the step."""
    found = []
    while (place := next_placement(table, (), silent)) is not None:
        shard = table.shards[place.group]
        found.append((shard.replicas, place))
        shards = {**table.shards, place.group: structs.replace(shard, replicas=place.replicas)}
        table = structs.replace(table, shards=shards)
    return found


def final_placement(table: ClusterMetadata) -> dict[GroupId, tuple[NodeId, ...]]:
    """Return each shard's replica nodes once all moves have ended, with all nodes reachable."""
    shards = {group: structs.replace(shard, left=()) for group, shard in table.shards.items()}
    moved = {place.group: place.replicas for _, place in plan(structs.replace(table, shards=shards))}
    return {group: shard.replicas for group, shard in shards.items()} | moved


def why_undone(table: ClusterMetadata, place: Place) -> str:
    """Say why `auto-rebalance` would not keep a placement; empty if it would. Raises RefusedError."""
    if (placed := table.after(place)) is table:
        return ""
    replicas, manual = placed.shards[place.group].replicas, "set auto-rebalance no"
    if len(replicas) != min(table.copies, len(table.nodes) - len(table.leaving())):
        return f"replicas is {table.replication_factor or 'all'}; change that with redraft config set, or {manual}"
    if final_placement(placed)[place.group] != replicas:
        return f"it leaves the nodes or zones unevenly loaded; {manual} for manual placement"
    return ""

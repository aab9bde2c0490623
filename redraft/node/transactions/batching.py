"""Decides which operations share a transaction, and with it their waits and failures.

Operations of one kind share it if they conflict on a key, which makes them depend on each other anyway, or if they
depend on the same nodes: their shards have the same leaders and replicas.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable

from redraft.keyspace.waiters import DbKey
from redraft.node.transactions.operation import Operation


def batches_of(operations: list[Operation], placement_of: Callable[[int], Hashable]) -> list[list[Operation]]:
    """Partition planned operations. Conflicting operations of a batch keep their order."""
    if len(operations) < 2:
        return [operations] if operations else []
    by_kind: dict[Hashable, list[Operation]] = {}
    for operation in operations:
        by_kind.setdefault((operation.kind, operation.obstacles), []).append(operation)
    placements = {shard: placement_of(shard) for shard in set[int]().union(*[each.shards for each in operations])}
    return [batch for same in by_kind.values() for batch in _by_placement(same, placements)]


def _by_placement(operations: list[Operation], placements: dict[int, Hashable]) -> list[list[Operation]]:
    needs = {each: frozenset(map(placements.__getitem__, each.shards)) for each in operations}
    if len({*needs.values()}) == 1 and not any(each.is_contended for each in operations):
        return [operations]
    batches: dict[Hashable, list[Operation]] = {}
    for group in _conflict_groups(operations):
        is_contended = any(each.is_contended for each in group)
        key = group[0] if is_contended else frozenset[Hashable]().union(*map(needs.__getitem__, group))
        batches.setdefault(key, []).extend(group)
    return [*batches.values()]


def _conflict_groups(operations: list[Operation]) -> list[list[Operation]]:
    """The connected components of the conflict graph, by union-find."""
    written = set[DbKey]().union(*[each.keys.writes for each in operations])
    parents, users = [*range(len(operations))], dict[DbKey, int]()

    def root(position: int) -> int:
        while parents[position] != position:
            parents[position] = position = parents[parents[position]]
        return position

    for position, operation in enumerate(operations):
        names = operation.keys.writes | operation.keys.reads & written
        for name in names & users.keys():
            parents[root(users[name])] = position
        users.update(dict.fromkeys(names, position))
    groups: dict[int, list[Operation]] = {}
    for position, operation in enumerate(operations):
        groups.setdefault(root(position), []).append(operation)
    return [*groups.values()]

"""Decides which operations share a transaction, and with it their waits and failures.

Operations of one kind share it if they depend on the same nodes: their shards have the same leaders and replicas. If
they all write one key, the same replicas suffice: a failover that delays one of them delays the others anyway.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterator
from itertools import chain

from redraft.keyspace.waiters import DbKey
from redraft.node.transactions.availability import Placement
from redraft.node.transactions.operation import Operation


def batches_of(operations: list[Operation], placement_of: Callable[[int], Placement]) -> list[list[Operation]]:
    """Partition planned operations. Those of a batch keep their order."""
    if len(operations) < 2:
        return [operations] if operations else []
    shards = {each: each.likely_shards() for each in operations}
    placements = {shard: placement_of(shard) for shard in set[int]().union(*shards.values())}
    by_kind: dict[Hashable, dict[Operation, Hashable]] = {}
    for each in operations:
        used = frozenset(map(placements.__getitem__, shards[each]))
        replicas = frozenset([placement.replicas for placement in used])
        by_kind.setdefault((each.kind, each.obstacles, replicas), {})[each] = used, each.contended
    return [batch for needs in by_kind.values() for batch in _divide(needs)]


def _divide(needs: dict[Operation, Hashable]) -> Iterator[list[Operation]]:
    for writers in _common_writers([*needs]) if len({*needs.values()}) > 1 else ():
        batch = [each for each in writers if each in needs]
        if len({needs[each] for each in batch}) > 1:
            yield batch
            for each in batch:
                del needs[each]
    rest: dict[Hashable, list[Operation]] = {}
    for operation, need in needs.items():
        rest.setdefault(need, []).append(operation)
    yield from rest.values()


def _common_writers(operations: list[Operation]) -> list[list[Operation]]:
    """The writers of each key that has several, the hottest key first."""
    counts = Counter(chain.from_iterable([each.keys.writes for each in operations]))
    hot = sorted([(-count, name) for name, count in counts.items() if count > 1 and name[0] >= 0])
    writers: dict[DbKey, list[Operation]] = {name: [] for _, name in hot}
    for operation in operations if hot else ():
        for name in writers.keys() & operation.keys.writes:
            writers[name].append(operation)
    return [*writers.values()]

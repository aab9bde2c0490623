"""Seeded bugs in client-side caching."""

from __future__ import annotations

from sim.mutation import Mutation

CACHING_MUTATIONS = (
    Mutation("invalidation-overtakes-reply", "a change is not reported to a client whose read is in flight", (
        ("node/tracking/invalidator.py", "if is_racing or (key in group.writes", "if (key in group.writes"),
    ), shards=4, only="transfer", profiles="light idle caching"),
    Mutation("cache-survives-gap", "caches are kept although the feed has skipped entries", (
        ("node/tracking/service.py", "self._invalidate_shards({shard_index})", "pass"),
    ), shards=4, copies=1, only="break", profiles="light idle caching frequent-faults"),
    Mutation("cache-survives-partition", "caches are kept at a node that hears nothing from the leader", (
        ("node/tracking/service.py", "self._invalidate_shards(lagging)", "pass"),
    ), only="halves", profiles="light idle caching"),
    Mutation("noloop-hides-others", "NOLOOP hides another client's write to the same key", (
        ("node/tracking/gate.py", "self._own_writes.discard(client.session, group)", "group.changes.clear()"),
    ), only="transfer", profiles="light idle caching noloop"),
)  # fmt: skip

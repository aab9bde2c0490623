"""Estimates the memory of each key prefix, and finds the largest keys.

Each node examines a bounded number of keys of the shards that it leads, in time slices. A small database is read whole.
From a larger one, keys are drawn at random. A draw would miss the few large values that often hold most of the memory,
so the largest paged values, which a database lists anyway, are always examined.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from heapq import nlargest
from itertools import batched
from random import Random
from types import NoneType

from redraft.common.key_prefix import key_prefix
from redraft.common.usage import MAX_KEYS, KeySample, LargeKey, PrefixRows, PrefixSize
from redraft.features.monitoring.info_merge import ReplicaKeys, database_totals, replica_keys
from redraft.ids import NodeId
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.database_memory import usage_bytes
from redraft.node.base.coroutines import Steps
from redraft.node.node import Node
from redraft.node.shard_context import ShardContext
from redraft.node.transport.queries import QueryKind
from redraft.slots import key_slot

SAMPLED_KEYS = 10_000
"""How many keys a node draws, over all its shards and databases."""
WHOLE_FACTOR = 5
"""A database with at most this many times its share of the draws is read whole."""
MIN_SAMPLED_KEYS = 20
"""The minimum for each database of each shard."""
LARGE_VALUES = 1000
"""How many paged values a node examines in addition."""
KEYS_PER_STEP = 16
MAX_DRAWING_NS = 3_000_000_000
"""A node that is slow, as with keys on a slow disk, reads no database whole after this long, and draws the minimum."""
TIMEOUT_MS = 10_000

KEY_SAMPLE = QueryKind("key-sample", NoneType, KeySample)
KEY_COUNTS = QueryKind("key-counts", NoneType, list[ReplicaKeys])


def gather_key_sample(node: Node, on_done: Callable[[KeySample], object]) -> None:
    """Pass the merged samples of all leaders to `on_done`."""
    members = node.network.members.reachable()
    node.network.queries.ask(
        KEY_SAMPLE, None, members, lambda samples: on_done(_merge(samples.values())), timeout_ms=TIMEOUT_MS
    )


def gather_key_counts(node: Node, on_done: Callable[[dict[int, int]], object]) -> None:
    """Pass the number of keys in each database that has any to `on_done`."""

    def on_answers(answers: dict[NodeId, list[ReplicaKeys]]) -> None:
        totals = database_totals(replica for replicas in answers.values() for replica in replicas)
        on_done({number: keys for number, (keys, _, _) in sorted(totals.items()) if keys})

    node.network.queries.ask(KEY_COUNTS, None, node.network.members.reachable(), on_answers)


def _merge(samples: Iterable[KeySample]) -> KeySample:
    merged = KeySample()
    for sample in samples:
        merged.shards += sample.shards
        merged.prefixes += sample.prefixes
        merged.largest = nlargest(MAX_KEYS, {*merged.largest, *sample.largest})
        merged.examined_keys += sample.examined_keys
        merged.total_keys += sample.total_keys
    return merged


class KeySampler:
    """Answers the queries of this module. Those that arrive during a run share its result."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._waiting: list[Callable[[KeySample], None]] = []
        node.network.queries.serve_later(KEY_SAMPLE, self._on_query)
        node.network.queries.serve(KEY_COUNTS, lambda sender, question: replica_keys(node))

    def _on_query(self, sender: NodeId, question: None, respond: Callable[[KeySample], None]) -> None:
        self._waiting.append(respond)
        if len(self._waiting) == 1:
            self._node.clients.incremental.start(_Run(self._node).steps(), self._respond)

    def _respond(self, result: object) -> None:
        waiting = self._waiting
        self._waiting = []
        for respond in waiting:
            respond(result if isinstance(result, KeySample) else KeySample())  # an error has been logged
        self._node.registry.timers.at(0, lambda: None)  # request a tick, since this one may have sent its frames


class _Run:
    """One node's sample."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._random = Random(node.clock.monotonic_ns())
        self._ends_ns = node.clock.monotonic_ns() + MAX_DRAWING_NS
        self._prefixes = PrefixRows(PrefixSize)
        self._sample = KeySample()

    def steps(self) -> Steps[KeySample]:
        """Examine the databases of the shards that the node leads."""
        led = [shard_ctx for shard_ctx in self._node.listed_shards() if shard_ctx.shard.raft.leader is not None]
        databases = [
            (shard_ctx, number, database)
            for shard_ctx in led
            for number, database in shard_ctx.shard.keyspace.visible_databases().items()
            if database.size
        ]
        total_keys = sum(database.size for _, _, database in databases)
        unreadable = set()
        for shard_ctx, number, database in databases:
            quota = max(MIN_SAMPLED_KEYS, SAMPLED_KEYS * database.size // total_keys)
            large_quota = max(MIN_SAMPLED_KEYS, LARGE_VALUES // len(databases))
            try:
                steps = self._examine(shard_ctx, number, database, quota, large_quota)
                yield from _while_current(shard_ctx, number, database, steps)
            except ColdReadError:  # the replica has halted
                unreadable.add(shard_ctx)
        self._sample.shards = [shard_ctx.shard.group for shard_ctx in led if shard_ctx not in unreadable]
        self._sample.prefixes = self._prefixes.rows()
        return self._sample

    def _examine(
        self, shard_ctx: ShardContext, number: int, database: Database, quota: int, large_quota: int
    ) -> Steps[None]:
        size = database.size
        self._sample.total_keys += size
        counted: set[bytes] = set()
        if size <= WHOLE_FACTOR * quota and (yield from self._count_whole(shard_ctx, number, database, counted)):
            self._sample.examined_keys += len(counted)
            return
        large = [key for key in database.large_keys(large_quota) if key not in counted]
        counted.update(large)
        drawn = yield from self._draw(database, quota)
        self._sample.examined_keys += len(counted) + len({*drawn} - counted)
        # Each drawn key stands for an equal share of the database, except for those that are counted by themselves.
        weighted = [(key, 1.0) for key in large] + [(key, size / len(drawn)) for key in drawn if key not in counted]
        for some in batched(weighted, KEYS_PER_STEP, strict=False):
            self._count(shard_ctx, number, database, some)
            yield

    def _count_whole(
        self, shard_ctx: ShardContext, number: int, database: Database, counted: set[bytes]
    ) -> Steps[bool]:
        """Count each key by itself, and add it to `counted`. Returns False if the time has run out first."""
        position = 0
        while True:
            keys, position = database.keys_by_position(position, KEYS_PER_STEP)
            self._count(shard_ctx, number, database, [(key, 1.0) for key in keys if key not in counted])
            counted.update(keys)
            if not position:
                return True
            if self._is_late():
                return False
            yield

    def _is_late(self) -> bool:
        return self._node.clock.monotonic_ns() > self._ends_ns

    def _draw(self, database: Database, quota: int) -> Steps[list[bytes]]:
        drawn: list[bytes] = []
        while len(drawn) < quota and database.size:
            drawn += database.independent_sample(self._random, KEYS_PER_STEP)
            if len(drawn) >= MIN_SAMPLED_KEYS and self._is_late():
                break
            yield
        return drawn

    def _count(
        self, shard_ctx: ShardContext, number: int, database: Database, weighted: Iterable[tuple[bytes, float]]
    ) -> None:
        hidden = shard_ctx.shard.keyspace.hidden()
        now_ms = shard_ctx.clocks.now_ms()
        found = []
        for key, weight in weighted:
            if (type_name := database.type_name(key, now_ms)) is None or (hidden and key_slot(key) in hidden):
                continue
            size_bytes = usage_bytes(database, key)
            found.append(LargeKey(size_bytes, number, bytes(key), type_name))
            row = self._prefixes.row(number, key_prefix(key))
            row.keys += weight
            row.keys_with_ttl += weight * (database.deadline(key) is not None)
            row.size_bytes += weight * size_bytes
        self._sample.largest = nlargest(MAX_KEYS, {*self._sample.largest, *found})


def _while_current(shard_ctx: ShardContext, number: int, database: Database, steps: Steps[None]) -> Steps[None]:
    """Run steps until they end, or until their database is flushed, swapped or replaced by a snapshot."""
    while shard_ctx.shard.keyspace.databases.get(number) is database:
        try:
            next(steps)
        except StopIteration:
            return
        yield

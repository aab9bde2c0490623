"""Reads several shards at one instant without locks, which is possible on a node that holds all their leases."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState
from redraft.node.shards.context import ShardContext
from redraft.node.transactions.availability import Availability, logged_slots
from redraft.node.transactions.partition import Partition
from redraft.node.transactions.sections import build_batch, encode_replies
from redraft.shard.batch import EffectReplay
from redraft.shard.deferred_counts import DeferredCounts


def may_read_locally(
    node: NodeState[ShardContext], slot_map: SlotMap, availability: Availability, shards: Iterable[int]
) -> bool:
    """Whether this node may read all these shards for the commands received so far."""
    return not slot_map.is_any_frozen() and all(
        (each.leadership.sole_voter_permit or each.leadership.permit())
        and availability.is_routed(each.shard_index, logged_slots(slot_map, each.shard))
        for each in map(node.shards.__getitem__, shards)
    )


def read_locally(shards: Sequence[ShardContext], partition: Partition) -> bool:
    """Execute the reads and store their replies. Returns False if one must wait for a log entry."""
    time_ms = max([each.clocks.now_ms() for each in shards], default=0)
    for shard_ctx in shards:
        sections, read_clock = partition.sections[shard_ctx.shard_index], shard_ctx.shard.read_clock
        batch = build_batch(shard_ctx.shard.speculator.table, sections, shard_ctx.shard.raft.id)
        clock_ms = read_clock.clock_ms
        batch.replies = []
        read_clock.set_clock(time_ms)
        try:
            with DeferredCounts(shard_ctx.shard.executor, batch):
                for command, argvs, database, recipients in batch.items:
                    assert not isinstance(command, EffectReplay)
                    if (replies := shard_ctx.access.read(recipients, command, argvs, database)) is None:
                        return False
                    batch.replies.append(replies)
        finally:
            read_clock.set_clock(clock_ms)
        partition.store(shard_ctx.shard_index, encode_replies(batch, sections))
    return True

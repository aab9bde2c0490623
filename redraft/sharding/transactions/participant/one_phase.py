"""Commits a transaction without PREPARE entries if this node has the only replica of each of its shards.

The node writes the new entries of all groups in one atomic batch, and no other log can have them. COMMIT entries that
are proposed together therefore survive together, with one fsync. Their keys stay locked until each is applied.

Invariants: all entries are proposed or none. They have one log timestamp, so a restore to any time has all or none.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from redraft.node.base.slot_map import shard_index_of
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext
from redraft.node.transport.transaction_messages import Submit
from redraft.shard.batch import Batch
from redraft.shard.entry import with_time
from redraft.sharding.transactions.participant.branches import Branch
from redraft.sharding.transactions.participant.entries import admit, commit_batch, propose
from redraft.sharding.transactions.participant.participant import Participant
from redraft.sharding.transactions.prefetch import message_keys


class _Part(msgspec.Struct):
    """One shard's COMMIT entry, before it is proposed."""

    shard_ctx: ShardContext
    branch: Branch
    submit: Submit
    batch: Batch


def commit_in_one_phase(node: NodeResources[ShardContext], submits: Sequence[tuple[Participant, Submit]]) -> bool:
    """Propose the COMMIT entries of this node's transaction. Returns False, and proposes none, if any shard cannot
    take its entry now. The two-phase protocol then waits or reports the reason."""
    time_ms = max([max(_shard_of(node, submit).shard.time_ms, submit.header.time_ms) for _, submit in submits])
    parts = []
    for participant, submit in submits:
        part = _maybe_stage(node, participant, submit, time_ms)
        if part is not None:
            parts.append(part)
    if len(parts) < len(submits):
        return False
    for part in parts:
        if admit(node, part.shard_ctx, part.branch, part.submit, part.batch, len(part.batch.data)):
            for other in parts:
                other.shard_ctx.quota.release_commit(other.branch)
            return False
    for shard_ctx, branch, submit, batch in map(msgspec.structs.astuple, parts):
        branch.submit = submit
        branch.lock.transaction_id = submit.header.id
        branch.entry = batch
        branch.batch = batch
        is_proposed = propose(shard_ctx, batch)
        assert is_proposed, "a part of a one-phase commit was refused"
        shard_ctx.ready_loop.has_one_phase_entry = True
    return True


def _shard_of(node: NodeResources[ShardContext], submit: Submit) -> ShardContext:
    return node.shards[shard_index_of(submit.group)]


def _maybe_stage(
    node: NodeResources[ShardContext], participant: Participant, submit: Submit, time_ms: int
) -> _Part | None:
    """Build a shard's entry, if Raft would accept it and log it here alone."""
    shard_ctx = _shard_of(node, submit)
    shard_ctx.activate()
    shard = shard_ctx.shard
    branch = participant.branches.by_ticket.get((node.id, submit.ticket))
    if branch is None or not shard.raft.is_only_member or shard_ctx.leadership.is_lost():
        return None
    if branch.lock.keys.is_whole:  # such a lock delays readers only once it is prepared
        return None
    if node.memory.prefetcher.is_active and any(message_keys(shard, node.table, submit)):
        return None
    batch = commit_batch(node, submit, node.id)
    batch.data = with_time(batch.data, time_ms)
    return _Part(shard_ctx, branch, submit, batch) if shard.accepts_exclusive(batch) else None

"""Builds and proposes the log entries of a shard's transactions."""

from __future__ import annotations

from functools import partial
from operator import attrgetter

from redraft.commands.replication import is_state_change
from redraft.error_codes import NO_DISK
from redraft.ids import NodeId
from redraft.keyspace.key_set import KeySet, encode_keys
from redraft.levels import TRANSACTIONS
from redraft.node.resources import NodeResources
from redraft.node.sessions.no_touch import enable_exemptions
from redraft.node.shard_context import ShardContext
from redraft.node.transport.transaction_messages import NEEDS_SPECULATION, Section, Submit
from redraft.raft.errors import RaftError
from redraft.shard.batch import Batch
from redraft.shard.entry import with_plan
from redraft.shard.transaction_entries import commit_call, prepare_call
from redraft.sharding.transactions.participant.branches import Branch
from redraft.sharding.transactions.recorded_replies import plan_sections
from redraft.sharding.transactions.sections import build_batch, calls_of


def client_batch(
    node: NodeResources[ShardContext], sections: list[Section], coordinator: NodeId, first: list[bytes] | None = None
) -> Batch:
    """The batch that executes a coordinator's sections and accounts for them."""
    if any(map(attrgetter("is_no_touch"), sections)):
        enable_exemptions(node.touch_exemptions)
    batch = build_batch(node.table, sections, coordinator, first)
    batch.on_executed = partial(node.stats.recorder.record_part, coordinator)
    return batch


def commit_batch(node: NodeResources[ShardContext], submit: Submit, coordinator: NodeId) -> Batch:
    """The encoded batch that commits a shard's part."""
    first = commit_call(submit.header)
    sections = submit.sections
    batch = encoded(client_batch(node, sections, coordinator, first), submit.header.time_ms, submit.seed, submit.level)
    if submit.request:
        plan = plan_sections(batch, [Section(0, 0, [first]), *sections], submit.request)
        if plan:
            batch.data = with_plan(batch.data, plan)
    return batch


def prepare_batch(node: NodeResources[ShardContext], submit: Submit, commit: Batch, keys: KeySet) -> Batch:
    """The encoded batch that stores `commit` and the lock on `keys`."""
    call = prepare_call(submit.header, commit.data, b"" if keys.is_whole else encode_keys(keys))
    return encoded(build_batch(node.table, [], first=call), submit.header.time_ms)


def encoded(batch: Batch, time_ms: int, seed: int = 0, level: int = TRANSACTIONS) -> Batch:
    """Encode a batch's entry, and return the batch."""
    batch.data = batch.encode(time_ms, seed, level)
    batch.fragments.clear()
    return batch


def admit(
    node: NodeResources[ShardContext],
    shard_ctx: ShardContext,
    branch: Branch,
    submit: Submit,
    commit: Batch,
    logged_bytes: int,
) -> str | None:
    """Reserve disk space and memory for submitted writes, or return their refusal. `commit` is their batch."""
    if not shard_ctx.shard.admit_entry(logged_bytes):
        calls = calls_of(node.table, submit.sections)
        return None if calls and all(is_state_change(argv) for _, argv, _ in calls) else NO_DISK
    if not commit.grows:
        return None
    if any(map(attrgetter("protocol"), submit.sections)):
        link_check = shard_ctx.quota.link_check
        speculated = calls_of(node.table, [section for section in submit.sections if not section.protocol])
        direct = calls_of(node.table, [section for section in submit.sections if section.protocol])
        if not shard_ctx.quota.fits_unseen(speculated, direct) or link_check.any_may_follow(speculated, direct):
            return NEEDS_SPECULATION
    if submit.was_speculated:
        return shard_ctx.quota.admit_commit(branch, calls_of(node.table, submit.sections))
    return None


def propose(shard_ctx: ShardContext, batch: Batch) -> bool:
    """Propose an encoded batch ahead of the ordinary ones. Returns whether Raft has accepted it."""
    try:
        shard_ctx.shard.propose_exclusive(batch)
    except RaftError:
        return False
    return batch.index is not None

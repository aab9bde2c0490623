"""Decides which batches are answered at their last vote, two round trips before their COMMIT entries are applied.

Their keys stay locked until then, so no data command can tell. A session command, such as WAIT or INFO, takes no lock
and waits for its session's transactions instead (`Session.unapplied_commits`).
"""

from __future__ import annotations

from functools import partial

from redraft.ids import GroupId, Index
from redraft.node.clients.session import Session
from redraft.node.forwarding.forwarder import HOLD_MS
from redraft.node.transactions.environment import Environment
from redraft.node.transactions.lock_set import LockSet
from redraft.node.transactions.operation import Operation

MAX_PREVIEW_WEIGHT = 64
"""Direct commands must execute twice for it, which pays only while a node has this few of them in progress."""


def may_reply_early(env: Environment, operations: list[Operation], locks: LockSet, running_weight: int) -> bool:
    """Whether to ask the participants for previews. `running_weight` is that of all the node's attempts."""
    node = env.node
    if locks.keys.is_whole or (running_weight > MAX_PREVIEW_WEIGHT and any(each.commands for each in operations)):
        return False
    records = [node.config.metadata.shards.get(claim.group) for claim in locks.claims.values()]
    if all(each is None or len(each.replicas) < 2 for each in records):
        return False  # a commit takes no round trip
    if node.registry.output_filter is not None:
        return False  # replies follow their invalidations, which need the COMMIT
    if any(node.shards[shard].shard.executor.key_recorder is not None for shard in locks.claims):
        return False
    return all(
        each.may_complete_early and not (each.session.is_internal or each.session.accepts_stale(node.settings))
        for each in operations
    )


def report_when_applied(
    env: Environment,
    transaction_id: int,
    sessions: list[Session],
    written: dict[GroupId, Index],
    lost: set[int],
    waited_ms: int = 0,
) -> None:
    """End the sessions' wait for a commit. For the shards whose leaders were `lost`, `written` covers only the PREPARE,
    so their local replicas get up to `HOLD_MS` to apply the COMMIT first."""
    node = env.node
    if waited_ms < HOLD_MS and any(
        each.is_held and (each.applied.index < written[each.group] or each.keyspace.ledger.is_prepared(transaction_id))
        for each in [node.shards[shard].shard for shard in lost]
    ):
        delay_ms = node.settings.heartbeat_interval
        again = partial(report_when_applied, env, transaction_id, sessions, written, lost, waited_ms + delay_ms)
        node.registry.timers.at(node.clock.monotonic_ns() + delay_ms * 1_000_000, again)
        return
    for session in sessions:
        node.registry.on_commit_applied(session, written)

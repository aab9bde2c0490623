"""WAIT and WAITAOF: wait for a client's writes to replicate (Redis: replication.c).

See `node/replica/durability_waits.py`.
"""

from __future__ import annotations

from typing import Any

from redraft.commands import errors, parse
from redraft.commands.table import command
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
from redraft.node.node import SessionContext
from redraft.node.replica.durability_waits import DurabilityTarget, Durable

_TIMEOUT_NOT_AN_INTEGER = "ERR timeout is not an integer or out of range"


def _timeout_ms(context: SessionContext, word: bytes) -> int:
    timeout = parse.integer(word, _TIMEOUT_NOT_AN_INTEGER)
    if timeout < 0:
        raise CommandError(errors.TIMEOUT_NEGATIVE)
    if timeout > INT64_MAX - context.node.now_ms and context.node.has_redis_8_formats():
        raise CommandError(errors.TIMEOUT_OUT_OF_RANGE)
    return timeout


def _last_write(context: SessionContext) -> int:
    return max(context.session.written.get(context.shard_ctx.shard.group, 0), context.shard_ctx.lifecycle.slots_index)


def _wait(context: SessionContext, wanted: DurabilityTarget, timeout_ms: int, *, needs_barrier: bool = False) -> Any:
    waits = context.shard_ctx.durability_waits
    if context.in_transaction and needs_barrier and context.session.written:
        return wanted.reply(Durable(0, 0))
    if context.in_transaction and (context.node.is_sharded() or context.shard_ctx.shard.raft.leader is None):
        # Other leaders cannot be asked from here, but every acknowledged write is on a majority.
        replicas = [len(record.replicas) for record in context.node.config.metadata.shards.values() if record.slots]
        return wanted.reply(Durable(1, min(replicas, default=1) // 2))
    if context.in_transaction:
        return wanted.reply(waits.durable(wanted.write_index))
    if needs_barrier and wanted.write_index:
        wanted = wanted._replace(write_index=waits.barrier_after(wanted.write_index))
    return waits.wait(context.session, wanted, timeout_ms)


@command(
    "WAIT", 3, "noscript", group="generic", since="3.0.0", acl="connection",
    summary="Wait until enough followers have persisted this connection's writes; return their number",
    tips=("request_policy:all_shards", "response_policy:agg_min"), syntax="numreplicas timeout:integer",
    traits="after_replies for_leader may_wait",
)  # fmt: skip
def wait(context: SessionContext, argv: list[bytes]) -> Any:
    others = parse.integer(argv[1])
    timeout_ms = _timeout_ms(context, argv[2])
    return _wait(
        context, DurabilityTarget(_last_write(context), 0, others, lambda durable: durable.others, argv), timeout_ms
    )


@command(
    "WAITAOF", 4, "noscript", group="generic", since="7.2.0", acl="connection",
    summary="Wait until the leader and enough followers have persisted this connection's writes; return the counts",
    tips=("request_policy:all_shards", "response_policy:agg_min"), traits="after_replies for_leader may_wait",
)  # fmt: skip
def waitaof(context: SessionContext, argv: list[bytes]) -> Any:
    if context.node.has_redis_8_formats() and parse.integer(argv[1]) not in (0, 1):
        raise CommandError(f"{errors.OUT_OF_RANGE}, value must between 0 and 1")
    here = parse.integer_in(argv[1], 0, 1, errors.OUT_OF_RANGE)
    others = parse.integer_in(argv[2], 0, INT64_MAX, errors.MUST_BE_POSITIVE)
    timeout_ms = _timeout_ms(context, argv[3])
    wanted = DurabilityTarget(_last_write(context), here, others, list, argv)
    return _wait(context, wanted, timeout_ms, needs_barrier=_needs_barrier(context))


def _needs_barrier(context: SessionContext) -> bool:
    """Whether an acknowledgement by this node or by a member may not imply an fsync. A transaction cannot wait for a
    barrier, so it considers only the present modes."""
    node = context.node
    modes = node.network.fsync_modes
    is_deferring = modes.defers if context.in_transaction else modes.has_deferred
    return any(map(is_deferring, (node.id, *node.config.metadata.nodes)))

"""Transactions: MULTI EXEC DISCARD WATCH UNWATCH (Redis: multi.c).

A transaction's writes form one run in one log entry, so they apply atomically. See `access.watches` for how
WATCH detects conflicts.
"""

from __future__ import annotations

from functools import partial
from typing import Any

from redraft.commands import errors
from redraft.commands.table import command
from redraft.errors import CommandError
from redraft.node.commands.sleep import sleep_first
from redraft.node.node import SessionContext
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.resp.reply import OK

_FLAGS = "noscript loading stale fast allow_busy"


@command(
    "MULTI", 1, _FLAGS, group="transactions", since="1.2.0", acl="transaction",
    summary="Start queuing commands for a transaction", traits="not_queued begins_queue",
)  # fmt: skip
def multi(context: SessionContext, argv: list[bytes]) -> Any:
    session = context.session
    if session.multi is not None:
        raise CommandError(errors.NESTED_MULTI)
    session.begin_multi([])
    return OK


@command(
    "EXEC", 1, "noscript loading stale skip_slowlog", group="transactions", since="1.2.0", acl="transaction",
    summary="Execute the queued commands, unless a watched key was changed",
    complexity="Depends on commands in the transaction", traits="not_queued executes_queue",
)  # fmt: skip
def exec_(context: SessionContext, argv: list[bytes]) -> Any:
    session = context.session
    if not (session.multi_failed or session.watch.is_dirty) and sleep_first(
        context.node, session, partial(_exec_after_sleep, context, session, argv)
    ):
        return NO_REPLY
    return context.shard_ctx.exec.execute(session, context.permit)


def _exec_after_sleep(context: SessionContext, session: Session, argv: list[bytes]) -> None:
    """Execute the transaction of `session`, which may no longer be that of the shared `context`."""
    node = context.node
    if not session.closed and context.shard_ctx.access.gate.delays(session, argv):
        again_ns = node.clock.monotonic_ns() + node.settings.heartbeat_interval * 1_000_000
        node.registry.timers.at(again_ns, partial(_exec_after_sleep, context, session, argv))
        return
    node.registry.unblock(session, NO_REPLY)
    session.reply(context.shard_ctx.exec.execute(session, context.shard_ctx.leadership.permit()))


@command(
    "DISCARD", 1, _FLAGS, group="transactions", since="2.0.0", acl="transaction",
    summary="Drop the queued commands", complexity="O(N), when N is the number of queued commands",
    traits="not_queued",
)  # fmt: skip
def discard(context: SessionContext, argv: list[bytes]) -> Any:
    session = context.session
    if session.multi is None:
        raise CommandError(errors.DISCARD_WITHOUT_MULTI)
    session.end_multi()
    context.node.unwatch(session)
    return OK


@command(
    "WATCH", -2, _FLAGS, group="transactions", since="2.2.0", acl="transaction", keys=(1, -1, 1), access="RO",
    summary="Make the next EXEC fail if one of the keys is changed before it", complexity="O(1) for every key.",
    syntax="key...", traits="after_replies not_queued watches for_leader",
)  # fmt: skip
def watch(context: SessionContext, argv: list[bytes]) -> Any:
    session = context.session
    if session.multi is not None:
        raise CommandError(errors.WATCH_INSIDE_MULTI)
    if not session.watch.is_dirty or session.is_internal:  # a proxy's client needs a record of every key
        for key in argv[1:]:
            context.shard_ctx.watches.watch(session, session.database, key, context.shard_ctx.state_ms)
    return OK


@command(
    "UNWATCH", 1, _FLAGS, group="transactions", since="2.2.0", acl="transaction",
    summary="Stop watching all keys", traits="unwatches for_leader",
)  # fmt: skip
def unwatch(context: SessionContext, argv: list[bytes]) -> Any:
    context.shard_ctx.watches.unwatch(context.session)
    return OK

"""Invokes a command's handler, contains its failures, and counts its lookups in the context's `Tally`.

Every execution that may be repeated or discarded uses `invoke`. The `Executor` inlines it for final executions.

Lookups are keyspace_hits and keyspace_misses (Redis: db.c, lookupKey). For most reads a non-empty reply proves that the
key exists. Keys are looked up a second time only after an empty reply, for multi-key commands, for commands that never
reply empty (`TYPE`), and, before execution, for writes that also read (`GETDEL`). MGET and TTL count their own.
"""

from __future__ import annotations

import logging

from redraft.commands.command import Command, Handler, Kind, Reply
from redraft.commands.context import Context
from redraft.commands.traits import BLOCKS_BY_OPTION, COUNTS_HITS, NO_KEYMISS
from redraft.errors import CommandError, StorageError
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.waiters import DbKey

log = logging.getLogger("redraft.shard")

INTERNAL_ERROR = "ERR internal error: the command failed unexpectedly and was logged; nothing else is affected"
_DATA_READ = Kind.DATA_READ


def invoke(context: Context, command: Command, argv: list[bytes], handler: Handler | None = None) -> Reply:
    """Execute a data command with a valid arity, and return its reply or error. `handler` replaces the command's."""
    missed = context.tally.missed_keys is not None and missing_keys(context, command, argv)
    if command.counts_lookups:
        count_keys(context, command, argv)
    try:
        reply = (handler or command.handler)(context, argv)  # type: ignore[misc]
        if missed:
            context.tally.add_lookups(0, 0, missed)
    except Exception as error:  # noqa: BLE001 - see the module `shard.executor`
        reply = error_reply(command, argv, error)
    if command.kind is _DATA_READ:
        count_read(context, command, argv, reply)
        if context.db.cache.is_urgent:
            context.db.cache.trim()
    return reply


def error_reply(command: Command, argv: list[bytes], error: Exception) -> CommandError:
    """Convert a handler's exception into an error reply. Machine-dependent errors are re-raised."""
    if isinstance(error, CommandError):
        return error.as_reply()
    if depends_on_machine(error):
        raise error
    log.error("the command %s with %d arguments failed", command.name, len(argv) - 1, exc_info=error)
    return CommandError(INTERNAL_ERROR)


def depends_on_machine(error: Exception) -> bool:
    """Whether an error must stop the node because it may not occur on other replicas."""
    return isinstance(error, (MemoryError, OSError, StorageError))


def missing_keys(context: Context, command: Command, argv: list[bytes]) -> list[DbKey]:
    """The keys for which a call emits `keymiss` if it is executed now and succeeds."""
    keys = [] if NO_KEYMISS in command.traits else command.looked_up(argv)
    if BLOCKS_BY_OPTION in command.traits:
        keys = keys[: len(keys) // 2]  # each stream is looked up twice
    try:
        return [(context.database, key) for key in keys if not context.exists(key)]
    except ColdReadError:
        return []  # the replica has halted


def count_run(context: Context, command: Command, argvs: list[list[bytes]], replies: list[Reply]) -> None:
    """Count the lookups of a run of reads."""
    if command.null_is_miss:
        misses = replies.count(None)
        context.tally.misses += misses
        context.tally.hits += len(replies) - misses
    elif command.kind is _DATA_READ and not command.has_inner_calls:
        for argv, reply in zip(argvs, replies, strict=True):
            count_read(context, command, argv, reply)


def count_read(context: Context, command: Command, argv: list[bytes], reply: Reply) -> None:
    """Count the lookups of one read."""
    if not command.reply_implies_hit:
        if COUNTS_HITS not in command.traits:
            count_keys(context, command, argv)
        return
    try:
        if reply or (
            reply is not None if command.null_is_miss else context.db.exists(argv[command.first_key], context.now_ms)
        ):
            context.tally.hits += 1
        else:
            context.tally.misses += 1
    except ColdReadError:
        pass  # the replica has halted


def count_keys(context: Context, command: Command, argv: list[bytes]) -> None:
    """Count hits and misses by looking the keys up. For a write, call this before executing it."""
    try:
        for key in command.looked_up(argv):
            if context.db.exists(key, context.now_ms):
                context.tally.hits += 1
            else:
                context.tally.misses += 1
    except ColdReadError:
        pass  # the replica has halted

"""Follows the reply plan of an entry that is being applied, and fills the replica's `ReplyCache`."""

from __future__ import annotations

from collections import deque

from redraft.commands.command import Reply
from redraft.commands.errors import UNBLOCKED_BY_CHANGE
from redraft.errors import CommandError
from redraft.keyspace.reply_cache import MAX_BYTES, MAX_RECORD_BYTES, Position, Record, RecordedWait, ReplyCache
from redraft.keyspace.waiters import Waiter
from redraft.resp.budget import TOO_LARGE, reply_bytes
from redraft.resp.encoder import ENCODED_OK
from redraft.shard.entry import LoggedRun
from redraft.shard.executor import Executor
from redraft.shard.mixed import EXEC, MULTI
from redraft.shard.reply_plans import Plan, Read, maybe_encoded


def apply_with_reads(executor: Executor, runs: list[LoggedRun], reads: list[Read]) -> list[list[Reply]]:
    """Execute an entry's runs, and each read at its position while the replies could be kept. Returns the sources of
    its plan."""
    if not reads:
        return [[], executor.apply_runs(runs)]
    found: list[Reply] = [CommandError(TOO_LARGE)] * len(reads)
    written: list[Reply] = []
    remaining, kept_bytes = deque(runs), 0
    for after, follows_exec, at in sorted([(each.after, each.follows_exec, at) for at, each in enumerate(reads)]):
        if due := _take(remaining, after - len(written), with_exec=follows_exec):
            written += executor.apply_runs(due)
        reply = executor.repeat_read(reads[at].argv, reads[at].database)
        if (size := reply_bytes(reply)) <= MAX_RECORD_BYTES:
            found[at] = reply
            if (kept_bytes := kept_bytes + size) > MAX_BYTES:
                break
    return [found, written + executor.apply_runs([*remaining])]


def _take(runs: deque[LoggedRun], count: int, *, with_exec: bool) -> list[LoggedRun]:
    """Remove the next `count` calls, with the MULTI and EXEC before and between them."""
    taken = []
    while runs and (count or (with_exec and runs[0].argvs[0] == EXEC)):
        database, argvs = runs.popleft()
        if argvs[0] not in (MULTI, EXEC):
            if len(argvs) > count:
                runs.appendleft(LoggedRun(database, argvs[count:]))
                argvs = argvs[:count]
            count -= len(argvs)
        taken.append(LoggedRun(database, argvs))
    return taken


def record_plan(cache: ReplyCache, plan: Plan, sources: list[list[Reply]], position: Position, time_ms: int) -> None:
    """Record the parts of an applied entry."""
    for part in plan.parts:
        pieces = [cache.replies_before(part.request, part.start)] if part.start else []
        size = 0
        for step in part.steps:
            if isinstance(step, int):
                piece: bytes | None = ENCODED_OK * step
            elif not isinstance(step, tuple):
                piece = step
            elif type(waiter := (replies := sources[step[0]][step[1] : step[2]])[0]) is Waiter:
                cache.waits[waiter.token] = RecordedWait(part.request, part.protocol, waiter.began_ms)
                break
            else:
                piece = maybe_encoded(replies, part.protocol) if size <= MAX_RECORD_BYTES else None
                size += len(piece or b"")
            pieces.append(piece)
        else:
            data = None if None in pieces else b"".join(pieces)  # type: ignore[arg-type]
            is_kept = data is not None and len(data) <= MAX_RECORD_BYTES
            cache.add(Record(part.request, part.end, data if is_kept else None, position, time_ms))


def record_served(cache: ReplyCache, served: list[tuple[int, Reply]], position: Position, time_ms: int) -> None:
    """Record the waits that have ended. One that has lost its leader or link counts as not executed."""
    for token, reply in served:
        if (wait := cache.waits.pop(token, None)) is None:
            continue
        if isinstance(reply, Waiter) or (isinstance(reply, CommandError) and reply.text == UNBLOCKED_BY_CHANGE):
            cache.add(Record(wait.request, 0, b"", position, time_ms, wait.began_ms))
        else:
            cache.add(Record(wait.request, 1, maybe_encoded([reply], wait.protocol), position, time_ms))

"""Blocking list and sorted set pops. Each behaves like its non-blocking form, but waits if there is no data.

When a key gets data, the executor retries the command with `context.serving` set to that key, and the retry considers
the keys that `context.may_retry` allows (blocked.c, handleClientsBlockedOnKeys).
"""

from __future__ import annotations

from functools import partial
from typing import Any, NamedTuple

from redraft.commands import bulk_moves, lists, parse, sorted_set_pops
from redraft.commands.command import Reply
from redraft.commands.context import Context
from redraft.commands.growth import RELOCATES
from redraft.commands.key_finders import numkeys_at
from redraft.commands.options import block_time_at
from redraft.commands.page_growth import pops_first_nonempty
from redraft.commands.reservations import must_queue
from redraft.commands.table import command
from redraft.commands.timeouts import timeout_ms
from redraft.errors import CommandError
from redraft.levels import REDIS_8_10
from redraft.values.list import List
from redraft.values.sorted_set import SortedSet


class _Timeout(NamedTuple):
    """The timeout argument of a blocking command."""

    position: int
    duration_ms: int
    is_in_seconds: bool


def _maybe_timeout(argv: list[bytes]) -> _Timeout | None:
    """Find a blocking command's timeout. Returns None if it is zero or invalid."""
    name = argv[0].lower()
    is_in_seconds = not name.startswith((b"x", b"wait"))
    if name.startswith(b"x"):
        at = block_time_at(argv)
    elif name == b"blmovem":
        at = bulk_moves.TIMEOUT_AT
    else:
        at = 1 if name.endswith(b"mpop") else len(argv) - 1
    try:
        duration_ms = timeout_ms(argv[at]) if is_in_seconds else parse.integer(b"".join(argv[at : at + 1]))
    except CommandError:
        return None
    return _Timeout(at, duration_ms, is_in_seconds) if duration_ms > 0 else None


def has_timed_out(argv: list[bytes], passed_ms: int) -> bool:
    """Whether a blocking command's timeout is over after `passed_ms`."""
    timeout = _maybe_timeout(argv)
    return timeout is not None and timeout.duration_ms <= passed_ms


def with_remaining_timeout(argv: list[bytes], passed_ms: int) -> list[bytes]:
    """Rewrite a blocking command for a retry, reducing its timeout by `passed_ms` to no less than 1 ms. A zero or
    invalid timeout is left unchanged."""
    timeout = _maybe_timeout(argv)
    if timeout is None:
        return argv
    left_ms = max(1, timeout.duration_ms - passed_ms)
    left = b"%d.%03d" % divmod(left_ms, 1000) if timeout.is_in_seconds else b"%d" % left_ms
    return [*argv[: timeout.position], left, *argv[timeout.position + 1 :]]


def _keys_to_try(context: Context, keys: list[bytes], argv: list[bytes]) -> list[bytes]:
    if context.serving is not None:
        return keys if len(keys) == 1 else [key for key in keys if context.may_retry(key) and context.exists(key)]
    if context.keyspace.waiters.placeholders:
        return [key for key in keys if not must_queue(context, key, argv)]
    return keys


# Lists.


_list = partial(command, group="list", acl="list")


def _pop(context: Context, argv: list[bytes], *, left: bool) -> Any:
    timeout = timeout_ms(argv[-1], context)
    keys = argv[1:-1]
    for key in _keys_to_try(context, keys, argv):
        if taken := lists.take(context, key, 1, left=left):
            return [key, taken[0]]
    return context.wait(keys, argv, List.type_name, timeout)


def _record_pop(name: bytes, context: Context, argv: list[bytes], reply: Reply) -> None:
    context.add_effect(name, reply[0])


@_list(
    "BLPOP", -3, "write noscript blocking", since="2.0.0", keys=(1, -2, 1), access="RW access delete",
    summary="Pop the head of the first non-empty list, blocking if all are empty",
    complexity="O(N) where N is the number of keys.", syntax="key... timeout",
    history="6.0.0 Accepts fractional timeouts", events="l lpop", effect=partial(_record_pop, b"LPOP"), traits="pops",
)  # fmt: skip
def blpop(context: Context, argv: list[bytes]) -> Any:
    return _pop(context, argv, left=True)


@_list(
    "BRPOP", -3, "write noscript blocking", since="2.0.0", keys=(1, -2, 1), access="RW access delete",
    summary="Pop the tail of the first non-empty list, blocking if all are empty",
    complexity="O(N) where N is the number of keys.", syntax="key... timeout",
    history="6.0.0 Accepts fractional timeouts", events="l rpop", effect=partial(_record_pop, b"RPOP"), traits="pops",
)  # fmt: skip
def brpop(context: Context, argv: list[bytes]) -> Any:
    return _pop(context, argv, left=False)


def _move(context: Context, argv: list[bytes], *, from_left: bool, to_left: bool) -> Any:
    timeout = timeout_ms(argv[-1], context)
    if not must_queue(context, argv[1], argv):
        moved = lists.move(context, argv[1], argv[2], from_left=from_left, to_left=to_left)
        if moved is not None:
            return moved
    return context.wait([argv[1]], argv, List.type_name, timeout, instead=None)


@_list(
    "BLMOVE", 6, "write denyoom noscript blocking", since="6.2.0", keys=(1, 2, 1), access="RW access delete; RW insert",
    summary="Move an element between lists, blocking if the source is empty",
    syntax="source destination wherefrom=(LEFT|RIGHT) whereto=(LEFT|RIGHT) timeout", events=lists.move_events,
    effect=lists.record_move, growth=RELOCATES, traits="moves_element",
)  # fmt: skip
def blmove(context: Context, argv: list[bytes]) -> Any:
    return _move(context, argv, from_left=lists.is_left(argv[3]), to_left=lists.is_left(argv[4]))


@_list(
    "BRPOPLPUSH", 4, "write denyoom noscript blocking", since="2.2.0", keys=(1, 2, 1),
    access="RW access delete; RW insert", summary="Move a list's tail to the head of another, blocking if it is empty",
    syntax="source destination timeout", history="6.0.0 Accepts fractional timeouts",
    deprecated="6.2.0 `BLMOVE` with the `RIGHT` and `LEFT` arguments", events=lists.move_events,
    effect=lists.record_move, growth=RELOCATES, traits="moves_element",
)  # fmt: skip
def brpoplpush(context: Context, argv: list[bytes]) -> Any:
    return _move(context, argv, from_left=False, to_left=True)


@_list(
    "BLMOVEM", -6, "write denyoom blocking", since="8.10.0", keys=(1, 2, 1), access="RW access delete; RW insert",
    summary="Move several elements between lists, blocking if the source has too few",
    complexity=bulk_moves.COMPLEXITY, syntax=f"{bulk_moves.ENDS_SYNTAX} timeout {bulk_moves.AMOUNT_SYNTAX}",
    level=REDIS_8_10, events=lists.move_events, effect=bulk_moves.record, growth=RELOCATES,
    page_growth=bulk_moves.PAGE_GROWTH, traits="moves_elements",
)  # fmt: skip
def blmovem(context: Context, argv: list[bytes]) -> Any:
    move = bulk_moves.parse_move(argv, context)
    if not must_queue(context, move.source, argv) and (moved := bulk_moves.execute(context, move)):
        return moved
    return context.wait([move.source], argv, List.type_name, move.timeout_ms)


@_list(
    "BLMPOP", -5, "write blocking movablekeys", since="7.0.0", find_keys=numkeys_at(2), access="RW access delete",
    summary="Pop elements from the first non-empty list, blocking if all are empty",
    complexity="O(N+M) for N keys and M popped elements.",
    syntax="timeout numkeys key... where=(LEFT|RIGHT) [COUNT count]", events=lists.pop_events,
    effect=partial(lists.record_mpop, 2), page_growth=pops_first_nonempty(lists.parse_mpop), traits="pops",
)  # fmt: skip
def blmpop(context: Context, argv: list[bytes]) -> Any:
    keys, count, left = lists.parse_mpop(argv, 2)
    timeout = timeout_ms(argv[1], context)
    for key in _keys_to_try(context, keys, argv):
        if taken := lists.take(context, key, count, left=left):
            return [key, taken]
    return context.wait(keys, argv, List.type_name, timeout)


# Sorted sets.

_zset = partial(command, group="sorted-set", acl="sortedset")
_PER_MEMBER = "O(log(N)) where N is the number of members."


def _zpop(context: Context, argv: list[bytes], *, highest: bool) -> Any:
    timeout = timeout_ms(argv[-1], context)
    keys = argv[1:-1]
    found = sorted_set_pops.pop_first(context, _keys_to_try(context, keys, argv), 1, highest=highest)
    if found is None:
        return context.wait(keys, argv, SortedSet.type_name, timeout)
    key, [(member, score)] = found
    return [key, member, score]


@_zset(
    "BZPOPMIN", -3, "write noscript blocking fast", since="5.0.0", keys=(1, -2, 1), access="RW access delete",
    summary="Pop the lowest-scored member of the first non-empty sorted set, blocking if all are empty",
    complexity=_PER_MEMBER, syntax="key... timeout", history="6.0.0 Accepts fractional timeouts",
    events="z zpopmin", effect=partial(_record_pop, b"ZPOPMIN"), traits="pops",
)  # fmt: skip
def bzpopmin(context: Context, argv: list[bytes]) -> Any:
    return _zpop(context, argv, highest=False)


@_zset(
    "BZPOPMAX", -3, "write noscript blocking fast", since="5.0.0", keys=(1, -2, 1), access="RW access delete",
    summary="Pop the highest-scored member of the first non-empty sorted set, blocking if all are empty",
    complexity=_PER_MEMBER, syntax="key... timeout", history="6.0.0 Accepts fractional timeouts",
    events="z zpopmax", effect=partial(_record_pop, b"ZPOPMAX"), traits="pops",
)  # fmt: skip
def bzpopmax(context: Context, argv: list[bytes]) -> Any:
    return _zpop(context, argv, highest=True)


@_zset(
    "BZMPOP", -5, "write blocking movablekeys", since="7.0.0", find_keys=numkeys_at(2), access="RW access delete",
    summary="Pop members from the first non-empty sorted set, blocking if all are empty",
    complexity="O(M*log(N)) where M is the number of members popped and N that of the sorted set.",
    syntax="timeout numkeys key... where=(MIN|MAX) [COUNT count]", events=sorted_set_pops.pop_events,
    effect=partial(sorted_set_pops.record_mpop, 2), page_growth=pops_first_nonempty(sorted_set_pops.parse_mpop),
    traits="pops",
)  # fmt: skip
def bzmpop(context: Context, argv: list[bytes]) -> Any:
    keys, count, highest = sorted_set_pops.parse_mpop(argv, 2)
    timeout = timeout_ms(argv[1], context)
    found = sorted_set_pops.pop_first(context, _keys_to_try(context, keys, argv), count, highest=highest)
    if found is None:
        return context.wait(keys, argv, SortedSet.type_name, timeout)
    return sorted_set_pops.mpop_reply(found)

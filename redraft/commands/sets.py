"""Set commands (Redis: t_set.c). The value type is `values.set.Set`.

SPOP is deterministic, because the log entry's seed and the member order are the same on every replica. Replicas may run
different Python versions, so it uses only `Random.random`, whose output Python guarantees to keep stable.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.command import Basis, Growth, Reply
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.events import Call
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.commands.growth import RELOCATES, of_sources
from redraft.commands.key_finders import numkeys_at
from redraft.commands.members import (
    SSCAN,
    count_common,
    count_distinct,
    count_lacking,
    draw,
    draw_count,
    scan_options,
    scanned,
)
from redraft.commands.objects import is_listpack
from redraft.commands.page_growth import PAGES_PER_MEMBER, POPS_MEMBERS, pages_per_argument
from redraft.commands.table import command
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
from redraft.levels import REDIS_8, REDIS_8_10
from redraft.resp.reply import SetReply
from redraft.values.paged.set import PagedSet
from redraft.values.set import Set, sorted_if_intset

REBUILD_FACTOR = 5
"""Redis's SPOP rebuilds the set if it pops at least this many times as many members as remain. Here that affects only
the reported encoding."""

_NUMKEYS_NOT_POSITIVE = "ERR numkeys should be greater than 0"
_TOO_MANY_KEYS = "ERR Number of keys can't be greater than number of args"
_LIMIT_NEGATIVE = "ERR LIMIT can't be negative"

_PER_MEMBER = "O(N) where N is the number of members given."
_ALL_SETS = "O(N) where N is the number of members of all sets together."
_SMALLEST = "O(N*M) where N is the number of members of the smallest set and M the number of sets."
_UNORDERED = ("nondeterministic_output_order",)
_RANDOM = ("nondeterministic_output",)

_set = partial(command, group="set", acl="set")
_single_key = partial(_set, keys=(1, 1, 1))
_multi_key = partial(_set, keys=(1, -1, 1))


# One set: writing.


@_single_key(
    "SADD", -3, "write denyoom fast", since="1.0.0", summary="Add members to a set", complexity=_PER_MEMBER,
    access="RW insert", syntax="key member...", history="2.4.0 Takes several members", events="s sadd",
    effect=Effect.VERBATIM, page_growth=pages_per_argument(1),
)  # fmt: skip
def sadd(context: Context, argv: list[bytes]) -> Any:
    return _add(context, argv[1], argv[2:])


def _add(context: Context, key: bytes, members: list[bytes]) -> int:
    held = context.collection(key, Set)
    if held is not None and held.has_all(members):
        return 0
    held = context.modify_or_create(key, held, Set)
    before = len(held.members)
    held.add_all(members, context.keyspace.thresholds)
    return len(held.members) - before


@_single_key(
    "SREM", -3, "write fast", since="1.0.0", summary="Remove members from a set", complexity=_PER_MEMBER,
    access="RW delete", syntax="key member...", history="2.4.0 Takes several members", traits="needs_keys",
    events="s srem", effect=Effect.VERBATIM, page_growth=pages_per_argument(PAGES_PER_MEMBER),
)  # fmt: skip
def srem(context: Context, argv: list[bytes]) -> Any:
    return _remove(context, argv[1], argv[2:])


def _remove(context: Context, key: bytes, members: list[bytes]) -> int:
    held = context.collection(key, Set)
    if held is None or not held.has_any(members):
        return 0
    context.db.begin_change(key, held)
    removed = held.remove_all(members)
    if not held.members:
        context.delete(key)
    return removed


def _move_events(call: Call) -> None:
    for _, key in call.changed:
        call.emit("s srem" if key == call.argv[1] else "s sadd", key)


def _record_smove(context: Context, argv: list[bytes], reply: Reply) -> None:
    context.add_effect(b"SREM", argv[1], argv[3])
    context.add_effect(b"SADD", argv[2], argv[3])


@_set(
    "SMOVE", 4, "write fast", since="1.0.0", summary="Move a member from one set to another",
    keys=(1, 2, 1), access="RW access delete; RW insert", syntax="source destination member", events=_move_events,
    effect=_record_smove, growth=RELOCATES,
)  # fmt: skip
def smove(context: Context, argv: list[bytes]) -> Any:
    source, target, member = argv[1:]
    held = context.collection(source, Set)
    if held is None:
        return 0
    other = context.collection(target, Set)
    if member not in held:
        return 0
    if source != target:
        if isinstance(other, PagedSet) and member not in other:
            other.copy().append(member)  # an unreadable page must fail the command before the removal
        _remove(context, source, [member])
        _add(context, target, [member])
    return 1


def _record_spop(context: Context, argv: list[bytes], reply: Reply) -> None:
    if len(argv) == 2:
        context.add_effect(b"SREM", argv[1], reply)
    elif argv[1] in context.db:
        context.add_effect(b"SREM", argv[1], *reply)
    else:
        context.add_effect(b"DEL", argv[1])


@_single_key(
    "SPOP", -2, "write fast", since="1.0.0", summary="Pop random members from a set",
    complexity="O(N) where N is the number of members popped.", access="RW access delete", tips=_RANDOM,
    syntax="key [count]^3.2.0", traits="needs_keys", events="s spop", effect=_record_spop, page_growth=POPS_MEMBERS,
)  # fmt: skip
def spop(context: Context, argv: list[bytes]) -> Any:
    if len(argv) > 3:
        raise CommandError(errors.SYNTAX)
    count = 1
    if len(argv) == 3:
        count = parse.integer_in(argv[2], 0, INT64_MAX, errors.MUST_BE_POSITIVE)
    popped = _pop(context, argv[1], count)
    if len(argv) == 3:
        return SetReply(popped)
    return popped[0] if popped else None


def _pop(context: Context, key: bytes, count: int) -> list[bytes]:
    held = context.collection(key, Set)
    if held is None or not count:
        return []
    if count >= len(held):
        members = held.members.copy()
        if context.level >= REDIS_8:
            members = held.in_reply_order(members)
        context.delete(key)
        return members
    context.db.begin_change(key, held)
    random = context.random.random
    popped = held.pop_all([int(random() * size) for size in range(len(held), len(held) - count, -1)])
    if len(held) * REBUILD_FACTOR <= count:
        held.encode_as_built_of(held.members, context.keyspace.thresholds)
    return popped


# One set: reading.


@_single_key(
    "SCARD", 2, "readonly fast", since="1.0.0", summary="Count the members of a set", access="RO", syntax="key"
)
def scard(context: Context, argv: list[bytes]) -> Any:
    held = context.collection(argv[1], Set)
    return 0 if held is None else len(held)


@_single_key(
    "SISMEMBER", 3, "readonly fast", since="1.0.0", summary="Check whether a set has a member", access="RO",
    syntax="key member",
)  # fmt: skip
def sismember(context: Context, argv: list[bytes]) -> Any:
    held = context.collection(argv[1], Set)
    return int(held is not None and argv[2] in held)


@_single_key(
    "SMISMEMBER", -3, "readonly fast", since="6.2.0", summary="Check several values for membership in a set",
    complexity=_PER_MEMBER, access="RO access", syntax="key member...", traits="opaque_reply",
)  # fmt: skip
def smismember(context: Context, argv: list[bytes]) -> Any:
    held = context.collection(argv[1], Set)
    return [0] * (len(argv) - 2) if held is None else [int(position >= 0) for position in held.positions_of(argv[2:])]


@_single_key(
    "SMEMBERS", 2, "readonly", since="1.0.0", summary="Get all members of a set",
    complexity="O(N) where N is the number of members.", access="RO access", tips=_UNORDERED, syntax="key",
)  # fmt: skip
def smembers(context: Context, argv: list[bytes]) -> Any:
    held = context.collection(argv[1], Set)
    context.require_room(held)
    return SetReply() if held is None else SetReply(held.in_reply_order(held.members))


@_single_key(
    "SRANDMEMBER", -2, "readonly", since="1.0.0", summary="Get members of a set at random",
    complexity="O(N) where N is the number of members returned.", access="RO access", tips=_RANDOM,
    syntax="key [count]^2.6.0",
)  # fmt: skip
def srandmember(context: Context, argv: list[bytes]) -> Any:
    if len(argv) > 3:
        raise CommandError(errors.SYNTAX)
    count = draw_count(argv[2]) if len(argv) == 3 else None
    held = context.collection(argv[1], Set)
    if held is None:
        return None if count is None else []
    members = held.members
    if count is None:
        return members[draw(context.random, len(held), 1)[0]]
    context.require_room(held, abs(count))
    if count >= len(held):
        return held.in_reply_order(members)[:]
    return held.pick(members, draw(context.random, len(held), count))


@_single_key(
    "SSCAN", -3, "readonly", since="2.8.0", summary="Iterate over a set with a cursor",
    complexity="O(COUNT) per call, O(N) for a full scan.", access="RO access", tips=_RANDOM,
    syntax="key cursor [MATCH pattern] [COUNT count]", traits="opaque_reply",
)  # fmt: skip
def sscan(context: Context, argv: list[bytes]) -> Any:
    cursor = parse.cursor(argv[2], context.follows_redis_8)
    held = context.collection(argv[1], Set)
    if held is None:
        return [b"0", []]
    matches, count, _ = scan_options(context, argv, SSCAN)
    is_small = held.compact or (is_listpack(held) and context.follows_redis_8())
    context.require_room(held, None if is_small else count)
    following, positions = scanned(context, held, cursor, count, whole=is_small)
    found = held.in_reply_order(held.pick(held.members, positions))
    return [following, found if matches is None else [member for member in found if matches(member)]]


# Several sets.


def _sets(context: Context, keys: list[bytes]) -> list[Set | None]:
    return [context.collection(key, Set) for key in keys]


def _intersection(sets: list[Set | None]) -> list[bytes]:
    present = [held for held in sets if held is not None]
    if len(present) < len(sets):
        return []
    present.sort(key=len)
    members = present[0].members.copy()
    for held in present[1:]:
        members = held.common(members)
    return members


def _union(sets: list[Set | None]) -> list[bytes]:
    members: dict[bytes, None] = {}
    for held in sets:
        if held is not None:
            members.update(dict.fromkeys(held.members))
    return list(members)


def _difference(sets: list[Set | None]) -> list[bytes]:
    first = sets[0]
    if first is None:
        return []
    if not _diffs_by_removal(sets):
        members = first.members.copy()
        for held in sets[1:]:
            if held is not None:
                members = held.lacking(members)
        return members
    left = dict.fromkeys(first.members)
    for held in sets[1:]:
        if held is not None:
            for member in held.members:
                left.pop(member, None)
    return list(left)


def _diffs_by_removal(sets: list[Set | None]) -> bool:
    """Whether it is cheaper to compute a difference by removing the other sets' members than by looking up each member
    of the first. Redis makes the same choice, which shows in OBJECT ENCODING: removal keeps the first set's
    encoding."""
    first = sets[0]
    present = [held for held in sets if held is not None]
    return first is not None and len(first) * len(present) // 2 > sum(map(len, present))


def _computed(context: Context, keys: list[bytes], operation: Callable[[list[Set | None]], list[bytes]]) -> SetReply:
    """The result of a set operation, sorted if it is a small set of integers."""
    sets, limits = _sets(context, keys), context.keyspace.thresholds
    present = [held for held in sets if held is not None]
    if operation is _intersection:
        context.require_room(min(present, key=len) if len(present) == len(sets) else None)
    else:
        context.require_room_for(present if operation is _union else sets[:1])
    members = operation(sets)
    if len(members) <= limits.set_max_intset_entries and all(held is None or held.compact for held in sets):
        return SetReply(sorted(members, key=int))  # known to be integers without parsing each twice
    return SetReply(sorted_if_intset(members, limits))


def _store(context: Context, key: bytes, stored: Set) -> int:
    context.delete(key)
    if len(stored):
        context.db.put(key, stored)
    return len(stored)


@_multi_key(
    "SINTER", -2, "readonly", since="1.0.0", summary="Get the intersection of sets", complexity=_SMALLEST,
    access="RO access", tips=_UNORDERED, syntax="key...",
)  # fmt: skip
def sinter(context: Context, argv: list[bytes]) -> Any:
    return _computed(context, argv[1:], _intersection)


@_multi_key(
    "SINTERSTORE", -3, "write denyoom", since="1.0.0", summary="Store the intersection of sets",
    complexity=_SMALLEST, access="RW update; RO access", syntax="destination key...", events="s sinterstore|del",
    traits="walks_values", effect=Effect.FINAL_STATE, growth=Growth(Basis.SOURCES, of_sources(min, 2)),
)  # fmt: skip
def sinterstore(context: Context, argv: list[bytes]) -> Any:
    return _store(context, argv[1], Set(_intersection(_sets(context, argv[2:])), context.keyspace.thresholds))


_LIMIT = Option(b"limit", bounded(0, _LIMIT_NEGATIVE))
_CARD_OPTIONS = Grammar(_LIMIT)
_UNION_CARD_OPTIONS = Grammar(_LIMIT, Option(b"approx"))


def _counted_sets(context: Context, argv: list[bytes], grammar: Grammar) -> tuple[list[Set | None], int]:
    """The sets of a call like SINTERCARD, and its LIMIT or 0."""
    count = parse.integer_in(argv[1], 1, INT64_MAX, _NUMKEYS_NOT_POSITIVE)
    if count > len(argv) - 2:
        raise CommandError(_TOO_MANY_KEYS)
    limit = grammar.parse(argv, 2 + count).get(b"limit", 0)
    return _sets(context, argv[2 : 2 + count]), limit


@_set(
    "SINTERCARD", -3, "readonly movablekeys", since="7.0.0", summary="Get the size of the intersection of sets",
    complexity=_SMALLEST, find_keys=numkeys_at(1), access="RO access", syntax="numkeys key... [LIMIT limit]",
)  # fmt: skip
def sintercard(context: Context, argv: list[bytes]) -> Any:
    sets, limit = _counted_sets(context, argv, _CARD_OPTIONS)
    present = [held for held in sets if held is not None]
    return count_common(present, limit) if len(present) == len(sets) else 0


@_set(
    "SUNIONCARD", -3, "readonly movablekeys", since="8.10.0", summary="Get the size of the union of sets",
    complexity=_ALL_SETS, find_keys=numkeys_at(1), access="RO access", syntax="numkeys key... [APPROX] [LIMIT limit]",
    level=REDIS_8_10,
)  # fmt: skip
def sunioncard(context: Context, argv: list[bytes]) -> Any:
    # APPROX changes nothing: hashing the members for an estimate would take longer than counting them.
    sets, limit = _counted_sets(context, argv, _UNION_CARD_OPTIONS)
    return count_distinct([held for held in sets if held is not None], limit)


@_set(
    "SDIFFCARD", -3, "readonly movablekeys", since="8.10.0", summary="Count the members that only the first set has",
    complexity="O(N*M) where N is the number of members of the first set and M the number of sets.",
    find_keys=numkeys_at(1), access="RO access", syntax="numkeys key... [LIMIT limit]", level=REDIS_8_10,
)  # fmt: skip
def sdiffcard(context: Context, argv: list[bytes]) -> Any:
    (first, *others), limit = _counted_sets(context, argv, _CARD_OPTIONS)
    return 0 if first is None else count_lacking(first, [held for held in others if held is not None], limit)


@_multi_key(
    "SUNION", -2, "readonly", since="1.0.0", summary="Get the union of sets", complexity=_ALL_SETS,
    access="RO access", tips=_UNORDERED, syntax="key...",
)  # fmt: skip
def sunion(context: Context, argv: list[bytes]) -> Any:
    return _computed(context, argv[1:], _union)


@_multi_key(
    "SUNIONSTORE", -3, "write denyoom", since="1.0.0", summary="Store the union of sets",
    complexity=_ALL_SETS, access="OW update; RO access", syntax="destination key...", events="s sunionstore|del",
    traits="walks_values", effect=Effect.FINAL_STATE, growth=Growth(Basis.SOURCES, of_sources(sum, 2)),
)  # fmt: skip
def sunionstore(context: Context, argv: list[bytes]) -> Any:
    return _store(context, argv[1], Set(_union(_sets(context, argv[2:])), context.keyspace.thresholds))


@_multi_key(
    "SDIFF", -2, "readonly", since="1.0.0", summary="Get the first set minus the other sets",
    complexity=_ALL_SETS, access="RO access", tips=_UNORDERED, syntax="key...",
)  # fmt: skip
def sdiff(context: Context, argv: list[bytes]) -> Any:
    return _computed(context, argv[1:], _difference)


@_multi_key(
    "SDIFFSTORE", -3, "write denyoom", since="1.0.0", summary="Store the first set minus the other sets",
    complexity=_ALL_SETS, access="OW update; RO access", syntax="destination key...", events="s sdiffstore|del",
    traits="walks_values", effect=Effect.FINAL_STATE, growth=Growth(Basis.SOURCES, of_sources(sum, 2, 3)),
)  # fmt: skip
def sdiffstore(context: Context, argv: list[bytes]) -> Any:
    sets = _sets(context, argv[2:])
    stored = Set(_difference(sets), context.keyspace.thresholds)
    if sets[0] is not None and _diffs_by_removal(sets):
        stored.encode_as_built_of(sets[0].members, context.keyspace.thresholds)
    return _store(context, argv[1], stored)

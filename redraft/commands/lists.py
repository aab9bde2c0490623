"""List commands (Redis: t_list.c). The value type is `values.list.List`.

The blocking commands reuse `take` and `move`. LMOVEM is in `bulk_moves.py`.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.command import UNCHECKED_PAGED_BYTES, PageGrowth, Reply
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.events import Call
from redraft.commands.grammar import Grammar, Option, bounded
from redraft.commands.growth import RELOCATES
from redraft.commands.key_finders import numkeys_at
from redraft.commands.page_growth import POPS_MEMBERS, changed_bytes, pages_per_argument, pops_first_nonempty
from redraft.commands.table import command
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError
from redraft.levels import REDIS_8
from redraft.resp.budget import collect
from redraft.resp.reply import NIL_ARRAY, OK
from redraft.values.list import List
from redraft.values.paged.list import PagedList

_NUMKEYS_NOT_POSITIVE = "ERR numkeys should be greater than 0"
COUNT_NOT_POSITIVE = "ERR count should be greater than 0"
_RANK_ZERO = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use negative to start from "
    "the end of the list"
)
_NOT_NEGATABLE = f"ERR value is out of range, value must between {-INT64_MAX} and {INT64_MAX}"
_COUNT_NEGATIVE = "ERR COUNT can't be negative"
_MAXLEN_NEGATIVE = "ERR MAXLEN can't be negative"

_PER_ELEMENT = "O(N) where N is the number of elements given."
_FROM_END = "O(1) at the ends, O(log(N)) elsewhere, where N is the length of the list."
_WHOLE = "O(N) where N is the length of the list."
_PER_POPPED = "O(N) where N is the number of elements popped."

_list = partial(command, group="list", acl="list")
_single_key = partial(_list, keys=(1, 1, 1))


# Pushing.


def push(context: Context, key: bytes, elements: list[bytes], *, left: bool) -> int:
    """Push elements one by one onto a list, which is created if necessary. Returns its length. Raises WRONGTYPE."""
    held = context.mutable(key, List)
    if held is None:
        held = List()
        context.db.put(key, held)
    held.push(elements, left=left)
    return held.size


def _push_run(context: Context, argvs: list[list[bytes]], *, left: bool) -> list[Any] | None:
    """Fast path for a run of single-element pushes onto one existing list."""
    held = context.mutable_for_run(argvs, List) if max(map(len, argvs)) == 3 else None
    if held is None:
        return None
    lengths = []
    for argv in argvs:
        held.push(argv[2:], left=left)
        lengths.append(held.size)
    return lengths


def _push_if_exists(context: Context, argv: list[bytes], *, left: bool) -> int:
    if context.collection(argv[1], List) is None:
        return 0
    return push(context, argv[1], argv[2:], left=left)


@_single_key(
    "LPUSH", -3, "write denyoom fast", since="1.0.0", access="RW insert", complexity=_PER_ELEMENT,
    summary="Push elements onto the head of a list", syntax="key element...", history="2.4.0 Takes several elements",
    events="l lpush", run=partial(_push_run, left=True), effect=Effect.VERBATIM, traits="pushes_left",
)  # fmt: skip
def lpush(context: Context, argv: list[bytes]) -> Any:
    return push(context, argv[1], argv[2:], left=True)


@_single_key(
    "RPUSH", -3, "write denyoom fast", since="1.0.0", access="RW insert", complexity=_PER_ELEMENT,
    summary="Push elements onto the tail of a list", syntax="key element...", history="2.4.0 Takes several elements",
    events="l rpush", run=partial(_push_run, left=False), effect=Effect.VERBATIM, traits="pushes_right",
)  # fmt: skip
def rpush(context: Context, argv: list[bytes]) -> Any:
    return push(context, argv[1], argv[2:], left=False)


@_single_key(
    "LPUSHX", -3, "write denyoom fast", since="2.2.0", access="RW insert", complexity=_PER_ELEMENT,
    summary="Push elements onto the head of an existing list", syntax="key element...",
    history="4.0.0 Takes several elements", events="l lpush", effect=Effect.VERBATIM, traits="pushes_left",
)  # fmt: skip
def lpushx(context: Context, argv: list[bytes]) -> Any:
    return _push_if_exists(context, argv, left=True)


@_single_key(
    "RPUSHX", -3, "write denyoom fast", since="2.2.0", access="RW insert", complexity=_PER_ELEMENT,
    summary="Push elements onto the tail of an existing list", syntax="key element...",
    history="4.0.0 Takes several elements", events="l rpush", effect=Effect.VERBATIM, traits="pushes_right",
)  # fmt: skip
def rpushx(context: Context, argv: list[bytes]) -> Any:
    return _push_if_exists(context, argv, left=False)


@_single_key(
    "LINSERT", 5, "write denyoom", since="2.2.0", access="RW insert", complexity=_WHOLE,
    summary="Insert a list element before or after a pivot", syntax="key where=(BEFORE|AFTER) pivot element",
    events="l linsert", effect=Effect.VERBATIM,
)  # fmt: skip
def linsert(context: Context, argv: list[bytes]) -> Any:
    where = argv[2].lower()
    if where not in (b"before", b"after"):
        raise CommandError(errors.SYNTAX)
    held = context.collection(argv[1], List)
    if held is None:
        return 0
    position = held.position(argv[3])
    if position < 0:
        return -1
    context.db.begin_change(argv[1], held)
    held.insert(position + (where == b"after"), argv[4])
    return len(held)


# Popping and removing.


def take(context: Context, key: bytes, count: int, *, left: bool) -> list[bytes]:
    """Pop up to `count` elements from one end, outermost first. A missing key yields none. Raises WRONGTYPE."""
    held = context.collection(key, List)
    if held is None or not count:
        return []
    context.db.begin_change(key, held)
    if count < held.size:
        return held.pop(count, left=left)
    elements = list(held)
    context.delete(key)
    return elements if left else elements[::-1]


def move(context: Context, source: bytes, target: bytes, *, from_left: bool, to_left: bool) -> bytes | None:
    """Pop an element from one list and push it onto another. Returns None if the source is missing. Raises
    WRONGTYPE."""
    held = context.collection(source, List)
    if held is None:
        return None
    if held.size == 1 and source == target and context.level >= REDIS_8:
        context.db.begin_change(source, held)  # popping would delete the key and its TTL
        return held.get(0)
    if isinstance(other := context.collection(target, List), PagedList):
        other.get(0 if to_left else other.size - 1)  # an unreadable page must fail the command before the pop
    (element,) = take(context, source, 1, left=from_left)
    push(context, target, [element], left=to_left)
    return element


def is_left(word: bytes) -> bool:
    """Parse LEFT (True) or RIGHT (False). Raises CommandError."""
    direction = word.lower()
    if direction not in (b"left", b"right"):
        raise CommandError(errors.SYNTAX)
    return direction == b"left"


MPOP_OPTIONS = Grammar(Option(b"count", bounded(1, COUNT_NOT_POSITIVE), once=True))


def parse_mpop(argv: list[bytes], position: int) -> tuple[list[bytes], int, bool]:
    """Parse LMPOP's arguments from `numkeys` at `argv[position]` on. Returns the keys, COUNT, and whether LEFT."""
    numkeys = parse.integer_in(argv[position], 1, INT64_MAX, _NUMKEYS_NOT_POSITIVE)
    end = position + 1 + numkeys
    if end >= len(argv):
        raise CommandError(errors.SYNTAX)
    left = is_left(argv[end])
    return argv[position + 1 : end], MPOP_OPTIONS.parse(argv, end + 1).get(b"count", 1), left


def _pop(context: Context, argv: list[bytes], *, left: bool) -> Any:
    if len(argv) > 3:
        raise errors.wrong_arity(argv[0].decode("latin-1").lower())
    if len(argv) == 2:
        taken = take(context, argv[1], 1, left=left)
        return taken[0] if taken else None
    count = parse.integer_in(argv[2], 0, INT64_MAX, errors.MUST_BE_POSITIVE)
    if context.collection(argv[1], List) is None:
        return NIL_ARRAY
    return take(context, argv[1], count, left=left)


@_single_key(
    "LPOP", -2, "write fast", since="1.0.0", access="RW access delete", complexity=_PER_POPPED,
    summary="Pop elements from the head of a list", syntax="key [count]^6.2.0", events="l lpop",
    effect=Effect.VERBATIM, page_growth=POPS_MEMBERS, traits="needs_keys pops",
)  # fmt: skip
def lpop(context: Context, argv: list[bytes]) -> Any:
    return _pop(context, argv, left=True)


@_single_key(
    "RPOP", -2, "write fast", since="1.0.0", access="RW access delete", complexity=_PER_POPPED,
    summary="Pop elements from the tail of a list", syntax="key [count]^6.2.0", events="l rpop",
    effect=Effect.VERBATIM, page_growth=POPS_MEMBERS, traits="needs_keys pops",
)  # fmt: skip
def rpop(context: Context, argv: list[bytes]) -> Any:
    return _pop(context, argv, left=False)


def pop_events(call: Call) -> None:
    """The events of LMPOP and BLMPOP."""
    _, _, left = parse_mpop(call.argv, 1 + call.argv[0].lower().startswith(b"b"))
    for _, key in call.changed:
        call.emit("l lpop" if left else "l rpop", key)


def move_ends(argv: list[bytes]) -> tuple[bool, bool]:
    """Whether a valid move between lists pops on the left, and whether it pushes on the left."""
    return (is_left(argv[3]), is_left(argv[4])) if len(argv) > 4 else (False, True)


def move_events(call: Call) -> None:
    """The events of LMOVE, LMOVEM, RPOPLPUSH and their blocking forms."""
    from_left, to_left = move_ends(call.argv)
    if call.changed:
        call.emit("l lpush" if to_left else "l rpush", call.argv[2])
        call.emit("l lpop" if from_left else "l rpop", call.argv[1])


def record_mpop(position: int, context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record an LMPOP or BLMPOP, whose number of keys is at `position`, as a pop from the list that it chose."""
    context.add_effect(b"LPOP" if parse_mpop(argv, position)[2] else b"RPOP", reply[0], b"%d" % len(reply[1]))


@_list(
    "LMPOP", -4, "write movablekeys", since="7.0.0", find_keys=numkeys_at(1), access="RW access delete",
    complexity="O(N+M) for N keys and M popped elements.",
    summary="Pop elements from the first non-empty list",
    syntax="numkeys key... where=(LEFT|RIGHT) [COUNT count]", events=pop_events,
    effect=partial(record_mpop, 1), page_growth=pops_first_nonempty(parse_mpop), traits="pops",
)  # fmt: skip
def lmpop(context: Context, argv: list[bytes]) -> Any:
    keys, count, left = parse_mpop(argv, 1)
    for key in keys:
        if taken := take(context, key, count, left=left):
            return [key, taken]
    return NIL_ARRAY


def record_move(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record a move as a push and then a pop. In that order, a rotated list of one element keeps its TTL."""
    from_left, to_left = move_ends(argv)
    context.add_effect(b"LPUSH" if to_left else b"RPUSH", argv[2], reply)
    context.add_effect(b"LPOP" if from_left else b"RPOP", argv[1])


@_list(
    "LMOVE", 5, "write denyoom", since="6.2.0", keys=(1, 2, 1), access="RW access delete; RW insert",
    summary="Move an element from an end of one list to an end of another",
    syntax="source destination wherefrom=(LEFT|RIGHT) whereto=(LEFT|RIGHT)", events=move_events,
    effect=record_move, growth=RELOCATES, traits="moves_element",
)  # fmt: skip
def lmove(context: Context, argv: list[bytes]) -> Any:
    return move(context, argv[1], argv[2], from_left=is_left(argv[3]), to_left=is_left(argv[4]))


@_list(
    "RPOPLPUSH", 3, "write denyoom", since="1.2.0", keys=(1, 2, 1), access="RW access delete; RW insert",
    summary="Move a list's last element to the head of another", syntax="source destination",
    deprecated="6.2.0 `LMOVE` with the `RIGHT` and `LEFT` arguments", events=move_events,
    effect=record_move, growth=RELOCATES, traits="moves_element",
)  # fmt: skip
def rpoplpush(context: Context, argv: list[bytes]) -> Any:
    return move(context, argv[1], argv[2], from_left=False, to_left=True)


def _record_lrem(context: Context, argv: list[bytes], reply: Reply) -> None:
    """Record the number of removed elements, since Redis versions differ in the lowest count that they accept."""
    context.add_effect(b"LREM", argv[1], b"%d" % (-reply if argv[2].startswith(b"-") else reply), argv[3])


def _estimate_lrem_pages(context: Context, argv: list[bytes]) -> int:
    if not isinstance(value := context.get(argv[1]), PagedList):
        return 0
    count = parse.integer(argv[2])
    if changed_bytes(context, value, max_count := abs(count) or len(value)) <= UNCHECKED_PAGED_BYTES:
        return 0
    return changed_bytes(context, value, value.count_changed_pages(argv[3], max_count, left=count >= 0))


@_single_key(
    "LREM", 4, "write", since="1.0.0", access="RW delete", complexity=_WHOLE,
    summary="Remove occurrences of a value from a list", syntax="key count element", events="l lrem",
    effect=_record_lrem, page_growth=PageGrowth(_estimate_lrem_pages),
)  # fmt: skip
def lrem(context: Context, argv: list[bytes]) -> Any:
    count = parse.integer(argv[2])
    if count < -INT64_MAX and context.follows_redis_8():
        raise CommandError(_NOT_NEGATABLE)
    held = context.collection(argv[1], List)
    if held is None or not held.has(argv[3], left=count >= 0):
        return 0
    context.db.begin_change(argv[1], held)
    removed = held.remove(argv[3], abs(count) or held.size, left=count >= 0)
    if not held:
        context.delete(argv[1])
    return removed


def _clipped(size: int, start: int, end: int) -> tuple[int, int]:
    """Convert inclusive, possibly negative indexes into a half-open range clamped to the list."""
    if start < 0:
        start = max(start + size, 0)
    if end < 0:
        end = max(end + size, -1)
    return start if start < size else size, end + 1 if end < size else size


@_single_key(
    "LTRIM", 4, "write", since="1.0.0", access="RW delete",
    complexity="O(N) where N is the number of elements removed.",
    summary="Keep only a range of a list", syntax="key start stop", events="l ltrim", effect=Effect.VERBATIM,
)  # fmt: skip
def ltrim(context: Context, argv: list[bytes]) -> Any:
    first, last = parse.integer(argv[2]), parse.integer(argv[3])
    held = context.collection(argv[1], List)
    if held is None:
        return OK
    start, end = _clipped(held.size, first, last)
    if start >= end:
        context.delete(argv[1])
    elif end - start < held.size:
        context.db.begin_change(argv[1], held)
        held.keep(start, end)
    else:
        context.db.touch(argv[1])
    return OK


# By position.


def _position(held: List, word: bytes) -> int | None:
    """Parse a possibly negative list index. Returns None if it is out of range."""
    position = parse.integer(word)
    if position < 0:
        position += held.size
    return position if 0 <= position < held.size else None


@_single_key(
    "LINDEX", 3, "readonly", since="1.0.0", access="RO access", complexity=_FROM_END,
    summary="Get an element of a list by its position", syntax="key index",
)  # fmt: skip
def lindex(context: Context, argv: list[bytes]) -> Any:
    held = context.collection(argv[1], List)
    if held is None:
        return None
    position = _position(held, argv[2])
    return None if position is None else held.get(position)


@_single_key(
    "LSET", 4, "write denyoom", since="1.0.0", access="RW update", complexity=_FROM_END,
    summary="Replace an element of a list by its position", syntax="key index element", events="l lset",
    effect=Effect.VERBATIM, page_growth=pages_per_argument(0.5),
)  # fmt: skip
def lset(context: Context, argv: list[bytes]) -> Any:
    held = context.collection(argv[1], List)
    if held is None:
        raise CommandError(errors.NO_SUCH_KEY)
    position = _position(held, argv[2])
    if position is None:
        raise CommandError(errors.INDEX_OUT_OF_RANGE)
    context.db.begin_change(argv[1], held)
    held.set(position, argv[3])
    return OK


@_single_key(
    "LLEN", 2, "readonly fast", since="1.0.0", access="RO", summary="Count the elements of a list", syntax="key"
)
def llen(context: Context, argv: list[bytes]) -> Any:
    held = context.collection(argv[1], List)
    return 0 if held is None else held.size


@_single_key(
    "LRANGE", 4, "readonly", since="1.0.0", access="RO access",
    complexity="O(N) where N is the number of elements of the range.", summary="Get a range of a list",
    syntax="key start stop",
)  # fmt: skip
def lrange(context: Context, argv: list[bytes]) -> Any:
    first, last = parse.integer(argv[2]), parse.integer(argv[3])
    held = context.collection(argv[1], List)
    if held is None:
        return []
    start, end = _clipped(held.size, first, last)
    context.require_room(held, end - start)
    return held.slice(start, end)


def _rank(word: bytes) -> int:
    rank = parse.integer(word)
    if rank < -INT64_MAX:
        raise CommandError(_NOT_NEGATABLE)
    if rank == 0:
        raise CommandError(_RANK_ZERO)
    return rank


_LPOS_OPTIONS = Grammar(
    Option(b"rank", _rank),
    Option(b"count", bounded(0, _COUNT_NEGATIVE)),
    Option(b"maxlen", bounded(0, _MAXLEN_NEGATIVE)),
)


@_single_key(
    "LPOS", -3, "readonly", since="6.0.6", access="RO access", complexity=_WHOLE,
    summary="Find the indexes of a value in a list",
    syntax="key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
)  # fmt: skip
def lpos(context: Context, argv: list[bytes]) -> Any:
    options = _LPOS_OPTIONS.parse(argv, 3)
    rank, count, max_count = options.get(b"rank", 1), options.get(b"count"), options.get(b"maxlen")
    held = context.collection(argv[1], List)
    if held is None:
        return None if count is None else []
    from_rank = islice(held.positions(argv[2], max_count or held.size, left=rank > 0), abs(rank) - 1, None)
    return next(from_rank, None) if count is None else collect(context.replies, islice(from_rank, count or None))

"""Counter commands on numeric strings (Redis: t_string.c).

Runs of INCR, DECR or INCRBY have a fast path. Relative to single calls, it takes a sixth of the time on one counter,
60% on a thousand, and 90% on a hundred thousand, where memory access dominates.
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import repeat
from typing import Any

from redraft.commands import errors, parse
from redraft.commands.context import Context
from redraft.commands.effect_rules import Effect
from redraft.commands.shared_effects import record_string
from redraft.commands.table import command
from redraft.common.integers import INT64_MAX, INT64_MIN, parse_int64
from redraft.errors import CommandError
from redraft.values import long_double
from redraft.values.long_double import MAX_TEXT_BYTES


def _add(context: Context, key: bytes, increment: int) -> int:
    value = context.string_for_write(key, MAX_TEXT_BYTES)
    number = 0 if value is None else parse_int64(value)
    if number is None:
        raise CommandError(errors.NOT_AN_INTEGER)
    number += increment
    if not INT64_MIN <= number <= INT64_MAX:
        raise CommandError(errors.INCREMENT_OVERFLOW)
    context.db.put(key, b"%d" % number)
    return number


def _add_run(context: Context, keys: list[bytes], increments: Iterable[int]) -> list[Any] | None:
    """Do `_add` for each key in turn. Returns None, and changes nothing, if an addition would fail, or a key has a
    deadline or holds a `bytearray`."""
    db = context.db
    if db.deadlines.size and db.volatile_among(keys):
        return None
    peek = db.peek
    numbers: dict[bytes, int] = {}
    replies: list[Any] = []
    for key, increment in zip(keys, increments, strict=False):  # `increments` may be endless
        number = numbers.get(key)
        if number is None:
            value = peek(key)
            if value is None:
                number = 0
            elif type(value) is not bytes or (number := parse_int64(value)) is None:
                return None
        number += increment
        if not INT64_MIN <= number <= INT64_MAX:
            return None
        numbers[key] = number
        replies.append(number)
    db.replace_all(list(numbers), [b"%d" % number for number in numbers.values()])
    return replies


def incr_run(context: Context, argvs: list[list[bytes]]) -> list[Any] | None:
    """Fast path for a run of INCRs."""
    return _add_run(context, [argv[1] for argv in argvs], repeat(1))


def decr_run(context: Context, argvs: list[list[bytes]]) -> list[Any] | None:
    """Fast path for a run of DECRs."""
    return _add_run(context, [argv[1] for argv in argvs], repeat(-1))


def incrby_run(context: Context, argvs: list[list[bytes]]) -> list[Any] | None:
    """Fast path for a run of INCRBYs."""
    increments: list[int] = []
    for argv in argvs:
        increment = parse_int64(argv[2])
        if increment is None:
            return None
        increments.append(increment)
    return _add_run(context, [argv[1] for argv in argvs], increments)


@command(
    "INCR", 2, "write denyoom fast", group="string", since="1.0.0", summary="Increment a counter by one",
    keys=(1, 1, 1), access="RW access update", acl="string", run=incr_run, syntax="key", events="$ incrby",
    effect=Effect.VERBATIM,
)  # fmt: skip
def incr(context: Context, argv: list[bytes]) -> Any:
    return _add(context, argv[1], 1)


@command(
    "DECR", 2, "write denyoom fast", group="string", since="1.0.0", summary="Decrement a counter by one",
    keys=(1, 1, 1), access="RW access update", acl="string", run=decr_run, syntax="key", events="$ incrby",
    effect=Effect.VERBATIM,
)  # fmt: skip
def decr(context: Context, argv: list[bytes]) -> Any:
    return _add(context, argv[1], -1)


@command(
    "INCRBY", 3, "write denyoom fast", group="string", since="1.0.0", summary="Add an integer to a counter",
    keys=(1, 1, 1), access="RW access update", acl="string", run=incrby_run, syntax="key increment", events="$ incrby",
    effect=Effect.VERBATIM,
)  # fmt: skip
def incrby(context: Context, argv: list[bytes]) -> Any:
    return _add(context, argv[1], parse.integer(argv[2]))


@command(
    "DECRBY", 3, "write denyoom fast", group="string", since="1.0.0", summary="Subtract an integer from a counter",
    keys=(1, 1, 1), access="RW access update", acl="string", syntax="key decrement", events="$ incrby",
    traits="light", effect=Effect.VERBATIM,
)  # fmt: skip
def decrby(context: Context, argv: list[bytes]) -> Any:
    decrement = parse.integer(argv[2])
    if decrement == INT64_MIN:
        raise CommandError(errors.DECREMENT_OVERFLOW)
    return _add(context, argv[1], -decrement)


@command(
    "INCRBYFLOAT", 3, "write denyoom fast", group="string", since="2.6.0", acl="string",
    summary="Add a floating-point number to a counter", keys=(1, 1, 1), access="RW access update",
    syntax="key increment:double", events="$ incrbyfloat", traits="light", effect=record_string,
)  # fmt: skip
def incrbyfloat(context: Context, argv: list[bytes]) -> Any:
    value = context.string_for_write(argv[1], MAX_TEXT_BYTES)
    try:
        number = long_double.parse(value) if value is not None else long_double.parse(b"0")
        increment = long_double.parse(argv[2])
        if number is None or increment is None:
            raise CommandError(errors.NOT_A_FLOAT)
        text = long_double.show(long_double.add(number, increment))
    except long_double.LongDoubleOverflowError:
        raise CommandError(errors.INCREMENT_NAN_OR_INFINITY) from None
    context.db.put(argv[1], text)
    return text

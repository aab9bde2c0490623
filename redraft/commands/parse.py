"""Argument parsers, which raise CommandError with Redis's message for invalid input."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from functools import lru_cache

import msgspec

from redraft.commands import errors
from redraft.common.integers import parse_int64
from redraft.errors import CommandError
from redraft.values.value import StringValue

_FLOAT = re.compile(
    rb"[+-]?(?:(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?"
    rb"|0[xX](?:[0-9a-fA-F]+(?:\.[0-9a-fA-F]*)?|\.[0-9a-fA-F]+)(?:[pP][+-]?[0-9]+)?"
    rb"|[iI][nN][fF](?:[iI][nN][iI][tT][yY])?)\Z"
)
_NOT_ZERO = re.compile(rb"[+-]?(?:0[xX][0.]*[1-9a-fA-F]|[0.]*[1-9])")
_CURSOR = re.compile(rb"(?:([+-]?)0*([0-9]{1,20}))?\Z")
_FINITE_DIGITS = 309
"""An integer with fewer digits cannot overflow a double."""
INT_MIN, INT_MAX = -(1 << 31), (1 << 31) - 1
UINT64_MAX = (1 << 64) - 1

_SHORT_BYTES = 8
_parse_short = lru_cache(maxsize=32)(parse_int64)
"""Short integer arguments are mostly constants, such as TTLs and counts. Long ones are mostly timestamps."""


def integer(data: bytes, error: str = errors.NOT_AN_INTEGER) -> int:
    """Parse a signed 64-bit integer in canonical decimal form."""
    number = _parse_short(data) if len(data) <= _SHORT_BYTES else parse_int64(data)
    if number is None:
        raise CommandError(error)
    return number


def integer_in(data: bytes, low: int, high: int, error: str) -> int:
    """Parse an integer from `low` to `high` inclusive. Any other input raises `error`."""
    number = parse_int64(data)
    if number is None or not low <= number <= high:
        raise CommandError(error)
    return number


def positive(data: bytes, error: str = errors.MUST_BE_POSITIVE) -> int:
    """Parse a non-negative integer, with the errors of Redis's getPositiveLongFromObject."""
    number = integer(data)
    if number < 0:
        raise CommandError(error)
    return number


def packed[T](data: bytes, decode: Callable[[bytes], T]) -> T:
    """Parse the msgpack argument of an internal command with a msgspec decoder."""
    try:
        return decode(data)
    except msgspec.DecodeError:
        raise CommandError(errors.SYNTAX) from None


def maybe_strtod(data: StringValue) -> float | None:
    """Parse all of `data` like C's `strtod`. Returns None for invalid or empty input, whitespace and NaN. Overflow
    gives infinity and underflow gives 0."""
    if data.isdigit():
        return float(data)
    if not _FLOAT.match(data):
        return None
    text = bytes(data).decode("ascii")
    try:
        return float.fromhex(text) if "x" in text.lower() else float(text)
    except OverflowError:
        return -math.inf if text[0] == "-" else math.inf


def maybe_float(data: StringValue) -> float | None:
    """Like `maybe_strtod`, but also rejects overflow and underflow (util.c, string2d)."""
    number = maybe_strtod(data)
    if number is None or (math.isinf(number) and b"n" not in data.lower()) or (number == 0 and _NOT_ZERO.match(data)):
        return None
    return number


def floating(data: StringValue, error: str = errors.NOT_A_FLOAT) -> float:
    """Parse a double. Infinities are allowed, NaN is not."""
    if data.isdigit() and len(data) < _FINITE_DIGITS:
        return float(data)
    number = maybe_float(data)
    if number is None:
        raise CommandError(error)
    return number


def database_number(data: bytes, count: int) -> int:
    """Parse a database index, with the errors of Redis's getIntFromObjectOrReply and selectDb."""
    number = integer(data)
    if not INT_MIN <= number <= INT_MAX:
        raise CommandError(f"{errors.OUT_OF_RANGE}, value must between {INT_MIN} and {INT_MAX}")
    if not 0 <= number < count:
        raise CommandError(errors.DB_INDEX_OUT_OF_RANGE)
    return number


def cursor(data: bytes, follows_redis_8: Callable[[], bool]) -> int:
    """Parse a 64-bit SCAN cursor like `strtoul`, which also accepts a sign. Redis 7.0 rejects leading whitespace;
    Redis 8 rejects empty input and canonical negative integers instead."""
    if not data.isdigit() and follows_redis_8():
        if parse_int64(data) is not None or not data.strip():
            raise CommandError(errors.INVALID_CURSOR)
        data = data.lstrip()
    match = _CURSOR.match(data)
    if match is None or (number := int(match[2] or b"0")) > UINT64_MAX:
        raise CommandError(errors.INVALID_CURSOR)
    return -number & UINT64_MAX if match[1] == b"-" else number

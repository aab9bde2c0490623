"""The values, operators and functions of aggregation expressions. They follow C where Python would raise an error."""

from __future__ import annotations

import calendar
import math
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Any

from redraft.common import portable_math
from redraft.errors import CommandError
from redraft.features.search.engine.numbers import format_number, maybe_number, maybe_point
from redraft.features.search.engine.unicode import lowered, uppered
from redraft.values.geohash import PORTABLE, distance_m

type Value = float | bytes | tuple[Value, ...] | None

MAX_STRING_BYTES = 1 << 20
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_START, _END = -30610224000, 253402300800
"""The years with four digits, in Unix time."""


class Loaded:
    """A number or string from a JSON document. A reply shows `text` instead: from dialect 3 on, all matches."""

    text: Value


class _LoadedNumber(Loaded, float):
    pass


class _LoadedString(Loaded, bytes):
    pass


def with_text(value: float | bytes | None, text: Value) -> Value:
    """A value as `Loaded`. What is calculated from it is an ordinary value."""
    if value is None:
        return None
    loaded = _LoadedNumber(value) if isinstance(value, float) else _LoadedString(value)
    loaded.text = text
    return loaded


def as_number(value: Value) -> float | None:
    """A number, or the number that a string spells. The empty string is 0."""
    if isinstance(value, float):
        return float(value)
    return maybe_number(value or b"0") if isinstance(value, bytes) else None


def as_text(value: Value) -> bytes:
    """The text of a value."""
    if isinstance(value, tuple):
        return b",".join(map(as_text, value))
    return format_number(value) if isinstance(value, float) else b"(null)" if value is None else bytes(value)


def is_true(value: Value) -> bool:
    return bool(value)


def sort_key(value: Value) -> tuple[int, Any]:
    """Orders any values: numbers, NaN, strings, lists, null."""
    if isinstance(value, tuple):
        return 3, tuple(map(sort_key, value))
    if isinstance(value, float):
        return (0, value) if value == value else (1, 0)
    return (4, 0) if value is None else (2, value)


def compare(sign: str, left: Value, right: Value) -> float:
    """Evaluate a comparison. A string that is compared with a number counts as a number if it is one."""
    if isinstance(left, float) != isinstance(right, float) and None not in (left, right):
        numbers = as_number(left), as_number(right)
        left, right = numbers if None not in numbers else (as_text(left), as_text(right))
    one, other = ((-1, 0) if each is None else sort_key(each) for each in (left, right))
    order = "<" if one < other else ">" if one > other else "="
    return float(order != "=" if sign == "!=" else order in sign)


def compare_strictly(sign: str, left: Value, right: Value) -> float:
    """Like `compare`, but a number and other text have no order. Raises CommandError."""
    for number, text in ((left, right), (right, left)) if sign[0] in "<>" else ():
        if isinstance(number, float) and isinstance(text, bytes) and as_number(text) is None:
            raise CommandError(f"Could not convert an operand of {sign} to a number")
    return compare(sign, left, right)


def _power(base: float, exponent: float) -> float:
    try:
        return portable_math.power(base, exponent)
    except OverflowError, ValueError:
        if base < 0 and exponent % 1:
            return math.nan
        return math.copysign(math.inf, base) if exponent % 2 == 1 else math.inf


_ARITHMETIC: dict[str, Callable[[float, float], float]] = {
    "+": float.__add__,
    "-": float.__sub__,
    "*": float.__mul__,
    "/": lambda left, right: left / right if right else left * math.copysign(math.inf, right),
    "%": lambda left, right: math.fmod(left, right) if right and math.isfinite(left) else math.nan,
    "^": _power,
}


def calculate(sign: str, left: Value, right: Value) -> float:
    """Evaluate an arithmetic operator. Raises CommandError."""
    if (one := as_number(left)) is None or (other := as_number(right)) is None:
        raise CommandError(f"Could not convert an operand of {sign} to a number")
    return _ARITHMETIC[sign](one, other)


def _of_number(function: Callable[[float], float], at_zero: float | None = None) -> Callable[[Value], Value]:
    def apply(value: Value) -> Value:
        if (number := as_number(value)) is None:
            return math.nan
        try:
            return at_zero if at_zero is not None and not number else float(function(number))
        except ValueError:
            return math.nan
        except OverflowError:
            return math.copysign(math.inf, number)

    return apply


def _string(value: Value) -> bytes:
    if not isinstance(value, bytes):
        raise CommandError("Invalid type for an argument of a function: expected a string")
    return value


def _integer(value: Value) -> int:
    if (number := as_number(value)) is None or not abs(number) < 2.0**63:
        raise CommandError("Invalid type for an argument of a function: expected a number")
    return int(number)


def _substr(value: Value, offset: Value, length: Value) -> Value:
    text, start, count = _string(value), _integer(offset), _integer(length)
    start = len(text) if abs(start) > len(text) else start + len(text) if start < 0 else start
    return text[start : start + (max(0, len(text) - start + count) if count < 0 else count)]


def _format(template: Value, *values: Value) -> Value:
    rest, size = list(reversed(values)), 0

    def replace(found: re.Match[bytes]) -> bytes:
        nonlocal size
        if found[0] != b"%%" and (found[0] != b"%s" or not rest):
            raise CommandError("ERR format() takes only %s and %%, and needs an argument for each %s")
        text = b"%" if found[0] == b"%%" else as_text(rest.pop())
        if (size := size + len(text)) > MAX_STRING_BYTES:
            raise CommandError(f"ERR format() may insert at most {MAX_STRING_BYTES} bytes")
        return text

    return re.sub(rb"(?s)%.?", replace, _string(template))


def _split(value: Value, separators: Value = b",", stripped: Value = b" ") -> Value:
    text, marks = _string(value), _string(separators)
    parts = text.translate(bytes.maketrans(marks, marks[:1] * len(marks))).split(marks[:1]) if marks else [text]
    padding = bytes({*_string(stripped)})  # it is searched for each part
    return tuple(filter(None, (each.strip(padding) for each in parts)))


def _to_number(value: Value) -> Value:
    if (number := as_number(value)) is None:
        raise CommandError("to_number: cannot convert the value to a number")
    return number


def _maybe_time(value: Value, *, earliest: int = 0) -> datetime | None:
    seconds = as_number(value)
    return _EPOCH + timedelta(seconds=int(seconds)) if seconds is not None and earliest <= seconds < _END else None


def _of_time(function: Callable[[datetime], float]) -> Callable[[Value], Value]:
    return lambda value: None if (time := _maybe_time(value)) is None else float(function(time))


def _time_format(value: Value) -> str:
    if len(text := _string(value)) > 256 or not re.fullmatch(rb"(?:[^%\0]|%[aAbBdFHIjmMpSTyYzZ%])*", text):
        raise CommandError("ERR the time format is not supported")
    longer = {"%F": "%Y-%m-%d", "%T": "%H:%M:%S"}
    return re.sub("%.", lambda found: longer.get(found[0], found[0]), text.decode("latin-1"))


def _timefmt(value: Value, pattern: Value = b"%FT%TZ") -> Value:
    time = _maybe_time(value, earliest=_START)
    return None if time is None else time.strftime(_time_format(pattern)).encode("latin-1") or None


def _parsetime(value: Value, pattern: Value) -> Value:
    try:
        time = datetime.strptime(_string(value)[:256].decode("latin-1"), _time_format(pattern))
        return float(calendar.timegm(time.utctimetuple()))
    except ValueError, OverflowError, re.error:
        return None


def _geodistance(*values: Value) -> Value:
    texts = [as_text(each) for each in values]
    middle = 1 if b"," in texts[0] else 2
    one, other = maybe_point(b",".join(texts[:middle])), maybe_point(b",".join(texts[middle:]))
    return math.nan if one is None or other is None else round(distance_m(one, other, PORTABLE), 2)


FUNCTIONS: dict[str, tuple[Callable[..., Value], int, int]] = {
    "abs": (_of_number(abs), 1, 1),
    "ceil": (_of_number(math.ceil), 1, 1),
    "floor": (_of_number(math.floor), 1, 1),
    "exp": (_of_number(portable_math.exp), 1, 1),
    "sqrt": (_of_number(math.sqrt), 1, 1),
    "log": (_of_number(portable_math.log, -math.inf), 1, 1),
    "log2": (_of_number(portable_math.log2, -math.inf), 1, 1),
    "lower": (lambda value: lowered(value) if isinstance(value, bytes) else None, 1, 1),
    "upper": (lambda value: uppered(value) if isinstance(value, bytes) else None, 1, 1),
    "strlen": (lambda value: float(len(_string(value))), 1, 1),
    "startswith": (lambda value, prefix: float(_string(value).startswith(_string(prefix))), 2, 2),
    "contains": (lambda value, part: float(_string(value).count(_string(part))), 2, 2),
    "substr": (_substr, 3, 3),
    "format": (_format, 1, 64),
    "split": (_split, 1, 3),
    "to_number": (_to_number, 1, 1),
    "to_str": (as_text, 1, 1),
    "timefmt": (_timefmt, 1, 2),
    "parsetime": (_parsetime, 2, 2),
    "minute": (_of_time(lambda time: time.timestamp() // 60 * 60), 1, 1),
    "hour": (_of_time(lambda time: time.timestamp() // 3600 * 3600), 1, 1),
    "day": (_of_time(lambda time: time.timestamp() // 86400 * 86400), 1, 1),
    "month": (_of_time(lambda time: datetime(time.year, time.month, 1, tzinfo=UTC).timestamp()), 1, 1),
    "dayofweek": (_of_time(lambda time: time.isoweekday() % 7), 1, 1),
    "dayofmonth": (_of_time(lambda time: time.day), 1, 1),
    "dayofyear": (_of_time(lambda time: time.timetuple().tm_yday - 1), 1, 1),
    "monthofyear": (_of_time(lambda time: time.month - 1), 1, 1),
    "year": (_of_time(lambda time: time.year), 1, 1),
    "geodistance": (_geodistance, 2, 4),
}
"""Each function with its minimum and maximum number of arguments."""

"""Elementary functions whose results are the same on every machine.

The C library's last bit depends on its version and on the CPU. These use only operations that a standard defines
exactly: those of IEEE 754 (`+ - * /`, `sqrt`), `fsum`, and integer and decimal arithmetic. Results are almost always
the nearest double, as the C library's are a little less often. Exceptions are those of `math`.

Log entries depend on the trigonometric functions, so not one bit of their results may change.
"""

from __future__ import annotations

import decimal
from bisect import bisect
from decimal import Decimal
from functools import cache
from itertools import count
from math import copysign, frexp, fsum, inf, isfinite, isinf, isnan, nan, sqrt

NODES_PER_RADIAN = 128
"""Sines are tabulated at these angles, and a short series covers the rest."""
MAX_TABULATED = 4.0
_NEAR_ZERO = 1 / 1024
"""Below this, cancellation has cost a tabulated result too many bits."""
_DIGITS = 40
_MAX_WHOLE_DIGITS = 309
_MAX_EXACT_POWER_BITS = 1024
_SHORTEN = float(1 << 27) * 1.5
"""Adding and subtracting it rounds to a multiple of 2**-25."""
_SHORTEN_OFFSET = _SHORTEN / 256
"""The same for 2**-33. The product of two numbers that are shortened in these ways is exact."""


@cache
def _decimals(digits: int = _DIGITS) -> decimal.Context:
    return decimal.Context(digits, decimal.ROUND_HALF_EVEN, -999_999, 999_999, traps=[])


# Slow and precise: series in decimals.


def _precise_atan(x: Decimal, digits: int = _DIGITS) -> Decimal:
    with decimal.localcontext(_decimals(digits)):
        for _ in range(5):  # each halves the angle
            x /= 1 + (1 + x * x).sqrt()
        total, power = x, x
        for divisor in count(3, 2):
            power *= -x * x
            if total == (total := total + power / divisor):
                break
        return 32 * total


@cache
def _pi() -> Decimal:
    """With enough digits to reduce any double."""
    digits = _MAX_WHOLE_DIGITS + 2 * _DIGITS
    return _decimals(digits).multiply(4, _precise_atan(Decimal(1), digits))


def _precise_sin(x: float, quarter_turns: int) -> Decimal:
    """The sine of `x` plus a number of right angles."""
    with decimal.localcontext(_decimals(2 * _DIGITS + max(0, Decimal(x).adjusted()))):
        angle = Decimal(x) + quarter_turns * _pi() / 2
        half_turns = round(angle / _pi())
        angle -= half_turns * _pi()
    with decimal.localcontext(_decimals()):
        total = term = -angle if half_turns % 2 else +angle
        for order in count(3, 2):
            term *= -angle * angle / (order * (order - 1))
            if total == (total := total + term):
                break
        return total


def _precise_atan2(y: Decimal, x: Decimal) -> float:
    """For a positive `y`."""
    with decimal.localcontext(_decimals()):
        return float(_precise_atan(y / x) if x > 0 else _pi() / 2 - _precise_atan(x / y))


# Fast: a table and series in doubles.


@cache
def _node(index: int, quarter_turns: int) -> tuple[float, float, float, float]:
    """The sine at a node, plus a number of right angles, and its slope. Each is a short number and the remainder."""
    parts: list[float] = []
    for turns in (quarter_turns, quarter_turns + 1):
        precise = _precise_sin(index / NODES_PER_RADIAN, turns)
        short = float(precise) + _SHORTEN - _SHORTEN
        parts += short, float(_decimals().subtract(precise, Decimal(short)))
    return parts[0], parts[1], parts[2], parts[3]


def _sin_minus(x: float, quarter_turns: int, subtrahend: float) -> float:
    """A sine minus a number, rounded once. `x` is from 0 to `MAX_TABULATED`."""
    index = int(x * NODES_PER_RADIAN + 0.5)
    value, value_rest, slope, slope_rest = _node(index, quarter_turns)
    offset = x - index / NODES_PER_RADIAN
    short, square = offset + _SHORTEN_OFFSET - _SHORTEN_OFFSET, offset * offset
    even = (value + value_rest) * (1 / 2 - square * (1 / 24 - square / 720))
    odd = (slope + slope_rest) * offset * (1 / 6 - square * (1 / 120 - square / 5040))
    rest = value_rest + slope_rest * offset - square * (even + odd)
    return fsum((value, slope * short, slope * (offset - short), rest, -subtrahend))


def _sin(x: float, quarter_turns: int) -> float:
    """For an `x` that is not negative."""
    if x <= MAX_TABULATED and (abs(result := _sin_minus(x, quarter_turns, 0.0)) > _NEAR_ZERO or x < 1):
        return result
    if isinf(x):
        raise ValueError("math domain error")
    return nan if isnan(x) else float(_precise_sin(x, quarter_turns))


def sin(x: float) -> float:
    """The sine of an angle in radians."""
    return _sin(x, 0) if x > 0 else -_sin(-x, 0) if x else x


def cos(x: float) -> float:
    """The cosine of an angle in radians."""
    return _sin(abs(x), 1)


@cache
def _sines() -> list[float]:
    """Those of the nodes below a right angle."""
    return [sin(index / NODES_PER_RADIAN) for index in range(202)]


def _asin_series(y: float) -> float:
    """For a `y` of at most 1/64."""
    square = y * y
    tail = 15 / 336 + square * (105 / 3456 + square * (945 / 42240))
    return y + y * square * (1 / 6 + square * (3 / 40 + square * tail))


def asin(y: float) -> float:
    """The angle with a sine."""
    if not (size := abs(y)) > 1 / 64:
        return _asin_series(y) if y else y
    cosine = sqrt((1 - size) * (1 + size))
    if cosine < 1 / 64:
        with decimal.localcontext(_decimals()):
            return copysign(_precise_atan2(Decimal(size), ((1 - Decimal(size)) * (1 + Decimal(size))).sqrt()), y)
    index = bisect(_sines(), size) - 1
    value, value_rest, slope, slope_rest = _node(index, 0)
    angle = index / NODES_PER_RADIAN + _asin_series(size * (slope + slope_rest) - cosine * (value + value_rest))
    return copysign(angle - _sin_minus(angle, 0, size) / cosine, y)  # one step of Newton's method


def atan2(y: float, x: float) -> float:
    """The angle of a point with finite coordinates."""
    if not y:
        return copysign(float(_pi()) if copysign(1, x) < 0 else 0.0, y)
    return copysign(_precise_atan2(Decimal(abs(y)), Decimal(x)), y)


# Exponentials and logarithms: tables and series in fixed-point integers.

_BITS = 144
_ONE = 1 << _BITS
_STEPS = 256
"""Table entries per doubling."""
_MAX_EXPONENT = 1000 * _ONE
"""Every double's logarithm is smaller."""


def _fixed(number: Decimal | float, factor: int = _ONE) -> int:
    above, below = number.as_integer_ratio()
    return above * factor // below


@cache
def _log_of_integer(number: int) -> int:
    return _fixed(_decimals().ln(number))


_LOG_2 = _log_of_integer(2)


@cache
def _root_of_2(steps: int) -> int:
    return _fixed(_decimals().exp(_decimals().divide(steps * _LOG_2, _STEPS * _ONE)))


def _fixed_log(x: float) -> int:
    if x <= 0:
        raise ValueError("math domain error")
    mantissa, exponent = frexp(x)
    if (node := int(mantissa * _STEPS + 0.5)) == _STEPS:  # so that the table adds exactly nothing near 1
        mantissa, exponent, node = mantissa / 2, exponent + 1, node // 2
    near, scaled = node * _ONE, _fixed(mantissa * _STEPS)
    ratio = (scaled - near << _BITS) // (scaled + near)
    total, square = 0, ratio * ratio >> _BITS
    for divisor in (9, 7, 5, 3, 1):
        total = _ONE // divisor + (total * square >> _BITS)
    tabulated = _log_of_integer(node) - _log_of_integer(_STEPS // 2) + (exponent - 1) * _LOG_2
    return tabulated + (2 * ratio * total >> _BITS)


def _exp_of_fixed(x: int) -> float:
    steps, rest = divmod(max(-_MAX_EXPONENT, min(x, _MAX_EXPONENT)), _LOG_2 // _STEPS)
    total = _ONE
    for order in range(8, 0, -1):
        total = _ONE + (total * rest >> _BITS) // order
    total *= _root_of_2(steps % _STEPS)
    shift = 2 * _BITS - steps // _STEPS
    return total / (1 << shift) if shift > 0 else float(total << -shift)


def exp(x: float) -> float:
    """e to a power."""
    return _exp_of_fixed(_fixed(x)) if isfinite(x) else max(x, 0.0)


def log(x: float) -> float:
    """The natural logarithm."""
    return _fixed_log(x) / _ONE if x < inf else x


def log2(x: float) -> float:
    """The logarithm to base 2."""
    return _fixed_log(x) / _LOG_2 if x < inf else x


def power(base: float, exponent: float) -> float:
    """Like `math.pow`."""
    if not exponent or base == 1:
        return 1.0
    if isnan(base) or isnan(exponent):
        return nan
    if isinf(exponent):
        return 1.0 if base == -1 else inf if (abs(base) > 1) == (exponent > 0) else 0.0
    if (not base and exponent < 0) or (-inf < base < 0 and exponent % 1):
        raise ValueError("math domain error")
    sign = base if abs(exponent) % 2 == 1 else 1.0
    if not base or isinf(base):
        return copysign(abs(base) if exponent > 0 else 0.0, sign)
    above, below = abs(base).as_integer_ratio()
    if exponent % 1 == 0 and 0 < exponent * max(above, below).bit_length() <= _MAX_EXACT_POWER_BITS:
        return copysign(pow(above, int(exponent)) / pow(below, int(exponent)), sign)  # it may be halfway to a neighbor
    return copysign(_exp_of_fixed(_fixed(exponent, _fixed_log(abs(base)))), sign)

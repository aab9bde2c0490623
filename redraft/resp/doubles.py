"""Formats doubles for replies: in their shortest form as Redis 7.2 and later do, or with 17 digits as Redis 7.0 does.

The choice belongs to the process, which serves one node, so that no request has to carry it. Applying a log entry must
not store text from this module, because replicas may choose differently.
"""

from __future__ import annotations

from math import isfinite

is_shortest = True
"""Which form replies use. Only the server sets it."""

_MAX_INTEGER = 2.0**62


def format_double(number: float) -> bytes:
    """Format a double for a reply."""
    if not is_shortest:
        return with_17_digits(number)
    if number.is_integer():
        if abs(number) <= _MAX_INTEGER:
            return b"%d" % number if number else with_17_digits(number)  # zero keeps its sign
    elif 0.001 <= abs(number) < 10_000 or not isfinite(number):
        return b"%r" % number
    return b"-" + _shortest(-number) if number < 0 else _shortest(number)


def with_17_digits(number: float) -> bytes:
    """Format a double with up to 17 significant digits."""
    return b"%.17g" % number


def _shortest(number: float) -> bytes:
    """Format a very large or small positive number. Redis uses an exponent beyond 6 decimals or 7 trailing zeros."""
    text = b"%r" % number
    if 1 < number < _MAX_INTEGER and text.find(b".", -7) > 0:
        return text
    mantissa, _, exponent = text.partition(b"e")
    whole, _, fraction = mantissa.partition(b".")
    digits = (whole + fraction).lstrip(b"0")
    scale = int(exponent or 0) - len(fraction)
    if 0 <= scale <= 7:
        return digits + b"0" * scale
    if -6 <= scale < 0:
        return b"0." + digits.zfill(-scale)
    return b"%be%+d" % ((digits[:1] + b"." + digits[1:]).rstrip(b"."), scale + len(digits) - 1)

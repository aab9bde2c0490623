"""Parses and formats the numbers of documents, queries and aggregations."""

from __future__ import annotations

import re
from decimal import Decimal, InvalidOperation

from redraft.values.geohash import LATITUDE_MAX, LONGITUDE_MAX

_NUMBER = re.compile(rb"[-+]?(?:(?:[0-9]++\.?[0-9]*+|\.[0-9]++)(?:e[-+]?[0-9]++)?|inf(?:inity)?)", re.IGNORECASE)
_POINT = re.compile(rb" *+([^ ,]++) *+,? *+([^ ,]++) *+")
_MAX_INTEGER = 2.0**63

Point = tuple[float, float]
"""A longitude and a latitude."""


def maybe_number(text: bytes) -> float | None:
    """A decimal number or an infinity."""
    return float(text) if _NUMBER.fullmatch(text) else None


def maybe_point(text: bytes) -> Point | None:
    """A valid position, written as `longitude,latitude`."""
    longitude, latitude = map(maybe_number, found.groups()) if (found := _POINT.fullmatch(text)) else (None, None)
    if longitude is None or latitude is None or abs(longitude) > LONGITUDE_MAX or abs(latitude) > LATITUDE_MAX:
        return None
    return longitude, latitude


def format_number(number: float) -> bytes:
    """An integer in full, and any other number with 12 digits, as in RediSearch."""
    return b"%d" % number if abs(number) < _MAX_INTEGER and number == int(number) else b"%.12g" % number


def normalized_number(text: bytes) -> bytes:
    """Rewrite a number as `format_number` does, unless that would change its value.

    >>> [normalized_number(text) for text in (b"7.0", b"10.50", b"1e3", b"0.1234567890123", b"[7.0]")]
    [b'7', b'10.5', b'1000', b'0.1234567890123', b'[7.0]']
    """
    number = maybe_number(text)
    if number is None or (formatted := format_number(number)) == text:
        return text
    try:
        return formatted if Decimal(formatted.decode()) == Decimal(text.decode()) else text
    except InvalidOperation:  # the exponent has too many digits
        return text

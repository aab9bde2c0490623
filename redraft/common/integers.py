"""Parses 64-bit integers as Redis does, accepting only the canonical decimal form."""

from __future__ import annotations

import re

INT64_MIN = -(1 << 63)
INT64_MAX = (1 << 63) - 1

_INTEGER = re.compile(rb"(?:0|-?[1-9][0-9]{0,18})\Z")


def parse_int64(data: bytes | bytearray) -> int | None:
    """Parse a signed 64-bit integer, or return None. Like string2ll in Redis's util.c, this rejects `+`, leading zeros
    and spaces."""
    if data.isdigit() and len(data) <= 18 and (data[0] != 48 or len(data) == 1):  # '0'
        return int(data)
    if not _INTEGER.match(data):
        return None
    number = int(data)
    if INT64_MIN <= number <= INT64_MAX:
        return number
    return None

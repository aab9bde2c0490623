"""Parsing the time of `redraft restore --at`."""

from __future__ import annotations

import re
from argparse import ArgumentTypeError
from datetime import UTC, datetime, timedelta

_EPOCH = datetime.fromtimestamp(0, UTC)
_UTC = re.compile(r"\s*(?:UTC|GMT|Z)$")
_OFFSET = re.compile(r"(?:\s*(?:UTC|GMT)|\s+)([+-])(\d\d?)(?::?(\d\d))?(?: UTC)?$")
_DOTTED = re.compile(r"(?<=[ T])(\d\d)\.(\d\d)\.(\d\d)")
_FRACTIONAL_HOUR_OR_MINUTE = re.compile(r"[ T]\d\d(?::?\d\d)?[.,]")
_SHAPE = re.compile(r"\d{4}-?(?:\d\d-?\d\d|W\d\d-?\d)(?:[ T](?!\d\d-)[\d:.,]+(?:[+-][\d:]+)?)?")


def parse_time(text: str) -> int:
    """Unix ms of an ISO 8601 time (UTC unless it has an offset), or of Unix seconds or milliseconds. Raises
    ArgumentTypeError rather than guess."""
    word = " ".join(text.upper().replace("_", " ").split())
    if re.fullmatch(r"@?\d{13}", word):
        return int(word.lstrip("@"))
    if seconds := re.fullmatch(r"@?(\d{10})(?:\.(\d+))?", word):
        return int(seconds[1] + (seconds[2] or "").ljust(3, "0")[:3])
    word = _OFFSET.sub(lambda zone: f"{zone[1]}{zone[2]:0>2}:{zone[3] or '00'}", word)
    word = re.sub(r"(?<=[ T])(?=\d[:.])", "0", _UTC.sub("", word))
    word = _DOTTED.sub(r"\1:\2:\3", word)
    if _FRACTIONAL_HOUR_OR_MINUTE.search(word):
        raise ArgumentTypeError(
            f"{text!r} is ambiguous: in ISO 8601, 17.30 means 17.3 hours. Use colons, as in '2026-12-23 17:30'"
        )
    try:
        found = datetime.fromisoformat(word if _SHAPE.fullmatch(word) else "")
    except ValueError:
        raise ArgumentTypeError(
            f"{text!r} is not a valid time: use '2026-12-23 21:11:14' (UTC), optionally with an offset such as "
            "+01:00, or Unix seconds or milliseconds"
        ) from None
    return (found.replace(tzinfo=found.tzinfo or UTC) - _EPOCH) // timedelta(milliseconds=1)

"""Parses the timeouts of blocking commands. Only a handler, whose errors reach the client, passes a context."""

from __future__ import annotations

import math

from redraft.commands import errors, parse
from redraft.commands.context import Context
from redraft.common.integers import INT64_MAX
from redraft.errors import CommandError

SAFE_TIMEOUT_MS = INT64_MAX // 2
"""Only a longer timeout needs `check_deadline`."""


def check_deadline(context: Context | None, milliseconds: float) -> None:
    """Raise CommandError, as Redis 8 does, if the end of a new call's timeout does not fit in 64 bits."""
    if context and context.serving is None and milliseconds > INT64_MAX - context.now_ms and context.follows_redis_8():
        raise CommandError(errors.TIMEOUT_OUT_OF_RANGE)


def timeout_ms(word: bytes, context: Context | None = None) -> int:
    """Parse a timeout in fractional seconds; 0 means none (timeout.c, getTimeoutFromObjectOrReply)."""
    seconds = parse.maybe_strtod(word)
    if seconds is None:
        raise CommandError(errors.TIMEOUT_NOT_A_FLOAT)
    milliseconds = seconds * 1000
    if milliseconds > SAFE_TIMEOUT_MS:
        check_deadline(context, milliseconds)
    if not -1 < milliseconds < INT64_MAX:  # in Redis 7.0, a time that overflows comes out as negative
        raise CommandError(errors.TIMEOUT_NEGATIVE)
    return math.ceil(milliseconds)

"""Bounds the work of a query. It is counted and not timed, so that a query fails alike on every run and machine."""

from __future__ import annotations

from redraft.errors import CommandError

MAX_WORK = 2_000_000
"""A unit takes roughly a microsecond."""
TOO_MUCH_WORK = "ERR the query exceeds its TIMEOUT or the work limit: make it more selective, or ask for fewer results"


class Work:
    """What is left to one query in one shard, or at its coordinator."""

    __slots__ = ("_left",)

    def __init__(self, limit: int = MAX_WORK) -> None:
        self._left: float = limit

    def charge(self, units: float) -> None:
        """Raise CommandError unless this much more work may be done."""
        self._left -= units
        if self._left < 0:
            raise CommandError(TOO_MUCH_WORK)

"""What time it is for reads.

The state has a clock of its own, the last entry's time, which is the same on every replica and never goes back; a key
is there or gone by it alone, for writes and for reads. A read that finds a key which is due by the leader's clock but
not by the state's (`finds_due`) must be put behind an entry, which moves the state's clock. If the read hid the key at
once, the next leader, whose clock may be behind, could show it again. What only tells of time (TTL) goes by the
leader's clock, which reads never see before the state's. (The leader's clock here is what it would stamp into an entry
now, see `state_clock`, and never its wall clock.)

Invariant: the context of reads hides keys by the state's clock, except within `as_of`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.traits import WALKS_KEYS
from redraft.errors import CommandError


class Present:
    """The clocks of a shard's reads; all times are Unix ms."""

    __slots__ = ("_context", "_state_ms")

    def __init__(self, context: Context) -> None:
        self._context = context
        self._state_ms = 0

    def set_state(self, time_ms: int) -> None:
        """Set the state's time, and raise the present to it if that is behind."""
        context = self._context
        self._state_ms = context.now_ms = time_ms
        if context.clock_ms < time_ms:
            context.clock_ms = time_ms

    @property
    def clock_ms(self) -> int:
        """The present, as reads tell of it."""
        return self._context.clock_ms

    def set_clock(self, now_ms: int) -> None:
        """Set the present by the leader's clock, but never before the state's time."""
        context = self._context
        context.clock_ms = max(now_ms, context.now_ms)

    @property
    def hides_until_ms(self) -> int:
        """Keys whose deadline is not after this are not there for reads."""
        return self._context.now_ms

    @contextmanager
    def as_of(self, time_ms: int) -> Iterator[None]:
        """Within this block, have reads go by another clock than the state's: they may be stale."""
        self._context.now_ms = max(time_ms, self._state_ms)
        self.set_clock(time_ms)
        try:
            yield
        finally:
            self._context.now_ms = self._state_ms
            self.set_clock(0)

    def finds_due(self, command: Command, argvs: list[list[bytes]], database: int) -> bool:
        """Whether reads ask for a key that is due by the leader's clock and not by the state's: an entry must come
        first."""
        context = self._context
        db = context.keyspace.databases.get(database)
        if db is None:
            return False
        deadlines = db.deadlines
        if not deadlines or not db.falls_due(context.now_ms, context.clock_ms):
            return False
        if WALKS_KEYS in command.traits:
            return True
        for argv in argvs:
            try:
                positions = command.key_positions(argv)
            except CommandError:
                continue
            for position in positions:
                if context.now_ms < deadlines.get(argv[position], 0) <= context.clock_ms:
                    return True
        return False

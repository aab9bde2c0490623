"""The clocks that reads use for key expiry and TTLs.

Key visibility depends only on the *replicated time*, the timestamp of the last applied entry. It is the same on every
replica and never decreases. If a key has expired by the leader's clock but not by replicated time
(`has_newly_expired`), a read of it must wait for a new entry. Otherwise a later leader with a slower clock could make
the key reappear. The same holds for each field of a hash.

Commands that only report time (TTL) use the leader's clock, clamped to at least the replicated time. The leader's clock
is the timestamp it would assign to an entry now (`state_clock`), not its wall clock. Reads among an entry's writes use
its timestamp instead, so time stands still in a transaction (`Batch.items_at_entry_time`).

Invariant: reads hide keys by replicated time, except within `as_of`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from redraft.commands.command import Command
from redraft.commands.context import Context
from redraft.commands.footprint import footprint
from redraft.commands.traits import WALKS_KEYS
from redraft.keyspace.cold.store import ColdReadError


class ReadClock:
    """The clocks of a shard's reads; all times are Unix ms."""

    __slots__ = ("_context", "_state_ms", "is_stale", "may_be_locked")

    def __init__(self, context: Context) -> None:
        self._context = context
        self._state_ms = 0
        self.is_stale = False
        """Whether stale reads are executing (`as_of`)."""
        self.may_be_locked = False
        """Whether expired keys count as newly expired until they are deleted. A follower cannot tell whether one is
        locked by a transaction that executes before its deadline, and may extend it."""

    def set_state(self, time_ms: int) -> None:
        """Set the replicated time, and advance the current time to it if needed."""
        context = self._context
        self._state_ms = context.now_ms = time_ms
        if context.clock_ms < time_ms:
            context.clock_ms = time_ms

    @property
    def clock_ms(self) -> int:
        """The current time as reported by reads."""
        return self._context.clock_ms

    def set_clock(self, now_ms: int) -> None:
        """Set the current time from the leader's clock, clamped to at least the replicated time."""
        context = self._context
        context.clock_ms = max(now_ms, context.now_ms)

    @property
    def expiry_cutoff_ms(self) -> int:
        """Keys with a deadline at or before this time are invisible to reads."""
        return self._context.now_ms

    @contextmanager
    def as_of(self, time_ms: int) -> Iterator[None]:
        """Expire keys by `time_ms` instead of the replicated time within this block. For stale reads only."""
        self._context.now_ms = max(time_ms, self._state_ms)
        self.set_clock(time_ms)
        self.is_stale = True
        try:
            yield
        finally:
            self.is_stale = False
            self._context.now_ms = self._state_ms
            self.set_clock(0)

    def is_any_newly_expired(self, database: int) -> bool:
        """Whether `has_newly_expired` can hold for any read of a database."""
        context = self._context
        db = context.keyspace.databases.get(database)
        return db is not None and db.expires_between(context.now_ms, context.clock_ms)

    def has_newly_expired(self, command: Command, argvs: list[list[bytes]], database: int) -> bool:
        """Whether the reads need a new entry first, because a key has expired by the leader's clock but not by
        replicated time."""
        context = self._context
        db = context.keyspace.databases.get(database)
        if db is None:
            return False
        fields = db.field_deadlines
        if not (db.deadlines.size or fields.size):
            return False
        after_ms = 0 if self.may_be_locked else context.now_ms
        if not db.expires_between(after_ms, context.clock_ms):
            return False
        if WALKS_KEYS in command.traits:
            return True
        for argv in argvs:
            for _, key in footprint(command, argv, database).scopes if command.has_keys else ():
                try:
                    if key is None or after_ms < (db.deadline(key) or 0) <= context.clock_ms:
                        return True
                except ColdReadError:
                    return True  # the replica has halted, so no entry follows and the read goes elsewhere
                if fields.size and fields.expires_between(key, after_ms, context.clock_ms):
                    return True
        return False

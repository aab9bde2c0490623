"""Decides which keys a command has accessed, for eviction (`keyspace.usage`) or idle times (`keyspace.idle_times`).

The records are local to a replica, so replicated state must not depend on them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Protocol

from redraft.commands.command import Command
from redraft.commands.traits import ALWAYS_TOUCHES, CROSS_DATABASE
from redraft.errors import CommandError
from redraft.keyspace.database import Database
from redraft.keyspace.idle_times import IdleTimes
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.usage import KeyspaceUsage

MAX_IDLE_S = (1 << 24) - 1
"""The range of Redis's LRU clock."""


class AccessScope(Protocol):
    """The part of a `context.Context` that says where a command ran."""

    keyspace: Keyspace
    db: Database
    database: int
    writes: bool


class TouchExemptions:
    """Identifies the clients of a node whose reads are not accesses (CLIENT NO-TOUCH)."""

    def __init__(self) -> None:
        self.includes: Callable[[object], bool] | None = None
        """Tests the owner of a reply. None until the first such client, so that other nodes skip the test."""


class AccessRecorder:
    """Records the accesses of one replica in `uses` or `idle_times`, of which at most one is set."""

    __slots__ = ("exemptions", "idle_times", "script_owner", "uses")

    def __init__(self) -> None:
        self.uses: KeyspaceUsage | None = None
        self.idle_times: IdleTimes | None = None
        self.exemptions = TouchExemptions()
        self.script_owner: Callable[[], object] = lambda: None
        """Returns the owner of the running script's reply."""

    def note(
        self, context: AccessScope, command: Command, argvs: list[list[bytes]], owners: Sequence[tuple[object, int]]
    ) -> None:
        """Record calls that were just executed. `owners` has the owners of their replies, each with its call count."""
        if (is_exempt := self.exemptions.includes) and not context.writes and ALWAYS_TOUCHES not in command.traits:
            skipped = [skip for owner, count in owners for skip in [is_exempt(owner)] * count]
            argvs = [argv for argv, skip in zip(argvs, skipped, strict=False) if not skip]
        if command.touches_first_key:
            if self.idle_times is not None:
                if times := self.idle_times.admit(context.db, len(argvs), not context.writes):
                    times.touch_first_keys(argvs, not context.writes)
                return
            if self.uses is None:
                return
            keys = [argv[1] for argv in argvs]
        elif command.touches_keys:
            keys = _keys_of(command, argvs)
        else:
            return
        if not context.writes:
            self.note_reads(context, keys)
            return
        self.note_writes(context.db, keys)
        if CROSS_DATABASE in command.traits:
            for database in context.keyspace.databases.values():
                if database.size and database is not context.db:
                    self.note_writes(database, keys)

    def note_script_call(self, context: AccessScope, command: Command, argv: list[bytes]) -> None:
        """Record a script's call that is not logged."""
        is_exempt = self.exemptions.includes
        if is_exempt and ALWAYS_TOUCHES not in command.traits and is_exempt(self.script_owner()):
            return
        if command.touches_first_key and self.idle_times is not None:
            if times := self.idle_times.admit(context.db, 1, True):
                times.touch(argv[1], True)
        elif command.touches_keys:
            self.note_reads(context, _keys_of(command, [argv]))

    def note_reads(self, context: AccessScope, keys: list[bytes]) -> None:
        """Record accesses to the selected database that the other replicas must be told of."""
        if self.idle_times is not None:
            if times := self.idle_times.admit(context.db, len(keys), True):
                times.touch_all(keys, True)
        elif self.uses is not None:
            self.uses.read(context.database, context.db, keys)

    def note_writes(self, database: Database, keys: list[bytes]) -> None:
        """Record accesses that the other replicas know of."""
        if self.idle_times is not None:
            if times := self.idle_times.admit(database, len(keys), False):
                times.touch_all(keys, False)
        elif self.uses is not None:
            self.uses.of(database).note(keys, self.uses.now_ms)

    def note_restored(self, context: AccessScope, key: bytes, idle_s: int | None, frequency: int | None) -> None:
        """Record a key that RESTORE has created, with whichever of IDLETIME and FREQ suits the policy."""
        if context.keyspace.undo_log is not None:
            return  # a speculative write may never be applied
        uses, idle_ms = self.uses, min(idle_s or 0, MAX_IDLE_S) * 1000
        if self.idle_times is not None and idle_ms:
            self.idle_times.budget.is_required = True
            self.idle_times[context.db].backdate(key, self.idle_times.now_ms - idle_ms)
        elif uses is not None and uses.frequency is None:
            uses.of(context.db).set_order(key, uses.now_ms - idle_ms, uses.now_ms)
        elif uses is not None and frequency is not None:
            uses.of(context.db).set_order(key, frequency, uses.now_ms)
        else:
            self.note_writes(context.db, [key])

    def idle_s(self, database: Database, key: bytes) -> int:
        """Seconds since an existing key was last accessed; 0 if that is not tracked."""
        if self.idle_times is not None:
            self.idle_times.budget.is_required = True
            return (self.idle_times.now_ms - self.idle_times[database].time_ms(key)) // 1000
        return 0 if self.uses is None or self.uses.frequency is not None else self.uses.idle_s(database, key)

    def on_keyspace_replaced(self) -> None:
        """Start over, since the new keyspace may include writes that were not recorded."""
        if self.idle_times is not None:
            self.idle_times = IdleTimes(self.idle_times.now_ms, self.idle_times.budget)


def _keys_of(command: Command, argvs: list[list[bytes]]) -> list[bytes]:
    keys: list[bytes] = []
    for argv in argvs:
        if command.find_keys is None:
            keys += argv[command.first_key : command.last_key + 1 or None : command.key_step]
        else:
            with suppress(CommandError):
                keys += [argv[position] for position in command.find_keys(argv)]
    return keys

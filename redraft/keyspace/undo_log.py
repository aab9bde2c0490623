"""A trial: commands are executed on the keyspace, and then everything is as it was.

Theory. The leader must know what a script does before that can stand in the log, and nothing but the log may change
its keyspace for good. A copy of the keyspace is out of the question. So a trial works on the keyspace itself, and puts
aside what it is about to change, by the same call that a flush relies on (`Database.flushing`): each key with its value
and its deadline, once. A value that may be changed in place is copied then, or notes its changes if it is large
(`values.change_tracking`).

While a trial lasts, nobody hears of it: not the clients that watch keys, nor the flush, nor the graveyard. Those who
wait for elements are a copy, since a trial may serve them. A database that the trial is the first to use joins it when
it is made, and is dropped at its end.

Invariant: after `undo` the keyspace has the same keys, values, deadlines, databases, waiters and counts as before, and
the same keys are dirty. (What a changed collection takes in memory is found out again.)
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.keyspace.database import Database
from redraft.keyspace.key_order import RUN_KEYS
from redraft.keyspace.lazy_free import Graveyard
from redraft.values import change_tracking

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from redraft.keyspace.keyspace import Keyspace
    from redraft.keyspace.waiters import Place
    from redraft.values.value import AnyValue


NEVER = 1 << 62


class DatabaseTrial:
    """What a trial has changed in one database; it takes the place of the flush under way."""

    __slots__ = (
        "_changes", "_database", "_dirty", "_dirty_strings", "_expired", "_flushing", "_graveyard", "_originals",
        "_trial", "saved",
    )  # fmt: skip

    def __init__(self, database: Database, trial: KeyspaceTrial) -> None:
        self._database = database
        self._trial = trial
        self._originals = trial.originals
        self.saved: dict[bytes, tuple[AnyValue | None, int | None]] = {}
        """The value and the deadline of each key that was changed."""
        self._changes, self._expired = database.changes, database.expired
        self._dirty, self._dirty_strings = database.dirty, database.dirty_strings
        self._flushing, self._graveyard = database.flushing, database.graveyard
        database.dirty, database.dirty_strings = set(), {}
        database.flushing = self
        database.graveyard = trial.graveyard
        database.order.run_keys = NEVER

    def save(self, key: bytes) -> None:
        """Put a key's present state aside; called just before it changes."""
        self._trial.touches += 1
        if key in self.saved:
            return
        value = self._database.peek(key)
        if type(value) is not bytes and value is not None:
            self._keep(value)
        self.saved[key] = value, self._database.deadlines.get(key)

    def _keep(self, value: AnyValue) -> None:
        """Keep the original of a value that may be changed in place: copy it, or have it note its changes."""
        if not isinstance(value, bytes) and id(value) not in self._originals:
            self._originals[id(value)] = value, value if change_tracking.maybe_note(value) else value.copy()

    def save_all(self, keys: Iterable[bytes]) -> None:
        """As `save` for each key."""
        for key in keys:
            self.save(key)

    def undo(self) -> None:
        """Put everything back."""
        database = self._database
        if self.saved:
            self._put_back_keys()
        database.changes, database.expired = self._changes, self._expired
        database.dirty, database.dirty_strings = self._dirty, self._dirty_strings
        database.flushing, database.graveyard = self._flushing, self._graveyard
        database.order.run_keys = RUN_KEYS

    def _put_back_keys(self) -> None:
        database = self._database
        on_change = database.on_change
        database.flushing = database.on_change = None
        saved = self.saved.items()
        strings = {key: value for key, (value, deadline_ms) in saved if type(value) is bytes and deadline_ms is None}
        if strings:
            database.replace_all([*strings], [*strings.values()])
        added = [key for key, (value, _) in saved if value is None]
        for key in database.take_strings(added):
            database.take(key)
        if len(strings) + len(added) < len(saved):
            self._put_back_others(strings)
        database.on_change = on_change

    def _put_back_others(self, strings: dict[bytes, bytes]) -> None:
        """Put the values back that are no strings, or had a deadline."""
        database, originals = self._database, self._originals
        for key, (value, deadline_ms) in self.saved.items():
            if key in strings or value is None:
                continue
            if type(value) is not bytes:
                value = originals[id(value)][1]
            database.put(key, value)
            if database.deadlines.get(key) != deadline_ms:
                database.set_deadline(key, deadline_ms)


class KeyspaceTrial:
    """A trial on a keyspace, from its making to `undo`."""

    __slots__ = (
        "_abandoned",
        "_databases",
        "_generations",
        "_graveyard",
        "_keyspace",
        "_library",
        "_limit",
        "_next_generation",
        "_ownership",
        "_parts",
        "_thresholds",
        "_unexecuted",
        "_waiters",
        "_was_reshaped",
        "graveyard",
        "originals",
        "touches",
        "unexecuted",
    )  # fmt: skip

    def __init__(self, keyspace: Keyspace) -> None:
        self.graveyard = Graveyard()
        """Takes what the trial lets go of: it may still be needed."""
        self.originals: dict[int, tuple[AnyValue, AnyValue]] = {}
        """The values that may have been changed in place, by identity, each with its copy, or with itself if it
        notes its changes. A value may have gone to another key by then."""
        self.touches = 0
        """How often a key was about to be changed."""
        self.unexecuted: Iterator[Place] = iter(())
        """The keys of writes that the trial did not need to execute. They are listed only if somebody asks."""
        self._unexecuted: set[Place] = set()
        self._keyspace = keyspace
        self._was_reshaped = False
        self._databases, self._generations = keyspace.databases, keyspace.generations.copy()
        keyspace.databases = keyspace.databases.copy()
        self._limit, self._thresholds, self._library = keyspace.limit, keyspace.thresholds, keyspace.library
        keyspace.library = keyspace.library.overlay()
        self._ownership = keyspace.ownership
        self._next_generation, self._abandoned = keyspace._next_generation, keyspace._abandoned
        self._graveyard, self._waiters = keyspace.graveyard, keyspace.waiters
        keyspace.graveyard, keyspace._abandoned = self.graveyard, []
        keyspace.trial = self
        keyspace.adopt_waiters(self._waiters.copy())
        self._parts = {database.generation: DatabaseTrial(database, self) for database in keyspace.parts()}
        """By generation, which a database keeps when it is exchanged."""

    def on_made(self, database: Database) -> None:
        """The trial is the first to use a database."""
        self._parts[database.generation] = DatabaseTrial(database, self)

    @property
    def is_reshaped(self) -> bool:
        """Whether databases were emptied or exchanged; the trial does not see the changes in a new one."""
        return self._keyspace.generations != self._generations

    def has_touched(self, place: Place) -> bool:
        """Whether the trial may have changed a key so far; it may be asked after `undo`, too. A trial that has emptied
        or exchanged databases may have changed any key."""
        number, key = place
        if self._was_reshaped or self.is_reshaped or number >= len(self._generations):
            return True
        self._unexecuted.update(self.unexecuted)
        part = self._parts.get(self._generations[number])
        return (part is not None and key in part.saved) or place in self._unexecuted

    def undo(self) -> None:
        """Put everything back."""
        self._was_reshaped = self.is_reshaped
        keyspace = self._keyspace
        keyspace.databases, keyspace.generations[:] = self._databases, self._generations
        for value, copy in self.originals.values():
            if value is copy:
                change_tracking.undo(value)
        for part in self._parts.values():
            part.undo()
        keyspace.limit, keyspace.thresholds, keyspace.library = self._limit, self._thresholds, self._library
        keyspace.ownership = self._ownership
        keyspace._next_generation, keyspace._abandoned = self._next_generation, self._abandoned
        keyspace.graveyard, keyspace.trial = self._graveyard, None
        keyspace.adopt_waiters(self._waiters)

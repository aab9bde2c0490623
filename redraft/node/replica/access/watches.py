"""WATCH: tracks watched keys and decides when EXEC must abort.

EXEC must abort if a watched key changes between WATCH and EXEC's position in the log. Applied changes are known
exactly, because the keyspace calls `on_write` before each one. The effect of unapplied writes is unknown, so a write
that targets a watched key marks its batch as suspect, and EXEC aborts while that batch is unapplied. Such a spurious
abort is safe, since the client retries, and requires a truly concurrent write. No key versions are stored, and there is
no cost without watchers.

An expired key counts as absent. Deleting a key that had expired before WATCH is no change, and neither is FLUSHDB or
SWAPDB for an absent key, unless the key exists at EXEC. So a key that SWAPDB brought in and that has expired by then is
no change either. A key that expires before the entry gets its timestamp does abort EXEC (`until_ms`). So does a
hash field that expires after WATCH.

A script's writes are known exactly after speculative execution (`on_speculated`). An EXEC that arrives earlier and
follows the script in the same batch is decided during that execution (`shard.batch.Transaction.watched`).

All this needs a leader that has *observed* the key since WATCH. For other cases, WATCH also yields a `WatchRecord`,
which the client's node keeps and sends with EXEC. A leader that does not observe the key, after an election, a lost
link or a migration, checks the record against the log instead (`key_history`).

Invariants: `watchers` and each session's `watch.keys` mirror each other; each of those keys has a record; the keyspace
is observed exactly while any key is.
"""

from __future__ import annotations

import enum
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import TYPE_CHECKING

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.footprint import footprint
from redraft.commands.scopes import Scope, covers
from redraft.errors import CommandError
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.keyspace.key_set import KeySet
from redraft.levels import WATCH_RECORDS
from redraft.node.base.events import Event
from redraft.node.replica.access.key_history import KeyHistory
from redraft.node.sessions.origin import SessionKind
from redraft.shard import entry
from redraft.shard.batch import NEVER_MS, Batch
from redraft.shard.watch_record import WatchRecord
from redraft.slots import key_slot

if TYPE_CHECKING:
    from redraft.ids import Index
    from redraft.keyspace.keyspace import Keyspace
    from redraft.keyspace.ownership import Ownership
    from redraft.keyspace.waiters import DbKey
    from redraft.node.base.state import ShardState
    from redraft.node.connections import NodeConnections
    from redraft.node.replica.locks.waiter_keys import WaiterKeys
    from redraft.node.sessions.session import Session
    from redraft.shard.shard import Shard

MAX_FOLLOWED_WAITERS = 16
"""Beyond this many, a write counts as reaching all keys that are linked to its own."""


class KeyState(enum.Enum):
    """Whether a watched key had expired already when the watch began."""

    NORMAL = "plain"
    EXPIRED = "due"
    """The key had expired before WATCH."""
    GONE = "gone"
    """The key had expired, and has since been deleted or set again."""


@dataclass(slots=True)
class Watch:
    """One session's watch of one key."""

    generation: int
    """The generation of the database when the watch began."""
    key: KeyState
    began_ms: int


class Watches:
    """The watched keys of one shard."""

    def __init__(self, node: NodeConnections[ShardState], shard: Shard, waiter_keys: WaiterKeys) -> None:
        self._shard = shard
        self._waiter_keys = waiter_keys
        self._unapplied = shard.unapplied
        self._keyspace = shard.keyspace
        self._table = node.table
        self._census = node.registry.census
        self._history = KeyHistory(node, shard)
        self.watchers: dict[tuple[int, bytes], dict[Session, Watch]] = {}
        """(database, key) → its watchers."""
        self.sessions: dict[int, Session] = {}
        """The watchers by id."""
        self.sub_watches_ended: Event[[Session]] = Event()
        """A session that has `watch.sub_sessions` stopped watching."""

    def attach(self, keyspace: Keyspace) -> None:
        """Switch to a reloaded keyspace."""
        self._keyspace = keyspace
        if self.watchers:
            keyspace.observe(self)

    def watch(self, session: Session, database: int, key: bytes, now_ms: int) -> None:
        """Start watching a key."""
        db = self._keyspace.maybe_database(database)
        if db is None:
            raise CommandError(errors.DB_INDEX_OUT_OF_RANGE)
        db_key = (database, key)
        state = session.watch
        if db_key not in state.records:
            exists = db.exists(key, now_ms)
            self._census.note(session)
            state.is_pinned |= self._table.log_level < WATCH_RECORDS
            state.is_dirty |= not self._owns(key)
            applied = self._shard.applied
            field_ms = _next_field_deadline(db, key, now_ms) if exists and db.field_deadlines.size else NEVER_MS
            state.records[db_key] = WatchRecord(
                db_key, self._shard.group, applied.index, applied.term, exists,
                field_ms if field_ms < NEVER_MS else None, not (state.is_dirty or self._waiter_keys.may_change(db_key)),
            )  # fmt: skip
            if not state.is_dirty:
                self._observe(session, db, db_key, now_ms)
        if session.kind is SessionKind.PROXY:
            state.unreported.append(state.records[db_key])

    def _owns(self, key: bytes) -> bool:
        return self._keyspace.ownership is None or self._keyspace.ownership.owns(key_slot(key))

    def _observe(self, session: Session, db: Database, db_key: DbKey, now_ms: int) -> None:
        key = db_key[1]
        state = KeyState.EXPIRED if key in db and not db.exists(key, now_ms) else KeyState.NORMAL
        if not self.watchers:
            self._keyspace.observe(self)
        session.watch.keys.add(db_key)
        self.sessions[session.id] = session
        self.watchers.setdefault(db_key, {})[session] = Watch(db.generation, state, now_ms)
        for batch in self._unapplied():
            # A write that was proposed before and is not applied yet may change the key after the client has read it.
            if self._may_change(batch, db_key):
                session.watch.suspect = batch

    def _stop_observing(self, session: Session, keys: Iterable[DbKey]) -> None:
        for db_key in list(keys):
            session.watch.keys.remove(db_key)
            sessions = self.watchers[db_key]
            del sessions[session]
            if not sessions:
                del self.watchers[db_key]
                if not self.watchers:
                    self._keyspace.stop_observing(self)
        if not session.watch.keys:
            self.sessions.pop(session.id, None)
            session.watch.suspect = None

    def unwatch(self, session: Session) -> None:
        """Remove all watches of a session and reset its conflict state."""
        state = session.watch
        if session in self._census.counted:
            self._census.note(session)
        if state.records:
            self._stop_observing(session, state.keys)
            state.records = {}
            state.unreported = []
        state.is_remote = False
        state.is_dirty = False
        state.is_pinned = False
        if state.sub_sessions:
            self.sub_watches_ended.emit(session)

    def adopt(self, proxy: Session, records: Sequence[WatchRecord]) -> None:
        """Give a proxy session exactly the watches that its client's node has recorded."""
        observed = {record.db_key for record in records if proxy.watch.observes(record)}
        self._stop_observing(proxy, proxy.watch.keys - observed)
        proxy.watch.records = {record.db_key: record for record in records}

    def on_leadership_lost(self) -> None:
        """Stop observing all keys, because this node no longer sees new writes as they are proposed."""
        for session in list(self.sessions.values()):
            session.watch.on_observer_lost()
            self._stop_observing(session, session.watch.keys)

    def on_slots_changed(self, before: Ownership | None, index: Index) -> None:
        """Stop observing the keys that have left the shard. Its ownership was `before` at entry `index`."""
        self._history.on_slots_changed(before, index)
        ownership = self._keyspace.ownership
        if before is not None and ownership is not None and before.slots == ownership.slots:
            return
        for session in list(self.sessions.values()):
            if gone := [db_key for db_key in session.watch.keys if not self._owns(db_key[1])]:
                session.watch.on_observer_lost()
                self._stop_observing(session, gone)

    def on_batched(self, command: Command, argv: list[bytes], database: int, batch: Batch) -> None:
        """Mark a batch as suspect for the watchers of a write's keys. Called only while there are watchers."""
        if command.is_speculative:
            return  # its keys are known only after speculative execution
        written = footprint(command, argv, database).writes
        for scope in written:
            if scope[1] is None:
                for session in self.sessions.values():
                    if any(covers((scope,), db_key) for db_key in session.watch.keys):
                        session.watch.suspect = batch
        for db_key in self.watchers.keys() & self._reached(written):
            for session in self.watchers[db_key]:
                session.watch.suspect = batch

    def on_speculated(self, batch: Batch) -> None:
        """Mark a batch as suspect for the watchers of the keys that its speculative execution changed."""
        assert batch.touched is not None
        for db_key, sessions in self.watchers.items():
            if batch.touched.has_touched(db_key):
                for session in sessions:
                    session.watch.suspect = batch

    def _may_change(self, batch: Batch, db_key: DbKey) -> bool:
        """Whether a batch that is still to be applied may change a key."""
        if batch.is_abandoned:
            return True  # its commands are no longer known
        if batch.touched is not None and batch.touched.has_touched(db_key):
            return True
        for run in batch.items:  # the commands after the last script were not executed speculatively
            for step, arguments, number in run.calls():
                if step.kind is not Kind.DATA_WRITE or step.is_speculative:
                    continue  # `on_speculated` handles scripts
                written = footprint(step, arguments, number).writes
                if covers(written, db_key) or db_key in self._reached(written, KeySet({db_key})):
                    return True
        return False

    def targets_of(self, data: bytes) -> set[Scope]:
        """What an entry may change if it is applied next."""
        found: list[Scope] = []
        for database, argv in entry.commands(data):
            found += footprint(self._table.lookup_logged(argv), argv, database).writes
        return set(self._reached(found))

    def _reached(self, written: Sequence[Scope], among: KeySet | None = None) -> Collection[Scope]:
        """These scopes, and the keys that blocked commands may change in turn (a BLMOVE's destination). With `among`,
        other keys may be left out."""
        waiters = self._keyspace.waiters
        if not waiters:
            return written
        reached = {*written}
        queue = [*written]
        followed = 0
        while queue:
            database, key = queue.pop()
            if database is None or key is None:
                continue  # a blocked command stays within its database
            lanes = waiters.by_key.get((database, key), {})
            followed += sum(map(len, islice(lanes.values(), MAX_FOLLOWED_WAITERS + 1)))
            if followed > MAX_FOLLOWED_WAITERS:
                return reached | self._waiter_keys.linked(waiters.by_key.keys() & written, among)
            for waiter in waiters.queued((database, key)):
                for scope in footprint(self._table.lookup_logged(waiter.argv), waiter.argv, database).writes:
                    if scope not in reached:
                        reached.add(scope)
                        queue.append(scope)
        return reached

    def must_abort(self, session: Session, now_ms: int) -> bool:
        """Whether the session's EXEC must abort, judging by the keys that this node observes."""
        if session.watch.is_dirty:
            return True
        if session.watch.suspect is not None and (not session.watch.suspect.applied or self._may_unblock(session)):
            return True
        try:
            return self._has_expired_or_swapped(session, now_ms)
        except ColdReadError:
            return True

    def _has_expired_or_swapped(self, session: Session, now_ms: int) -> bool:
        for database, key in session.watch.keys:
            db = self._keyspace.database(database)
            if key not in db:
                continue
            watch = self.watchers[database, key][session]
            if db.exists(key, now_ms):
                if watch.key is not KeyState.NORMAL or watch.generation != db.generation:
                    return True
                if db.field_deadlines.size and _next_field_deadline(db, key, watch.began_ms) <= now_ms:
                    return True
            elif watch.key is KeyState.NORMAL and watch.generation == db.generation:
                return True  # otherwise SWAPDB brought in an already expired key
        return False

    def may_have_changed(self, records: Sequence[WatchRecord], now_ms: int) -> bool:
        """Like `must_abort`, for keys that it does not observe. Only a ready leader can tell."""
        for record in records:
            database, key = record.db_key
            db = self._keyspace.maybe_database(database)
            try:
                if db is None or not self._owns(key) or db.exists(key, now_ms) != record.exists:
                    return True
            except ColdReadError:
                return True
            if record.field_deadline_ms is not None and (
                record.field_deadline_ms <= max(now_ms, self._shard.time_ms)
                or record.group != self._shard.group  # each shard has its own clock
            ):
                return True
            if any(self._may_change(batch, record.db_key) for batch in self._unapplied()):
                return True
        return self._history.may_have_write(records)

    def _may_unblock(self, session: Session) -> bool:
        """Check the unapplied writes again: a command of the suspect batch may have blocked since they were batched,
        and change a watched key when they serve it."""
        return bool(self._keyspace.waiters) and any(
            self._may_change(batch, db_key) for batch in self._unapplied() for db_key in session.watch.keys
        )

    def until_ms(self, keys: Iterable[DbKey], now_ms: int) -> int:
        """The earliest deadline of watched keys and their fields after now; NEVER_MS if none expires."""
        found = NEVER_MS
        for database, key in keys:
            db = self._keyspace.database(database)
            try:
                if (deadline_ms := db.deadline(key)) is not None and deadline_ms > now_ms:
                    found = min(found, deadline_ms)
                if db.field_deadlines.size and db.exists(key, now_ms):
                    found = min(found, _next_field_deadline(db, key, now_ms))
            except ColdReadError:
                return now_ms
        return found

    def on_write(self, database: Database, key: bytes, notify: bool) -> None:
        """Invalidate the watches on a key that is about to change."""
        if notify:
            self._invalidate(self._keyspace.number_of(database), key)

    def on_replace(self, number: int) -> None:
        """Invalidate the watches on existing keys of a database that is about to be replaced."""
        database = self._keyspace.database(number)
        for db_key in self.watchers:
            if db_key[0] == number and db_key[1] in database:
                self._invalidate(*db_key)

    def _invalidate(self, number: int, key: bytes) -> None:
        database = self._keyspace.database(number)
        for session, watch in self.watchers.get((number, key), {}).items():
            came_with_deadline = watch.generation != database.generation and database.deadline(key) is not None
            if watch.key is KeyState.EXPIRED or (watch.key is KeyState.NORMAL and came_with_deadline):
                watch.key = KeyState.GONE
            else:
                session.watch.is_dirty = True

    def check(self) -> None:
        """Assert the invariants."""
        for db_key, sessions in self.watchers.items():
            assert sessions
            assert all(db_key in watcher.watch.keys and db_key in watcher.watch.records for watcher in sessions)
        assert (self in self._keyspace.observers) == bool(self.watchers)


def _next_field_deadline(database: Database, key: bytes, after_ms: int) -> int:
    """Like `FieldDeadlines.next_ms`, but reads a cold hash if that is needed for an exact answer."""
    if database.field_deadlines.firsts.get(key, NEVER_MS) <= after_ms:
        with suppress(ColdReadError):
            database.peek(key)
    return database.field_deadlines.next_ms(key, after_ms)

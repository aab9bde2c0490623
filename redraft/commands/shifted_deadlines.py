"""Tells followers the deadlines that a migration has converted to its destination's clock.

They must come with the change of ownership: any later RENAME would carry a follower's old deadline to another key. So
they are the prelude of that entry's effects, and are encoded over the next ticks from a copy of the deadlines. A hash
with field TTLs is sent whole, and is encoded at the latest just before it changes.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from itertools import compress

from redraft.commands.context import Context
from redraft.commands.effect_buffer import FIELD_TTLS, TRANSLATION, Call, IncompleteEffectsError
from redraft.commands.replication import MAX_VALUE_BYTES
from redraft.commands.store_record import STORE
from redraft.keyspace.bulk import estimated_bytes
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.database import Database
from redraft.slots import key_slot, slots_of
from redraft.values import codec

STEP_KEYS, STEP_BYTES = 2000, 128 << 10


def record_deadlines(context: Context, slots: frozenset[int]) -> None:
    """Record all deadlines in some slots, as they are now."""
    effects, keyspace = context.effects, context.keyspace
    assert effects is not None
    if any(each.field_deadlines.size for each in keyspace.databases.values()):
        effects.needs |= TRANSLATION | FIELD_TTLS
    if keyspace.idempotency_records.size:
        effects.needs |= TRANSLATION
    effects.preludes.append(steps := _ShiftedDeadlines(context, slots).steps())
    next(steps)


class _ShiftedDeadlines:
    """Implements `keyspace.Observer`."""

    def __init__(self, context: Context, slots: frozenset[int]) -> None:
        self._keyspace = keyspace = context.keyspace
        self._context, self._slots = context, slots
        self._numbers = {database: number for number, database in keyspace.databases.items()}
        copies = {database: database.maybe_copy_deadlines() for database in keyspace.parts()}
        self._deadlines = {database: copy for database, copy in copies.items() if copy is not None}
        self._hashes = {each: {*each.field_deadlines.firsts} for each in self._numbers if each.field_deadlines.size}
        """Those that have yet to be encoded."""
        self._calls: dict[int, list[Call]] = {}
        self._size_bytes = 0
        self._is_complete = len(self._deadlines) == len(copies)

    def on_write(self, database: Database, key: bytes, notify: bool) -> None:
        if key in self._hashes.get(database, ()):
            self._add_hash(database, key)

    def on_replace(self, number: int) -> None:
        pass

    def steps(self) -> Iterator[list[Call]]:
        """Yield effects, possibly none, each time beginning with SELECT. Raises IncompleteEffectsError."""
        self._keyspace.observe(self)
        try:
            yield []
            self._check()
            for _ in self._work():
                calls, self._calls = self._calls, {}
                yield [call for number, some in calls.items() for call in ((b"SELECT", b"%d" % number), *some)]
                self._check()
        finally:
            self._keyspace.stop_observing(self)

    def _check(self) -> None:
        if not self._is_complete or self._size_bytes > MAX_VALUE_BYTES or self._context.keyspace is not self._keyspace:
            raise IncompleteEffectsError

    def _work(self) -> Iterator[None]:
        visited = stepped_bytes = 0
        for count in self._add_all():
            if (visited := visited + count) >= STEP_KEYS or self._size_bytes >= stepped_bytes + STEP_BYTES:
                visited, stepped_bytes = 0, self._size_bytes
                yield
        yield

    def _add_all(self) -> Iterator[int]:
        """Yield the number of keys that it has visited since the last time."""
        for database, pending in self._hashes.items():
            for key in [*pending]:
                if key in pending and database.generation in self._keyspace.generations:  # otherwise a flush follows
                    self._add_hash(database, key)
                yield 1
        for database, segments in self._deadlines.items():
            while segments:
                keys = [*(deadlines := segments.pop())]
                for at in range(0, len(keys), STEP_KEYS):
                    for key in self._moved(some := keys[at : at + STEP_KEYS]):
                        if database in self._numbers:
                            self._add(self._numbers[database], (b"PEXPIREAT", key, b"%d" % deadlines[key]))
                        elif database.deadline(key) == deadlines[key]:  # otherwise a later effect replaces it
                            self._add_receipt(database, key, deadlines[key])
                            yield 0
                    yield len(some)

    def _moved(self, keys: Collection[bytes]) -> Iterator[bytes]:
        return compress(keys, map(self._slots.__contains__, slots_of(keys)))

    def _add(self, number: int, call: Call) -> None:
        self._calls.setdefault(number, []).append(call)
        self._size_bytes += sum(map(len, call))

    def _add_hash(self, database: Database, key: bytes) -> None:
        self._hashes[database].remove(key)
        if key_slot(key) in self._slots and (record := self._record(database, key)):
            self._add(self._numbers[database], (*STORE, key, record, b"0", b"grestore"))

    def _add_receipt(self, receipts: Database, key: bytes, until_ms: int) -> None:
        if record := self._record(receipts, key):
            self._add(0, (b"REDRAFT", b"RECEIPT", key, b"%d" % until_ms, codec.with_deadline(record, None)[1:]))

    def _record(self, database: Database, key: bytes) -> bytes:
        """Empty if only a full copy can send the key."""
        try:
            if key in database and self._size_bytes + estimated_bytes(database, key) <= MAX_VALUE_BYTES:
                return database.record(key)
        except ColdReadError:
            pass  # the write that is about to use the key, if any, meets the error itself
        self._is_complete = False
        return b""

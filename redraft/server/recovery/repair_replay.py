"""Follows the doubts about an image's keys through its log, and prepares that log for replay (`redraft repair`).

A write that replaces its keys makes them current. Any other passes the highest doubt among its keys to all of them.

An image whose log index is lost may already contain any prefix of the log, and no write may be applied twice. So a
write that does not replace a key that may already contain it is removed, and the key is reported as possibly outdated.
That includes the effects in a standby's REDRAFT APPLY. If those meet a doubt, the standby copies its source again.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, field
from itertools import starmap

from msgspec import structs

from redraft.assembly.commands import TABLE
from redraft.commands.replication import APPLY, INSTALL, apply_call, is_applicable
from redraft.errors import CommandError
from redraft.keyspace import idempotency
from redraft.keyspace.image_keys import image_key, prefix_of
from redraft.keyspace.keyspace import KeyspaceMeta
from redraft.keyspace.replication import Role, decode_state
from redraft.raft.messages import Entry, EntryKind
from redraft.server.recovery.repair_image import ImageSource
from redraft.server.recovery.repair_meta import database_limit, with_databases
from redraft.shard import entry as entries
from redraft.shard.source_effects import effects_of
from redraft.storage.sst.merged import Doubt, Record

_VALID_TIME = re.compile(rb"[1-9]\d{0,14}")
_EXPIRY_OPTIONS = {b"EX", b"PX", b"EXAT", b"PXAT"}


@dataclass
class _Database:
    """What is known about a database's keys at the current entry."""

    generation: int
    """The generation that names its keys, even after it is flushed."""
    ahead: set[bytes] = field(default_factory=set)
    """Keys whose value may include later entries."""
    doubts: dict[bytes, Doubt] = field(default_factory=dict)
    dropped: set[bytes] = field(default_factory=set)
    is_flushed: bool = False


class ReplayFilter:
    """Takes the records of one image, and then filters the entries of its log in order. Keys are image keys."""

    def __init__(self, source: ImageSource, keyspace: KeyspaceMeta) -> None:
        self._source, self._keyspace = source, keyspace
        self._databases = list(map(_Database, keyspace.generations))
        self._receipts = _Database(idempotency.GENERATION)
        self._by_prefix = {
            prefix_of(each.generation, has_slots=keyspace.has_slots): each
            for each in (*self._databases, self._receipts)
        }
        self._has_doubts = bool(source.gaps or source.lacks_meta or source.unverified)
        self._replication, self._needs_copy = keyspace.library.replication, False

    def add(self, record: Record) -> None:
        """Note a record of the new image, or a dropped one without its value."""
        database = self._by_prefix[record.key[:4]]
        if record.value is None:
            database.dropped.add(record.key)
            self._has_doubts = True
        elif record.doubt or (self._has_doubts and self._source.doubt_of_absent(record.key)):
            database.doubts[record.key], self._has_doubts = record.doubt, True
            if self._source.lacks_meta and record.table not in self._source.before_log:
                database.ahead.add(record.key)

    def filter(self, entry: Entry) -> Entry:
        """Return the entry without its unsafe writes."""
        if entry.kind is not EntryKind.NORMAL or not entry.data or not self._has_doubts:
            return entry
        commands = list(entries.commands(entry.data))
        admitted = [
            (number, self._filter_effects(argv) if argv[:2] == APPLY else argv)
            for number, argv in commands
            if self._admit(number, argv)
        ]
        if admitted == commands:
            return entry
        fragments = _fragments(admitted)
        header = entries.header(entry.data)
        return structs.replace(entry, data=entries.encode(header.time_ms, header.seed, fragments, level=header.level))

    def doubts(self) -> dict[bytes, Doubt]:
        """The keys that are not proven current after the replay."""
        databases = (*self._databases, self._receipts)
        return {key: doubt for each in databases for key, doubt in each.doubts.items() if doubt}

    def numbering(self) -> KeyspaceMeta:
        """The metadata that gives each key its database number after the replay."""
        return structs.replace(self._keyspace, generations=[each.generation for each in self._databases])

    def _filter_effects(self, argv: list[bytes]) -> list[bytes]:
        old, expected, new, effects = self._replication, int(argv[2]), decode_state(argv[3]), argv[4]
        if expected < old.version and not is_applicable(expected, old, new):
            return argv  # It has no effect.
        if not old.staging and (calls := [*effects_of(argv)]):
            admitted = []
            for call in calls:
                admitted += [call] * self._admit(*call)
                keys = self._keys(*call) if call[0] < len(self._databases) else []
                self._needs_copy |= any(starmap(self._doubt, keys))
            effects = effects if admitted == calls else b"".join(_fragments(admitted))
        # Doubts are not followed through staged data. After a lost meta record, the version may be too old.
        is_adopted = old.staging and effects and not new.staging
        self._needs_copy |= effects.startswith(INSTALL) or bool(is_adopted) or expected > old.version
        if expected > old.version and new.staging:
            effects = b""
        self._replication = (
            structs.replace(new, needs_copy=True) if self._needs_copy and new.role is Role.STANDBY else new
        )
        return apply_call(min(expected, old.version), self._replication, effects)

    def _admit(self, number: int, argv: list[bytes]) -> bool:
        name, databases = argv[0].upper(), self._databases
        if number >= len(databases):
            return True  # It has no effect.
        if limit := database_limit(argv):
            self._keyspace = with_databases(self.numbering(), limit)
            databases += map(_Database, self._keyspace.generations[len(databases) :])
        elif name in (b"FLUSHALL", b"FLUSHDB") and b"".join(argv[1:]).upper() in (b"", b"SYNC", b"ASYNC"):
            for each in range(len(databases)) if name == b"FLUSHALL" else (number,):
                databases[each] = _Database(databases[each].generation, is_flushed=True)
        elif name == b"SWAPDB" and all(map(self._is_database, argv[1:])):
            first, second = map(int, argv[1:])
            databases[first], databases[second] = databases[second], databases[first]
        keys = self._keys(number, argv)
        replaces = _replaces(argv)
        doubt = Doubt.NONE if replaces else max((self._doubt(*each) for each in keys), default=Doubt.NONE)
        for database, key in keys:
            database.doubts[key] = doubt
            if replaces:
                database.ahead.discard(key)
        return not any(key in database.ahead for database, key in keys)

    def _doubt(self, database: _Database, key: bytes) -> Doubt:
        """The evidence that a write finds another value in the replay than it did originally."""
        if key in database.ahead:
            return Doubt.POSSIBLE
        if key in database.doubts:
            return database.doubts[key]
        if key in database.dropped:
            return Doubt.POSSIBLE
        return Doubt.NONE if database.is_flushed else self._source.doubt_of_absent(key)

    def _keys(self, number: int, argv: list[bytes]) -> list[tuple[_Database, bytes]]:
        try:
            positions = TABLE.lookup_logged(argv).key_positions(argv)
        except CommandError:
            return []
        keys = [(self._databases[number], argv[position]) for position in positions]
        if argv[0].upper() in (b"MOVE", b"COPY"):
            targets = filter(self._is_database, argv[len(keys) + 1 :])
            keys += [(self._databases[int(target)], keys[-1][1]) for target in targets]
        return [(each, image_key(each.generation, key, has_slots=self._keyspace.has_slots)) for each, key in keys]

    def _is_database(self, word: bytes) -> bool:
        return any(word == b"%d" % number for number in range(self._keyspace.limit))


def _fragments(calls: list[tuple[int, list[bytes]]]) -> list[bytes]:
    fragments, selected = [], 0
    for number, argv in calls:
        fragments += [entries.select(number)] * (number != selected) + [entries.pack(tuple(argv))]
        selected = number
    return fragments


def _replaces(argv: list[bytes]) -> bool:
    """Whether a write succeeds, and its result does not depend on earlier values. Invalid writes are logged too."""
    match argv[0].upper(), argv[1:]:
        case (b"DEL" | b"UNLINK", _) | (b"SET", [_, _]) | (b"REDRAFT", [b"STORE", *_]):
            return True
        case b"MSET", pairs:
            return len(pairs) % 2 == 0
        case b"SET", [_, _, option, time]:
            return option.upper() in _EXPIRY_OPTIONS and bool(_VALID_TIME.fullmatch(time))
        case b"SETEX" | b"PSETEX", [_, time, _]:
            return bool(_VALID_TIME.fullmatch(time))
    return False

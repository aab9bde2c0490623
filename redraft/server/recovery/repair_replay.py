"""Prepares a log for replay on an image whose log index is lost (`redraft repair`).

The image may already contain any prefix of the log, and no write may be applied twice. A write that replaces its keys
is safe, as are the later writes to those keys. Any other write to a key that may already contain it is removed, and
the key is reported as possibly outdated.
"""

from __future__ import annotations

import re
from collections import defaultdict
from dataclasses import dataclass, field

from msgspec import structs

from redraft.errors import CommandError
from redraft.keyspace.image_keys import image_key, key_of
from redraft.keyspace.keyspace import KeyspaceMeta
from redraft.node.commands.all import TABLE
from redraft.raft.messages import Entry, EntryKind
from redraft.server.recovery.repair_image import ImageSource
from redraft.server.recovery.repair_slots import STEPS
from redraft.shard import entry as entries

_VALID_TIME = re.compile(rb"[1-9]\d{0,14}")
_EXPIRY_OPTIONS = {b"EX", b"PX", b"EXAT", b"PXAT"}


@dataclass
class _Database:
    """What is known about a database's keys at the current entry."""

    ahead: set[bytes] = field(default_factory=set)
    """Keys whose value may include later entries."""
    exact: set[bytes] = field(default_factory=set)
    """Keys whose value does not. A key in neither set is absent, perhaps because a later entry deleted it."""
    uncertain: set[bytes] = field(default_factory=set)
    """Keys for which the replay may give a different result than the original execution."""
    is_flushed: bool = False

    def is_exact(self, key: bytes) -> bool:
        return (self.is_flushed or key in self.exact) and key not in self.uncertain


class ReplayFilter:
    """Filters the entries of one log, in order."""

    def __init__(self, source: ImageSource, keyspace: KeyspaceMeta) -> None:
        self._keyspace = keyspace
        self._databases: defaultdict[int, _Database] = defaultdict(_Database)
        numbers = keyspace.numbers()
        for record in source.records():
            if (number := numbers.get(record.key[:4])) is not None:
                database = self._databases[number]
                keys = database.exact if record.table in source.before_log else database.ahead
                keys.add(key_of(record.key, has_slots=keyspace.has_slots))

    def filter(self, entry: Entry) -> Entry:
        """Return the entry without its unsafe writes."""
        if entry.kind is not EntryKind.NORMAL or not entry.data:
            return entry
        fragments, selected = [], 0
        for number, argv in entries.commands(entry.data):
            if self._admit(number, argv):
                fragments += [entries.select(number)] * (number != selected) + [entries.pack(tuple(argv))]
                selected = number
        header = entries.header(entry.data)
        return structs.replace(entry, data=entries.encode(header.time_ms, header.seed, fragments, level=header.level))

    def uncertain_keys(self) -> set[bytes]:
        """The image keys that may be outdated after the replay."""
        return {
            image_key(generation, key, has_slots=self._keyspace.has_slots)
            for number, generation in enumerate(self._keyspace.generations)
            for key in self._databases[number].uncertain
        }

    def _admit(self, number: int, argv: list[bytes]) -> bool:
        name, databases = argv[0].upper(), self._databases
        if name in (b"FLUSHALL", b"FLUSHDB") and b"".join(argv[1:]).upper() in (b"", b"SYNC", b"ASYNC"):
            for each in range(len(self._keyspace.generations)) if name == b"FLUSHALL" else (number,):
                databases[each] = _Database(is_flushed=True)
        elif name == b"SWAPDB" and all(map(self._is_database, argv[1:])):
            first, second = map(int, argv[1:])
            databases[first], databases[second] = databases[second], databases[first]
        keys = self._keys(number, argv)
        if _replaces(argv):
            for database, key in keys:
                database.ahead.discard(key)
                database.uncertain.discard(key)
                database.exact.add(key)
        elif not all(database.is_exact(key) for database, key in keys):
            for database, key in keys:
                database.uncertain.add(key)
        return not any(key in database.ahead for database, key in keys)

    def _keys(self, number: int, argv: list[bytes]) -> list[tuple[_Database, bytes]]:
        name, database = argv[0].upper(), self._databases[number]
        if name == b"REDRAFT":  # Internal commands, such as expiry, do not declare their keys.
            return [] if argv[1] in STEPS else [(database, word) for word in argv[2:] if word in database.ahead]
        try:
            keys = [(database, argv[position]) for position in TABLE.lookup_logged(argv).key_positions(argv)]
        except CommandError:
            return []
        if name in (b"MOVE", b"COPY"):
            targets = filter(self._is_database, argv[len(keys) + 1 :])
            keys += [(self._databases[int(target)], keys[-1][1]) for target in targets]
        return keys

    def _is_database(self, word: bytes) -> bool:
        return any(word == b"%d" % number for number in range(len(self._keyspace.generations)))


def _replaces(argv: list[bytes]) -> bool:
    """Whether a write succeeds, and its result does not depend on earlier values. Invalid writes are logged too."""
    match argv[0].upper(), argv[1:]:
        case (b"DEL" | b"UNLINK", _) | (b"SET", [_, _]):
            return True
        case b"MSET", pairs:
            return len(pairs) % 2 == 0
        case b"SET", [_, _, option, time]:
            return option.upper() in _EXPIRY_OPTIONS and bool(_VALID_TIME.fullmatch(time))
        case b"SETEX" | b"PSETEX", [_, time, _]:
            return bool(_VALID_TIME.fullmatch(time))
    return False

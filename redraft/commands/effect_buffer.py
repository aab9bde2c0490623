"""Collects the effects of a log entry (`keyspace.replication.Effects`) before they are encoded.

Every effect names one key, except MSET, DEL, RENAME and COPY. That key is its first argument, or the second of XGROUP
and REDRAFT. These six names, subcommands of REDRAFT, and keyless effects are always in upper case.

Four effects are no commands, and exist only inside REDRAFT APPLY:

* `REDRAFT EXTEND key record` appends the next portion of a large value.
* `REDRAFT INDEXES definitions` replaces all index definitions.
* `REDRAFT INSTALL` replaces all keys by the staged copy.
* `REDRAFT TRIM key id...` is a trim with ACKED that has skipped entries.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from redraft.commands.type_registry import BY_TAG
from redraft.keyspace.replication import Needs
from redraft.values import codec

Call = Sequence[bytes]
TRANSLATION, FIELD_TTLS, FULL_COPY, MODULES = map(
    int, (Needs.TRANSLATION, Needs.FIELD_TTLS, Needs.FULL_COPY, Needs.MODULES)
)
"""As integers, since an operation on flags costs several calls."""
_NO_DATABASE = -1


class IncompleteEffectsError(Exception):
    """Effects that are encoded after their entry cannot be finished, so followers need a full copy."""


class EffectBuffer:
    """The fields correspond to those of `Effects`."""

    __slots__ = (
        "calls", "database", "has_new_indexes", "is_verbatim", "library", "needs", "pieces", "preludes",
        "verbatim_length",
    )  # fmt: skip

    def __init__(self) -> None:
        self.clear()

    def clear(self) -> None:
        """Start the next entry."""
        self.calls: list[Call] = []
        """The last piece."""
        self.database = _NO_DATABASE
        """The one that it has selected."""
        self.pieces = [self.calls]
        self.library: list[Call] = []
        self.preludes: list[Iterator[list[Call]]] = []
        """Steps that each yield some of the prelude, or nothing."""
        self.has_new_indexes, self.needs = False, 0
        self.is_verbatim, self.verbatim_length = True, 0
        """If this holds and `calls` has this length, each command of the entry is its own effect."""

    def select(self, database: int, is_verbatim: bool = False) -> list[Call]:
        """The list to which the next changes of a database are appended."""
        self.is_verbatim &= is_verbatim
        if database != self.database:
            self.verbatim_length += 1
            self.database = database
            self.calls.append((b"SELECT", b"%d" % database))
        return self.calls

    def add_piece(self, *calls: Call) -> None:
        """Add a flush or swap."""
        self.calls, self.database, self.is_verbatim = [], _NO_DATABASE, False
        self.pieces += [*calls], self.calls

    def truncate(self, count: int) -> None:
        """Keep only so many `calls`."""
        del self.calls[count:]
        self.database = _NO_DATABASE

    def note_indexes(self) -> None:
        """Note a change of the index definitions."""
        self.has_new_indexes = True
        self.needs |= TRANSLATION


def record_value(effects: EffectBuffer, database: int, key: bytes, record: bytes, *details: bytes) -> None:
    """Record that a key was replaced, or deleted if the record is empty. `details` are those of REDRAFT STORE."""
    effects.select(database).append((b"REDRAFT", b"STORE", key, record, *details) if record else (b"DEL", key))
    if record:
        effects.needs |= TRANSLATION
        tag = record[0] & codec.TYPE_MASK
        if tag == codec.TAG_EXPIRING_HASH:
            effects.needs |= FIELD_TTLS
        elif tag in BY_TAG:
            effects.needs |= BY_TAG[tag].follower_needs

"""The keys that a lock covers, each in shared or exclusive mode."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from redraft.keyspace.waiters import DbKey

# State other than keys is locked under names in databases that do not exist.
WHOLE_SHARD: DbKey = (-1, b"shard")
"""Stands for every name."""
SCRIPTS: DbKey = (-1, b"scripts")
FUNCTIONS: DbKey = (-1, b"functions")
INDEXES: DbKey = (-1, b"indexes")
"""The definitions of all search indexes."""
RECEIPTS = -2
"""The database of the names of idempotent writes."""
REQUESTS = -3
"""The database of names that are private to one request, and so conflict only with `WHOLE_SHARD`."""
DOCUMENTS = -4
"""The database of index names. When a leader grants one, it adds the index's `PREFIXES` in the same mode."""
PREFIXES = -5
"""The database of names that stand for the keys of database 0 that start with them."""
_READS_PREFIXES: DbKey = (-1, b"read prefixes")
_WRITES_PREFIXES: DbKey = (-1, b"written prefixes")
"""Prefixes count only in a set with one of these marks (`add_prefixes`), so that other sets need not be searched."""
_MARKS = {_READS_PREFIXES, _WRITES_PREFIXES}


class KeySet(msgspec.Struct, array_like=True, gc=False):
    """Keys that are read and keys that are written. A key may be in both, and need not exist."""

    reads: set[DbKey] = set()
    writes: set[DbKey] = set()

    def __bool__(self) -> bool:
        return bool(self.writes or self.reads)

    @property
    def is_whole(self) -> bool:
        """Whether it covers a whole shard, in either mode."""
        return WHOLE_SHARD in self.writes or WHOLE_SHARD in self.reads

    @property
    def has_prefixes(self) -> bool:
        """Whether `add_prefixes` has added any."""
        return _READS_PREFIXES in self.reads or _WRITES_PREFIXES in self.writes

    def add_prefixes(self, prefixes: Iterable[bytes], *, writes: bool) -> None:
        """Cover the keys of database 0 that start with any of these."""
        if names := {(PREFIXES, each) for each in prefixes}:
            (self.writes if writes else self.reads).update(names, [_WRITES_PREFIXES if writes else _READS_PREFIXES])

    def names(self) -> set[DbKey]:
        """The keys of both modes."""
        return self.reads | self.writes

    def update(self, other: KeySet) -> None:
        """Add the keys of another set."""
        self.reads |= other.reads
        self.writes |= other.writes

    def without(self, other: KeySet) -> KeySet:
        """The keys that `other` lacks, or has in a weaker mode."""
        return KeySet(self.reads - other.reads - other.writes, self.writes - other.writes)

    def conflicts(self, other: KeySet) -> bool:
        """Whether one of the sets writes a key that the other uses."""
        if other.writes and self.uses(other.writes):
            return True
        return bool(other.reads) and meet(self.writes, other.reads)

    def uses(self, names: set[DbKey]) -> bool:
        """Whether it reads or writes any of these keys."""
        return bool(names) and (meet(self.writes, names) or meet(self.reads, names))

    def conflicting(self, other: KeySet) -> set[DbKey]:
        """The keys of this set that make it conflict with another."""
        if not self.conflicts(other):
            return set()
        if self.is_whole or other.is_whole:
            return self.names()
        found = self.writes & other.writes | self.writes & other.reads | self.reads & other.writes
        if self.has_prefixes or other.has_prefixes:
            for own, others in ((self.writes, other.names()), (self.reads, other.writes)):
                found.update(_under(prefixes_of(others), own))
                if _under(prefixes_of(own), others):
                    found |= {name for name in self.names() if name[0] in (DOCUMENTS, PREFIXES)}
        return found


def meet(some: set[DbKey], others: set[DbKey]) -> bool:
    """Whether two sets have a key in common."""
    if not (some and others):
        return False
    if WHOLE_SHARD in some or WHOLE_SHARD in others or not some.isdisjoint(others):
        return True
    if _MARKS.isdisjoint(some) and _MARKS.isdisjoint(others):
        return False
    return bool(_under(prefixes_of(some), others) or _under(prefixes_of(others), some))


def prefixes_of(names: set[DbKey]) -> tuple[bytes, ...]:
    """The prefixes that count in a set."""
    return () if _MARKS.isdisjoint(names) else tuple([name for database, name in names if database == PREFIXES])


def _under(prefixes: tuple[bytes, ...], names: set[DbKey]) -> list[DbKey]:
    return [name for name in names if name[0] in (0, PREFIXES) and name[1].startswith(prefixes)] if prefixes else []


def whole_shard(*, is_shared: bool = False) -> KeySet:
    """A set that covers everything."""
    return KeySet(reads={WHOLE_SHARD}) if is_shared else KeySet(writes={WHOLE_SHARD})


encode_keys = msgspec.msgpack.Encoder(order="deterministic").encode
decode_keys = msgspec.msgpack.Decoder(KeySet).decode

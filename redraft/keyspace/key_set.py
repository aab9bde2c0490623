"""The keys that a lock covers, each in shared or exclusive mode."""

from __future__ import annotations

import msgspec

from redraft.keyspace.waiters import DbKey

# State other than keys is locked under names in databases that do not exist.
WHOLE_SHARD: DbKey = (-1, b"shard")
"""Stands for every name."""
SCRIPTS: DbKey = (-1, b"scripts")
FUNCTIONS: DbKey = (-1, b"functions")
RECEIPTS = -2
"""The database of the names of idempotent writes."""
REQUESTS = -3
"""The database of names that are private to one request, and so conflict only with `WHOLE_SHARD`."""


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
        return self.writes & other.writes | self.writes & other.reads | self.reads & other.writes


def meet(some: set[DbKey], others: set[DbKey]) -> bool:
    """Whether two sets have a key in common."""
    return bool(some and others) and (WHOLE_SHARD in some or WHOLE_SHARD in others or not some.isdisjoint(others))


def whole_shard(*, is_shared: bool = False) -> KeySet:
    """A set that covers everything."""
    return KeySet(reads={WHOLE_SHARD}) if is_shared else KeySet(writes={WHOLE_SHARD})


encode_keys = msgspec.msgpack.Encoder(order="deterministic").encode
decode_keys = msgspec.msgpack.Decoder(KeySet).decode

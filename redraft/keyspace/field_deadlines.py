"""The hashes of one database that have field TTLs, indexed by time.

The index is derived from the values and stays in memory while they are packed or cold, so neither active expiry nor
EXISTS has to decode a value to learn that it has expired fields.

Invariant (`check`): the index agrees with the `ttl_summary` of every stored value.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from redraft.keyspace.cold.marker import Stored, ttl_summary
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.deadlines import Deadlines, LoadedDeadlines
from redraft.keyspace.expiry_index import NEVER_MS, ExpiryIndex
from redraft.keyspace.segments import segment_of
from redraft.keyspace.sizes import DICT_ENTRY_BYTES
from redraft.values.expiring_hash import ExpiringHash, decode_times
from redraft.values.field_times import TtlSummary
from redraft.values.packed import Packed

HASH_COST = 8
"""The work of visiting a hash in active expiry, in units of one removed field (`commands.field_expiry`)."""
_EMPTY = Deadlines(())
"""Shared by the databases that never had a field TTL."""


class FieldDeadlines:
    """For each hash with field TTLs, when its first field expires and when the hash ceases to exist (Unix ms)."""

    __slots__ = ("_key_index", "_values", "added_work", "ends", "firsts", "size")

    def __init__(self, values: Sequence[Mapping[bytes, Stored]], key_index: ExpiryIndex) -> None:
        """`values` are the database's segments. The floor of `key_index` is kept at or below all `ends`, so that a
        lookup rules out both kinds of expiry with one comparison."""
        self._values, self._key_index = values, key_index
        self.firsts = _EMPTY
        """The earliest field deadline of each hash."""
        self.ends = _EMPTY
        """The latest field deadline of each hash without a persistent field."""
        self.size = 0
        """The number of hashes."""
        self.added_work = 0
        """The future work of active expiry that commands have added since the leader reset this. Not replicated."""

    def __contains__(self, key: bytes) -> bool:
        return key in self.firsts

    def _allocate(self) -> None:
        self.firsts, self.ends = Deadlines(self._values), Deadlines(self._values)
        self._key_index.companion = self.ends.index

    def set(self, key: bytes, summary: TtlSummary | None) -> None:
        """Record the summary of a key's current value, or None if it has no field TTLs or was deleted."""
        if summary is None:
            self.firsts.discard(key)
        else:
            if self.firsts is _EMPTY:
                self._allocate()
            self.firsts.set(key, summary.first_ms, False)
        if summary is not None and summary.covers_all:
            self.ends.set(key, summary.last_ms, False)
            self._key_index.floor_ms = min(self._key_index.floor_ms, summary.last_ms)
        else:
            self.ends.discard(key)
        self.size = self.firsts.size

    def load(self, firsts: LoadedDeadlines, ends: LoadedDeadlines, on_step: Callable[[], None]) -> None:
        """Fill an empty index, like `Deadlines.load`."""
        if firsts.keys:
            self._allocate()
            self.firsts.load(firsts, on_step)
            self.ends.load(ends, on_step)
            self._key_index.floor_ms = min(self._key_index.floor_ms, self.ends.index.floor_ms)
            self.size = self.firsts.size

    def first_ms(self) -> int:
        """The earliest field deadline, or `NEVER_MS`."""
        return self.firsts.index.first_ms() if self.size else NEVER_MS

    def has_expired(self, now_ms: int) -> bool:
        """Whether any hash has an expired field."""
        return self.firsts.index.floor_ms <= now_ms and self.first_ms() <= now_ms

    def expires_between(self, key: bytes, after_ms: int, by_ms: int) -> bool:
        """Whether a field of a hash expires in the interval (`after_ms`, `by_ms`]. For a cold hash that has deadlines
        on both sides of the interval, the answer is always yes."""
        first_ms = self.firsts.get(key, NEVER_MS)
        if first_ms > by_ms or after_ms >= by_ms:
            return False
        return first_ms > after_ms or self.next_ms(key, after_ms) <= by_ms

    def next_ms(self, key: bytes, after_ms: int) -> int:
        """The first field deadline of a hash after `after_ms`, or `NEVER_MS`. For a cold hash that also has earlier
        deadlines, a lower bound."""
        if (first_ms := self.firsts.get(key, NEVER_MS)) > after_ms:
            return first_ms
        value = self._values[segment_of(key)][key]
        if isinstance(value, ExpiringHash):
            with suppress(ColdReadError):
                rank = value.ttls.count_due(after_ms)
                deadlines = map(value.deadline, value.ttls.fields_between(rank, rank + 1))
                return min(filter(None, deadlines), default=NEVER_MS)
        if type(value) is Packed:
            return min(filter(after_ms.__lt__, decode_times(value[1:])), default=NEVER_MS)
        summary = ttl_summary(value)
        return after_ms + 1 if summary is not None and summary.last_ms > after_ms else NEVER_MS

    def memory_bytes(self) -> int:
        """Estimated memory usage."""
        both = (self.firsts, self.ends)
        return sum([each.index.memory_bytes(each.size) + DICT_ENTRY_BYTES * each.size for each in both if each.size])

    def parts(self) -> list[object]:
        """The containers, for lazy freeing."""
        return self.firsts.parts() + self.ends.parts()

    def check(self, values: dict[bytes, Stored]) -> None:
        """Assert the invariants, for all keys and their values."""
        summaries = {key: summary for key, value in values.items() if (summary := ttl_summary(value))}
        assert self.size == self.firsts.size == len(summaries)
        if self.firsts is not _EMPTY:
            assert dict(self.firsts) == {key: each.first_ms for key, each in summaries.items()}
            assert dict(self.ends) == {key: each.last_ms for key, each in summaries.items() if each.covers_all}
            assert self._key_index.floor_ms <= min(self.ends.values(), default=NEVER_MS)
            self.firsts.check()
            self.ends.check()

"""A hash whose fields may have deadlines.

A hash changes to this class in place when a field first gets a TTL, and keeps it, like Redis's `listpackex` encoding.
Other hashes pay nothing for the feature. The value has no clock, so it holds expired fields until they are removed;
commands see it through `values.hash_view`.

Its record has its own tag, which needs feature level 22. The payload is that of a plain hash, followed by each field's
deadline in Unix ms (8 bytes, little endian, 0 for none). The deadlines can thus be read without decoding the fields.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable
from typing import ClassVar, Self, cast
from weakref import ref

from redraft.errors import CorruptDataError
from redraft.values import codec, slices
from redraft.values.field_times import (
    MAX_DEADLINE_MS,
    NO_DEADLINE,
    TIME_BYTES,
    FieldTimes,
    Moves,
    little_endian,
    summarize,
)
from redraft.values.hash import Hash
from redraft.values.hash_snapshot import HashSnapshot
from redraft.values.thresholds import Thresholds
from redraft.values.value import Frozen, Payload

WINDOW_FACTOR = 8
"""Mass expiry looks at this many positions for each field that it may remove. All replicas must use the same number."""


@codec.register
class ExpiringHash(Hash):
    """Fields, their values and their deadlines. Create one with `of`.

    >>> session = ExpiringHash.of(Hash([b"user", b"token"], [b"7", b"secret"]), [0, 5000])
    >>> session.deadline(b"user"), session.deadline(b"token")
    (None, 5000)
    """

    __slots__ = ()

    tag: ClassVar[int] = codec.TAG_EXPIRING_HASH

    @classmethod
    def of(cls, value: Hash, times: Iterable[int] | None = None) -> Self:
        """Convert a hash in place. `times` is parallel to its fields, with `NO_DEADLINE` for those without a TTL."""
        value.ttls = FieldTimes(value.members, None if times is None else array("q", times))
        value.__class__ = cls
        return cast(Self, value)

    @property
    def times(self) -> array[int]:
        """The deadlines, parallel to `members`. Read-only."""
        return self.ttls.times

    @property
    def ttl_count(self) -> int:
        """The number of fields with a deadline."""
        return len(self.ttls)

    def deadline(self, field: bytes) -> int | None:
        """A field's deadline in Unix ms, or None if it has none or is missing."""
        position = self.position(field)
        return (self.ttls.times[position] or None) if position >= 0 else None

    def set_deadline(self, field: bytes, deadline_ms: int | None) -> None:
        """Set or clear the deadline of an existing field."""
        position = self.position(field)
        assert position >= 0
        self.ttls.set(position, field, deadline_ms or NO_DEADLINE)

    def set_deadlines(self, fields: list[bytes], deadline_ms: int | None) -> None:
        """Batch version of `set_deadline`."""
        for field in fields:
            self.set_deadline(field, deadline_ms)

    def set(self, field: bytes, value: bytes, limits: Thresholds) -> bool:
        """Set a field, clear its TTL, and return whether it is new."""
        if not (is_new := self.update(field, value, limits)):
            self.set_deadline(field, None)
        return is_new

    def update(self, field: bytes, value: bytes, limits: Thresholds) -> bool:
        """Like `set`, but keeps the field's TTL."""
        if self.ttls.snapshots and (position := self.position(field)) >= 0:
            self._preserve(position, position + 1)
        if is_new := Hash.set(self, field, value, limits):
            self.ttls.insert(len(self.members) - 1)
        return is_new

    def remove(self, field: bytes) -> bool:
        """Remove a field and return whether it existed."""
        if (position := self.position(field)) < 0:
            return False
        if self.ttls.snapshots:
            self._preserve(position, position + 1)
            self._preserve(len(self) - 1, len(self))
        self.ttls.remove(position, field)
        return Hash.remove(self, field)

    def move(self, moves: Moves) -> None:
        """Like `Hash.move`, with the deadlines."""
        self._preserve(0, len(self))
        Hash.move(self, moves)
        self.ttls.move(moves)

    def remove_expired(self, now_ms: int, limit: int) -> int:
        """Remove the `expired_fields`, and return their count."""
        return self.remove_in_order(self.expired_fields(now_ms, limit))

    def expired_fields(self, now_ms: int, limit: int, *, by_position: bool = False) -> list[bytes]:
        """Up to `limit` expired fields in (deadline, field) order, in which every version must remove them.

        If there are more, `by_position` prefers those at the positions around the first, which share its pages. That
        needs feature level 32.
        """
        fields = self.ttls.fields_between(0, min(limit, due := self.ttls.count_due(now_ms)))
        if by_position and 0 < limit < due:
            first = min(self.position(fields[0]), len(self) - limit)
            times = self.times[first : first + WINDOW_FACTOR * limit]
            near = [at for at, time_ms in enumerate(times, first) if NO_DEADLINE < time_ms <= now_ms]
            fields = list(dict.fromkeys(self.pick(self.members, near[:limit]) + fields))[:limit]
        return fields

    def release(self, count: int) -> int:
        """Like `Hash.release`, but also frees the deadlines."""
        self._preserve(len(self) - count, len(self))
        self.ttls.release(count)
        return super().release(count)

    def freeze(self) -> Frozen:
        """Snapshot the hash for later encoding."""
        snapshot = HashSnapshot(self.members, self.values, self.encoded_times())
        snapshots = self.ttls.snapshots
        snapshots.append(ref(snapshot, snapshots.remove))
        return snapshot

    def _preserve(self, first: int, end: int) -> None:
        for reference in tuple(self.ttls.snapshots):
            if (snapshot := reference()) is not None:
                snapshot.preserve(first, end)

    def encoded_times(self) -> bytes:
        """The deadlines as they end the record."""
        return little_endian(self.times).tobytes()

    def copy(self) -> Self:
        """Return an independent copy."""
        clone = super().copy()
        clone.ttls = self.ttls.copy()
        return clone

    def portion(self, start: int, end: int) -> ExpiringHash:
        """Like `Hash.portion`, with the deadlines."""
        return ExpiringHash.of(super().portion(start, end), self.times[start:end])

    def join(self, other: Hash) -> None:
        """Append the next portion, whose fields must all be new."""
        for position, (field, time_ms) in enumerate(zip(other.members, other.ttls.times, strict=True), len(self)):
            self.ttls.insert(position)
            self.ttls.set(position, field, time_ms)
        super().join(other)

    @classmethod
    def decode(cls, payload: Payload) -> Self:
        """Decode a hash from its payload. Raises CorruptDataError."""
        times = decode_times(payload)
        if min(times, default=0) < 0:
            raise CorruptDataError("a hash field has a negative expiry time")
        return cls.of(Hash.decode(payload[: len(payload) - TIME_BYTES * len(times)]), times)

    def encoding(self) -> bytes:
        """`listpackex` or `hashtable`."""
        return b"listpackex" if self.compact else b"hashtable"

    def memory_bytes(self) -> int:
        """Memory usage."""
        return super().memory_bytes() + self.ttls.memory_bytes()

    def check(self) -> None:
        """Assert the invariants."""
        super().check()
        self.ttls.check(self.members)


def decode_times(payload: Payload) -> array[int]:
    """The deadlines in the payload of an `ExpiringHash`. Raises CorruptDataError."""
    start = len(payload) - TIME_BYTES * slices.count_members(payload)
    if start < 0:
        raise CorruptDataError("a hash has truncated field expiry times")
    return little_endian(array("q", bytes(payload[start:])))


def without_expired_fields(record: bytes, now_ms: int) -> bytes:
    """A record of any type as active expiry will leave it at `now_ms`; empty for a hash that has no field left."""
    if record[0] & codec.TYPE_MASK != ExpiringHash.tag:
        return record
    summary = summarize(decode_times(codec.with_deadline(record, None)[1:]))
    if summary is None or summary.first_ms > now_ms:
        return record
    if summary.covers_all and summary.last_ms <= now_ms:
        return b""
    value, deadline_ms = codec.decode(record)
    cast(ExpiringHash, value).remove_expired(now_ms, summary.fields)
    return codec.encode(value, deadline_ms)


def with_shifted_fields(record: bytes, offset_ms: int) -> bytes:
    """A record of any type with an offset added to its field deadlines. Raises CorruptDataError."""
    return _map_times(record, lambda time_ms: shifted_deadline(time_ms, offset_ms)) if offset_ms else record


def shifted_deadline(time_ms: int, offset_ms: int) -> int:
    """A field's deadline by another clock."""
    return max(1, min(time_ms + offset_ms, MAX_DEADLINE_MS))


def with_backdated_fields(record: bytes, now_ms: int, past_ms: int) -> bytes:
    """A record of any type in which the fields that have expired by `now_ms` have the deadline `past_ms`."""
    return _map_times(record, lambda time_ms: past_ms if time_ms <= now_ms else time_ms)


def _map_times(record: bytes, change: Callable[[int], int]) -> bytes:
    if record[0] & codec.TYPE_MASK != ExpiringHash.tag:
        return record
    times = array("q", [time_ms and change(time_ms) for time_ms in decode_times(codec.with_deadline(record, None)[1:])])
    return record[: len(record) - TIME_BYTES * len(times)] + little_endian(times).tobytes()

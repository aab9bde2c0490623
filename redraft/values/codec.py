"""The format of a key's record in the image: a type byte, an optional deadline and the payload.

```
byte 0      type tag; 0x80 is set if a deadline follows, 0x20 if the value has left its compact encoding
8 bytes     deadline, Unix milliseconds, big endian     (only with 0x80)
the rest    type-specific payload
```

Tags (`TAG_…`) are never reused. A record with an unknown tag is corrupt or from a newer version, and is rejected. Bit
0x40 is reserved for the image. A string's payload is its raw bytes, so the most common record costs one concatenation.

A collection keeps its large encoding when it shrinks, even across a restart (unlike in Redis). OBJECT ENCODING, DUMP
and scans thus give the same result whether the value was loaded from an image or built from the log.

DUMP payloads use Redis's format instead (`rdb`).
"""

from __future__ import annotations

import struct
from collections.abc import Iterator

from redraft.errors import CorruptDataError
from redraft.values.members import Members
from redraft.values.value import AnyValue, Frozen, Value

TAG_STRING = 0
"""`bytes`: a string that has not been modified in place."""
TAG_STRING_RAW = 1
"""`bytearray`: a string that was changed in place (OBJECT ENCODING answers `raw` for it)."""
TAG_LIST = 2
TAG_HASH = 3
TAG_SET = 4
TAG_ZSET = 5
TAG_STREAM = 6
TAG_LOST = 7
"""Stands for a value that was lost to corruption (`keyspace.cold.lost_values`). It cannot be decoded."""
TAG_EXPIRING_HASH = 8
TAG_PAGED = 9
"""The header of a paged value, which only `values.paged.header` can decode."""
# The tags from 10 to 31 belong to the packages of `datatypes`.

HAS_DEADLINE = 0x80
HAS_GROWN = 0x20
TYPE_MASK = 0xFF & ~(HAS_DEADLINE | HAS_GROWN)
DEADLINE_BYTES = 8
PIECE_BYTES = 1 << 18
"""Longer strings are written in pieces of this size."""
_DEADLINE = struct.Struct(">q")
_TAG_BYTES = [bytes((tag,)) for tag in range(256)]

COLLECTIONS: dict[int, type[Value]] = {}
"""The class of each collection tag, filled by `register`."""


def register(cls: type[Value]) -> type[Value]:
    """Class decorator that registers a collection type with the codec."""
    if cls.tag >= HAS_GROWN:
        raise ValueError(f"tag {cls.tag} overlaps the flags of a record")
    if cls.tag in COLLECTIONS or cls.tag <= TAG_STRING_RAW or cls.tag in (TAG_LOST, TAG_PAGED):
        raise ValueError(f"tag {cls.tag} is taken")
    COLLECTIONS[cls.tag] = cls
    return cls


class _FrozenString:
    __slots__ = ("_data",)

    def __init__(self, data: bytes) -> None:
        self._data = data

    def pieces(self) -> Iterator[bytes]:
        data = self._data
        for start in range(0, len(data), PIECE_BYTES):
            yield data[start : start + PIECE_BYTES]


FrozenRecord = tuple[int, Frozen]


def type_name(value: AnyValue) -> bytes:
    """A value's type name, as reported by TYPE."""
    if isinstance(value, (bytes, bytearray)):
        return b"string"
    return value.type_name


def freeze(value: AnyValue) -> FrozenRecord:
    """Snapshot a value for later encoding by `frozen_pieces`. Changes to the original do not affect the snapshot."""
    if isinstance(value, bytes):
        return TAG_STRING, _FrozenString(value)
    if isinstance(value, bytearray):
        return TAG_STRING_RAW, _FrozenString(bytes(value))
    if value.tag == TAG_STRING and getattr(value, "is_raw", False):
        return TAG_STRING_RAW, value.freeze()
    tag = value.tag | HAS_GROWN if isinstance(value, Members) and not value.compact else value.tag
    return tag, value.freeze()


def header(tag: int, deadline_ms: int | None) -> bytes:
    """The bytes of a record before its payload."""
    if deadline_ms is None:
        return _TAG_BYTES[tag]
    return _TAG_BYTES[tag | HAS_DEADLINE] + _DEADLINE.pack(deadline_ms)


def frozen_pieces(frozen: FrozenRecord, deadline_ms: int | None) -> Iterator[bytes]:
    """Encode a record incrementally: the header, then the pieces of the payload."""
    yield header(frozen[0], deadline_ms)
    yield from frozen[1].pieces()


def encode(value: AnyValue, deadline_ms: int | None) -> bytes:
    """Encode a complete record."""
    if type(value) is bytes:
        if deadline_ms is None:
            return b"\x00" + value
        return b"\x80" + _DEADLINE.pack(deadline_ms) + value
    return b"".join(frozen_pieces(freeze(value), deadline_ms))


def record_pieces(record: bytes) -> Iterator[bytes]:
    """Split an encoded record into pieces."""
    return _FrozenString(record).pieces()


def tag_of(record: bytes) -> int:
    """The tag of a record's type."""
    return record[0] & ~HAS_DEADLINE


def deadline_of(record: bytes) -> int | None:
    """A record's deadline in Unix ms, or None."""
    return _DEADLINE.unpack_from(record, 1)[0] if record[0] & HAS_DEADLINE else None


def with_deadline(record: bytes, deadline_ms: int | None) -> bytes:
    """A record with its deadline replaced or removed."""
    tag = record[0]
    if tag & HAS_DEADLINE:
        return header(tag ^ HAS_DEADLINE, deadline_ms) + record[1 + DEADLINE_BYTES :]
    return record[:] if deadline_ms is None else header(tag, deadline_ms) + record[1:]


def maybe_strings(records: list[bytes]) -> list[bytes] | None:
    """The values of the records if all are plain strings without a TTL, otherwise None."""
    if {record[:1] for record in records} != {bytes((TAG_STRING,))}:
        return None
    return [record[1:] for record in records]


def decode(record: bytes) -> tuple[AnyValue, int | None]:
    """The value and the deadline (ms) of a record. Raises CorruptDataError."""
    if not record:
        raise CorruptDataError("an image record is empty")
    tag = record[0]
    if tag == TAG_STRING:
        return record[1:], None
    deadline_ms = None
    start = 1
    if tag & HAS_DEADLINE:
        if len(record) < 9:
            raise CorruptDataError("an image record has a truncated expiry time")
        deadline_ms = _DEADLINE.unpack_from(record, 1)[0]
        start = 9
        tag &= ~HAS_DEADLINE
    has_grown = bool(tag & HAS_GROWN)
    tag &= ~HAS_GROWN
    if tag == TAG_STRING and not has_grown:
        return record[start:], deadline_ms
    payload = memoryview(record)[start:] if len(record) > PIECE_BYTES else record[start:]
    if tag == TAG_STRING_RAW and not has_grown:
        return bytearray(payload), deadline_ms
    collection = COLLECTIONS.get(tag)
    if collection is None:
        if tag == TAG_LOST:
            raise CorruptDataError("the value was lost to disk corruption")
        raise CorruptDataError(f"an image record has the unknown type {record[0] & ~HAS_DEADLINE}")
    value = collection.decode(payload)
    if isinstance(value, Members):
        value.compact = not has_grown
    elif has_grown:
        raise CorruptDataError(f"an image record of type {tag} has an invalid encoding flag")
    return value, deadline_ms

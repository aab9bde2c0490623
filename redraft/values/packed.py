"""Packed collections: a small list, hash, set or sorted set held as its image record instead of as Python objects.

Whether a collection is small depends only on its contents, and can be told from its record without decoding it.
"""

from __future__ import annotations

from typing import cast

from redraft.values import codec
from redraft.values.value import AnyValue, Value

MAX_MEMBERS = 128
MAX_BYTES = 8192
"""Limits of a packed collection. They bound the cost of decoding it for one command."""

_TAGS = frozenset({codec.TAG_LIST, codec.TAG_HASH, codec.TAG_SET, codec.TAG_ZSET})


class Packed(bytes):
    """The record (`values.codec`) of a small collection, without a deadline. Command handlers never see one."""

    __slots__ = ()


def maybe_pack(value: AnyValue) -> Packed | None:
    """Pack a value, or return None unless it is a small collection."""
    if isinstance(value, (bytes, bytearray)) or value.tag not in _TAGS or len(value) > MAX_MEMBERS:
        return None
    record = b""
    for piece in codec.frozen_pieces(codec.freeze(value), None):
        record += piece
        if len(record) > MAX_BYTES:
            return None
    return Packed(record)


def unpack(packed: Packed) -> Value:
    """Decode a packed collection. Raises CorruptDataError."""
    return cast(Value, codec.decode(packed)[0])


def from_record(record: bytes) -> tuple[AnyValue | Packed, int | None]:
    """Like `codec.decode`, but a small collection stays packed."""
    if record and record[0] & codec.TYPE_MASK in _TAGS and len(record) <= MAX_BYTES + codec.DEADLINE_BYTES:
        bare = codec.with_deadline(record, None)
        if len(bare) <= MAX_BYTES and int.from_bytes(bare[2:6], "little") <= MAX_MEMBERS:
            return Packed(bare), codec.deadline_of(record)
    return codec.decode(record)

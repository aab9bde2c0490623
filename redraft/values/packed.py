"""Packed collections: a small list, hash, set or sorted set held as its image record instead of as Python objects.

Whether a collection is small can be told from its record without decoding it.

A packed sorted set has its integral scores as msgpack integers, which saves up to 8 bytes per member. All versions read
these, but `codec.encode` and older versions write floats. Replicas may thus have different records for equal values, so
digests use the `canonical` form.

Invariant: a `Packed` is valid. It was made from a live value, read from the local image, or checked by
`from_untrusted`. Unpacking therefore does not look for duplicate or unordered members.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from typing import Any, cast

import msgspec

from redraft.errors import CorruptDataError
from redraft.values import codec, slices
from redraft.values.btree.paged import Paged
from redraft.values.codec import DEADLINE_BYTES, HAS_DEADLINE, HAS_GROWN, TAG_EXPIRING_HASH, TYPE_MASK
from redraft.values.expiring_hash import ExpiringHash
from redraft.values.hash import Hash
from redraft.values.list import List
from redraft.values.members import LINEAR_MEMBERS
from redraft.values.parts import part
from redraft.values.set import Set
from redraft.values.slices import SLICE_MEMBERS, VERSION
from redraft.values.sorted_set import SortedSet, decode_pairs
from redraft.values.value import AnyValue, Value

MAX_MEMBERS = 2 * SLICE_MEMBERS
MAX_BYTES = 8192
"""Limits of a packed collection. They bound the cost of decoding it for one command."""

_PREFIX = struct.Struct("<BBII")
"""The start of a record: its tag, the header of `slices`, and the length of the first slice."""
_prefix, _PREFIX_BYTES = _PREFIX.pack, _PREFIX.size
_encode = msgspec.msgpack.Encoder().encode

_Format = tuple[Callable[[Any], list[Any]], int, Callable[[list[Any], bool], Value]]
FORMATS: dict[int, _Format] = {
    codec.TAG_LIST: (slices.decode_strings, 1, List.from_items),
    codec.TAG_HASH: (slices.decode_strings, 2, Hash.from_items),
    codec.TAG_SET: (slices.decode_strings, 1, Set.from_items),
    codec.TAG_ZSET: (decode_pairs, 1, SortedSet.from_items),
}
"""By tag: the decoder of a slice, the number of items per member, and the constructor."""
_CLASSES = (Hash, List, Set, SortedSet)

_LIVE_BYTES = {
    codec.TAG_LIST: (250, 46, 0, 1),
    codec.TAG_HASH: (330, 92, 38, 1),
    codec.TAG_SET: (250, 46, 38, 1),
    codec.TAG_ZSET: (400, 136, 38, 2),
}
"""By tag, the memory of an unpacked collection: in itself, per member, per indexed member, and per record byte."""

HEAD_BYTES = 6
SMALL_HEADS = frozenset(
    codec.header(tag, None) + slices.header(count)
    for tag in (*FORMATS, *(tag | HAS_GROWN for tag in FORMATS if tag != codec.TAG_LIST))
    for count in range(1, MAX_MEMBERS + 1)
)
"""The possible first `HEAD_BYTES` of a packed collection without field TTLs."""
_PACKED_HEADS = SMALL_HEADS | {
    codec.header(tag, None) + slices.header(count)
    for tag in (TAG_EXPIRING_HASH, TAG_EXPIRING_HASH | HAS_GROWN)
    for count in range(1, MAX_MEMBERS + 1)
}
_PACKED_TAGS = frozenset({*FORMATS, TAG_EXPIRING_HASH})


class Packed(bytes):
    """The record (`values.codec`) of a small collection, without a deadline. Command handlers never see one."""

    __slots__ = ()


def maybe_pack(value: AnyValue) -> Packed | None:
    """Pack a value, or return None unless it is a small collection."""
    if not isinstance(value, _CLASSES) or isinstance(value, Paged) or not 0 < (count := len(value)) <= MAX_MEMBERS:
        return None
    if (items := value.maybe_items(MAX_BYTES)) is None:
        return None
    if count <= SLICE_MEMBERS:
        first, second = _encode(items), b""
    else:
        middle = len(items) // count * SLICE_MEMBERS
        first, second = _encode(items[:middle]), part(items[middle:])
    if (tag := value.tag) == TAG_EXPIRING_HASH:
        second += cast(ExpiringHash, value).encoded_times()
    record = _prefix(tag if value.compact else tag | HAS_GROWN, VERSION, count, len(first)) + first + second
    return Packed(record) if len(record) <= MAX_BYTES else None


def unpack(packed: Packed) -> Value:
    """Decode a packed collection. Raises CorruptDataError if it cannot be parsed."""
    tag, count = packed[0], packed[2]
    try:
        decode, rows, build = FORMATS[tag & TYPE_MASK]
    except KeyError:
        return cast(ExpiringHash, codec.decode(packed)[0])
    try:
        items = decode(packed[_PREFIX_BYTES:]) if count <= SLICE_MEMBERS else []
    except msgspec.DecodeError:
        items = []
    if len(items) != rows * count:  # not a single valid slice
        items = slices.decode_items(packed[1:], decode, rows)
    return build(items, tag < HAS_GROWN)


def maybe_fields(packed: Packed) -> dict[bytes, bytes] | None:
    """The fields of a hash with one slice and no TTLs, several times as fast as by `unpack`. Otherwise None."""
    if packed[0] & TYPE_MASK != codec.TAG_HASH or packed[2] > SLICE_MEMBERS:
        return None
    try:
        items = slices.decode_strings(packed[_PREFIX_BYTES:])
    except msgspec.DecodeError:
        return None
    return dict(zip(items[::2], items[1::2], strict=True)) if len(items) == 2 * packed[2] else None


def unpacked_bytes(packed: Packed, value: Value) -> int:
    """The memory of a live small collection, estimated from its record several times as fast as by `memory_bytes`."""
    if (costs := _LIVE_BYTES.get(packed[0] & TYPE_MASK)) is None:
        return value.memory_bytes()
    fixed, member, index, copies = costs
    count = packed[2]
    return fixed + count * (member if count <= LINEAR_MEMBERS else member + index) + copies * len(packed)


def is_packable(record: bytes) -> bool:
    """Whether `from_record` returns a packed collection."""
    if not record or record[0] & TYPE_MASK not in _PACKED_TAGS or len(record) > MAX_BYTES + DEADLINE_BYTES:
        return False
    bare = codec.with_deadline(record, None)
    return bare[:HEAD_BYTES] in _PACKED_HEADS and len(bare) <= MAX_BYTES


def from_record(record: bytes) -> tuple[AnyValue | Packed, int | None]:
    """Like `codec.decode` for a record of the local image, but a small collection stays packed."""
    if record and record[0] & TYPE_MASK in _PACKED_TAGS and len(record) <= MAX_BYTES + DEADLINE_BYTES:
        bare = codec.with_deadline(record, None) if record[0] & HAS_DEADLINE else record
        if bare[:HEAD_BYTES] in _PACKED_HEADS and len(bare) <= MAX_BYTES:
            return Packed(bare), None if bare is record else codec.deadline_of(record)
    return codec.decode(record)


def from_untrusted(record: bytes) -> tuple[AnyValue | Packed, int | None]:
    """Like `from_record` for a record from a client or a peer. Raises CorruptDataError unless it is valid."""
    value, deadline_ms = from_record(record)
    if type(value) is Packed:
        codec.decode(record)
    return value, deadline_ms


def canonical(record: bytes) -> bytes:
    """A record as `codec.encode` would write it, which is the same on all replicas. Raises CorruptDataError."""
    if not record:
        raise CorruptDataError("an image record is empty")
    if record[0] & TYPE_MASK != codec.TAG_ZSET or len(record) > MAX_BYTES + DEADLINE_BYTES:
        return record
    start = HEAD_BYTES + DEADLINE_BYTES if record[0] & HAS_DEADLINE else HEAD_BYTES
    pairs = slices.decode_items(codec.with_deadline(record, None)[1:], decode_pairs)
    return record[:start] + b"".join(
        [part(pairs[at : at + SLICE_MEMBERS]) for at in range(0, len(pairs), SLICE_MEMBERS)]
    )

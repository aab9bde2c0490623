"""Encodes values, preserving their OBJECT ENCODING."""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable
from itertools import chain

from redraft.rdb import field_ttls, intset, listpack, stream, types
from redraft.rdb.contents import (
    Content,
    HashContent,
    ListContent,
    SetContent,
    SortedSetContent,
    StreamContent,
    StringContent,
)
from redraft.rdb.formats import REDIS_8_8, VALKEY_9, Feature, Format, features_of, reduced
from redraft.rdb.writer import length, string

NODE_BYTES = 8192
"""Maximum size of a quicklist node, matching Redis's default (list-max-listpack-size -2)."""
PLAIN_BYTES = 1 << 30
"""An element of this size or more gets a plain node, outside of any listpack."""

SLICE_MEMBERS = 1000
"""Members joined per step. Joining and freeing them holds the GIL, so steps are kept short."""

_STREAM_TYPES = {
    Feature.ACTIVE_TIMES: types.STREAM_LISTPACKS_3,
    Feature.IDEMPOTENCY: types.STREAM_LISTPACKS_4,
    Feature.RELEASED_ENTRIES: types.STREAM_LISTPACKS_5,
}
_DOUBLE = struct.Struct("<d")


def encode(content: Content, rdb_format: Format = REDIS_8_8) -> bytes:
    """Encode as much of a value as the format can hold, in the oldest possible encoding, including its type byte."""
    content = reduced(content, rdb_format.features)
    match content:
        case StringContent(data):
            return bytes((types.STRING,)) + string(data)
        case ListContent(elements):
            return _list(elements)
        case SetContent(members, compact):
            return _set(members, compact)
        case HashContent() if content.deadlines:
            return (field_ttls.write_for_valkey if rdb_format == VALKEY_9 else field_ttls.write_for_redis)(content)
        case HashContent(fields, values, compact):
            return _hash(fields, values, compact)
        case SortedSetContent(pairs, compact):
            return _sorted_set(pairs, compact)
        case StreamContent():
            kind = max([types.STREAM_LISTPACKS_2, *(_STREAM_TYPES[each] for each in features_of(content))])
            return bytes((kind,)) + stream.write(content, types.STREAM_VERSIONS[kind])


def _list(elements: list[bytes]) -> bytes:
    nodes: list[bytes] = []
    part: list[bytes] = []
    remaining = NODE_BYTES
    for data in elements:
        if len(data) >= PLAIN_BYTES:
            if part:
                nodes.append(_packed_node(part))
                part, remaining = [], NODE_BYTES
            nodes.append(length(types.NODE_PLAIN) + length(len(data)) + data)
            continue
        packed = listpack.element(data)
        remaining -= len(packed)
        if remaining < 0 and part:
            nodes.append(_packed_node(part))
            part, remaining = [], NODE_BYTES - len(packed)
        part.append(packed)
    if part:
        nodes.append(_packed_node(part))
    return b"".join([bytes((types.LIST_QUICKLIST_2,)), length(len(nodes)), *nodes])


def _packed_node(elements: list[bytes]) -> bytes:
    packed = listpack.join(elements)
    return length(types.NODE_PACKED) + length(len(packed)) + packed


def _set(members: list[bytes], compact: bool) -> bytes:
    if compact:
        packed = intset.write(map(int, members))
        return bytes((types.SET_INTSET,)) + length(len(packed)) + packed
    return _joined(types.SET, len(members), lambda part: map(string, members[part]))


def _hash(fields: list[bytes], values: list[bytes], compact: bool) -> bytes:
    if compact:
        packed = listpack.join(_interleave(map(listpack.element, fields), map(listpack.element, values)))
        return bytes((types.HASH_LISTPACK,)) + length(len(packed)) + packed
    return _joined(
        types.HASH, len(fields), lambda part: _interleave(map(string, fields[part]), map(string, values[part]))
    )


def _sorted_set(pairs: list[tuple[float, bytes]], compact: bool) -> bytes:
    if compact:
        scores = (listpack.element(b"%.17g" % score) for score, _ in pairs)
        packed = listpack.join(_interleave((listpack.element(member) for _, member in pairs), scores))
        return bytes((types.ZSET_LISTPACK,)) + length(len(packed)) + packed
    backwards = pairs[::-1]  # as in Redis, so that the loader always inserts at the head

    def form(part: slice) -> Iterable[bytes]:
        return (piece for score, member in backwards[part] for piece in (string(member), _DOUBLE.pack(score)))

    return _joined(types.ZSET_2, len(pairs), form)


def _interleave(some: Iterable[bytes], others: Iterable[bytes]) -> list[bytes]:
    return list(chain.from_iterable(zip(some, others, strict=True)))


def _joined(kind: int, members: int, form: Callable[[slice], Iterable[bytes]]) -> bytes:
    """Encode a non-compact collection. `form` encodes a slice of its members."""
    made = bytearray((kind,)) + length(members)
    for start in range(0, members, SLICE_MEMBERS):
        made += b"".join(form(slice(start, start + SLICE_MEMBERS)))
    return bytes(made)

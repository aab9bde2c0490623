"""Encodes values, preserving their OBJECT ENCODING."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator
from itertools import chain

from redraft.rdb import field_ttls, intset, listpack, stream, types
from redraft.rdb.contents import (
    Content,
    HashContent,
    ListContent,
    ModuleContent,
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
"""An element of this size or more gets a plain node, outside of any listpack. So does one that is not portable."""

PIECE_BYTES = 64 << 10

_STREAM_TYPES = {
    Feature.ACTIVE_TIMES: types.STREAM_LISTPACKS_3,
    Feature.IDEMPOTENCY: types.STREAM_LISTPACKS_4,
    Feature.RELEASED_ENTRIES: types.STREAM_LISTPACKS_5,
}
_DOUBLE = struct.Struct("<d")


def encode(content: Content, rdb_format: Format = REDIS_8_8, *, short_back_lengths: bool = False) -> bytes:
    """Encode as much of a value as the format can hold, in the oldest possible encoding, including its type byte.
    `short_back_lengths` is for Redis 8.8 and 8.10 (`listpack`); other releases cannot always read the result."""
    content = reduced(content, rdb_format.features)
    match content:
        case StringContent(data):
            return bytes((types.STRING,)) + string(data)
        case ListContent(elements):
            return b"".join(quicklist(len(nodes := list(list_nodes(elements))), nodes))
        case SetContent(members, compact):
            return _set(members, compact)
        case HashContent() if content.deadlines:
            return (field_ttls.write_for_valkey if rdb_format == VALKEY_9 else field_ttls.write_for_redis)(content)
        case HashContent(fields, values, compact):
            return _hash(fields, values, compact)
        case SortedSetContent(pairs, compact):
            return _sorted_set(pairs, compact)
        case StreamContent():
            rows, features = stream.rows_of(content), features_of(content)
            return b"".join(stream_pieces(content, rows, features, short_back_lengths=short_back_lengths))
        case ModuleContent():
            return content.encode()


def string_pieces(size: int, pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Encode a string that is too long for an integer in pieces."""
    return _counted(types.STRING, size, pieces)


def list_pieces(elements: Iterable[bytes]) -> Iterator[bytes]:
    """Encode a list in pieces. Iterates twice, since the number of nodes comes first."""
    return quicklist(sum(1 for _ in list_nodes(elements)), list_nodes(elements))


def quicklist(count: int, nodes: Iterable[bytes]) -> Iterator[bytes]:
    """Encode a list from its `list_nodes`."""
    return chain([bytes((types.LIST_QUICKLIST_2,)) + length(count)], nodes)


def list_nodes(elements: Iterable[bytes]) -> Iterator[bytes]:
    """Encode the nodes of a list."""
    part: list[bytes] = []
    remaining = NODE_BYTES
    for data in elements:
        if len(data) >= PLAIN_BYTES or (len(data) > NODE_BYTES and not listpack.is_portable([data])):
            if part:
                yield _packed_node(part)
                part, remaining = [], NODE_BYTES
            yield length(types.NODE_PLAIN) + length(len(data)) + data
            continue
        packed = listpack.element(data)
        remaining -= len(packed)
        if remaining < 0 and part:
            yield _packed_node(part)
            part, remaining = [], NODE_BYTES - len(packed)
        part.append(packed)
    if part:
        yield _packed_node(part)


def _packed_node(elements: list[bytes]) -> bytes:
    packed = listpack.join(elements)
    return length(types.NODE_PACKED) + length(len(packed)) + packed


def _set(members: list[bytes], compact: bool) -> bytes:
    if compact:
        packed = intset.write(map(int, members))
        return bytes((types.SET_INTSET,)) + length(len(packed)) + packed
    return b"".join(set_pieces(len(members), members))


def set_pieces(count: int, members: Iterable[bytes]) -> Iterator[bytes]:
    """Encode a set that is not compact in pieces."""
    return _counted(types.SET, count, map(string, members))


def _hash(fields: list[bytes], values: list[bytes], compact: bool) -> bytes:
    if compact and listpack.is_portable(fields + values):
        packed = listpack.join(_interleave(map(listpack.element, fields), map(listpack.element, values)))
        return bytes((types.HASH_LISTPACK,)) + length(len(packed)) + packed
    return b"".join(hash_pieces(len(fields), zip(fields, values, strict=True)))


def hash_pieces(count: int, pairs: Iterable[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Encode a hash that is not compact in pieces."""
    return _counted(types.HASH, count, map(string, chain.from_iterable(pairs)))


def _sorted_set(pairs: list[tuple[float, bytes]], compact: bool) -> bytes:
    if compact and listpack.is_portable(member for _, member in pairs):
        scores = (listpack.element(b"%.17g" % score) for score, _ in pairs)
        packed = listpack.join(_interleave((listpack.element(member) for _, member in pairs), scores))
        return bytes((types.ZSET_LISTPACK,)) + length(len(packed)) + packed
    return b"".join(sorted_set_pieces(len(pairs), reversed(pairs)))


def sorted_set_pieces(count: int, backwards: Iterable[tuple[float, bytes]]) -> Iterator[bytes]:
    """Encode a sorted set that is not compact in pieces. As in Redis, the highest pair comes first, so that the loader
    always inserts at the head."""
    return _counted(types.ZSET_2, count, (string(member) + _DOUBLE.pack(score) for score, member in backwards))


def stream_pieces(
    content: StreamContent, rows: stream.Rows, features: Iterable[Feature], *, short_back_lengths: bool = False
) -> Iterator[bytes]:
    """Encode a stream in the oldest version that has the features; see `stream.pieces`."""
    kind = max([types.STREAM_LISTPACKS_2, *(_STREAM_TYPES[each] for each in features)])
    pieces = stream.pieces(content, rows, types.STREAM_VERSIONS[kind], short_back_lengths=short_back_lengths)
    return joined(chain([bytes((kind,))], pieces))


def _interleave(some: Iterable[bytes], others: Iterable[bytes]) -> list[bytes]:
    return list(chain.from_iterable(zip(some, others, strict=True)))


def _counted(kind: int, count: int, members: Iterable[bytes]) -> Iterator[bytes]:
    return joined(chain([bytes((kind,)), length(count)], members))


def joined(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Join small pieces into ones of about `PIECE_BYTES`."""
    made = bytearray()
    for piece in pieces:
        made += piece
        if len(made) >= PIECE_BYTES:
            yield bytes(made)
            made.clear()
    yield bytes(made)

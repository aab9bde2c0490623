"""Reads large values in parts, to bound memory use.

Each part is a `Content` of the value's type with consecutive members. A stream's last part has no entries, only its
counters and groups.

Duplicate members are detected only within a part.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Iterator
from itertools import islice
from typing import TypeVar

from redraft.rdb import listpack, newer, stream, types, writer, ziplist
from redraft.rdb.contents import (
    Content,
    HashContent,
    ListContent,
    SetContent,
    SortedSetContent,
    StreamContent,
    StringContent,
)
from redraft.rdb.decode import read_score
from redraft.rdb.errors import PayloadError
from redraft.rdb.reader import Reader

PART_BYTES = 64 * 1024
"""A part ends with the member that brings it to this size."""
BUCKET_MEMBERS = 1000
_MEMBER_BYTES = PART_BYTES // BUCKET_MEMBERS
"""Minimum size charged per member, which limits a part to about `BUCKET_MEMBERS`."""

_DOUBLE = struct.Struct("<d")
T = TypeVar("T")


def read_parts(reader: Reader, kind: int, now_ms: int) -> Iterator[Content]:
    """Yield the parts of a value, starting after its type byte. Raises PayloadError."""
    read = _PARTS.get(kind)
    if read is not None:
        yield from read(reader, now_ms)
        return
    before = reader.take(stream.TIME_BYTES) if kind == types.HASH_LISTPACK_WITH_TTLS else b""
    packed = reader.string()
    if kind == types.STRING:
        yield StringContent(packed)
    else:
        yield from split(
            newer.decode_any(b"".join([bytes((kind,)), before, writer.length(len(packed)), packed]), now_ms)
        )


def split(content: Content) -> Iterator[Content]:
    """Split an already decoded collection into parts."""
    match content:
        case ListContent(elements):
            yield from map(ListContent, _batches(iter(elements), len))
        case SetContent(members):
            yield from map(SetContent, _batches(iter(members), len))
        case HashContent(fields, values):
            yield from map(_hash_of, _batches(zip(fields, values, strict=True), _pair_bytes))
        case SortedSetContent(pairs):
            yield from map(SortedSetContent, _batches(iter(pairs), _scored_bytes))
        case StreamContent(nodes, last_id, max_deleted_id, entries_added, groups):
            for node in nodes:
                yield StreamContent([node], node.last, 0, 0, [])
            yield StreamContent([], last_id, max_deleted_id, entries_added, groups)
        case _:
            yield content


def _batches(members: Iterator[T], size: Callable[[T], int]) -> Iterator[list[T]]:
    part: list[T] = []
    remaining = PART_BYTES
    for member in members:
        part.append(member)
        remaining -= max(size(member), _MEMBER_BYTES)
        if remaining <= 0:
            yield part
            part, remaining = [], PART_BYTES
    if part:
        yield part


def _hash_of(pairs: list[tuple[bytes, bytes]]) -> HashContent:
    return HashContent([field for field, _ in pairs], [value for _, value in pairs])


def _pair_bytes(pair: tuple[bytes, bytes]) -> int:
    return len(pair[0]) + len(pair[1])


def _scored_bytes(pair: tuple[float, bytes]) -> int:
    return len(pair[1])


# Readers for types that are not encoded as a single string.


def _strings(reader: Reader) -> Iterator[bytes]:
    return (reader.string() for _ in range(reader.length()))


def _list(reader: Reader, _now_ms: int) -> Iterator[Content]:
    return map(ListContent, _batches(_strings(reader), len))


def _quicklist(reader: Reader, _now_ms: int) -> Iterator[Content]:
    nodes = (element for node in _strings(reader) for element in ziplist.read(node))
    return map(ListContent, _batches(nodes, len))


def _quicklist_2(reader: Reader, _now_ms: int) -> Iterator[Content]:
    def elements() -> Iterator[bytes]:
        for _ in range(reader.length()):
            container, data = reader.length(), reader.string()
            if container not in (types.NODE_PACKED, types.NODE_PLAIN):
                raise PayloadError("unknown quicklist node type")
            yield from listpack.read(data) if container == types.NODE_PACKED else (data,)

    return map(ListContent, _batches(elements(), len))


def _set(reader: Reader, _now_ms: int) -> Iterator[Content]:
    return map(SetContent, _batches(_strings(reader), len))


def _hash(reader: Reader, _now_ms: int) -> Iterator[Content]:
    fields = ((reader.string(), reader.string()) for _ in range(reader.length()))
    return map(_hash_of, _batches(fields, _pair_bytes))


def _valkey_hash(reader: Reader, now_ms: int) -> Iterator[Content]:
    return _unexpired((newer.read_valkey_field(reader) for _ in range(reader.length())), now_ms)


def _hash_with_ttls(reader: Reader, now_ms: int) -> Iterator[Content]:
    first_ms = newer.read_time(reader)
    return _unexpired((newer.read_ttl_field(reader, first_ms) for _ in range(reader.length())), now_ms)


def _unexpired(fields: Iterator[tuple[int, bytes, bytes]], now_ms: int) -> Iterator[Content]:
    while part := list(islice(fields, BUCKET_MEMBERS)):
        yield newer.unexpired(part, now_ms)


def _sorted_set(read: Callable[[Reader], float]) -> Callable[[Reader, int], Iterator[Content]]:
    def parts(reader: Reader, _now_ms: int) -> Iterator[Content]:
        def pairs() -> Iterator[tuple[float, bytes]]:
            for _ in range(reader.length()):
                member = reader.string()
                score = read(reader)
                if math.isnan(score):
                    raise PayloadError("sorted set score is NaN")
                yield score, member

        return map(SortedSetContent, _batches(pairs(), _scored_bytes))

    return parts


def _double(reader: Reader) -> float:
    return float(_DOUBLE.unpack(reader.take(8))[0])


def _stream(version: int) -> Callable[[Reader, int], Iterator[Content]]:
    def parts(reader: Reader, _now_ms: int) -> Iterator[Content]:
        size = first_id = highest = 0
        for node in stream.read_nodes(reader):
            first_id = first_id if size else node.entries[0][0]
            size, highest = size + len(node.entries), node.last
            yield StreamContent([node], node.last, 0, size, [])
        yield stream.read_rest(reader, size, first_id, highest, version)

    return parts


_PARTS: dict[int, Callable[[Reader, int], Iterator[Content]]] = {
    types.LIST: _list,
    types.SET: _set,
    types.ZSET: _sorted_set(read_score),
    types.HASH: _hash,
    types.ZSET_2: _sorted_set(_double),
    types.LIST_QUICKLIST: _quicklist,
    types.STREAM_LISTPACKS: _stream(1),
    types.LIST_QUICKLIST_2: _quicklist_2,
    types.STREAM_LISTPACKS_2: _stream(2),
    types.STREAM_LISTPACKS_3: _stream(3),
    types.STREAM_LISTPACKS_4: _stream(4),
    types.STREAM_LISTPACKS_5: _stream(5),
    types.HASH_VALKEY: _valkey_hash,
    types.HASH_WITH_TTLS: _hash_with_ttls,
}

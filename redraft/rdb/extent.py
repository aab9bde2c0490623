"""Finds the end of an encoded value without decoding it.

Each function takes a buffer and an offset, and returns the offset after the item. For a truncated item it either raises
IndexError or returns an offset beyond the buffer.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.rdb import types
from redraft.rdb.errors import PayloadError
from redraft.rdb.stream import ID_BYTES, TIME_BYTES, WITH_ACTIVE_TIME, WITH_COUNTERS, WITH_PRODUCERS, WITH_RELEASED

Extent = Callable[[bytes, int], int]


def length(data: bytes, at: int) -> tuple[int, int]:
    """Return the length encoded at `at` and the offset after it. Raises PayloadError."""
    head = data[at]
    if head < 0x40:
        return head, at + 1
    if head < 0x80:
        return (head & 0x3F) << 8 | data[at + 1], at + 2
    if head == 0x80:
        data[at + 4]
        return int.from_bytes(data[at + 1 : at + 5], "big"), at + 5
    if head == 0x81:
        data[at + 8]
        return int.from_bytes(data[at + 1 : at + 9], "big"), at + 9
    raise PayloadError("invalid length encoding")


def string(data: bytes, at: int) -> int:
    """The offset after the string that begins at `at`. Raises PayloadError."""
    head = data[at]
    if head < 0x40:
        return at + 1 + head
    if head < 0xC0:
        size, at = length(data, at)
        return at + size
    if head < 0xC3:
        return at + 1 + (1 << (head & 3))
    if head > 0xC3:
        raise PayloadError("unknown string encoding")
    size, at = length(data, at + 1)
    _, at = length(data, at)
    return at + size


def _two_strings(data: bytes, at: int) -> int:
    return string(data, string(data, at))


def _scored(data: bytes, at: int) -> int:
    at = string(data, at)
    size = data[at]
    return at + 1 if size >= types.FIRST_SPECIAL_SCORE else at + 1 + size


def _scored_2(data: bytes, at: int) -> int:
    return string(data, at) + 8


def _timed_strings(data: bytes, at: int) -> int:
    return _two_strings(data, at) + TIME_BYTES


def _after_a_number(extent: Extent) -> Extent:
    return lambda data, at: extent(data, length(data, at)[1])


MEMBERS: dict[int, Extent] = {
    types.LIST: string,
    types.SET: string,
    types.ZSET: _scored,
    types.HASH: _two_strings,
    types.ZSET_2: _scored_2,
    types.LIST_QUICKLIST: string,
    types.LIST_QUICKLIST_2: _after_a_number(string),
    types.HASH_VALKEY: _timed_strings,
    types.HASH_WITH_TTLS: _after_a_number(_two_strings),
}
"""For each type that is a count followed by members, the function that skips one member."""


def _counted(member: Extent) -> Extent:
    def end(data: bytes, at: int) -> int:
        count, at = length(data, at)
        for _ in range(count):
            at = member(data, at)
        return at

    return end


def _numbers(count: int) -> Extent:
    """A function that skips `count` numbers."""

    def end(data: bytes, at: int) -> int:
        for _ in range(count):
            _, at = length(data, at)
        return at

    return end


def _stream(version: int) -> Extent:
    """Return a function that skips a stream of the given format version."""
    times = TIME_BYTES * (2 if version >= WITH_ACTIVE_TIME else 1)

    def pending(data: bytes, at: int) -> int:
        return length(data, at + ID_BYTES + TIME_BYTES)[1]

    def consumer(data: bytes, at: int) -> int:
        owned, at = length(data, string(data, at) + times)
        return at + ID_BYTES * owned

    def group(data: bytes, at: int) -> int:
        at = _numbers(3 if version >= WITH_COUNTERS else 2)(data, string(data, at))
        at = _counted(consumer)(data, _counted(pending)(data, at))
        if version >= WITH_RELEASED:
            count, at = length(data, at)
            at += ID_BYTES * count
        return at

    def sent(data: bytes, at: int) -> int:
        return _numbers(2)(data, string(data, at))

    def producer(data: bytes, at: int) -> int:
        return _counted(sent)(data, string(data, at))

    def end(data: bytes, at: int) -> int:
        at = _numbers(8 if version >= WITH_COUNTERS else 3)(data, _counted(_two_strings)(data, at))
        at = _counted(group)(data, at)
        if version >= WITH_PRODUCERS:
            at = _numbers(2)(data, _counted(producer)(data, _numbers(2)(data, at)))
        return at

    return end


EXTENTS: dict[int, Extent] = {
    types.STRING: string,
    **{kind: _counted(member) for kind, member in MEMBERS.items()},
    types.HASH_ZIPMAP: string,
    types.LIST_ZIPLIST: string,
    types.SET_INTSET: string,
    types.ZSET_ZIPLIST: string,
    types.HASH_ZIPLIST: string,
    types.STREAM_LISTPACKS: _stream(1),
    types.HASH_LISTPACK: string,
    types.ZSET_LISTPACK: string,
    types.STREAM_LISTPACKS_2: _stream(2),
    types.SET_LISTPACK: string,
    types.STREAM_LISTPACKS_3: _stream(3),
    types.STREAM_LISTPACKS_4: _stream(4),
    types.STREAM_LISTPACKS_5: _stream(5),
    types.HASH_WITH_TTLS: lambda data, at: _counted(MEMBERS[types.HASH_WITH_TTLS])(data, at + TIME_BYTES),
    types.HASH_LISTPACK_WITH_TTLS: lambda data, at: string(data, at + TIME_BYTES),
}
"""For each type, the function that skips a value, starting after the type's byte."""

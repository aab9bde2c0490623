"""The on-disk format of lists, sets, hashes and sorted sets, which is encoded and decoded in slices.

```
1 byte      version, 1
4 bytes     count of members, little endian
then        slices: each a part (`values.parts`), an array of items
```

An item is a byte string, or a (score, member) pair in a sorted set. Parallel lists, such as a hash's fields and values,
are interleaved. A slice holds a few dozen members and takes about 10 µs to encode. If its strings are long, each item
gets its own slice.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain, islice, repeat
from typing import Any

import msgspec

from redraft.errors import CorruptDataError
from redraft.values.parts import part, parts
from redraft.values.value import Payload

VERSION = 1
SLICE_MEMBERS = 64
SLICE_BYTES = 32 * 1024
"""A larger slice is split into one slice per item."""

_HEADER = struct.Struct("<BI")
decode_strings = msgspec.msgpack.Decoder(list[bytes]).decode


class FrozenRows:
    """A snapshot of parallel lists. It owns them and drops each member once encoded: the value may have been deleted in
    the meantime, and freeing a million strings at once would stall the node."""

    __slots__ = ("_rows",)

    def __init__(self, *rows: list[bytes]) -> None:
        self._rows = rows

    def pieces(self) -> Iterator[bytes]:
        """Encode the payload incrementally. Call only once."""
        rows = self._rows
        count = len(rows[0])
        yield header(count)
        for start in range(0, count, SLICE_MEMBERS):
            end = min(start + SLICE_MEMBERS, count)
            items = [b""] * (len(rows) * (end - start))
            for number, row in enumerate(rows):
                items[number :: len(rows)] = row[start:end]
                row[start:end] = repeat(b"", end - start)
            yield from slices(items, sum(map(len, items)))


class StreamedRows:
    """A snapshot of parallel sequences that are too large to copy, and so are iterated."""

    __slots__ = ("_count", "_rows")

    def __init__(self, count: int, *rows: Iterable[bytes]) -> None:
        self._count, self._rows = count, rows

    def pieces(self) -> Iterator[bytes]:
        """Encode the payload incrementally."""
        yield header(self._count)
        items = chain.from_iterable(zip(*self._rows, strict=True))
        yield from map(part, streamed_slices(items, len(self._rows)))


def streamed_slices(items: Iterator[bytes], rows: int = 1) -> Iterator[list[bytes]]:
    """Group items as `slices` does, without holding many long ones at once."""
    for first in items:
        group, held, size = chain([first], islice(items, rows * SLICE_MEMBERS - 1)), [], 0
        for item in group:
            held.append(item)
            if (size := size + len(item)) > SLICE_BYTES:
                yield from ([each] for each in chain(held, group))
                break
        else:
            yield held


def header(count: int) -> bytes:
    """The payload header for `count` members."""
    return _HEADER.pack(VERSION, count)


def count_members(payload: Payload) -> int:
    """The member count in a payload's header, which is not validated."""
    return int.from_bytes(payload[1 : _HEADER.size], "little")


def slices(items: Sequence[Any], size: int) -> Iterator[bytes]:
    """Encode items totaling `size` bytes as one slice, or as one slice each if they are too large."""
    if size <= SLICE_BYTES:
        yield part(items)
    else:
        for item in items:
            yield part([item])


def decode_items[Item](payload: Payload, decode_slice: Callable[[memoryview], list[Item]], rows: int = 1) -> list[Item]:
    """The items of all slices, `rows` of them for each member. Raises CorruptDataError."""
    items: list[Item] = []
    for each in decode_slices(payload, decode_slice, rows):
        items += each
    return items


def decode_slices[Item](
    payload: Payload, decode_slice: Callable[[memoryview], list[Item]], rows: int = 1
) -> Iterator[list[Item]]:
    """Like `decode_items`, one slice at a time."""
    if len(payload) < _HEADER.size:
        raise CorruptDataError("a collection has a truncated header")
    version, count = _HEADER.unpack_from(payload)
    if version != VERSION:
        raise CorruptDataError(f"a collection has unknown format version {version}")
    found = 0
    for each in parts(payload, _HEADER.size):
        try:
            items = decode_slice(each)
        except msgspec.DecodeError as error:
            raise CorruptDataError(f"a collection has a corrupt slice: {error}") from error
        found += len(items)
        if found <= rows * count:
            yield items
    if found != rows * count:
        raise CorruptDataError(f"a collection has {found} items, expected {rows} x {count}")

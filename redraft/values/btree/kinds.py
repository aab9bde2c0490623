"""The kinds of items that a leaf can hold, and the format of its record.

```
strings     0x01, the offset of each string and of the end (4 bytes each, little endian), the strings
numbers     0x01, 8 bytes each, little endian
```
"""

from __future__ import annotations

import struct
import sys
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterator, MutableSequence, Sequence
from functools import cache, lru_cache
from itertools import accumulate, pairwise, repeat
from os.path import commonprefix
from typing import Any

from redraft.errors import CorruptDataError
from redraft.values.btree.page import Page

Splice = tuple[int, int, bytes | None]
"""The first and the end position of some strings, and the one that replaces them, if any."""

LEAF_MARK = b"\1"
OFFSET_BYTES = 4
NUMBER_BYTES = 8

ITEMS_PER_EDIT = 16
"""One change to a packed leaf takes about as long as unpacking and packing this many strings."""
_span_at = struct.Struct("<xII").unpack_from
_offset_at = struct.Struct("<xI").unpack_from


class Kind[Item]:
    """How a tree measures, orders and encodes its items. Items are immutable."""

    is_sorted = False
    key: Callable[[Item], Any] | None = None
    """Returns an item's sort key; None if items are their own keys."""
    has_trees = False
    """Whether items have trees of their own (`btree.rows`). Such leaves have no packed state."""
    page_factor = 1
    """Leaves are this multiple of the page size."""
    live_factor, live_item_bytes = 1, 0
    """The memory of a live leaf, per byte of its size and per unit of its weight."""
    weight: Callable[[Item], int] | None = None
    """Returns a second measure by which items can be located; None if each weighs 1."""
    fixed_size = 0
    """The part of `size` that all items have."""
    own_size: Callable[[Item], int] | None = None
    """Returns the rest of an item's `size`; None if there is none, so that replacing an item changes no count."""

    def size(self, item: Item) -> int:
        """About the bytes that an item takes in a record."""
        return self.fixed_size + (self.own_size(item) if self.own_size else 0)

    def live_bytes(self, leaf: Page) -> int:
        """The memory of a live leaf's items."""
        return self.live_factor * leaf.size_bytes + self.live_item_bytes * leaf.weight

    def sizes(self, items: Sequence[Item]) -> list[int]:
        """Batch version of `size`."""
        return list(map(self.size, items))

    def total_size(self, items: Sequence[Item]) -> int:
        """The sum of `sizes`."""
        return sum(map(self.size, items))

    def pack(self, items: Sequence[Item]) -> bytes:
        """The record of a live or packed leaf."""
        raise NotImplementedError

    def view(self, record: bytes, count: int) -> Sequence[Item]:
        """The items of a record, read-only. A slice of them is a live leaf. Raises CorruptDataError."""
        raise NotImplementedError

    def live(self, items: Sequence[Item]) -> MutableSequence[Item]:
        """A new live leaf."""
        return list(items)

    def offset_of(self, items: Sequence[Any], key: Any) -> int:
        """The number of a sorted leaf's items that are below a key."""
        return bisect_left(items, key, key=self.key)

    def separator(self, before: Item, after: Item) -> Any:
        """A key above that of one item, and at most that of the next."""
        return after if self.key is None else self.key(after)


class PackedStrings(Sequence[bytes]):
    """The strings of a record. A change builds a new record, so it suits a leaf that has few."""

    __slots__ = ("_count", "edits", "record")

    def __init__(self, record: bytes, count: int) -> None:
        self.record, self._count, self.edits = record, count, 0
        start = len(LEAF_MARK) + OFFSET_BYTES * (count + 1)
        if not (
            len(record) >= start
            and record.startswith(LEAF_MARK)
            and _span_at(record)[0] == start
            and _span_at(record, OFFSET_BYTES * (count - 1))[1] == len(record)
        ):
            raise CorruptDataError(f"a page does not have its {count} strings")

    def __len__(self) -> int:
        return self._count

    def __getitem__(self, at: Any) -> Any:
        record = self.record
        if type(at) is int:
            start, end = _span_at(record, OFFSET_BYTES * at)
            return record[start:end]
        first, stop, _ = at.indices(self._count)
        offsets = struct.unpack_from(f"<x{max(0, stop - first) + 1}I", record, OFFSET_BYTES * first)
        return [record[start:end] for start, end in pairwise(offsets)]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self[:])  # type: ignore[no-any-return]

    @property
    def size_bytes(self) -> int:
        """The `Kind.total_size` of the strings."""
        return len(self.record) - len(LEAF_MARK) - OFFSET_BYTES

    def copy(self) -> PackedStrings:
        clone = object.__new__(PackedStrings)
        clone.record, clone._count, clone.edits = self.record, self._count, 0
        return clone

    def __setitem__(self, at: int, string: bytes) -> None:
        record = self.record
        start, end = _span_at(record, OFFSET_BYTES * at)
        if len(string) == end - start:
            self.record, self.edits = b"".join([record[:start], string, record[end:]]), self.edits + 1
        else:
            self.splice([(at, at + 1, string)])

    def insert(self, at: int, string: bytes) -> None:
        self.splice([(at, at, string)])

    def pop(self, at: int) -> bytes:
        string: bytes = self[at]
        self.splice([(at, at + 1, None)])
        return string

    def rank(self, key: bytes) -> int:
        """`bisect_left`, without a call for each comparison."""
        record, low, high = self.record, 0, self._count
        while low < high:
            start, end = _span_at(record, OFFSET_BYTES * (middle := (low + high) >> 1))
            if record[start:end] < key:
                low = middle + 1
            else:
                high = middle
        return low

    def splice(self, splices: list[Splice]) -> None:
        """Make ascending changes in one pass over the record."""
        record, count = self.record, self._count
        self._count += sum([(string is not None) - (stop - first) for first, stop, string in splices])
        self.edits += 1
        distance, done, copied = OFFSET_BYTES * (self._count - count), 0, 1 + OFFSET_BYTES * (count + 1)
        width, remainder = divmod(len(record) - copied, count or 1)
        is_uniform = not remainder and record.startswith(_uniform_offsets(count, width), 1)
        runs, strings = [], list[bytes]()
        for first, stop, string in splices:
            start, end = _offset_at(record, OFFSET_BYTES * first)[0], _offset_at(record, OFFSET_BYTES * stop)[0]
            runs.append((done, first + (string is not None), distance))
            strings += record[copied:start], string or b""
            distance, done, copied = distance + len(strings[-1]) - (end - start), stop, end
            is_uniform = is_uniform and (string is None or len(string) == width)
        if is_uniform:
            offsets = [_uniform_offsets(self._count, width)]
        else:
            runs.append((done, count + 1, distance))
            offsets = [_shifted(record[1 + OFFSET_BYTES * at : 1 + OFFSET_BYTES * to], by) for at, to, by in runs]
        self.record = b"".join([LEAF_MARK, *offsets, *strings, record[copied:]])


@lru_cache(maxsize=128)
def _uniform_offsets(count: int, width: int) -> bytes:
    """The offsets of strings of one length."""
    start = len(LEAF_MARK) + OFFSET_BYTES * (count + 1)
    return struct.pack(f"<{count + 1}I", *accumulate(repeat(width, count), initial=start))


@cache
def _ones(bits: int) -> int:
    """An integer of 2 ** `bits` bytes in which each offset is 1."""
    return int.from_bytes(b"\1\0\0\0" * ((1 << bits) // OFFSET_BYTES), "little")


def _shifted(offsets: bytes, distance: int) -> bytes:
    """Add to all offsets at once, as the digits of one integer."""
    if not distance:
        return offsets
    ones = _ones(bits := len(offsets).bit_length()) >> 8 * ((1 << bits) - len(offsets))
    return (int.from_bytes(offsets, "little") + distance * ones).to_bytes(len(offsets), "little")


def pack_strings(strings: Sequence[bytes]) -> bytes:
    """The record that `PackedStrings` reads."""
    offsets = accumulate(map(len, strings), initial=len(LEAF_MARK) + OFFSET_BYTES * (len(strings) + 1))
    return b"".join([LEAF_MARK, struct.pack(f"<{len(strings) + 1}I", *offsets), *strings])


class Strings(Kind[bytes]):
    """Byte strings."""

    live_item_bytes = 48
    fixed_size = OFFSET_BYTES

    def __init__(self, *, is_sorted: bool) -> None:
        self.is_sorted, self.own_size = is_sorted, len

    def sizes(self, items: Sequence[bytes]) -> list[int]:
        return [len(item) + OFFSET_BYTES for item in items]

    def total_size(self, items: Sequence[bytes]) -> int:
        return sum(map(len, items)) + OFFSET_BYTES * len(items)

    def pack(self, items: Sequence[bytes]) -> bytes:
        return items.record if type(items) is PackedStrings else pack_strings(items)

    def view(self, record: bytes, count: int) -> Sequence[bytes]:
        return PackedStrings(record, count)

    def offset_of(self, items: Sequence[bytes], key: bytes) -> int:
        return items.rank(key) if type(items) is PackedStrings else bisect_left(items, key)

    def separator(self, before: bytes, after: bytes) -> bytes:
        """The shortest separator, since a member of a sorted set can be very long."""
        return after[: len(commonprefix([before, after])) + 1]  # noqa: RUF071 (these are no paths)


class Numbers(Kind[Any]):
    """Integers or floats of 8 bytes. They are an `array` in every resident state."""

    fixed_size = NUMBER_BYTES

    def __init__(self, typecode: str, *, is_sorted: bool) -> None:
        self._typecode, self.is_sorted = typecode, is_sorted

    def sizes(self, items: Sequence[Any]) -> list[int]:
        return [NUMBER_BYTES] * len(items)

    def total_size(self, items: Sequence[Any]) -> int:
        return NUMBER_BYTES * len(items)

    def pack(self, items: Sequence[Any]) -> bytes:
        return LEAF_MARK + _little_endian(self.live(items)).tobytes()

    def view(self, record: bytes, count: int) -> Sequence[Any]:
        if len(record) != len(LEAF_MARK) + NUMBER_BYTES * count or not record.startswith(LEAF_MARK):
            raise CorruptDataError(f"a page does not have its {count} numbers")
        return _little_endian(array(self._typecode, record[len(LEAF_MARK) :]))

    def live(self, items: Sequence[Any]) -> array[Any]:
        return array(self._typecode, items)


def _little_endian(numbers: array[Any]) -> array[Any]:
    if sys.byteorder == "big":
        numbers.byteswap()
    return numbers


STRINGS, SORTED_STRINGS = Strings(is_sorted=False), Strings(is_sorted=True)
FLOATS, SORTED_INTEGERS = Numbers("d", is_sorted=False), Numbers("Q", is_sorted=True)

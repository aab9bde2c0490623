"""The value of a vector set: named vectors of one size, each with optional attributes.

Each element has a *slot*, a number below the size of the set. A new element takes the next slot, and a removal moves
the last element into the free one. A vector is stored as a *row* of fixed size: its quantized components, then
`ROW_TAIL`.

| Sequence | Items |
|---|---|
| index | For each element in the order of the names, its escaped name and its slot |
| names | By slot |
| attributes | By slot: empty for none, and otherwise a space and the text, which is still valid JSON if the text is |
| blocks | The rows of consecutive slots. All blocks but the last are full. |
| matrix | The rows of a projection matrix in 32-bit floats, unless it is the standard one (`projection`) |
"""

from __future__ import annotations

import enum
import struct
from collections.abc import Iterator
from itertools import chain
from typing import NamedTuple

import msgspec

from redraft.values.composite import Composite, Items

MAX_DIMENSIONS = 1 << 16
MAX_MATRIX_ENTRIES = 1 << 24
MIN_LINKS, DEFAULT_LINKS, MAX_LINKS = 4, 16, 4096
BLOCK_BYTES = 32 << 10
"""The most in a block of several rows. A write copies one block, and a scan pays a few microseconds for each."""
ROW_TAIL = struct.Struct("<ff")
"""The norm of the original vector, and the *range*: the largest magnitude among its normalized components."""

_SLOT_BYTES = 4
_END_OF_NAME, _ESCAPED_ZERO = b"\0\0", b"\0\1"


class Quantization(enum.IntEnum):
    """How components are stored. The numbers are those in Redis's payloads."""

    NOQUANT = 0
    Q8 = 1
    BIN = 2


class Shape(msgspec.Struct, frozen=True, array_like=True):
    """What the first VADD decides."""

    dimensions: int
    """The number of components of a stored vector."""
    quantization: Quantization
    links: int
    """The option M. It has no effect, but Redis reports and compares it."""
    input_dimensions: int = 0
    """The number of components before the projection, or 0 without one."""

    def is_valid(self) -> bool:
        """Whether it is within the limits."""
        return (
            0 < self.dimensions <= (self.input_dimensions or self.dimensions) <= MAX_DIMENSIONS
            and self.dimensions * self.input_dimensions <= MAX_MATRIX_ENTRIES
            and MIN_LINKS <= self.links <= MAX_LINKS
        )

    @property
    def components_bytes(self) -> int:
        """The size of a row without its tail. Bits are padded to 64."""
        if self.quantization is Quantization.BIN:
            return (self.dimensions + 63) // 64 * 8
        return self.dimensions if self.quantization is Quantization.Q8 else 4 * self.dimensions

    @property
    def row_bytes(self) -> int:
        return self.components_bytes + ROW_TAIL.size

    @property
    def block_rows(self) -> int:
        """The number of rows in a full block."""
        return max(1, BLOCK_BYTES // self.row_bytes)


class VectorSetHeader(msgspec.Struct, array_like=True):
    """A set's shape and counters."""

    shape: Shape
    additions: int = 0
    """The number of vectors that were added or replaced."""
    attribute_count: int = 0
    """The number of elements that have attributes."""


class Element(NamedTuple):
    """An element apart from its set."""

    name: bytes
    row: bytes
    attributes: bytes | None


def _key(name: bytes) -> bytes:
    """Keys sort like their names, and none is a prefix of another."""
    return name.replace(b"\0", _ESCAPED_ZERO) + _END_OF_NAME


def index_item(name: bytes, slot: int) -> bytes:
    """The item of an element in the index."""
    return _key(name) + slot.to_bytes(_SLOT_BYTES)


def name_in(item: bytes) -> bytes:
    """The name in an item of the index."""
    return item[: -len(_END_OF_NAME) - _SLOT_BYTES].replace(_ESCAPED_ZERO, b"\0")


def attributes_item(attributes: bytes | None) -> bytes:
    """The stored form of an element's attributes."""
    return b"" if attributes is None else b" " + attributes


def attributes_in(item: bytes) -> bytes | None:
    """The inverse of `attributes_item`."""
    return item[1:] if item else None


class VectorSet(Composite[VectorSetHeader]):
    """See the module. `len` counts the items of all sequences, and `size` the elements."""

    __slots__ = ()

    type_name = b"vectorset"
    tag = 17
    header_class = VectorSetHeader
    is_sorted = (True, False, False, False, False)

    @property
    def index(self) -> Items:
        return self.sequences[0]

    @property
    def names(self) -> Items:
        return self.sequences[1]

    @property
    def attributes(self) -> Items:
        return self.sequences[2]

    @property
    def blocks(self) -> Items:
        return self.sequences[3]

    @property
    def matrix(self) -> Items:
        return self.sequences[4]

    @property
    def shape(self) -> Shape:
        return self.header.shape

    @property
    def size(self) -> int:
        return len(self.names)

    def rank(self, name: bytes, *, is_inclusive: bool = False) -> int:
        """The number of names below a name, or up to it."""
        return self.index.rank(_key(name + b"\0" if is_inclusive else name))

    def maybe_slot(self, name: bytes) -> int | None:
        """The slot of an element, or None if the set lacks it."""
        index, key = self.index, _key(name)
        position = index.rank(key)
        if position < len(index) and (item := index[position]).startswith(key):
            return int.from_bytes(item[-_SLOT_BYTES:])
        return None

    def row(self, slot: int) -> bytes:
        """The stored vector of a slot."""
        block, start, end = self._place_of(slot)
        return self.blocks[block][start:end]

    def elements(self) -> Iterator[Element]:
        """All elements, by slot."""
        width = self.shape.row_bytes
        rows = chain.from_iterable(
            [block[start : start + width] for start in range(0, len(block), width)] for block in self.blocks
        )
        return map(Element, self.names, rows, map(attributes_in, self.attributes))

    def put(self, name: bytes, row: bytes) -> tuple[int, bool]:
        """Add an element, or replace its vector. Returns its slot, and whether it is new."""
        slot = self.maybe_slot(name)
        is_new = slot is None
        if slot is None:
            slot = self.size
            self.index.add(index_item(name, slot))
            self.names.insert_all(slot, [name])
            self.attributes.insert_all(slot, [b""])
        self._set_row(slot, row)
        self.header.additions += 1
        return slot, is_new

    def set_attributes(self, slot: int, attributes: bytes | None) -> None:
        """Replace or remove the attributes of a slot."""
        self.header.attribute_count += (attributes is not None) - bool(self.attributes[slot])
        self.attributes[slot] = attributes_item(attributes)

    def remove(self, slot: int) -> None:
        """Remove the element of a slot."""
        index, names, attributes = self.index, self.names, self.attributes
        last = self.size - 1
        position = self.rank(names[slot])
        index.delete(position, position + 1)
        self.header.attribute_count -= bool(attributes[slot])
        if slot != last:
            moved = names[last]
            index[self.rank(moved)] = index_item(moved, slot)
            names[slot] = moved
            attributes[slot] = attributes[last]
            self._set_row(slot, self.row(last))
        names.delete(last, last + 1)
        attributes.delete(last, last + 1)
        block, start, _ = self._place_of(last)
        if start:
            self.blocks[block] = self.blocks[block][:start]
        else:
            self.blocks.delete(block, block + 1)

    def _place_of(self, slot: int) -> tuple[int, int, int]:
        """The block of a slot, and the offsets at which its row starts and ends."""
        block, position = divmod(slot, self.shape.block_rows)
        width = self.shape.row_bytes
        return block, position * width, (position + 1) * width

    def _set_row(self, slot: int, row: bytes) -> None:
        block, start, end = self._place_of(slot)
        if block == len(self.blocks):
            self.blocks.insert_all(block, [row])
        else:
            old = memoryview(self.blocks[block])
            self.blocks[block] = b"".join([old[:start], row, old[end:]])

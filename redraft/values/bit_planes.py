"""The 16,384 registers of HyperLogLogs, bit by bit: all of them compared and counted by a few operations on integers.

Theory. Packed, a register is six bits in a row. Cut into six *rows*, each of a sixth of the registers, the packed
bytes are six large integers, and bit `b` of a row's register `q` stands at its bit `6q + b`. A *plane* has one bit of
every register: in plane `b` that of row `r` stands at `6q + r`. So rows and planes are each other's transpose, six by
six bits at a time, which takes nine swaps between two rows (Henry S. Warren, Hacker's Delight, "Transposing a Bit
Matrix"): first of halves, then within each half.

Integers of 2 KB take 0.3 µs an operation. That makes 30 µs for the planes of a value, 8 for a maximum and 32 to count
which value how many registers have, where a byte for each register takes 50, 25 and 160.

What this leaves out: what a register means (`values.cardinality`), and where it is kept (`values.hyperloglog`).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import reduce

from redraft.values.cardinality import REGISTERS

REGISTER_BITS = 6
PACKED_BYTES = REGISTERS * REGISTER_BITS // 8
ROW_BYTES = -(-PACKED_BYTES // (REGISTER_BITS * 3)) * 3
"""A sixth of them, rounded up to whole registers."""
PLACES = ROW_BYTES * 8
"""Bits of a plane: more than there are registers; the surplus bits are 0."""

_EACH = ((1 << PLACES) - 1) // ((1 << REGISTER_BITS) - 1)
"""A 1 for each register of a row."""
_HALF = _EACH * 0b000111
_FIRSTS = _EACH * 0b001001
_SECONDS = _EACH * 0b010010

Planes = list[int]
"""Six; the lowest bits first."""


def planes_of(packed: bytes | bytearray) -> Planes:
    """The planes of packed registers."""
    starts = range(0, PACKED_BYTES, ROW_BYTES)
    return _transposed([int.from_bytes(packed[start : start + ROW_BYTES], "little") for start in starts])


def packed_of(planes: Planes) -> bytes:
    """The packed registers that have these planes."""
    return b"".join([row.to_bytes(ROW_BYTES, "little") for row in _transposed(planes)])[:PACKED_BYTES]


def _transposed(rows: list[int]) -> list[int]:
    a, b, c, d, e, f = rows
    a, d = _swapped(a, d, 3, _HALF)
    b, e = _swapped(b, e, 3, _HALF)
    c, f = _swapped(c, f, 3, _HALF)
    a, b = _swapped(a, b, 1, _FIRSTS)
    a, c = _swapped(a, c, 2, _FIRSTS)
    b, c = _swapped(b, c, 1, _SECONDS)
    d, e = _swapped(d, e, 1, _FIRSTS)
    d, f = _swapped(d, f, 2, _FIRSTS)
    e, f = _swapped(e, f, 1, _SECONDS)
    return [a, b, c, d, e, f]


def _swapped(upper: int, lower: int, distance: int, places: int) -> tuple[int, int]:
    """Two rows with the bits of `lower` at `places` exchanged for those of `upper`, `distance` further up."""
    differing = (upper >> distance ^ lower) & places
    return upper ^ differing << distance, lower ^ differing


def highest(each: Iterable[Planes]) -> Planes:
    """The maximum of each register over several values; all zeros if there are none."""
    return reduce(_higher, each, [0] * REGISTER_BITS)


def _higher(first: Planes, second: Planes) -> Planes:
    # Where the highest bit that differs is the second's, the first is less.
    less = 0
    for ours, theirs in zip(first, second, strict=True):
        less ^= (ours ^ theirs) & (less ^ theirs)
    return [ours ^ (ours ^ theirs) & less for ours, theirs in zip(first, second, strict=True)]


def counts_of(planes: Planes) -> list[int]:
    """How many registers have the value 0, 1, 2 … 63."""
    groups = [(0, PLACES, (1 << PLACES) - 1)]
    """The highest bits of a value, how many registers have them, and which."""
    for plane in reversed(planes):
        parted = []
        for value, count, places in groups:
            ones = places & plane
            with_one = ones.bit_count()
            if with_one:
                parted.append((value << 1 | 1, with_one, ones))
            if with_one < count:
                parted.append((value << 1, count - with_one, places ^ ones))
        groups = parted
    counts = [0] * (1 << REGISTER_BITS)
    for value, count, _ in groups:
        counts[value] = count
    counts[0] -= PLACES - REGISTERS
    return counts

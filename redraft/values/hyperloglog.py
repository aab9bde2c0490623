"""The HyperLogLog string format, byte-compatible with Redis so that values can be exchanged.

```
4 bytes     HYLL
1 byte      0 dense, 1 sparse
3 bytes     zeros
8 bytes     cached cardinality, little endian; the top bit is set if it is stale
the rest    the registers (see `values.cardinality`)
```

The *dense* encoding has 6 bits per register, least significant bit first, in 12,288 bytes. The *sparse* encoding is
run-length coded:

```
00nnnnnn              n+1 registers are 0                     ZERO
01nnnnnn nnnnnnnn     n+1 registers are 0                     XZERO
1vvvvvnn              n+1 registers are v+1                   VAL
```

Sparse values are edited in place by Redis's rules, so their bytes depend on insertion order. A value becomes
permanently dense when it would exceed `SPARSE_MAX_BYTES` or a register would exceed 32.

Finding a register's opcode is a linear search that takes 5 to 30 µs. It runs in C: between XZEROs every byte is an
opcode, so a translation table gives the number of registers that a byte range covers.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

from redraft.values import bit_planes
from redraft.values.bit_planes import Planes
from redraft.values.cardinality import REGISTERS
from redraft.values.paged.string import AnyString
from redraft.values.value import StringValue

MAGIC = b"HYLL"
DENSE, SPARSE = 0, 1
HEADER_BYTES = 16
DENSE_BYTES = HEADER_BYTES + REGISTERS * 6 // 8
SPARSE_MAX_BYTES = 3000
"""Redis's default for `hll-sparse-max-bytes`, including the header. It is a constant because the encoding is replicated
state and must not depend on a node's configuration."""
SPARSE_MAX_RANK = 32
STALE = 0x80
"""The stale flag in the last byte of the cached cardinality."""
MERGED_OPCODES = 5
"""The number of opcodes checked for mergeable runs after a change."""

_EMPTY = MAGIC + bytes((SPARSE,)) + bytes(10) + bytes((STALE,)) + b"\x7f\xff"
_RUNS = re.compile(rb"([^\x40-\x7f]*)([\x40-\x7f].?)?", re.DOTALL)
"""Matches a sequence of one-byte opcodes and the following XZERO."""
_SPANS = bytes([opcode + 1 if opcode < 0x40 else (opcode & 3) + 1 for opcode in range(256)])
"""The run length of each one-byte opcode."""
_COVERED = [
    bytes(opcode + 1) if opcode < 0x40 else bytes(((opcode >> 2 & 31) + 1,)) * ((opcode & 3) + 1)
    for opcode in range(256)
]
"""The decoded registers of each one-byte opcode."""

# Unpacking tables: a byte's contribution to each register that it overlaps.
_LOW_6 = bytes([byte & 63 for byte in range(256)])
_HIGH_2 = bytes([byte >> 6 for byte in range(256)])
_LOW_4_UP = bytes([(byte & 15) << 2 for byte in range(256)])
_HIGH_4 = bytes([byte >> 4 for byte in range(256)])
_LOW_2_UP = bytes([(byte & 3) << 4 for byte in range(256)])
_HIGH_6 = bytes([byte >> 2 for byte in range(256)])
# Packing tables: a register's contribution to each byte that it overlaps.
_TO_HIGH_2 = bytes([(rank & 3) << 6 for rank in range(256)])
_TO_LOW_4 = bytes([rank >> 2 & 15 for rank in range(256)])
_TO_HIGH_4 = bytes([(rank & 15) << 4 for rank in range(256)])
_TO_LOW_2 = bytes([rank >> 4 & 3 for rank in range(256)])
_TO_HIGH_6 = bytes([(rank & 63) << 2 for rank in range(256)])


class CorruptedError(ValueError):
    """The opcodes of a sparse value do not cover exactly 16,384 registers."""


def empty() -> bytearray:
    """Create an empty HyperLogLog."""
    return bytearray(_EMPTY)


def is_hyperloglog(value: AnyString) -> bool:
    """Whether a string has a HyperLogLog header and, if dense, the right length."""
    if len(value) < HEADER_BYTES or value[:4] != MAGIC or value[4] not in (DENSE, SPARSE):
        return False
    return value[4] == SPARSE or len(value) == DENSE_BYTES


# The cached count.


def maybe_cached_count(value: AnyString) -> int | None:
    """The cached cardinality, or None if it is stale."""
    return None if value[15] & STALE else int.from_bytes(value[8:16], "little")


def cache_count(value: bytearray, count: int) -> None:
    """Cache the current cardinality."""
    value[8:16] = count.to_bytes(8, "little")


def invalidate_count(value: bytearray) -> None:
    """Mark the cached cardinality as stale."""
    value[15] |= STALE


# All registers.


def registers(value: StringValue) -> bytes:
    """The registers, a byte each. Raises CorruptedError."""
    if value[4] == DENSE:
        return unpacked(value[HEADER_BYTES:])
    parts: list[bytes] = []
    covered = 0
    for match in _RUNS.finditer(value, HEADER_BYTES):
        run = match[1]
        covered += sum(run.translate(_SPANS)) if len(run) <= REGISTERS else len(run)
        zeros = _span(match[2]) if match[2] else 0
        covered += zeros
        if covered > REGISTERS:
            break
        parts += map(_COVERED.__getitem__, run)
        parts.append(bytes(zeros))
    if covered != REGISTERS:
        raise CorruptedError
    return b"".join(parts)


def planes(value: StringValue) -> Planes:
    """The registers as bit planes. Raises CorruptedError."""
    return bit_planes.planes_of(value[HEADER_BYTES:] if value[4] == DENSE else packed(registers(value)))


def make_dense(value: bytearray) -> None:
    """Convert a value to the dense encoding. Raises CorruptedError."""
    if value[4] == SPARSE:
        value[HEADER_BYTES:] = packed(registers(value))
        value[4] = DENSE


def unpacked(dense: StringValue) -> bytes:
    """Unpack dense registers (four per three bytes) into one byte each."""
    first, second, third = dense[0::3], dense[1::3], dense[2::3]
    ranks = bytearray(REGISTERS)
    ranks[0::4] = first.translate(_LOW_6)
    ranks[1::4] = _bitwise_or(first.translate(_HIGH_2), second.translate(_LOW_4_UP))
    ranks[2::4] = _bitwise_or(second.translate(_HIGH_4), third.translate(_LOW_2_UP))
    ranks[3::4] = third.translate(_HIGH_6)
    return bytes(ranks)


def packed(ranks: bytes) -> bytes:
    """Pack one-byte registers into the dense encoding."""
    first, second, third, fourth = (ranks[number::4] for number in range(4))
    dense = bytearray(DENSE_BYTES - HEADER_BYTES)
    dense[0::3] = _bitwise_or(first, second.translate(_TO_HIGH_2))
    dense[1::3] = _bitwise_or(second.translate(_TO_LOW_4), third.translate(_TO_HIGH_4))
    dense[2::3] = _bitwise_or(third.translate(_TO_LOW_2), fourth.translate(_TO_HIGH_6))
    return bytes(dense)


def _bitwise_or(first: StringValue, second: StringValue) -> bytes:
    """The bitwise OR of two byte strings."""
    return (int.from_bytes(first, "little") | int.from_bytes(second, "little")).to_bytes(len(first), "little")


# One register.


def raise_register(value: bytearray, register: int, rank: int) -> bool:
    """Raise a register to at least `rank` and return whether it changed. Does not invalidate the cached cardinality.
    Raises CorruptedError."""
    if value[4] == SPARSE:
        raised = _raise_sparse(value, register, rank, _SearchHint()) if rank <= SPARSE_MAX_RANK else None
        if raised is not None:
            return raised
        make_dense(value)
    return _raise_dense(value, register, rank)


def dense_rank(value: StringValue, register: int) -> int:
    """A register of a dense value."""
    position, shift = HEADER_BYTES + register * 6 // 8, register * 6 & 7
    return int.from_bytes(value[position : position + 2], "little") >> shift & 63


def _raise_dense(value: bytearray, register: int, rank: int) -> bool:
    if dense_rank(value, register) >= rank:
        return False
    position, shift = HEADER_BYTES + register * 6 // 8, register * 6 & 7
    window = int.from_bytes(value[position : position + 2], "little")
    window = window & ~(63 << shift) | rank << shift
    value[position] = window & 0xFF
    if shift > 2:
        value[position + 1] = window >> 8
    return True


def raise_all(value: bytearray, wanted: Planes) -> None:
    """Set all registers to `wanted`, as if raising them one by one in order. None may decrease. Raises
    CorruptedError."""
    dense = bit_planes.packed_of(wanted)
    if value[4] == SPARSE:
        ranks = unpacked(dense)
        if max(ranks) <= SPARSE_MAX_RANK and _raise_all_sparse(value, ranks):
            return
    value[HEADER_BYTES:] = dense
    value[4] = DENSE


def _raise_all_sparse(value: bytearray, ranks: bytes) -> bool:
    """Raise the registers of a sparse value. Returns False if it must become dense."""
    start = _SearchHint()
    for register, (old, rank) in enumerate(zip(registers(value), ranks, strict=True)):
        if rank > old and _raise_sparse(value, register, rank, start) is None:
            return False
    return True


class _SearchHint:
    """A search hint: an opcode shortly before the last one found."""

    __slots__ = ("before", "first", "position")

    def __init__(self) -> None:
        self.position = HEADER_BYTES
        self.before = HEADER_BYTES
        """The offset of the preceding opcode, or of this one if it is the first."""
        self.first = 0
        """The first register that the opcode covers."""


def _raise_sparse(value: bytearray, register: int, rank: int, start: _SearchHint) -> bool | None:
    """Like `raise_register`, but does nothing and returns None if the value must become dense."""
    position, before, first = _locate(value, register, start)
    opcode = value[position]
    size = 1
    old_rank = 0
    if opcode & 0x80:
        old_rank = (opcode >> 2 & 31) + 1
        if old_rank >= rank:
            return False
        span = (opcode & 3) + 1
    elif opcode & 0x40:
        size = 2
        span = _span(value[position : position + 2])
    else:
        span = opcode + 1
    lower, upper = register - first, first + span - 1 - register
    opcodes = _run(old_rank, lower) + _run(rank, 1) + _run(old_rank, upper)
    length = len(value) + len(opcodes) - size
    if len(opcodes) > size and length > SPARSE_MAX_BYTES:
        return None
    value[position : position + size] = opcodes
    del value[length:]  # Redis counts both bytes of a truncated final XZERO
    _join_runs(value, before)
    return True


def _span(xzero: StringValue) -> int:
    # If the opcode is truncated, Redis reads the string's NUL terminator.
    return (int.from_bytes(xzero.ljust(2, b"\0"), "big") & 0x3FFF) + 1


def _run(rank: int, length: int) -> bytes:
    """Encode a run as an opcode, or as nothing if it is empty. A VAL run is at most 4 long."""
    if not length:
        return b""
    if rank:
        return bytes((0x80 | rank - 1 << 2 | length - 1,))
    return (0x4000 | length - 1).to_bytes(2, "big") if length > 64 else bytes((length - 1,))


def _locate(value: bytearray, register: int, near: _SearchHint) -> tuple[int, int, int]:
    """Find the opcode that covers a register. Raises CorruptedError.

    Returns its offset, the preceding opcode's offset (its own if it is the first) and its first register. Moves `near`
    to one or two opcodes before it.
    """
    first, before = near.first, near.before
    for match in _RUNS.finditer(value, near.position):
        start, end = match.span(1)
        spans = match[1].translate(_SPANS)
        covered = sum(spans)
        if register < first + covered:
            index, reached = _bisect_opcodes(spans, first, register)
        elif match[2] and register < first + covered + _span(match[2]):
            index, reached = len(spans), first + covered
        else:
            first += covered + (_span(match[2]) if match[2] else 0)
            before = end
            continue
        position = start + index
        if index < 2:
            near.position, near.before, near.first = start, before, first
        else:
            near.position, near.before, near.first = position - 1, position - 2, reached - spans[index - 1]
        return position, position - 1 if index else before, reached
    raise CorruptedError


def _bisect_opcodes(spans: bytes, first: int, register: int) -> tuple[int, int]:
    """Bisect one-byte opcodes that start at register `first`. Returns the index and first register of the opcode that
    covers `register`."""
    index = 0
    while len(spans) > 1:
        half = len(spans) // 2
        half_span = sum(spans[:half])
        if register < first + half_span:
            spans = spans[:half]
        else:
            first += half_span
            index += half
            spans = spans[half:]
    return index, first


def _join_runs(value: bytearray, position: int) -> None:
    """Merge adjacent VALs of equal rank where they fit in one, checking a few opcodes from `position`."""
    for _ in range(MERGED_OPCODES):
        if position >= len(value):
            return
        opcode = value[position]
        if not opcode & 0x80:
            position += 2 if opcode & 0x40 else 1
            continue
        following = value[position + 1] if position + 1 < len(value) else 0
        length = (opcode & 3) + (following & 3) + 2
        if following & 0x80 and not (opcode ^ following) & 0x7C and length <= 4:
            value[position : position + 2] = _run((opcode >> 2 & 31) + 1, length)
        else:
            position += 1


def opcodes(value: StringValue) -> Iterator[tuple[int, int, bool]]:
    """The runs of a sparse value: rank, length, and whether it is an XZERO."""
    for match in _RUNS.finditer(value, HEADER_BYTES):
        for opcode in match[1]:
            yield (opcode >> 2 & 31) + 1 if opcode & 0x80 else 0, _SPANS[opcode], False
        if match[2]:
            yield 0, _span(match[2]), True

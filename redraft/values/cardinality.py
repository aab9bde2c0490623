"""HyperLogLog hashing and cardinality estimation over 16,384 registers.

An element is hashed to 64 bits. 14 bits select a register, and the position of the first set bit in the other 50 is the
*rank*; rank r has probability 2^-r. Each register keeps its maximum rank. The estimate is computed from the histogram
of ranks, with a standard error of 0.81% (Otmar Ertl, New cardinality estimation algorithms for HyperLogLog sketches,
arXiv:1702.01284, algorithm 6). For compatibility with Redis the hash is Austin Appleby's MurmurHash64A, which takes 0.3
µs per 8 bytes.

The estimate is identical on every machine: it uses only addition, multiplication, division and square roots, whose
rounding IEEE 754 specifies exactly.

See `values.hyperloglog` for the storage format and `values.bit_planes` for merging and counting.
"""

from __future__ import annotations

import math
import struct

from redraft.common.integers import INT64_MAX

REGISTERS = 1 << 14
RANK_BITS = 50
SEED = 0xADC83B19

_MASK = (1 << 64) - 1
_MULTIPLIER = 0xC6A4A7935BD1E995
_SHIFT = 47
_ALPHA = 0.721347520444481703680
"""1 / (2 ln 2)."""


def hash64(data: bytes) -> int:
    """MurmurHash64A with Redis's seed."""
    words = len(data) >> 3
    result = SEED ^ (len(data) * _MULTIPLIER & _MASK)
    for word in struct.unpack_from(f"<{words}Q", data):
        word = word * _MULTIPLIER & _MASK
        word = (word ^ word >> _SHIFT) * _MULTIPLIER & _MASK
        result = (result ^ word) * _MULTIPLIER & _MASK
    if len(data) & 7:
        result = (result ^ int.from_bytes(data[words * 8 :], "little")) * _MULTIPLIER & _MASK
    result = (result ^ result >> _SHIFT) * _MULTIPLIER & _MASK
    return result ^ result >> _SHIFT


def register_and_rank(element: bytes) -> tuple[int, int]:
    """The register of an element, and the element's rank: from 1 to 51."""
    hashed = hash64(element)
    rest = hashed >> 14 | 1 << RANK_BITS
    return hashed & REGISTERS - 1, (rest & -rest).bit_length()


def estimate(counts: list[int]) -> int:
    """Estimate the cardinality from a histogram of register ranks, capped at 2^63 - 1."""
    total = REGISTERS * _tau((REGISTERS - counts[RANK_BITS + 1]) / REGISTERS)
    for rank in range(RANK_BITS, 0, -1):
        total = (total + counts[rank]) * 0.5
    total += REGISTERS * _sigma(counts[0] / REGISTERS)
    count = _ALPHA * REGISTERS * REGISTERS / total if total else math.inf
    if count >= INT64_MAX:
        return INT64_MAX
    whole = math.floor(count)
    return whole + (count - whole >= 0.5)


def _sigma(x: float) -> float:
    """x + the sum of x^(2^k) * 2^(k-1) for k from 1: the weight of registers that are 0."""
    if x == 1.0:
        return math.inf
    weight = 1.0
    result, before = x, -1.0
    while result != before:
        before = result
        x *= x
        result += x * weight
        weight += weight
    return result


def _tau(x: float) -> float:
    """(1 - x - the sum of (1 - x^(2^-k))^2 * 2^-k for k from 1) / 3: the weight of registers at the highest rank."""
    if x in (0.0, 1.0):
        return 0.0
    weight = 1.0
    result, before = 1.0 - x, -1.0
    while result != before:
        before = result
        x = math.sqrt(x)
        weight *= 0.5
        result -= (1.0 - x) * (1.0 - x) * weight
    return result / 3.0

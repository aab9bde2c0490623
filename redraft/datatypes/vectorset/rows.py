"""Converts vectors to rows (`vector_set`) and back, with the same bits as Redis.

Every step is an IEEE operation on 32-bit floats in a fixed order, so every machine stores the same row. No row has a
NaN, whose bits would depend on the CPU: a vector without a finite norm is stored as zeros, with an infinite norm.
"""

from __future__ import annotations

import math
from functools import lru_cache
from typing import Any

import numpy

from redraft.common.nearest import Array, ordered_sums
from redraft.datatypes.vectorset.vector_set import ROW_TAIL, Quantization, Shape
from redraft.rdb.errors import PayloadError

Q8_STEPS = numpy.float32(127)
"""The integer that stands for a vector's range."""
MAX_RANGE = 2
"""A normalized component exceeds 1 only if its square was too small to be exact."""
_COMPONENT_TYPES: dict[Quantization, numpy.dtype[Any]] = {
    Quantization.NOQUANT: numpy.dtype("<f4"),
    Quantization.Q8: numpy.dtype("i1"),
    Quantization.BIN: numpy.dtype("<u8"),
}
_SQUARES_PER_GROUP = 4


@lru_cache(maxsize=64)
def _row_type(shape: Shape) -> numpy.dtype[Any]:
    component = _COMPONENT_TYPES[shape.quantization]
    count = shape.components_bytes // component.itemsize
    return numpy.dtype([("components", component, (count,)), ("norm", "<f4"), ("range", "<f4")])


def view(shape: Shape, rows: bytes | bytearray) -> Array:
    """Consecutive rows as an array with the fields `components`, `norm` and `range`."""
    return numpy.frombuffer(rows, _row_type(shape))


def vector_of(given: bytes | list[float]) -> Array:
    """The vector in a blob or a list. A number that is too large for 32 bits becomes infinite."""
    if isinstance(given, bytes):
        return numpy.frombuffer(given, "<f4")
    with numpy.errstate(all="ignore"):
        return numpy.array(given, "<f4")


def _norm(vector: Array) -> numpy.float32:
    """Redis's result is that of adding the squares in groups, and then adding the groups and the remaining squares."""
    squares = vector * vector
    grouped = len(vector) - len(vector) % _SQUARES_PER_GROUP
    terms = numpy.concatenate([ordered_sums(squares[:grouped].reshape(-1, _SQUARES_PER_GROUP)), squares[grouped:]])
    norm: numpy.float32 = numpy.float32(numpy.sqrt(terms.cumsum()[-1]))
    return norm


def encode(shape: Shape, vector: Array) -> bytes:
    """The row of a vector that has the set's dimensions."""
    with numpy.errstate(all="ignore"):
        norm = _norm(vector) or numpy.float32(1)
        if math.isfinite(norm):
            unit = vector / norm
        else:
            unit, norm = numpy.zeros_like(vector), numpy.float32(math.inf)
        largest = numpy.abs(unit).max()
        if shape.quantization is Quantization.BIN:
            bits = numpy.packbits(unit > 0, bitorder="little").tobytes()
            return bits.ljust(shape.components_bytes, b"\0") + ROW_TAIL.pack(norm, 0)
        if shape.quantization is Quantization.Q8:
            scale = Q8_STEPS / largest
            scaled = (unit * (scale if math.isfinite(scale) else 0)).astype(numpy.float64)
            unit = numpy.trunc(scaled + numpy.copysign(0.5, scaled))
        return unit.astype(_COMPONENT_TYPES[shape.quantization]).tobytes() + ROW_TAIL.pack(norm, largest)


def direction(shape: Shape, row: bytes) -> Array:
    """A row's vector without its norm. The components of a binary vector are 1 and -1."""
    if shape.quantization is Quantization.BIN:
        bits = numpy.unpackbits(numpy.frombuffer(row, "u1"), count=shape.dimensions, bitorder="little")
        return bits.astype(numpy.float32) * 2 - 1
    (fields,) = view(shape, row)
    components: Array = fields["components"].astype(numpy.float32)
    with numpy.errstate(all="ignore"):
        return components * fields["range"] / Q8_STEPS if shape.quantization is Quantization.Q8 else components


def decode(shape: Shape, row: bytes) -> Array:
    """The vector that VEMB replies. Its components are NaN if the norm is infinite, unless it is binary."""
    if shape.quantization is Quantization.BIN:
        return direction(shape, row)
    with numpy.errstate(all="ignore"):
        vector: Array = direction(shape, row) * view(shape, row)["norm"][0]
    return vector


def normalized(shape: Shape, rows: bytes) -> bytes:
    """Rows from a payload as `encode` could have made them, as far as a scan relies on that. Raises PayloadError."""
    result = bytearray(rows)
    fields = view(shape, result)
    components, norms, ranges = fields["components"], fields["norm"], fields["range"]
    with numpy.errstate(all="ignore"):
        norms[numpy.isnan(norms)] = math.inf
        if shape.quantization is Quantization.NOQUANT:
            components[numpy.isnan(components)] = 0
            ranges[:] = numpy.abs(components).max(axis=1)
        elif shape.quantization is Quantization.Q8:
            ranges[numpy.isnan(ranges)] = 0
        else:
            ranges[:] = 0
            components[:, -1] &= numpy.uint64((1 << (shape.dimensions % 64 or 64)) - 1)
    if not ((norms > 0) & (ranges >= 0) & (ranges <= MAX_RANGE)).all():
        raise PayloadError("a vector set has a vector that is not normalized")
    return bytes(result)

"""The projection of the option REDUCE, which multiplies each vector by a matrix.

The *standard* matrix of Redis 8.8 is the top left corner of Sylvester's Hadamard matrix, divided by the square root of
the input dimensions. A set does not store it, and the fast Walsh-Hadamard transform applies it. An imported set may
have another matrix, which it stores.

Both products take IEEE operations in a fixed order. Their last bits may differ from Redis's, but not between machines.
"""

from __future__ import annotations

import math
from collections.abc import Iterator

import numpy

from redraft.common.nearest import Array, ordered_sums
from redraft.datatypes.vectorset.vector_set import Shape, VectorSet


def _padded(vector: Array) -> Array:
    """A copy in doubles, with zeros up to a length that is a power of two."""
    result = numpy.zeros(1 << (len(vector) - 1).bit_length())
    result[: len(vector)] = vector
    return result


def _halves(vector: Array) -> Iterator[tuple[Array, Array]]:
    """For each bit of a position, views of the components at which it is clear, and of their partners."""
    for bit in range(len(vector).bit_length() - 1):
        pairs = vector.reshape(-1, 2, 1 << bit)
        yield pairs[:, 0], pairs[:, 1]


def project(value: VectorSet, vector: Array) -> Array:
    """Reduce a vector that has the set's input dimensions."""
    shape = value.shape
    with numpy.errstate(all="ignore"):
        if len(value.matrix):
            sums = [ordered_sums(numpy.frombuffer(row, "<f4")[None] * vector) for row in value.matrix]
            return numpy.concatenate(sums)
        result = _padded(vector)
        for low, high in _halves(result):
            low[:], high[:] = low + high, low - high
        return (result[: shape.dimensions] / math.sqrt(shape.input_dimensions)).astype(numpy.float32)


def preimage(shape: Shape, vector: Array) -> Array:
    """An input that the standard matrix projects to a vector.

    The Hadamard matrix is L D Lᵀ, where L is the Kronecker power of [[1, 0], [1, 1]], and D that of diag(1, -2). Since
    L is triangular, a square corner of the matrix has the corners of these factors, which are inverted one by one.
    """
    result = _padded(vector)
    for low, high in _halves(result):
        high -= low
        high /= -2
    result[shape.dimensions :] = 0
    for low, high in _halves(result):
        low -= high
    found = numpy.zeros(shape.input_dimensions, "<f4")
    with numpy.errstate(all="ignore"):
        found[: shape.dimensions] = result[: shape.dimensions] * math.sqrt(shape.input_dimensions)
    return found


def is_standard(shape: Shape, matrix: list[bytes]) -> bool:
    """Whether the rows of a matrix are those of the standard one."""
    columns = numpy.arange(shape.input_dimensions)
    entry = numpy.float32(1) / numpy.sqrt(numpy.float32(shape.input_dimensions))
    entries = numpy.array([entry, -entry], "<f4")
    return all(row == entries[numpy.bitwise_count(columns & number) & 1].tobytes() for number, row in enumerate(matrix))

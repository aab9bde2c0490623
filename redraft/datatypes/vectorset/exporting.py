"""Converts a set to the VADD commands from which Redis builds it, with a graph.

Redis normalizes and quantizes each vector again. It arrives at the same quantized components, but its norms and ranges
may differ by the error of the quantization.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator

import numpy

from redraft.datatypes.vectorset import projection, rows
from redraft.datatypes.vectorset.vector_set import ROW_TAIL, Element, Quantization, Shape
from redraft.errors import CommandError


def vadd_commands(
    key: bytes, shape: Shape, elements: Iterable[Element], *, has_own_matrix: bool
) -> Iterator[tuple[bytes, ...]]:
    """One command for each element. Raises CommandError for a set whose matrix no command can create."""
    if has_own_matrix:
        raise CommandError("ERR it was imported with a REDUCE matrix that VADD does not create")
    reduction = (b"REDUCE", b"%d" % shape.dimensions) if shape.input_dimensions else ()
    options = shape.quantization.name.encode(), b"M", b"%d" % shape.links
    for name, row, attributes in elements:
        norm, _ = ROW_TAIL.unpack_from(row, shape.components_bytes)
        if shape.quantization is Quantization.BIN:
            norm /= math.sqrt(shape.dimensions)
        vector = rows.direction(shape, row).astype(numpy.float64) * (norm if math.isfinite(norm) else 1)
        given = projection.preimage(shape, vector) if shape.input_dimensions else rows.vector_of(vector.tolist())
        setattr_option = () if attributes is None else (b"SETATTR", attributes)
        yield b"VADD", key, *reduction, b"FP32", given.tobytes(), name, *options, *setattr_option

"""How the commands are declared, and how they parse a vector."""

from __future__ import annotations

import math
from contextlib import suppress
from functools import partial

from redraft.commands import parse
from redraft.commands.command import RefusedWriteError
from redraft.commands.grammar import Option, bounded
from redraft.commands.table import command
from redraft.common.integers import parse_int64
from redraft.datatypes.vectorset.vector_set import MAX_DIMENSIONS, Shape
from redraft.errors import CommandError
from redraft.levels import MODULE_TYPES

INVALID_VECTOR = "ERR invalid vector specification"
EF = Option(b"ef", bounded(1, "ERR invalid EF", high=1_000_000))
"""The effort of a search in Redis's graph. It is validated and ignored."""

_DECIMAL_CHARACTERS = b"0123456789.+-eE"

vector_command = partial(command, group="vector_set", since="8.0.0", level=MODULE_TYPES, keys=(1, 1, 1))


def measure_vector(argv: list[bytes], at: int) -> tuple[int, int]:
    """The dimensions of the `FP32 blob` or `VALUES count value...` at a position, and the position after it. Raises
    RefusedWriteError."""
    form = argv[at].lower() if at + 1 < len(argv) else b""
    dimensions, end = 0, at + 2
    if form == b"fp32" and len(argv[at + 1]) % 4 == 0:
        dimensions = len(argv[at + 1]) // 4
    elif form == b"values":
        dimensions = parse_int64(argv[at + 1]) or 0
        end += dimensions
    if not 0 < dimensions <= MAX_DIMENSIONS or end > len(argv):
        raise RefusedWriteError(INVALID_VECTOR)
    return dimensions, end


def parse_vector(argv: list[bytes], at: int, end: int) -> bytes | list[float]:
    """The blob or the numbers of a vector that `measure_vector` has accepted. Raises CommandError."""
    if end == at + 2:
        return argv[at + 1]
    words = argv[at + 2 : end]
    if not b"".join(words).translate(None, _DECIMAL_CHARACTERS):
        with suppress(ValueError):
            numbers = list(map(float, words))
            if all(numbers) and all(map(math.isfinite, numbers)):  # so nothing has underflowed or overflowed
                return numbers
    return [parse.floating(word, INVALID_VECTOR) for word in words]


def wrong_dimensions(shape: Shape, given: int) -> CommandError:
    """The error for a vector that does not fit a set."""
    return CommandError(f"ERR Vector dimension mismatch - got {given} but set has {shape.dimensions}")


def wrong_input_dimensions(shape: Shape, given: int) -> CommandError:
    """The error for a vector that does not fit a set's projection."""
    return CommandError(
        f"ERR Input dimension mismatch for projection - got {given} but projection expects {shape.input_dimensions}"
    )

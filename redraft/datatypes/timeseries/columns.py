"""Decodes the samples of a series into numpy arrays, many chunks at a time."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import chain, groupby, islice
from operator import itemgetter
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from redraft.datatypes.timeseries import chunks
from redraft.datatypes.timeseries.series import Series

FIRST_BLOCK_CHUNKS = 2
MAX_BLOCK_CHUNKS = 32
"""Blocks grow to this size, so that a query with COUNT decodes little, and a step of any query is short."""

Array = NDArray[Any]

_RAW = np.dtype([("time", "<i8"), ("value", "<f8")])
_SHAPE_OF = itemgetter(chunks.SHAPE)


class Block(NamedTuple):
    """Samples, or the rows of a result."""

    times: Array
    values: Array
    """For a result, there is a column for each aggregator."""

    def take(self, which: slice | Array) -> Block:
        return Block(self.times[which], self.values[which])


def joined(blocks: Sequence[Block]) -> Block:
    """Concatenate at least one block."""
    return blocks[0] if len(blocks) == 1 else Block(*map(np.concatenate, zip(*blocks, strict=True)))


def of_raw(data: bytes) -> Block:
    """Decode raw samples."""
    samples = np.frombuffer(data, _RAW)
    return Block(samples["time"], samples["value"])


@lru_cache(maxsize=1024)
def _layout(shape: bytes) -> np.dtype[Any]:
    count, time_code, value_code = chunks.parse_shape(shape)
    differences = [] if time_code == chunks.REGULAR else [("differences", f"<{time_code}", (count,))]
    return np.dtype(
        [("first", ">i8"), ("last", ">i8"), ("shape", "V4"), *differences, ("values", f"<{value_code}", (count,))]
    )


def _of_equal_shape(shape: bytes, data: bytes) -> Block:
    count, time_code, _ = chunks.parse_shape(shape)
    rows = np.frombuffer(data, _layout(shape))
    if time_code == chunks.REGULAR:
        times = ((rows["last"] - rows["first"]) // max(1, count - 1))[:, None] * np.arange(count)
    else:
        times = np.cumsum(rows["differences"], axis=1, dtype=np.int64)
    times += rows["first"][:, None]
    return Block(times.ravel(), rows["values"].astype(np.float64).ravel())


def of_chunks(items: Sequence[bytes]) -> Block:
    """Decode at least one chunk."""
    return joined([_of_equal_shape(shape, b"".join(run)) for shape, run in groupby(items, _SHAPE_OF)])


def blocks_of(series: Series, from_ms: int, to_ms: int, *, backwards: bool) -> Iterator[Block]:
    """Yield the samples of a range, in descending order if `backwards`. A block may be empty."""
    tail = [of_raw(series.header.tail)]
    older = _chunked_blocks(series, series.positions(from_ms, to_ms), backwards=backwards)
    for block in chain(tail, older) if backwards else chain(older, tail):
        start = block.times.searchsorted(from_ms)
        part = block.take(slice(start, block.times.searchsorted(to_ms, "right")))
        yield part.take(slice(None, None, -1)) if backwards else part


def _chunked_blocks(series: Series, positions: range, *, backwards: bool) -> Iterator[Block]:
    runs = series.chunks.runs(positions.start, positions.stop, backwards=backwards)
    items = chain.from_iterable(map(reversed, runs) if backwards else runs)
    size = FIRST_BLOCK_CHUNKS
    while some := list(islice(items, size)):
        block = of_chunks(some[::-1] if backwards else some)
        yield block
        is_uniform = len(set(map(_SHAPE_OF, some))) <= FIRST_BLOCK_CHUNKS * 2
        size = min(4 * size, MAX_BLOCK_CHUNKS if is_uniform else MAX_BLOCK_CHUNKS // 4)

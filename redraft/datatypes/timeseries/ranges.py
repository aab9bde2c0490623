"""Executes range queries in short steps (`commands.unfinished`), each of which handles one block of samples."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from itertools import chain

import numpy as np

from redraft.datatypes.timeseries import columns
from redraft.datatypes.timeseries.aggregation import Aggregation, reduced
from redraft.datatypes.timeseries.chunks import RAW, Sample
from redraft.datatypes.timeseries.columns import Block
from redraft.datatypes.timeseries.range_query import RangeQuery
from redraft.datatypes.timeseries.rules import Aggregator
from redraft.datatypes.timeseries.series import Series
from redraft.errors import CommandError
from redraft.resp.budget import TOO_LARGE

TIMESTAMP_REPLY_BYTES = 16
VALUE_REPLY_BYTES = 8
"""About the least that a reply takes for each timestamp and each value."""
STRUCTURED_ROW_BYTES = 240
STRUCTURED_VALUE_BYTES = 150
"""About the memory of each row and each value of a reply that is not encoded at once, as in a script."""
MAX_REPLY_BYTES = 1 << 30
"""The limit where a client has none, since EMPTY can ask for any number of buckets."""
MERGED_SAMPLES = 16_384
"""A step of GROUPBY takes about this many samples."""

type Computation[T] = Generator[None, None, T]
Result = list[Block]
"""The rows for one series. No block is empty."""


class Allowance:
    """Counts the rows of a command's results against the limit for its reply."""

    def __init__(self, exceeds_limit: Callable[[int], bool], *, is_structured: bool = False) -> None:
        self._exceeds_limit = exceeds_limit
        self._row_bytes = STRUCTURED_ROW_BYTES if is_structured else TIMESTAMP_REPLY_BYTES
        self._value_bytes = STRUCTURED_VALUE_BYTES if is_structured else VALUE_REPLY_BYTES
        self._size_bytes = 0

    def charge(self, block: Block) -> None:
        """Raise CommandError if the reply is too large with this block."""
        self._size_bytes += self._row_bytes * len(block.times) + self._value_bytes * block.values.size
        if self._size_bytes > MAX_REPLY_BYTES or self._exceeds_limit(self._size_bytes):
            raise CommandError(TOO_LARGE)


def run(series: Series, query: RangeQuery, latest: Sample | None, allowance: Allowance) -> Computation[Result]:
    """Execute a query. `latest` is a sample that counts as the series's last, if it follows the others."""
    result: Result = []
    remaining = query.count
    steps = _rows(series, query, latest)
    while remaining != 0:
        with np.errstate(all="ignore"):
            block = next(steps, None)
        if block is None:
            break
        if remaining is not None:
            block = block.take(slice(remaining))
            remaining -= len(block.times)
        if len(block.times):
            allowance.charge(block)
            result.append(block)
        yield
    return result


def _rows(series: Series, query: RangeQuery, latest: Sample | None) -> Iterator[Block]:
    """Yield the rows of a query without its COUNT. There is a block, if only an empty one, after each unit of work."""
    from_ms = max(query.from_ms, series.header.retained_from_ms())
    if from_ms > query.to_ms:
        return
    samples = (_filtered(block, query) for block in _samples(series, from_ms, query, latest))
    if (buckets := query.buckets) is None:
        yield from (Block(times, values[:, None]) for times, values in samples)
        return
    is_weighted = Aggregator.TWA in buckets.aggregators
    before = series.number_before(from_ms) if is_weighted else None
    after = series.number_after(query.to_ms) if is_weighted else None
    aggregation = Aggregation(query, buckets, before, after)
    for block in samples:
        yield from aggregation.add(block)
        yield block.take(slice(0))
    yield from aggregation.finish()


def _samples(series: Series, from_ms: int, query: RangeQuery, latest: Sample | None) -> Iterable[Block]:
    to_ms = query.to_ms
    if query.timestamps is not None:
        from_ms = max(from_ms, query.timestamps[0])
        to_ms = min(to_ms, query.timestamps[-1])
    stored = columns.blocks_of(series, from_ms, to_ms, backwards=query.is_reversed)
    last = series.header.last()
    if latest is None or not from_ms <= latest[0] <= to_ms or (last is not None and latest[0] <= last[0]):
        return stored
    added = [columns.of_raw(RAW.pack(*latest))]
    return chain(added, stored) if query.is_reversed else chain(stored, added)


def _filtered(block: Block, query: RangeQuery) -> Block:
    if query.timestamps is not None:
        wanted = np.array(query.timestamps, np.int64)
        block = block.take(wanted[wanted.searchsorted(block.times)] == block.times)
    if query.value_range is not None:
        block = block.take((block.values >= query.value_range[0]) & (block.values <= query.value_range[1]))
    return block


def reversed_result(result: Result) -> Result:
    """The same rows in the opposite order."""
    return [block.take(slice(None, None, -1)) for block in reversed(result)]


def merged(results: Sequence[Result], reducer: Aggregator, query: RangeQuery) -> Computation[Result]:
    """Reduce the results of several series to one, as GROUPBY does. Each has one column."""
    sign = -1 if query.is_reversed else 1
    sources = [[Block(sign * times, values[:, 0]) for times, values in reversed(result)] for result in results]
    result: Result = []
    remaining = query.count
    while (sources := [blocks for blocks in sources if blocks]) and remaining != 0:
        share = max(MERGED_SAMPLES // len(sources), 64)
        until_ms = min(blocks[-1].times[:share][-1] for blocks in sources)
        block = columns.joined([_take_until(blocks, until_ms) for blocks in sources])
        yield
        times, values = reduced(block.take(block.times.argsort(kind="stable")), reducer).take(slice(remaining))
        result.append(Block(sign * times, values))
        remaining = remaining and remaining - len(times)
        yield
    return result


def _take_until(blocks: list[Block], until_ms: int) -> Block:
    """Remove and return the samples up to a time from the last of some blocks."""
    block = blocks.pop()
    count = block.times.searchsorted(until_ms, "right")
    if count < len(block.times):
        blocks.append(block.take(slice(count, None)))
    return block.take(slice(count))


def encode_result(result: Result) -> list[bytes]:
    """The form in which a result is sent to another node."""
    return [times.astype("<i8").tobytes() + values.astype("<f8").tobytes() for times, values in result]


def decode_result(pieces: list[bytes], query: RangeQuery) -> Result:
    """The reverse of `encode_result`."""
    width = 1 if query.buckets is None else len(query.buckets.aggregators)
    result = []
    for piece in pieces:
        count = len(piece) // (8 + 8 * width)
        values = np.frombuffer(piece, "<f8", offset=8 * count).reshape(count, width)
        result.append(Block(np.frombuffer(piece, "<i8", count), values))
    return result

"""A column holds any number of values for each document of a segment: numbers, points, vectors or strings.

Strings are dictionary-encoded. The dictionary is sorted, so codes have the order of their strings.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain, compress, count, islice, pairwise, starmap
from operator import itemgetter
from typing import Any, NamedTuple

import numpy
from numpy.typing import NDArray

from redraft.features.search.engine.ordering import aligned_parts, sorted_in_steps
from redraft.features.search.engine.work import Computation, batches, spans

type Array = NDArray[Any]
STEP_VALUES, STEP_BYTES, STEP_TERMS = 8192, 512 << 10, 1024
TERM_BYTES = 48
LARGE_BYTES = 8192
"""A field with more text is *deferred*: it is converted in steps, when its segment is sealed."""
MAX_EXPECTED_TERMS = 10_000
STRINGS = "I"
"""The type code of a column of strings."""
NOTHING: Array = numpy.zeros(0, numpy.intp)


@dataclass(slots=True, eq=False)
class Column:
    """It never changes once its segment is sealed. A document is identified by its *position* in the segment."""

    starts: Array
    """Where each document's values begin, followed by the number of values."""
    values: Array
    terms: list[bytes] = field(default_factory=list)
    term_bytes: int = 0
    hashes: Array | None = None
    """`Layout.hash_term` of each term."""
    is_single: bool = False
    """Whether every document has exactly one value."""
    derived: dict[str, Array] = field(default_factory=dict)
    """The result of `Layout.derive`."""

    def memory_bytes(self) -> int:
        """Estimated memory usage."""
        arrays = self.starts, self.values, NOTHING if self.hashes is None else self.hashes, *self.derived.values()
        return sum([each.nbytes for each in arrays]) + self.term_bytes + TERM_BYTES * len(self.terms)

    def present(self) -> Array:
        """The mask of the documents that have a value."""
        return self.starts[1:] != self.starts[:-1]

    def firsts(self, positions: Array, missing: float) -> Array:
        """The first value of some documents, in the type of `missing`."""
        if self.is_single:
            return self.values[positions].astype(type(missing), copy=False)
        found, starts = numpy.full(len(positions), missing), self.starts[positions]
        has_value = starts != self.starts[positions + 1]
        found[has_value] = self.values[starts[has_value]]
        return found

    def cells(self, positions: Array) -> list[Any]:
        """The first string or number of some documents, or None."""
        if not (terms := self.terms):
            return [each if each == each else None for each in self.firsts(positions, numpy.nan).tolist()]
        return [None if each < 0 else terms[each] for each in self.firsts(positions, -1).tolist()]

    def owners(self, rows: Array) -> Array:
        """The position of the document for some indexes of `values`."""
        return rows if self.is_single else self.starts.searchsorted(rows.astype(self.starts.dtype), "right") - 1

    def rows_of(self, positions: Array, size: int = STEP_VALUES) -> Iterator[tuple[Array, Array]]:
        """The indexes in `values` for some documents, about `size` at a time, each with its index in `positions`."""
        if self.is_single:
            return ((positions[each], numpy.arange(each.start, each.stop)) for each in spans(len(positions), size))
        return expand(self.starts, positions, size)

    def divided_rows_of(self, positions: Array, size: int = STEP_VALUES) -> Iterator[tuple[Array, Array]]:
        """Like `rows_of`, but a document with more than `size` values takes several batches."""
        for run, is_large in self.runs_of(positions, size):
            if not is_large:
                yield from ((rows, owners + run.start) for rows, owners in self.rows_of(positions[run], size))
                continue
            first, end = self.starts[positions[run.start] :][:2].tolist()
            for span in spans(end - first, size):
                rows = numpy.arange(first + span.start, first + span.stop)
                yield rows, numpy.full(len(rows), run.start)

    def runs_of(self, positions: Array, size: int) -> Iterator[tuple[slice, bool]]:
        """Divide `positions` into single documents with more than `size` values (True), and the runs between them."""
        first = 0
        if not self.is_single and len(self.values) > size:
            for at in (self.starts[1:][positions] - self.starts[positions] > size).nonzero()[0].tolist():
                yield slice(first, at), False
                yield slice(at, first := at + 1), True
        yield slice(first, len(positions)), False

    def code_of(self, term: bytes) -> int:
        """The code of a string, or -1."""
        code = bisect_left(self.terms, term)
        return code if code < len(self.terms) and self.terms[code] == term else -1


def expand(starts: Array, numbers: Array, size: int) -> Iterator[tuple[Array, Array]]:
    """List the ranges from `starts[n]` to `starts[n + 1]` for some numbers, in batches of whole ranges with about
    `size` elements. Each element comes with the index of its number."""
    for span in spans(len(numbers), STEP_VALUES):
        firsts = starts[numbers[span]]
        lengths = starts[numbers[span] + 1] - firsts
        ends = lengths.cumsum()
        shifts = firsts - (ends - lengths)
        cuts = ends.searchsorted(numpy.arange(size, ends[-1], size), "right").tolist() if ends[-1] > size else []
        for first, end in pairwise(dict.fromkeys([0, *cuts, len(ends)])):
            owners = numpy.arange(first, end).repeat(lengths[first:end])
            if len(owners):
                yield numpy.arange(ends[end - 1] - len(owners), ends[end - 1]) + shifts[owners], owners + span.start


def starts_of(lengths: Array) -> Array:
    """Where consecutive ranges begin, followed by their total length."""
    starts = numpy.zeros(len(lengths) + 1, numpy.int32)
    lengths.cumsum(out=starts[1:])
    return starts


class Layout(NamedTuple):
    """How a column is built."""

    source: int
    """Which of a document's lists of values it takes."""
    type_code: str
    """As in `array`."""
    convert: Callable[..., Sequence[Any]] | None = None
    """Takes the values as arguments."""
    width: int = 0
    """The length of a value that is a point or vector. Such values are given as buffers."""
    hash_term: Callable[[bytes], int] | None = None
    derive: Callable[[Column], Computation[dict[str, Array]]] | None = None
    repeats: bool = False
    """Whether many documents tend to have the same values."""
    in_pieces: Callable[[list[bytes]], Iterator[tuple[list[bytes], int]]] | None = None
    """Yields the result of `convert` in parts, each with the number of bytes that it has read."""


class ColumnDraft:
    """A column that grows."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._convert = lru_cache(1024)(layout.convert) if layout.convert and layout.repeats else layout.convert
        self._lengths = array("I")
        self.values = array(layout.type_code)
        self._codes: dict[bytes, int] = defaultdict(count().__next__)
        self._deferred: dict[int, list[bytes]] = {}
        """By position."""
        self._term_bytes = self.deferred_bytes = 0

    def memory_bytes(self) -> int:
        """An estimate for the finished column."""
        terms = self._term_bytes + TERM_BYTES * len(self._codes)
        return 4 * len(self._lengths) + self.values.itemsize * len(self.values) + terms + self.deferred_bytes

    @property
    def term_count(self) -> int:
        """It includes an estimate for the deferred values."""
        return len(self._codes) + min(self.deferred_bytes // 64, MAX_EXPECTED_TERMS * len(self._deferred))

    def extend(self, documents: list[list[list[Any]]], large: list[int]) -> None:
        """Add documents, each with its lists of values. Only those at the indexes `large` may exceed `LARGE_BYTES`."""
        type_code, width = self._layout.type_code, self._layout.width
        lists: list[Any] = [*map(itemgetter(self._layout.source), documents)]
        for at in large if self._layout.in_pieces else ():
            if (size := sum(map(len, lists[at]))) > LARGE_BYTES:
                self._deferred[len(self._lengths) + at], lists[at] = lists[at], []
                self.deferred_bytes += size
        if not any(lists):
            self._lengths.frombytes(bytes(self._lengths.itemsize * len(lists)))
            return
        if self._convert is not None:
            lists = [*starmap(self._convert, lists)]
        self._lengths.fromlist([*map(len, lists)])
        values = chain.from_iterable(lists)
        if width:
            self.values.frombytes(b"".join(values))
        elif type_code == STRINGS:
            self._add_strings(values)
        else:
            self.values.extend(values)

    def _add_strings(self, strings: Iterable[bytes]) -> None:
        codes, known = self._codes, len(self._codes)
        self.values.fromlist([*map(codes.__getitem__, strings)])
        self._term_bytes += sum(map(len, islice(reversed(codes), len(codes) - known)))

    def discard(self, position: int) -> None:
        """Release the deferred values of a deleted document."""
        self.deferred_bytes -= sum(map(len, self._deferred.pop(position, ())))

    def convert_deferred(self, positions: Array) -> Computation[Array]:
        """Append the deferred values as further documents, and return where those at `positions` are then."""
        if not self._deferred or self._layout.in_pieces is None:
            return positions
        places = numpy.arange(len(self._lengths))
        while self._deferred:
            (position, values), before = self._deferred.popitem(), len(self.values)
            for strings, read_bytes in self._layout.in_pieces(values):
                self._add_strings(strings)
                yield 2 + read_bytes / 25
            places[position] = len(self._lengths)
            self._lengths.append(len(self.values) - before)
        return places.take(positions)

    def finish(self) -> Computation[Column]:
        """The input for `merged`, with the documents in the order of their addition. It follows `convert_deferred`."""
        layout, values = self._layout, numpy.asarray(self.values)
        column = Column(
            starts_of(numpy.asarray(self._lengths)), values.reshape(-1, layout.width) if layout.width else values
        )
        column.is_single = bool((numpy.asarray(self._lengths) == 1).all())
        if self._codes:
            column.terms, codes, hashes = (yield from sorted_in_steps([*self._codes])), array("I"), array("Q")
            for batch in batches(column.terms, STEP_TERMS // 8):
                codes.extend(map(self._codes.pop, batch))
                hashes.extend(map(layout.hash_term, batch) if layout.hash_term else ())
                yield len(batch)
            column.hashes = numpy.asarray(hashes)
            (sorted_codes := numpy.empty(len(codes), numpy.uint32))[numpy.asarray(codes)] = numpy.arange(len(codes))
            for span in spans(len(values), 4 * STEP_VALUES):
                values[span] = sorted_codes[values[span]]
                yield (span.stop - span.start) / 200
        yield 10
        return column


def union(runs: list[list[bytes]]) -> Computation[tuple[list[bytes], list[Array]]]:
    """Merge sorted lists of distinct strings. Also returns where the strings of each list are in the result."""
    if len(runs) == 1:
        return runs[0], [numpy.arange(len(runs[0]))]
    found, places = list[bytes](), [array("q") for _ in runs]
    for parts in aligned_parts(runs):
        numbers = dict(zip(dict.fromkeys(batch := sorted(chain.from_iterable(parts))), count(len(found))))
        found += numbers
        for own, part in zip(places, parts, strict=True):
            own.extend(map(numbers.__getitem__, part))
        yield 15 + len(batch) / 2
    return found, [*map(numpy.asarray, places)]


def selected(items: list[bytes], mask: Array) -> Computation[list[bytes]]:
    """The items for which a mask is set."""
    found: list[bytes] = []
    for span in spans(len(items), 4 * STEP_TERMS):
        found += compress(items[span], mask[span].tolist())
        yield (span.stop - span.start) / 20
    return found


def used_terms(column: Column, positions: Array) -> Computation[Array]:
    """The mask of the terms that some documents have."""
    if len(positions) == len(column.starts) - 1:
        return numpy.ones(len(column.terms), bool)
    used = numpy.zeros(len(column.terms), bool)
    for rows, _ in column.divided_rows_of(positions):
        used[column.values[rows]] = True
        yield 20 + len(rows) / 50
    return used


def merged(layout: Layout, columns: list[Column], sources: list[Array], targets: list[Array]) -> Computation[Column]:
    """Build a column from others, whose documents at the positions `sources` get the positions `targets`."""
    lengths = numpy.zeros(sum(map(len, targets)), numpy.int32)
    inputs = [each for each in zip(columns, sources, targets, strict=True) if len(each[0].values)]
    for column, source, target in inputs:
        lengths[target] = 1 if column.is_single else column.starts[source + 1] - column.starts[source]
        yield 5 + len(source) / 200
    result = Column(starts_of(lengths), NOTHING, is_single=bool((lengths == 1).all()))
    codes, element = None, numpy.dtype(layout.type_code)
    if layout.type_code == STRINGS:
        codes = yield from _merge_terms(layout, result, [each[:2] for each in inputs])
        element = numpy.min_scalar_type(len(result.terms))
    result.values = numpy.empty((result.starts[-1], *columns[0].values.shape[1:]), element)
    size = max(1, min(STEP_VALUES, STEP_BYTES // (element.itemsize * (layout.width or 1))))
    for number, (column, source, target) in enumerate(inputs):
        shifts = result.starts[target] - column.starts[source]
        for rows, owners in column.divided_rows_of(source, size):
            values = column.values[rows]
            result.values[rows + shifts[owners]] = values if codes is None else codes[number][values]
            yield 20 + 200 * len(rows) / size
    if layout.derive is not None:
        result.derived = yield from layout.derive(result)
    return result


def _merge_terms(layout: Layout, result: Column, inputs: list[tuple[Column, Array]]) -> Computation[list[Array]]:
    """Give a column the terms that some documents of others use. Returns the new code for each old one."""
    masks, runs, codes = [], [], []
    for column, source in inputs:
        masks.append((yield from used_terms(column, source)))
        runs.append((yield from selected(column.terms, masks[-1])))
    result.terms, places = yield from union(runs)
    result.hashes = numpy.zeros(len(result.terms), numpy.uint64) if layout.hash_term else None
    for (column, _), used, place in zip(inputs, masks, places, strict=True):
        codes.append(numpy.zeros(len(used), numpy.uint32))
        codes[-1][used] = place
        if result.hashes is not None and column.hashes is not None:
            result.hashes[place] = column.hashes[used]
        yield 5 + len(used) / 200
    for batch in batches(result.terms, 4 * STEP_TERMS):
        result.term_bytes += sum(map(len, batch))
        yield len(batch) / 20
    return codes

"""Nearest neighbours and vector ranges.

A matrix product finds the candidates. Its rounding depends on a row's position, so every document that could be among
the results within the error bound gets its distance from a second calculation, in doubles and in a fixed order. An
approximate search only leaves rows out of the product (`index.quantization`).
"""

from __future__ import annotations

import numpy

from redraft.common.nearest import Cutoff, ordered_sums
from redraft.features.search.engine.index.columns import NOTHING, STEP_BYTES, Array, Column
from redraft.features.search.engine.index.quantization import MAX_NORM, MIN_NORM, Estimator
from redraft.features.search.engine.index.segments import MAX_DOCUMENTS
from redraft.features.search.engine.schema import VectorOptions
from redraft.features.search.engine.work import Computation, spans

SPARSE_DIVISOR = 3
"""If less than this fraction of consecutive rows is wanted, they are copied out before the product."""
FILTERED_DIVISOR = 32
"""If a filter leaves less than this fraction of a segment, its exact distances cost less than the estimates."""
MAX_EXACT_VECTORS = 20_000
"""A shard with no more vectors than this searches them exactly."""
BOUNDED_ROWS = 8192
_PART_WORK = 10
"""The work of starting one matrix product, in the units of `engine.work`: roughly microseconds."""
_VECTOR_WORK = 0.02
"""The work for each vector in a product, apart from its components."""
_COMPONENTS_PER_WORK = 2500
"""The vector components that one unit of work multiplies."""


class Distances:
    """Measures the distances from one query."""

    def __init__(self, options: VectorOptions, query: Array) -> None:
        self.options, self.query = options, query
        self._exact_query = query.astype(numpy.float64)
        self.norm = float(_norms(self._exact_query[None])[0])
        self._step_rows = max(1, 2 * STEP_BYTES // query.nbytes)

    def within(self, column: Column, mask: Array, radius: float) -> Computation[Array]:
        """The distance of each document, if it is in a mask and at most `radius` away; otherwise NaN."""
        found = numpy.full(len(mask), numpy.nan)
        for rows, _ in column.rows_of(mask.nonzero()[0], BOUNDED_ROWS):
            low, _ = yield from self.bounds(column, rows)
            near = rows[low <= radius]
            distances = yield from self.exact(column, near)
            numpy.fmin.at(found, column.owners(near[distances <= radius]), distances[distances <= radius])
        return found

    def bounds(self, column: Column, rows: Array) -> Computation[tuple[Array, Array]]:
        """A lower and an upper bound for the distances of some ascending rows."""
        query, vectors, dots = self.query, column.values, numpy.empty(len(rows))
        for span in spans(len(rows), self._step_rows):
            part = rows[span]
            first = part[0]
            end = part[-1] + 1
            with numpy.errstate(all="ignore"):
                is_sparse = len(part) * SPARSE_DIVISOR < end - first
                dots[span] = vectors[part] @ query if is_sparse else (vectors[first:end] @ query)[part - first]
            yield _PART_WORK + len(part) * (_VECTOR_WORK + len(query) / _COMPONENTS_PER_WORK)
        norms, norm, limits = column.derived["norms"][rows], self.norm, numpy.finfo(query.dtype)
        with numpy.errstate(all="ignore"):
            error = 2 * (len(query) + 4) * (float(limits.eps) * norm * norms + float(limits.tiny))
            if self.options.metric == "L2":
                squares = norms * norms + norm * norm
                distances, error = squares - 2 * dots, error + (len(query) + 4) * 2.3e-16 * squares
            elif self.options.metric == "IP":
                distances = 1 - dots
            else:
                distances, error = 1 - dots / (norm * norms), error / (norm * norms)
            error += 2 * float(limits.eps) * (numpy.abs(distances) + (self.options.metric != "L2"))
            low, high = distances - error, distances + error
        if len(unknown := (~(abs(high) < limits.max)).nonzero()[0]):  # an overflow, or a vector without a direction
            low[unknown], high[unknown] = -numpy.inf, numpy.inf
        yield 30 + len(rows) / 60
        return low, high

    def exact(self, column: Column, rows: Array) -> Computation[Array]:
        """The distances of some rows."""
        found = numpy.empty(len(rows))
        for span in spans(len(rows), max(1, self._step_rows // 16)):
            with numpy.errstate(all="ignore"):
                found[span] = self._exact(column.values[rows[span]].astype(numpy.float64)).astype(self.query.dtype)
            yield 20 + (span.stop - span.start) * len(self.query) / 100
        return found

    def _exact(self, vectors: Array) -> Array:
        if self.options.metric == "L2":
            return ordered_sums(numpy.square(vectors - self._exact_query))
        dots = ordered_sums(vectors * self._exact_query)
        if self.options.metric == "IP":
            return 1 - dots
        distances = 1 - dots / (_norms(vectors) * self.norm)
        rounded: Array = numpy.where(numpy.isfinite(distances), numpy.where(distances < 1e-15, 0, distances), 1)
        return rounded


def _norms(vectors: Array) -> Array:
    return numpy.sqrt(ordered_sums(numpy.square(vectors)))


class Nearest:
    """Finds the `count` nearest documents in several segments: `add` each, and then get their `results`."""

    def __init__(self, distances: Distances, count: int, ef: int | None) -> None:
        """`ef` is EF_RUNTIME for an approximate search."""
        self._distances, self._count, self._estimator = distances, count, None
        if ef is not None and MIN_NORM < distances.norm < MAX_NORM:
            self._estimator = Estimator(distances.options, distances.query, distances.norm, ef)
        self._cutoff = Cutoff(count)
        self._candidates: dict[Column, list[tuple[Array, Array]]] = {}
        """Rows with their lower bounds."""

    def add(self, column: Column, mask: Array) -> Computation[None]:
        """Consider the documents of a mask."""
        is_dense = numpy.count_nonzero(mask) * FILTERED_DIVISOR >= len(mask)
        if self._estimator is None or "codes" not in column.derived or not is_dense:
            yield from self._measure(column, mask.nonzero()[0])
            return
        if column.is_single:
            bounds = yield from self._estimator.lower_bounds(column.derived, slice(0, len(mask)))
        else:  # a document is as near as its nearest vector
            bounds, mask = numpy.full(len(mask), numpy.inf, numpy.float32), mask & column.present()
            for span in spans(len(column.values), MAX_DOCUMENTS):
                own = yield from self._estimator.lower_bounds(column.derived, span)
                numpy.minimum.at(bounds, column.owners(numpy.arange(span.start, span.stop)), own)
        positions = (mask & (bounds <= self._cutoff.limit)).nonzero()[0]
        if len(positions) > 4 * (best := 4 * self._count):  # these will probably lower the limit
            own = bounds[positions]
            is_best = own <= numpy.partition(own, best)[best]
            yield from self._measure(column, positions[is_best])
            positions = positions[~is_best & (own <= self._cutoff.limit)]
        yield from self._measure(column, positions)

    def _measure(self, column: Column, positions: Array) -> Computation[None]:
        for rows, owners in column.rows_of(positions, BOUNDED_ROWS):
            low, high = yield from self._distances.bounds(column, rows)
            if not column.is_single:
                high = numpy.minimum.reduceat(high, numpy.diff(owners, prepend=-1).nonzero()[0])
            self._cutoff.add(high)
            if len(kept := (low <= self._cutoff.limit).nonzero()[0]):
                self._candidates.setdefault(column, []).append((rows[kept], low[kept]))
            yield 20 + (len(rows) + len(self._cutoff)) / 200

    def results(self, column: Column) -> Computation[tuple[Array, Array]]:
        """The ascending positions and the distances of a segment's nearest documents, and perhaps of a few more. All
        ties are included."""
        parts = [rows[low <= self._cutoff.limit] for rows, low in self._candidates.pop(column, ())]
        if not sum(map(len, parts)):
            return NOTHING, NOTHING
        distances = yield from self._distances.exact(column, rows := numpy.sort(numpy.concatenate(parts)))
        if column.is_single:
            return rows, distances
        positions, firsts = numpy.unique(column.owners(rows), return_index=True)
        return positions, numpy.minimum.reduceat(distances, firsts)

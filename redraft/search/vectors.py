"""Exact nearest neighbours.

A matrix product finds the candidates. Its rounding depends on a row's position, so every document that could be among
the results within the error bound gets its distance from a second calculation, in doubles and in a fixed order.
"""

from __future__ import annotations

import os

os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")  # a node has one thread, and numpy reads this when it is imported

from typing import Any

import numpy
from numpy.typing import NDArray
from pyroaring import BitMap

from redraft.search.columns import Column
from redraft.search.schema import ELEMENT_BYTES, Field, VectorOptions
from redraft.search.work import Work
from redraft.values.json.text import NUMBERS

Array = NDArray[Any]
BLOCK_BYTES = 4 << 20
"""Rows are held in blocks, so that growing copies little."""
FIRST_ROWS = 8
ROW_BYTES = 56
"""The memory per vector besides its elements."""
SPARSE_DIVISOR = 4
"""If less than this fraction of a block's rows is wanted, they are copied out of it before the product."""
_DTYPES = {"FLOAT32": "<f4", "FLOAT64": "<f8", "FLOAT16": "<f2", "INT8": "i1", "UINT8": "u1"}
_MAX_ELEMENT = 1e150
"""Squares of larger ones could overflow."""


def _dtype_of(options: VectorOptions) -> type[numpy.floating[Any]]:
    return numpy.float64 if options.element_type == "FLOAT64" else numpy.float32


def maybe_vector(options: VectorOptions, value: bytes | list[Any]) -> Array | None:
    """The vector in a blob or a JSON array, or None unless it has the right size and finite numbers."""
    kind = options.element_type
    with numpy.errstate(all="ignore"):
        if isinstance(value, bytes):
            if len(value) != options.dimensions * ELEMENT_BYTES[kind]:
                return None
            if kind == "BFLOAT16":
                vector = (numpy.frombuffer(value, "<u2").astype("<u4") << 16).view("<f4")
            else:
                vector = numpy.frombuffer(value, _DTYPES[kind])
        elif len(value) != options.dimensions or not {*map(type, value)}.issubset(NUMBERS):
            return None
        elif kind == "BFLOAT16":
            vector = ((numpy.array(value, "<f4").view("<u4") + 0x8000) & 0xFFFF0000).view("<f4")
        else:
            vector = (exact := numpy.array(value, "<f8")).astype(_DTYPES[kind])
            if kind.endswith("INT8") and (vector != exact).any():
                return None
        vector = vector.astype(_dtype_of(options))
        return vector if float(numpy.abs(vector).max()) < _MAX_ELEMENT else None


class VectorColumn(Column):
    """A VECTOR field. It stores the rows of each document's vectors."""

    def __init__(self, field: Field) -> None:
        super().__init__(field)
        assert field.vector is not None
        self.options, self._dtype = field.vector, _dtype_of(field.vector)
        self._block_rows = max(FIRST_ROWS, BLOCK_BYTES // (field.vector.dimensions * self._dtype().itemsize))
        self._blocks: list[Array] = []
        self._norms: Array = numpy.zeros(0)
        self._owners: Array = numpy.zeros(0, numpy.int64)
        """The document of each row."""
        self._first_rows: Array = numpy.zeros(0, numpy.int64)
        """By document."""
        self._rows = 0
        """The rows in use, which have no gaps."""

    def memory_bytes(self) -> int:
        return super().memory_bytes() + self._rows * (self.options.dimensions * self._dtype().itemsize + ROW_BYTES)

    def set(self, number: int, values: list[Array]) -> None:
        if number == len(self.stored):
            self.stored.append(None)
        for row in sorted(self.values_of(number), reverse=True):
            self._remove(row)
        self._set_rows(number, [self._append(number, each) for each in values])

    def _set_rows(self, number: int, rows: list[int]) -> None:
        self.stored[number] = self._stored_form(rows) if rows else None
        (self.present.add if rows else self.present.discard)(number)
        if rows:
            self._first_rows = _grown(self._first_rows, number + 1)
            self._first_rows[number] = rows[0]

    def _vector_at(self, row: int) -> Array:
        block, at = divmod(row, self._block_rows)
        return self._blocks[block][at : at + 1]

    def _append(self, number: int, vector: Array) -> int:
        row, self._rows = self._rows, self._rows + 1
        block, at = divmod(row, self._block_rows)
        self._norms, self._owners = _grown(self._norms, self._rows), _grown(self._owners, self._rows)
        if block == len(self._blocks):
            self._blocks.append(numpy.zeros((self._block_rows if block else 0, len(vector)), self._dtype))
        self._blocks[block] = _grown(self._blocks[block], at + 1, self._block_rows)
        self._blocks[block][at] = vector
        self._norms[row], self._owners[row] = _norms(vector.astype(numpy.float64)[None])[0], number
        return row

    def _remove(self, row: int) -> None:
        """Replace a row with the last one."""
        last = self._rows = self._rows - 1
        if row != last:
            owner = self._owners[row] = int(self._owners[last])
            self._vector_at(row)[:], self._norms[row] = self._vector_at(last), self._norms[last]
            self._set_rows(owner, [row if each == last else each for each in self.values_of(owner)])
        del self._blocks[last // self._block_rows + 1 :]

    def parts(self) -> list[object]:
        return [self.stored, self._blocks]

    def nearest(self, query: Array, count: int, among: BitMap, work: Work) -> dict[int, float]:
        """The distances of the `count` nearest documents, and perhaps of a few more. Includes all ties."""
        rows, low, high = self._bounds(query, among, work)
        documents = self._owners[rows]
        if len(rows) > len(among & self.present):  # a document is as near as its nearest vector
            best = numpy.full(len(self.stored), numpy.inf)
            numpy.minimum.at(best, documents, high)
            high = best[numpy.unique(documents)]
        limit = numpy.partition(high, count - 1)[count - 1] if 0 < count < len(high) else numpy.inf
        return self._distances(query, rows[low <= limit] if count else rows[:0], work)

    def within(self, query: Array, radius: float, among: BitMap, work: Work) -> dict[int, float]:
        """The distances of the documents that are at most `radius` away."""
        rows, low, _ = self._bounds(query, among, work)
        return {
            each: found for each, found in self._distances(query, rows[low <= radius], work).items() if found <= radius
        }

    def _rows_of(self, among: BitMap) -> Array:
        """The rows of some documents, in ascending order."""
        owners, among = self._owners[: self._rows], among & self.present
        if len(among) == len(self.present):
            return numpy.arange(self._rows)
        documents = numpy.frombuffer(among.to_array(), numpy.uint32) if among else owners[:0]
        if self._rows == len(self.present):
            return numpy.sort(self._first_rows[documents])
        return numpy.flatnonzero(numpy.isin(owners, documents))

    def _by_block(self, rows: Array) -> list[tuple[Array, Array]]:
        """Each block with some of these ascending rows, and their positions in it."""
        parts = numpy.split(rows, numpy.searchsorted(rows, self._block_rows * numpy.arange(1, len(self._blocks))))
        return [
            (self._blocks[number], part - number * self._block_rows) for number, part in enumerate(parts) if len(part)
        ]

    def _bounds(self, query: Array, among: BitMap, work: Work) -> tuple[Array, Array, Array]:
        """The rows of some documents, each with a lower and an upper bound of its distance."""
        rows = self._rows_of(among)
        work.charge(len(rows) * (0.05 + len(query) / 2500))
        norms, norm = self._norms[rows], _norms(query.astype(numpy.float64)[None])[0]
        limits = numpy.finfo(self._dtype)
        with numpy.errstate(all="ignore"):
            products = [
                block[at] @ query if len(at) * SPARSE_DIVISOR < len(block) else (block @ query)[at]
                for block, at in self._by_block(rows)
            ]
            dots = numpy.concatenate([norms[:0], *products])
            error = (len(query) + 4) * (float(limits.eps) * norm * norms + float(limits.tiny))
            if self.options.metric == "L2":
                squares = norms * norms + norm * norm
                distances, error = squares - 2 * dots, 2 * error + (len(query) + 4) * 2.3e-16 * squares
            elif self.options.metric == "IP":
                distances = 1 - dots
            else:
                distances, error = 1 - dots / (norm * norms), error / (norm * norms)
            error += 2 * float(limits.eps) * (numpy.abs(distances) + (self.options.metric != "L2"))
            low, high = distances - error, distances + error
        if len(unknown := numpy.flatnonzero(~numpy.isfinite(high))):  # an overflow, or a vector without a direction
            low[unknown], high[unknown] = -numpy.inf, numpy.inf
        return rows, low, high

    def _distances(self, query: Array, rows: Array, work: Work) -> dict[int, float]:
        work.charge(len(rows) * (0.5 + len(query) / 150))
        exact, found = query.astype(numpy.float64), dict[int, float]()
        distances = [self._exact(block[at].astype(numpy.float64), exact) for block, at in self._by_block(rows)]
        with numpy.errstate(all="ignore"):
            rounded = numpy.concatenate([exact[:0], *distances]).astype(self._dtype)
        for number, distance in zip(self._owners[rows].tolist(), rounded.tolist(), strict=True):
            found[number] = min(distance, found.get(number, distance))
        return found

    def _exact(self, vectors: Array, query: Array) -> Array:
        if self.options.metric == "L2":
            return _sums(numpy.square(vectors - query))
        dots = _sums(vectors * query)
        if self.options.metric == "IP":
            return 1 - dots
        with numpy.errstate(all="ignore"):
            distances = 1 - dots / (_norms(vectors) * _norms(query[None]))
        return numpy.where(numpy.isfinite(distances), numpy.where(distances < 1e-15, 0, distances), 1)


def _sums(rows: Array) -> Array:
    """Add each row from left to right. The order of `sum` depends on numpy's version."""
    return rows.cumsum(axis=1)[:, -1].copy()  # a view would keep all partial sums


def _norms(vectors: Array) -> Array:
    return numpy.sqrt(_sums(numpy.square(vectors)))


def _grown(array: Array, rows: int, max_rows: int = 1 << 62) -> Array:
    """An array with at least this many rows, which begins with the given ones."""
    if rows <= len(array):
        return array
    grown = numpy.zeros((min(max_rows, max(FIRST_ROWS, 2 * rows)), *array.shape[1:]), array.dtype)
    grown[: len(array)] = array
    return grown

"""Finds the elements that are nearest to a query, in one pass over the rows.

A distance is 1 minus the cosine, from 0 to 2, as a 32-bit float. A matrix product gives bounds for the distances of
some rows. Only the rows that may still be among the results are then filtered and measured exactly (`common.nearest`).
Equal distances are ordered by slot, so the results are the same on every machine.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from itertools import chain, islice

import numpy

from redraft.common.nearest import Array, Cutoff, ordered_sums
from redraft.datatypes.vectorset import rows
from redraft.datatypes.vectorset.filters import Filter, Selector
from redraft.datatypes.vectorset.vector_set import BLOCK_BYTES, Quantization, Shape, VectorSet
from redraft.values.composite import Items

STEP_BYTES = 256 << 10
"""The rows of one step. Converted to floats, they still fit in a CPU's cache."""
FILTER_STEP_TERMS = 2048
"""One step evaluates about this many terms of a filter, and at least one whole filter."""
FILTER_STEP_BYTES = 16 << 10
"""One step reads about this many bytes of attributes at most."""
_SLOTS_PER_LOOKUP = 16
"""Reading one item takes about as long as reading this many consecutive ones."""
_EPSILON = float(numpy.finfo(numpy.float32).eps)


class Distances:
    """Measures the distances of rows (`rows.view`) from one query."""

    def __init__(self, shape: Shape, query_row: bytes) -> None:
        self._shape = shape
        (query,) = rows.view(shape, query_row)
        self._components: Array = query["components"]
        self._step = query["range"] / rows.Q8_STEPS
        """The value of the integer 1 in a Q8 query."""
        self._direction = rows.direction(shape, query_row)
        self._error_factor = 2 * (shape.dimensions + 8) * _EPSILON * float(numpy.abs(self._direction).sum())
        """Multiplied by a row's range, this bounds the error of its product in any order of summation."""

    def bounds(self, part: Array) -> tuple[Array, Array]:
        """A lower and an upper bound for each distance."""
        if self._shape.quantization is Quantization.BIN:
            distances = self.exact(part)
            return distances, distances
        products = part["components"].astype(numpy.float32, copy=False) @ self._direction
        if self._shape.quantization is Quantization.Q8:
            products *= part["range"] / rows.Q8_STEPS
        estimates = 1 - products
        errors = part["range"] * self._error_factor + 8 * _EPSILON
        return numpy.minimum(estimates - errors, 2), numpy.maximum(estimates + errors, 0)

    def exact(self, part: Array) -> Array:
        """The distances. Those of quantized rows have the same bits as in Redis."""
        components = part["components"]
        distances: Array
        if self._shape.quantization is Quantization.BIN:
            differing = numpy.zeros(len(part), numpy.uint32)
            for counts in numpy.bitwise_count(components ^ self._components).T:
                differing += counts
            distances = differing.astype(numpy.float32) * 2 / numpy.float32(self._shape.dimensions)
            return distances
        if self._shape.quantization is Quantization.Q8:
            products = (components.astype(numpy.int32) @ self._components.astype(numpy.int32)).astype(numpy.float32)
            products *= part["range"] / rows.Q8_STEPS * self._step
        else:
            products = ordered_sums(components * self._components.astype(numpy.float64)).astype(numpy.float32)
        clipped: Array = numpy.clip(1 - products, 0, 2)
        return clipped


def _parts(value: VectorSet) -> Iterator[Array]:
    """The rows of each step."""
    blocks = chain.from_iterable(value.blocks.runs(0, len(value.blocks)))
    count = max(1, STEP_BYTES // max(BLOCK_BYTES, value.shape.row_bytes))
    while some := list(islice(blocks, count)):
        yield rows.view(value.shape, b"".join(some))


def _items_at(items: Items, slots: list[int]) -> list[bytes]:
    """The items of some ascending slots."""
    first, end = slots[0], slots[-1] + 1
    if len(slots) * _SLOTS_PER_LOOKUP < end - first:
        return [items[slot] for slot in slots]
    run = items[first:end]
    return [run[slot - first] for slot in slots]


def _mask(selector: Selector, attributes: list[bytes]) -> Generator[None, None, list[bool]]:
    """`Selector.mask`, in several steps if the attributes are long."""
    count = max(1, len(attributes) * FILTER_STEP_BYTES // max(1, sum(map(len, attributes))))
    mask = []
    for start in range(0, len(attributes), count):
        mask += selector.mask(attributes[start : start + count])
        yield
    return mask


def nearest(
    value: VectorSet, query_row: bytes, count: int, max_distance: float, condition: Filter | None
) -> Generator[None, None, tuple[list[int], list[float]]]:
    """The slots and distances of up to `count` elements, nearest first. It yields after each short step."""
    measure = Distances(value.shape, query_row)
    cutoff = Cutoff(count)
    selector = None if condition is None else Selector(condition)
    max_distance = min(max_distance, 2)
    slots: list[Array] = []
    distances: list[Array] = []
    first = 0
    for part in _parts(value):
        low, high = measure.bounds(part)
        candidates = ((low < cutoff.limit) & (low <= numpy.float64(max_distance))).nonzero()[0]
        step = len(part) if condition is None else max(1, FILTER_STEP_TERMS // condition.cost)
        for start in range(0, len(candidates), step):
            chosen = candidates[start : start + step]
            chosen = chosen[low[chosen] < cutoff.limit]
            if selector is not None and len(chosen):
                attributes = _items_at(value.attributes, (chosen + first).tolist())
                chosen = chosen[(yield from _mask(selector, attributes))]
            if not len(chosen):
                continue
            cutoff.add(high[chosen])
            chosen = chosen[low[chosen] <= cutoff.limit]
            if len(chosen):
                slots.append(chosen + first)
                distances.append(measure.exact(part[chosen]))
        first += len(part)
        yield
    if not slots:
        return [], []
    found = numpy.concatenate(distances).astype(numpy.float64)
    kept = (found <= min(max_distance, cutoff.limit)).nonzero()[0]
    best = kept[found[kept].argsort(kind="stable")[:count]]
    return numpy.concatenate(slots)[best].tolist(), found[best].tolist()

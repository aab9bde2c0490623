"""What the vector scans of search indexes and of vector sets share. Importing this module imports numpy.

A scan bounds each distance with a matrix product, which is fast, but whose rounding depends on the machine. `Cutoff`
tells which rows may be among the results within those bounds. Only these are measured again, with `ordered_sums`.
"""

from __future__ import annotations

import math
from typing import Any

import numpy
from numpy.typing import NDArray

type Array = NDArray[Any]


def ordered_sums(rows: Array) -> Array:
    """Add each row from left to right. The order of `sum` depends on numpy's version."""
    return rows.cumsum(axis=1)[:, -1].copy()  # a view would keep all partial sums


class Cutoff:
    """Tracks a distance that the `count` nearest of the items so far do not exceed."""

    __slots__ = ("_count", "_highs", "limit")

    def __init__(self, count: int) -> None:
        self._count = count
        self._highs: Array = numpy.zeros(0)
        """The lowest upper bounds so far."""
        self.limit = math.inf

    def __len__(self) -> int:
        """The number of bounds that it holds, on which the cost of `add` depends."""
        return len(self._highs)

    def add(self, highs: Array) -> None:
        """Consider the upper bounds of further items."""
        self._highs = numpy.concatenate([self._highs, highs[highs < self.limit]])
        if len(self._highs) >= self._count:
            self._highs = numpy.partition(self._highs, self._count - 1)[: self._count]
            self.limit = float(self._highs[-1])

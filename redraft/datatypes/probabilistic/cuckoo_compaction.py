"""Moves the fingerprints of a cuckoo filter's layer into free slots of earlier layers.

They move in the order of their slots, each to the first layer that has room in one of its buckets. A layer may have
millions, of which most find no room. numpy sorts those out, so that only the others take a step in Python.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

import numpy
from numpy.typing import NDArray

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.blocks import BLOCK_BYTES, ZEROS
from redraft.datatypes.probabilistic.hashing import MULTIPLIER_32
from redraft.values.composite import Items

BATCH_SLOTS = 1 << 14
"""The slots that are examined together. This limits the temporary arrays."""


class Layer(Protocol):
    """What is used of a `cuckoo.Layer`."""

    @property
    def bucket_count(self) -> int: ...
    @property
    def address(self) -> int: ...


class _Table:
    """A working copy of a layer. The operating system allocates only those parts of it that are not zero."""

    def __init__(self, items: Items, layer: Layer, bucket_size: int) -> None:
        self._items, self._address = items, layer.address
        self.slots = numpy.zeros(layer.bucket_count * bucket_size, numpy.uint8)
        self.buckets = self.slots.reshape(-1, bucket_size)
        for number, block in enumerate(blocks.scan(items, layer.address, len(self.slots))):
            if block != ZEROS:
                self.slots.data[number * BLOCK_BYTES : number * BLOCK_BYTES + len(block)] = block

    def write_back(self) -> None:
        for start in range(0, len(self.slots), BLOCK_BYTES):
            blocks.write(self._items, self._address + start, self.slots[start : start + BLOCK_BYTES].tobytes())


def drain(items: Items, layer: Layer, targets: Sequence[Layer], bucket_size: int) -> bool:
    """Move what fits, and return whether the layer is empty."""
    source = _Table(items, layer, bucket_size)
    for target_layer in targets:
        if not source.slots.any():
            break
        target = _Table(items, target_layer, bucket_size)
        for start in range(0, len(source.slots), BATCH_SLOTS):
            _move(source, start + numpy.flatnonzero(source.slots[start : start + BATCH_SLOTS]), target)
        target.write_back()
    source.write_back()
    return not source.slots.any()


def _move(source: _Table, positions: NDArray[numpy.intp], target: _Table) -> None:
    """Move the fingerprints at some ascending positions, as far as the target has room."""
    bucket_count, bucket_size = target.buckets.shape
    numbers = positions.astype(numpy.int64) // bucket_size
    others = numbers ^ source.slots[positions].astype(numpy.int64) * MULTIPLIER_32
    buckets = numpy.stack([numbers, others], axis=1) & bucket_count - 1
    may_fit = ~target.buckets[buckets].all(axis=(1, 2))
    from_slots, to_slots = source.slots.data, target.slots.data
    for position, starts in zip(positions[may_fit].tolist(), (buckets[may_fit] * bucket_size).tolist(), strict=True):
        for start in starts:
            if (free := to_slots[start : start + bucket_size].tobytes().find(0)) >= 0:
                to_slots[start + free] = from_slots[position]
                from_slots[position] = 0
                break

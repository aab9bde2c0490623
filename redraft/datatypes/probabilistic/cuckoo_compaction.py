"""Moves the fingerprints of a cuckoo filter's layer into free slots of earlier layers.

The result is that of moving them one by one in the order of their slots, each to the first layer that has room in one
of its buckets. A layer may have millions, so they are moved in rounds with numpy. A round moves every fingerprint that
shares no bucket with an earlier one which is still waiting, since its place cannot change any more.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy
from numpy.typing import NDArray

from redraft.datatypes.probabilistic import blocks
from redraft.datatypes.probabilistic.cuckoo import Layer
from redraft.datatypes.probabilistic.hashing import MULTIPLIER_32
from redraft.values.composite import Items

BATCH_SLOTS = 1 << 16
"""The slots that are moved together. This limits the temporary arrays."""

Table = NDArray[numpy.uint8]
"""A row for each bucket."""


def drain(items: Items, source: Layer, targets: Sequence[Layer], bucket_size: int) -> bool:
    """Move what fits, and return whether the source is empty."""

    def table_of(layer: Layer) -> Table:
        data = bytearray(blocks.read(items, layer.address, layer.bucket_count * bucket_size))
        return numpy.frombuffer(data, numpy.uint8).reshape(-1, bucket_size)

    slots = table_of(source).reshape(-1)
    for target in targets:
        if not slots.any():
            break
        table = table_of(target)
        for start in range(0, len(slots), BATCH_SLOTS):
            _move(slots, start + numpy.flatnonzero(slots[start : start + BATCH_SLOTS]), table)
        blocks.write(items, target.address, table.tobytes())
    blocks.write(items, source.address, slots.tobytes())
    return not slots.any()


def _move(slots: NDArray[numpy.uint8], waiting: NDArray[numpy.intp], table: Table) -> None:
    """Move the fingerprints at some ascending positions of `slots` to a table, as far as it has room."""
    bucket_count, bucket_size = table.shape
    numbers = waiting.astype(numpy.int64) // bucket_size
    others = numbers ^ slots[waiting].astype(numpy.int64) * MULTIPLIER_32
    buckets = numpy.stack([numbers, others], axis=1) & bucket_count - 1
    while len(waiting):
        is_free = table[buckets] == 0
        has_room = is_free.any(axis=2)
        # A full bucket is nobody's concern, so it makes no fingerprint wait.
        rows, sides = numpy.nonzero(has_room)
        _, first_uses, uses = numpy.unique(buckets[rows, sides], return_index=True, return_inverse=True)
        must_wait = numpy.zeros(len(waiting), bool)
        must_wait[rows[rows[first_uses][uses] != rows]] = True
        moved = numpy.flatnonzero(has_room.any(axis=1) & ~must_wait)
        side = has_room[moved].argmax(axis=1)
        table[buckets[moved, side], is_free[moved, side].argmax(axis=1)] = slots[waiting[moved]]
        slots[waiting[moved]] = 0
        waiting, buckets = waiting[must_wait], buckets[must_wait]

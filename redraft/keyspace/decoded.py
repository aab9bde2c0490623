"""The memory that small collections take while they are live, in addition to that of their records."""

from __future__ import annotations

import msgspec

from redraft.values.packed import Packed, unpacked_bytes
from redraft.values.value import Value

TRACKING_BYTES = 280
"""The memory of a live small collection's entries in the footprint and the packing queue."""


class DecodedTotal:
    """The sum of a node's charges."""

    __slots__ = ("size_bytes",)

    def __init__(self) -> None:
        self.size_bytes = 0


class DecodedCharge(msgspec.Struct):
    """One collection's part of the total."""

    total: DecodedTotal
    size_bytes: int = 0

    def update(self, record: Packed | None, value: Value) -> None:
        """Charge for the current value. Without a record it is no longer small, and so is counted as live anyway."""
        size = TRACKING_BYTES if record is None else TRACKING_BYTES + unpacked_bytes(record, value)
        self.total.size_bytes += size - self.size_bytes
        self.size_bytes = size

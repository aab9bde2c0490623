"""What TS.RANGE and its relatives ask of one series. It is sent between nodes."""

from __future__ import annotations

import msgspec

from redraft.datatypes.timeseries.rules import Aggregator


class Buckets(msgspec.Struct, frozen=True, array_like=True):
    """The option AGGREGATION, with those that depend on it."""

    aggregators: tuple[Aggregator, ...]
    duration_ms: int
    align_ms: int = 0
    reports_empty: bool = False
    shift_ms: int = 0
    """What is added to the start of a bucket to give its timestamp."""


class RangeQuery(msgspec.Struct, frozen=True, array_like=True):
    """A range, which includes both ends, and what to do with its samples."""

    from_ms: int
    to_ms: int
    is_reversed: bool = False
    count: int | None = None
    timestamps: tuple[int, ...] | None = None
    value_range: tuple[float, float] | None = None
    buckets: Buckets | None = None

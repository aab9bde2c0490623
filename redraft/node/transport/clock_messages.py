"""Clock reports exchanged between nodes (see `shard_clock`)."""

from __future__ import annotations

from typing import Annotated

import msgspec

from redraft.ids import FIRST_SHARD_GROUP, GroupId

Milliseconds = Annotated[int, msgspec.Meta(ge=-(1 << 53), le=1 << 53)]


class ShardClockReport(msgspec.Struct, frozen=True, array_like=True):
    """The sender's replicated clock for one shard. The first shard's clock is part of `ClockReport` instead."""

    group: GroupId
    state_ms: Milliseconds
    epoch: int


class ClockReport(msgspec.Struct, frozen=True, array_like=True):
    """The sender's clock readings when the frame is sent; see `node.replica.shard_clock`."""

    wall_ms: Milliseconds
    steady_ms: Milliseconds
    """The sender's monotonic clock; only differences mean anything."""
    state_ms: Milliseconds = 0
    """The sender's estimate of the first shard's replicated clock; 0 if it has none."""
    is_skewed: bool = False
    """Whether the sender considers its own wall clock skewed."""
    epoch: int = 0
    """The term in which the replicated clock was last stepped, according to the sender."""
    states: list[ShardClockReport] = []
    """The replicated clock and epoch of each remaining shard."""


AnyClockReport = ClockReport | ShardClockReport
"""A report that carries one shard's replicated clock and epoch."""


class ReportsByShard(dict[GroupId, AnyClockReport]):
    """A clock report indexed by shard."""

    def __init__(self, report: ClockReport) -> None:
        super().__init__({state.group: state for state in report.states})
        self[FIRST_SHARD_GROUP] = report

    def __missing__(self, group: GroupId) -> AnyClockReport:
        """Return an empty report: senders omit their quiescent shards."""
        return ShardClockReport(group, 0, 0)

"""Per-command statistics for INFO commandstats, INFO latencystats and LATENCY HISTOGRAM.

Each command has a latency histogram with power-of-two nanosecond buckets, the same steps that Redis reports.
Percentiles are interpolated linearly within a bucket.
"""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable, Iterator
from typing import Any

import msgspec

from redraft.commands.command import Command
from redraft.commands.statistics import LATENCY_BUCKETS
from redraft.node.stats.counters import DuplicateCounts

FIRST_BITS = 10
"""Redis counts all calls of less than 2**10 ns as calls of one microsecond."""


def public(commands: Iterable[Command]) -> list[Command]:
    """All commands and sub-commands that are visible to clients."""
    found = []
    for declared in commands:
        if not declared.internal:
            found += [declared, *declared.public_subcommands()] if declared.subcommands else [declared]
    return found


def called(commands: Iterable[Command]) -> Iterator[Command]:
    """The commands and sub-commands that this node has executed since the last CONFIG RESETSTAT."""
    return (command for command in public(commands) if command.statistics.calls)


class CommandCounts(msgspec.Struct, frozen=True, array_like=True):
    """A command's statistics on one or more nodes."""

    name: str
    calls: int
    executions: int
    """The calls that were executed there, to which the durations refer."""
    nanoseconds: int
    rejected_calls: int
    failed_calls: int
    latency_buckets: list[int]

    def __add__(self, other: CommandCounts) -> CommandCounts:
        return self._combine(other, operator.add)

    def __sub__(self, other: CommandCounts) -> CommandCounts:
        return self._combine(other, operator.sub)

    def _combine(self, other: CommandCounts, combine: Callable[[int, int], int]) -> CommandCounts:
        return CommandCounts(
            self.name,
            combine(self.calls, other.calls),
            combine(self.executions, other.executions),
            combine(self.nanoseconds, other.nanoseconds),
            combine(self.rejected_calls, other.rejected_calls),
            combine(self.failed_calls, other.failed_calls),
            [*map(combine, self.latency_buckets, other.latency_buckets, strict=True)],
        )


def command_counts(commands: Iterable[Command], duplicates: DuplicateCounts | None = None) -> list[CommandCounts]:
    """The statistics of the commands and sub-commands that were used, less `duplicates`."""
    duplicates = duplicates or DuplicateCounts()
    return [
        CommandCounts(
            command.name,
            command.statistics.calls + command.statistics.forwarded_calls - duplicates.calls[command],
            command.statistics.calls,
            command.statistics.nanoseconds,
            command.statistics.rejected_calls,
            command.statistics.failed_calls - duplicates.failed_calls[command],
            command.statistics.latency_buckets.copy(),
        )
        for command in public(commands)
        if command.statistics.calls
        or command.statistics.forwarded_calls
        or command.statistics.rejected_calls
        or command in duplicates.calls
    ]


def merge_counts(of_nodes: Iterable[list[CommandCounts]]) -> list[CommandCounts]:
    """Add the statistics of several nodes."""
    total: dict[str, CommandCounts] = {}
    for counts in of_nodes:
        for count in counts:
            total[count.name] = total[count.name] + count if count.name in total else count
    return list(total.values())


def commandstats(counts: Iterable[CommandCounts]) -> dict[str, Any]:
    """The fields of INFO commandstats: call counts and durations."""
    lines: dict[str, Any] = {}
    for count in counts:
        if count.calls > 0 or count.rejected_calls:
            mean = count.nanoseconds / 1000 / count.executions if count.executions else 0.0
            lines[f"cmdstat_{count.name}"] = (
                f"calls={count.calls},usec={count.nanoseconds // 1000},usec_per_call={mean:.2f},"
                f"rejected_calls={count.rejected_calls},failed_calls={count.failed_calls}"
            )
    return lines


def latencystats(counts: Iterable[CommandCounts], percentiles: Iterable[str]) -> dict[str, Any]:
    """The fields of INFO latencystats: latency percentiles in microseconds."""
    wanted = [(text, float(text)) for text in percentiles]
    return {
        f"latency_percentiles_usec_{count.name}": ",".join(
            f"p{text}={percentile_ns(count.latency_buckets, percent) / 1000:.3f}" for text, percent in wanted
        )
        for count in counts
        if count.executions
    }


def percentile_ns(took: list[int], percent: float) -> float:
    """Estimate a latency percentile from a histogram."""
    rank = sum(took) * percent / 100
    longest = 0.0
    for bits, calls in enumerate(took):
        if not calls:
            continue
        begin = (1 << bits) / 2
        end = float(1 << bits)
        if rank <= calls:
            return begin + (end - begin) * rank / calls
        rank -= calls
        longest = end
    return longest


def histogram(command: CommandCounts) -> list[tuple[int, int]]:
    """The cumulative histogram as (microseconds, calls), omitting empty buckets."""
    steps: list[tuple[int, int]] = []
    calls = 0
    for bits in range(LATENCY_BUCKETS):
        calls += command.latency_buckets[bits]
        if bits >= FIRST_BITS and calls and (not steps or calls > steps[-1][1]):
            # Redis's bucket bounds lie 1/128 above the power of two.
            steps.append((((1 << bits) + (1 << bits >> 7) - 1) // 1000, calls))
    return steps

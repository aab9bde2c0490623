"""Per-command statistics for INFO commandstats, INFO latencystats and LATENCY HISTOGRAM.

Each command has a latency histogram with power-of-two nanosecond buckets, the same steps that Redis reports.
Percentiles are interpolated linearly within a bucket.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from redraft.commands.command import LATENCY_BUCKETS, Command

FIRST_BITS = 10
"""Redis counts all calls of less than 2**10 ns as calls of one microsecond."""


def public(commands: Iterable[Command]) -> Iterator[Command]:
    """All commands and sub-commands that are visible to clients."""
    for declared in commands:
        if not declared.internal:
            yield declared
            yield from declared.public_subcommands()


def called(commands: Iterable[Command]) -> Iterator[Command]:
    """The commands and sub-commands that this node has executed since the last CONFIG RESETSTAT."""
    return (each for each in public(commands) if each.calls)


def commandstats(commands: Iterable[Command]) -> dict[str, Any]:
    """The fields of INFO commandstats: call counts and durations."""
    lines: dict[str, Any] = {}
    for each in public(commands):
        calls = each.calls + each.forwarded_calls
        if calls or each.rejected_calls:
            usec = each.nanoseconds // 1000
            mean = each.nanoseconds / 1000 / each.calls if each.calls else 0.0
            lines[f"cmdstat_{each.name}"] = (
                f"calls={calls},usec={usec},usec_per_call={mean:.2f},"
                f"rejected_calls={each.rejected_calls},failed_calls={each.failed_calls}"
            )
    return lines


def latencystats(commands: Iterable[Command], percentiles: Iterable[str]) -> dict[str, Any]:
    """The fields of INFO latencystats: latency percentiles in microseconds."""
    wanted = [(text, float(text)) for text in percentiles]
    return {
        f"latency_percentiles_usec_{each.name}": ",".join(
            f"p{text}={percentile_ns(each.latency_buckets, percent) / 1000:.3f}" for text, percent in wanted
        )
        for each in called(commands)
    }


def percentile_ns(took: list[int], percent: float) -> float:
    """Estimate a latency percentile from a histogram."""
    rank = sum(took) * percent / 100
    longest = 0.0
    for bits, calls in enumerate(took):
        if not calls:
            continue
        begin, end = (1 << bits) / 2, float(1 << bits)
        if rank <= calls:
            return begin + (end - begin) * rank / calls
        rank -= calls
        longest = end
    return longest


def histogram(command: Command) -> list[tuple[int, int]]:
    """The cumulative histogram as (microseconds, calls), omitting empty buckets."""
    steps: list[tuple[int, int]] = []
    calls = 0
    for bits in range(LATENCY_BUCKETS):
        calls += command.latency_buckets[bits]
        if bits >= FIRST_BITS and calls and (not steps or calls > steps[-1][1]):
            # Redis's bucket bounds lie 1/128 above the power of two.
            steps.append((((1 << bits) + (1 << bits >> 7) - 1) // 1000, calls))
    return steps

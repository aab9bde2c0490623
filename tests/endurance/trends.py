"""Decides whether a measurement has leveled off, by comparing the last quarter of a run with the third."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from math import inf
from statistics import mean, median
from typing import NamedTuple


class Rule(NamedTuple):
    """How to summarize a quarter, and the growth that counts as noise."""

    unit: str
    summarize: Callable[[list[float]], float]
    factor: float
    slack: float = 0


MEMORY = Rule("median RSS, MB", median, 1.05)
DISK = Rule("peak disk use, MB", max, 1.15)
DESCRIPTORS = Rule("median descriptors", median, 1, 20)
LAG = Rule("median lag, ms", median, 1.3, 200)
BLOCKED = Rule("median blocked", median, 1, inf)
CPU = Rule("mean CPU, %", mean, 1, inf)
SPEED = Rule("fixed loop, µs", mean, 1, inf)
"""These three are only reported. The last two tell a slower machine from more work."""
P50 = Rule("p50, ms", median, 1.3, 2)
P99 = Rule("p99, ms", lambda values: sorted(values)[len(values) * 99 // 100], 2, 20)


class Trend(NamedTuple):
    subject: str
    rule: Rule
    quarters: list[float | None]

    @property
    def is_level(self) -> bool:
        """False also if samples are missing."""
        before, last = self.quarters[2:]
        return before is not None and last is not None and last <= before * self.rule.factor + self.rule.slack

    def __str__(self) -> str:
        figures = "".join(f"{'-' if each is None else round(each):>8}" for each in self.quarters)
        return f"{self.subject:<14}{self.rule.unit:<20}{figures}  {'ok' if self.is_level else 'NOT LEVEL'}"


def trend(subject: str, rule: Rule, samples: Iterable[tuple[float, float]], began: float, ended: float) -> Trend:
    """Summarize pairs of a time and a value."""
    quarters: list[list[float]] = [[], [], [], []]
    for moment, value in samples:
        if began <= moment < ended:
            quarters[int(4 * (moment - began) / (ended - began))].append(value)
    return Trend(subject, rule, [rule.summarize(each) if each else None for each in quarters])

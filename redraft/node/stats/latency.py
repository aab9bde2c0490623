"""LATENCY: latency spikes by event name (Redis: latency.c).

Nothing is recorded while `latency-monitor-threshold` is 0. The events are `command` and `fast-command` (one command's
execution), `fsync` (one fsync of the log) and `tick` (a whole tick).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

SAMPLES = 160
"""The number of samples kept per event."""


class Sample(NamedTuple):
    """An event's maximum latency within one second."""

    time_s: int
    latency_ms: int


@dataclass
class Event:
    """An event's newest samples."""

    samples: deque[Sample] = field(default_factory=lambda: deque(maxlen=SAMPLES))
    worst_ms: int = 0


Report = dict[str, tuple[int, list[Sample]]]
"""The worst latency and the samples of each event."""


class LatencyMonitor:
    """A node's latency samples, by event."""

    def __init__(self) -> None:
        self.events: dict[str, Event] = {}

    def add(self, name: str, now_ms: int, latency_ms: int) -> None:
        """Record that `name` took `latency_ms`; within one second only the worst is kept."""
        event = self.events.setdefault(name, Event())
        event.worst_ms = max(event.worst_ms, latency_ms)
        samples = event.samples
        time_s = now_ms // 1000
        if samples and samples[-1].time_s == time_s:
            samples[-1] = Sample(time_s, max(samples[-1].latency_ms, latency_ms))
        else:
            samples.append(Sample(time_s, latency_ms))

    def reset(self, names: list[str]) -> list[str]:
        """Delete the named events, or all if none is named. Returns those deleted."""
        found = [name for name in self.events if name in names or not names]
        for name in found:
            del self.events[name]
        return found

    def report(self) -> Report:
        """The events in a form that can be sent to another node."""
        return {name: (event.worst_ms, list(event.samples)) for name, event in self.events.items()}


def merge_reports(reports: Sequence[Report]) -> dict[str, Event]:
    """The events of several nodes, as if one node had recorded them."""
    merged = LatencyMonitor()
    for name in sorted(set().union(*reports)):
        found = [report[name] for report in reports if name in report]
        for sample in sorted(sample for _, samples in found for sample in samples):
            merged.add(name, sample.time_s * 1000, sample.latency_ms)
        merged.events[name].worst_ms = max(worst_ms for worst_ms, _ in found)
    return merged.events

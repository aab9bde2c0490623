"""One hour of node statistics, sampled every ten seconds, for the charts on the web page."""

from __future__ import annotations

from collections import deque
from operator import sub

from redraft.common.metric import Series
from redraft.node.node import Node
from redraft.node.stats.command_stats import percentile_ns
from redraft.node.status import replication

INTERVAL_SECONDS = 10
MAX_SAMPLES = 360


class History:
    """Ring buffers of recent statistics samples."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._commands, self._ticks = self._counts()
        self._samples = [
            (title, unit, deque[float](maxlen=MAX_SAMPLES))
            for title, unit in (
                ("Commands per second", ""),
                ("Tick duration, p99", "s"),
                ("Resident memory", "B"),
                ("Replication lag in entries", ""),
                ("Connections", ""),
            )
        ]

    def _counts(self) -> tuple[int, list[int]]:
        return self._node.recorder.commands_processed(), list(self._node.statistics.tick_histogram)

    def sample(self) -> None:
        """Take a sample; called every `INTERVAL_SECONDS`."""
        node, (commands, ticks) = self._node, self._counts()
        if sum(ticks) < sum(self._ticks) or commands < self._commands:  # CONFIG RESETSTAT
            self._commands, self._ticks = 0, [0] * len(ticks)
        current = (
            (commands - self._commands) / INTERVAL_SECONDS,
            percentile_ns(list(map(sub, ticks, self._ticks)), 99) / 1e6,
            node.process.rss_bytes(),
            replication.lag_entries(node),
            len(node.registry.clients),
        )
        self._commands, self._ticks = commands, ticks
        for (_, _, values), value in zip(self._samples, current, strict=True):
            values.append(value)

    def series(self) -> list[Series]:
        """Return the time series to plot."""
        return [Series(title, unit, list(values), INTERVAL_SECONDS) for title, unit, values in self._samples]

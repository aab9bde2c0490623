"""The recent command rate of each local replica, sampled from counters that the executors keep anyway."""

from __future__ import annotations

from collections import deque
from operator import attrgetter

from redraft.node.base.state import NodeState, ShardState

INTERVAL_MS = 2000
SAMPLES = 3
"""A rate covers the time since the oldest sample: four to six seconds."""

_COMMANDS = attrgetter("shard.executor.commands")


class ShardLoad:
    """Measures the commands that each shard executes for clients on this node."""

    def __init__(self, node: NodeState[ShardState]) -> None:
        self._node = node
        self._samples: deque[tuple[int, list[int]]] = deque(maxlen=SAMPLES)
        self._sample()

    def _sample(self) -> None:
        self._samples.append((self._node.steady_ms, [*map(_COMMANDS, self._node.shards)]))
        self._node.scheduler.deferrable_timers.at((self._node.steady_ms + INTERVAL_MS) * 1_000_000, self._sample)

    def commands_per_second(self, state: ShardState) -> float:
        """Return a shard's recent command rate."""
        since_ms, counts = self._samples[0]
        before = counts[state.shard_index] if state.shard_index < len(counts) else 0
        return max(0, state.shard.executor.commands - before) * 1000 / max(1000, self._node.steady_ms - since_ms)

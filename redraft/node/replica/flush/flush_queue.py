"""Limits the concurrent flushes of a node.

A flush keeps its image's files open and uses part of every tick, so at most `MAX_FLUSHES` shards flush concurrently
and the others queue.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice

MAX_FLUSHES = 4
"""The maximum number of concurrent flushes per node."""


class FlushQueue:
    """A FIFO queue of the shards that are flushing or waiting to flush."""

    def __init__(self) -> None:
        self._queued: dict[object, Callable[[], None]] = {}

    def join(self, flusher: object, on_turn: Callable[[], None]) -> None:
        """Enqueue a shard, keeping its position if already queued. `on_turn` is called when it may flush."""
        self._queued[flusher] = on_turn

    def must_wait(self, flusher: object) -> bool:
        """Whether a shard is in the queue, and must wait."""
        return flusher in self._queued and flusher not in islice(self._queued, MAX_FLUSHES)

    def leave(self, flusher: object) -> None:
        """Dequeue a shard whose flush has finished or is no longer needed."""
        self._queued.pop(flusher, None)
        for on_turn in islice(self._queued.values(), MAX_FLUSHES - 1, MAX_FLUSHES):
            on_turn()

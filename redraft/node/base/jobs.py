"""Background jobs: the server runs them in a worker thread and completes them on the node's thread."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple


class Job(NamedTuple):
    """A slow operation: `run` executes in any thread, then `done` on the node's thread."""

    run: Callable[[], None]
    done: Callable[[], None]


class Jobs:
    """A node's queue of background jobs."""

    def __init__(self) -> None:
        self._queued: deque[Job] = deque()
        """The jobs that the server has not taken yet."""

    def add(self, run: Callable[[], None], done: Callable[[], None]) -> None:
        """Queue `run` for a worker thread; `done` is called on the node's thread afterwards."""
        self._queued.append(Job(run, done))

    def take(self) -> Job | None:
        """Dequeue the next job. The caller must run and complete it before the node's files are closed."""
        return self._queued.popleft() if self._queued else None

    def finish(self) -> None:
        """Run all queued jobs synchronously (SHUTDOWN)."""
        while self._queued:
            job = self._queued.popleft()
            job.run()
            job.done()

"""Background jobs: the server runs them in a worker thread and completes them on the node's thread."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

READ_THREADS = 8
"""The number of read jobs that the server runs concurrently."""


class Job(NamedTuple):
    """A slow operation: `run` executes in any thread, then `done` on the node's thread."""

    run: Callable[[], None]
    done: Callable[[], None]
    is_read: bool = False
    """Whether it is a short read that clients wait for. These have their own threads."""


class Jobs:
    """A node's queue of background jobs."""

    def __init__(self) -> None:
        self.queued: deque[Job] = deque()
        """The jobs that have not started. The driver must complete each before the node's files are closed."""

    def add(self, run: Callable[[], None], done: Callable[[], None], *, is_read: bool = False) -> None:
        """Queue `run` for a worker thread; `done` is called on the node's thread afterwards."""
        self.queued.append(Job(run, done, is_read))

    def finish(self) -> None:
        """Run all queued jobs synchronously (SHUTDOWN)."""
        while self.queued:
            job = self.queued.popleft()
            job.run()
            job.done()

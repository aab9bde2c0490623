"""Threads for cold reads. Unlike other jobs they bypass trio, whose tasks a busy event loop delays by milliseconds."""

from __future__ import annotations

import resource
import threading
from collections import deque
from collections.abc import Callable
from queue import SimpleQueue

from redraft.node.base.jobs import READ_THREADS, Job


def thread_counters() -> tuple[int, int]:
    """The calling thread's counts of disk blocks read and of voluntary context switches."""
    usage = resource.getrusage(resource.RUSAGE_THREAD)
    return usage.ru_inblock, usage.ru_nvcsw


class ReadPool:
    """Runs read jobs. Threads are started on demand."""

    def __init__(self, wake: Callable[[], None]) -> None:
        """`wake` schedules a tick from any thread."""
        self._wake = wake
        self._queue: SimpleQueue[Job | None] = SimpleQueue()
        self._threads: list[threading.Thread] = []
        self._pending = 0
        self.finished: deque[tuple[Job, BaseException | None]] = deque()

    def submit(self, job: Job) -> None:
        self._pending += 1
        self._queue.put(job)
        if len(self._threads) < min(self._pending, READ_THREADS):
            self._threads.append(threading.Thread(target=self._work, name="cold-read", daemon=True))
            self._threads[-1].start()

    def _work(self) -> None:
        while (job := self._queue.get()) is not None:
            try:
                job.run()
            except BaseException as error:  # noqa: BLE001 - raised again by `complete`
                self.finished.append((job, error))
            else:
                self.finished.append((job, None))
            del job  # an idle thread must not keep its records alive
            self._wake()

    def complete(self) -> None:
        """Complete the finished jobs on the node's thread. Raises what a job raised."""
        while self.finished:
            job, error = self.finished.popleft()
            self._pending -= 1
            if error is not None:
                raise error
            job.done()

    def close(self) -> None:
        """Wait for the submitted jobs, so that the images can be closed."""
        for _ in self._threads:
            self._queue.put(None)
        while self._threads:
            self._threads.pop().join()

"""Spreads a burst of work over several ticks, so that other clients are served in between."""

from __future__ import annotations

from collections import deque

from redraft.node.base.scheduler import Scheduler, Task


class Throttle:
    """Runs tasks in order, at most `per_tick` of them in each tick. Those within the limit run at once."""

    def __init__(self, scheduler: Scheduler, per_tick: int) -> None:
        self._per_tick = per_tick
        self._started = 0
        self._queue: deque[Task] = deque()
        self._schedule_reset = scheduler.end.task(self._reset)
        self._schedule = scheduler.begin.task(self._run_queued, lambda: self._queue)

    def run(self, task: Task) -> None:
        """Run a task now or in a later tick."""
        self._queue.append(task)
        self._run_queued()
        if self._queue:
            self._schedule()

    def _run_queued(self) -> None:
        self._schedule_reset()
        while self._queue and self._started < self._per_tick:
            self._started += 1
            self._queue.popleft()()

    def _reset(self) -> None:
        self._started = 0

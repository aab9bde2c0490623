"""Group commit for a coordinator. A transaction costs two entries in each of its shards, whatever its size.

While many operations are committing, new ones wait briefly until they are as many, as in Nagle's algorithm. After a
large batch the next one starts a tick later, so that the clients that were just answered can join it.
"""

from __future__ import annotations

from collections.abc import Callable

from redraft.common.clock import Clock
from redraft.node.base.scheduler import Scheduler
from redraft.node.base.timers import Timer

FEW_OPERATIONS = 4
"""No operation waits because of this many others."""
MIN_DELAY_NS, MAX_DELAY_NS = 25_000_000, 100_000_000
DELAY_PER_WEIGHT_NS = 200_000
"""Between these limits, the wait is about as long as the running operations keep the nodes' CPUs busy."""


class Pacer:
    """Decides when queued operations start."""

    def __init__(self, scheduler: Scheduler, clock: Clock, on_due: Callable[[], None]) -> None:
        self._timers = scheduler.timers
        self._on_due = on_due
        self._await_replies = scheduler.end.task(self._on_replies_sent)
        self._clock = clock
        self.running = self.running_weight = 0
        """The number and weight of the operations in attempts that are expected to end soon."""
        self._answered = 0
        self._timer: Timer | None = None
        self._is_due = False

    def on_answered(self, count: int) -> None:
        """Record that operations have ended."""
        self._answered += count
        self._await_replies()

    def _on_replies_sent(self) -> None:
        if self._answered > FEW_OPERATIONS:
            self._on_due()
        self._answered = 0

    def may_start(self, queued: int) -> bool:
        """Whether to start this many operations now."""
        if self._answered > FEW_OPERATIONS:
            return False
        if self.running <= max(FEW_OPERATIONS, queued) or self._is_due:
            return True
        delay_ns = min(max(MIN_DELAY_NS, DELAY_PER_WEIGHT_NS * self.running_weight), MAX_DELAY_NS)
        self._timer = self._timer or self._timers.at(self._clock.monotonic_ns() + delay_ns, self._on_timeout)
        return False

    def _on_timeout(self) -> None:
        self._timer, self._is_due = None, True
        self._on_due()

    def on_started(self) -> None:
        """Record that the queue has been served."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._is_due = None, False

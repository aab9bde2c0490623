"""Group commit for a coordinator. A transaction costs two entries in each of its shards, whatever its size.

While many operations are committing, new ones wait briefly until they are as many, as in Nagle's algorithm. After a
large batch the next one starts a tick later, so that the clients that were just answered can join it.
"""

from __future__ import annotations

from redraft.common.clock import Clock
from redraft.node.base.timers import Timer, Timers

FEW_OPERATIONS = 4
"""No operation waits because of this many others."""
MIN_DELAY_NS, MAX_DELAY_NS = 25_000_000, 100_000_000
DELAY_PER_WEIGHT_NS = 200_000
"""Between these limits, the wait is about as long as the running operations keep the nodes' CPUs busy."""


class Pacer:
    """Decides when queued operations start."""

    def __init__(self, timers: Timers, clock: Clock) -> None:
        self._timers = timers
        self._clock = clock
        self.running = self.running_weight = 0
        """The number and weight of the operations in attempts that are expected to end soon."""
        self._expected = 0
        """The length that the queue will have if the clients just answered send more."""
        self._answered = 0
        self._timer: Timer | None = None
        self._is_due = False

    def on_answered(self, count: int) -> None:
        """Record that operations have ended."""
        self._answered += count

    def end_tick(self, queued: int) -> None:
        """Record that their replies have been sent."""
        self._expected = queued + self._answered if self._answered > FEW_OPERATIONS else 0
        self._answered = 0

    def expects_more(self, queued: int) -> bool:
        """Whether it is worth waiting a moment for input."""
        return queued < self._expected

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

    def on_started(self) -> None:
        """Record that the queue has been served."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._is_due = None, False

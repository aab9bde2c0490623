"""Simulated clocks: the monotonic clock drifts, and the wall clock may be offset or jump.

Only its rate ties the monotonic clock to true time. Successive readings within one instant increase slightly. Longer
work is charged to the clock explicitly: the clock runs ahead during the event, and the machine continues once true time
has caught up.
"""

from __future__ import annotations

from sim.events import MS, Events

PPM = 1_000_000
START_MS = 1_700_000_000_000
LOOK_NS = 200


class SimClock:
    """Implements `redraft.common.clock.Clock`."""

    def __init__(self, events: Events, rate_ppm: int, wall_offset_ms: int) -> None:
        self._events = events
        self.rate_ppm = rate_ppm
        """How much faster than true time it runs, in millionths."""
        self.wall_offset_ms = wall_offset_ms
        self._from_ns = events.now_ns
        """Since when it has run at this rate, in true time."""
        self._base_ns = 0
        """The reading at the last rate change."""
        self._last_ns = 0
        self._spent_ns = 0
        """How long the work of this event has taken so far."""
        self.stands = False
        """Whether the clock is frozen."""

    def _local_ns(self) -> int:
        if self.stands:
            return self._base_ns
        passed = self._events.now_ns + self._spent_ns - self._from_ns
        return self._base_ns + passed + passed * self.rate_ppm // PPM

    def monotonic_ns(self) -> int:
        local = self._local_ns()
        if local <= self._last_ns:
            local = self._last_ns + LOOK_NS
        self._last_ns = local
        return local

    def shown_ns(self) -> int:
        """Read the clock without advancing it."""
        return max(self._local_ns(), self._last_ns)

    def outside_ns(self) -> int:
        """What another process of the machine sees, while the main thread is ahead or looks again and again."""
        if self.stands:
            return self._base_ns
        passed = self._events.now_ns - self._from_ns
        return self._base_ns + passed + passed * self.rate_ppm // PPM

    def now_ms(self) -> int:
        return START_MS + self.wall_offset_ms + (self._events.now_ns + self._spent_ns) // MS

    def now_us(self) -> int:
        return (START_MS + self.wall_offset_ms) * 1000 + (self._events.now_ns + self._spent_ns) // 1000

    def spend(self, work_ns: int) -> None:
        """Charge the duration of some work to the clock."""
        self._spent_ns += work_ns

    @property
    def spent_ns(self) -> int:
        """By how much the clock is ahead within the present event."""
        return self._spent_ns

    def take_spent(self) -> int:
        """How long the work of this event took; true time is to catch up."""
        spent_ns, self._spent_ns = self._spent_ns, 0
        return spent_ns

    def set_rate(self, rate_ppm: int) -> None:
        """Run at another rate from now on."""
        self._base_ns = self._local_ns()
        self._from_ns = self._events.now_ns
        self.rate_ppm = rate_ppm

    def stand(self, *, still: bool) -> None:
        """Freeze or unfreeze the clock."""
        self._base_ns = self._local_ns()
        self._from_ns = self._events.now_ns
        self.stands = still

    def true_ns(self, local_ns: int) -> int:
        """When it will show a time, if its rate stays as it is."""
        return self._true_ns(local_ns - self._local_ns())

    def outside_true_ns(self, pause_ns: int) -> int:
        """When another process of the machine has waited for so long, however far ahead the main thread is."""
        return self._true_ns(pause_ns)

    def _true_ns(self, left_ns: int) -> int:
        return self._events.now_ns + max(0, -(-left_ns * PPM // (PPM + self.rate_ppm)))

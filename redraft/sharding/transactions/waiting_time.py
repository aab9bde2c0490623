"""An operation's place in its coordinator's queue, and how long it has waited.

Times are counted in *ticks*, which are the coordinator's heartbeat intervals, so that a pause of the node itself does
not count. A tick visits only some operations of a long queue, and each of those then catches up (`catch_up`). Only
the methods of `WaitingTime` change its fields.
"""

from __future__ import annotations

import msgspec

NO_PLACE = 0
"""The place of an operation that will get a new one, at the end of the queue."""
FIRST_DELAY_NS = 4_000_000
"""The first delay of an operation for which a shard is not ready. Each further one is twice as long."""
MAX_DELAY_NS = 250_000_000


class WaitingTime(msgspec.Struct, eq=False):
    """The waits of one operation, over all its attempts."""

    place: int = NO_PLACE
    """The operation's rank in the coordinator's queue, where lower numbers go first."""
    counted_tick: int | None = None
    """The coordinator's tick up to which the following counts are complete, or None for its latest tick."""
    queued_ticks: int = 0
    """The ticks that the operation has spent in the coordinator's queue."""
    waited_ticks: int = 0
    """The ticks since the operation arrived or last submitted work. `Coordinator.tick` bounds them."""
    reserved_ticks: int = 0
    """The ticks for which its attempts have waited for reserved keys since the operation last submitted work."""
    abandoned_ticks: int = 0
    """The part of `waited_ticks` since the client stopped sending or disconnected."""
    is_abandoned: bool = False
    """Whether the operation is to be dropped instead of started, because its client has left."""
    is_delayed: bool = False
    """Whether the operation must not start for a while, because a shard is not ready for it (`calls.Postponed`)."""
    delay_ns: int = 0
    """The length of the operation's latest delay."""

    def on_enqueued(self, place: int, tick: int) -> None:
        """Start counting, when the operation arrives in the queue."""
        self.place = place
        self.counted_tick = tick

    def move_to(self, place: int) -> None:
        """Change the operation's place in the queue."""
        self.place = place

    def on_submitted(self) -> None:
        """Start counting again, because an attempt has all its locks and has sent the work to the shards."""
        self.counted_tick = None
        self.waited_ticks = 0
        self.reserved_ticks = 0
        self.abandoned_ticks = 0
        self.is_abandoned = False

    @staticmethod
    def catch_up(waits: list[tuple[WaitingTime, bool]], tick: int, *, are_queued: bool) -> list[int]:
        """Count the ticks since the last call for several operations, and return each one's ticks.

        Each waiting time comes with whether its ticks are excused, and so do not count against the wait limit.
        `are_queued` says that the operations are in the coordinator's queue, so the ticks also count as queued time.
        One call serves them all, because every tick visits hundreds of operations when clients compete for a key.
        """
        counted = []
        for time, is_excused in waits:
            ticks = 1 if time.counted_tick is None else tick - time.counted_tick
            time.counted_tick = tick
            if are_queued:
                time.queued_ticks += ticks
            if not is_excused:
                time.waited_ticks += ticks
            counted.append(ticks)
        return counted

    def count_reserved(self, ticks: int) -> None:
        """Count ticks of waiting for reserved keys."""
        self.reserved_ticks += ticks

    def count_abandoned(self, ticks: int, tick_ms: int, limit_ms: int) -> None:
        """Count ticks without a client. The first call counts only one, since the client may have just left."""
        self.abandoned_ticks += ticks if self.abandoned_ticks else 1
        self.is_abandoned = self.abandoned_ticks * tick_ms > limit_ms

    def delay(self, *, backs_off: bool = True) -> None:
        """Keep the operation from starting until `end_delay`. Unless it `backs_off`, the delay is as short as a first
        one."""
        self.is_delayed = True
        if not backs_off:
            self.delay_ns = 0

    def next_delay_ns(self) -> int:
        """Return the length of the delay that begins now."""
        self.delay_ns = min(MAX_DELAY_NS, 2 * self.delay_ns or FIRST_DELAY_NS)
        return self.delay_ns

    def end_delay(self, tick: int) -> None:
        """Let the operation start again. The delay does not count, since it was for work that is making progress."""
        self.is_delayed = False
        self.counted_tick = tick
        self.waited_ticks = 0
        self.abandoned_ticks = 0
        self.is_abandoned = False

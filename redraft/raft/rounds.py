"""Heartbeat rounds, which confirm leadership for read indexes and leases (thesis sections 6.4, 6.4.1).

Each leader message carries the latest round number, and replies echo it. Acknowledgement by a majority proves that no
other leader had been elected when the round started.

* A read waits for a round that starts after it arrived.
* Each reply includes a vote promise, counted from the start of the round. The lease lasts while a majority's promises
  are active.

Invariants (`check`): waiting reads are ordered by round, and their rounds are not acknowledged yet.
"""

from __future__ import annotations

from array import array
from collections import deque
from collections.abc import Iterable

from redraft.ids import Index
from redraft.raft.ready import ReadState

MAX_ROUNDS = 256
"""Number of round start times kept. Replies to older rounds grant no lease."""
_NO_ROUNDS = array("q", [-1]) * MAX_ROUNDS


class Rounds:
    """The heartbeat rounds of one leader term."""

    __slots__ = ("_began_ms", "_reads", "answered", "lease_until_ms", "newest")

    def __init__(self) -> None:
        self.newest = 0
        """The latest round number; 0 before the first."""
        self.answered = 0
        """The latest round acknowledged by a majority."""
        self._began_ms = _NO_ROUNDS[:]
        """Ring buffer of round start times; -1 for a round that grants no lease."""
        self._reads: deque[tuple[int, ReadState]] = deque()
        """Reads, and the round that each of them waits for."""
        self.lease_until_ms = -1
        """Time before which only a leadership transfer can elect another leader; -1 without a lease."""

    def begin(self, now_ms: int) -> None:
        """Start a round. If `now_ms` is -1 (unknown), the round grants no lease."""
        self.newest += 1
        self._began_ms[self.newest % MAX_ROUNDS] = now_ms

    def began_ms(self, number: int) -> int:
        """When a round began; -1 if it gives no lease."""
        return self._began_ms[number % MAX_ROUNDS] if 0 <= self.newest - number < MAX_ROUNDS else -1

    def wait_for_next(self, contexts: Iterable[int], index: Index) -> None:
        """Queue reads with read index `index` for confirmation by the next round."""
        self._reads += [(self.newest + 1, ReadState(context, index)) for context in contexts]

    def on_answered(self, number: int) -> list[ReadState]:
        """Record that a majority acknowledged rounds up to `number`, and return the reads this confirms."""
        self.answered = max(self.answered, number)
        ready = []
        while self._reads and self._reads[0][0] <= number:
            ready.append(self._reads.popleft()[1])
        return ready

    def has_reads(self) -> bool:
        """Whether a read waits for a round."""
        return bool(self._reads)

    def extend_lease(self, until_ms: int) -> None:
        """Extend the lease to `until_ms`."""
        self.lease_until_ms = max(self.lease_until_ms, until_ms)

    def cap_lease(self, until_ms: int) -> None:
        """Cap the lease at `until_ms`. After a membership change or state loss, the members that granted a longer one
        may be too few to prevent an election."""
        self.lease_until_ms = min(self.lease_until_ms, until_ms)

    def revoke_leases(self) -> None:
        """Revoke the leases of all rounds so far, since their responders may now vote. The rounds still confirm reads:
        a responder had not voted when it replied."""
        self.lease_until_ms = -1
        self._began_ms = _NO_ROUNDS[:]

    def check(self) -> None:
        """Assert the invariants."""
        assert self.answered <= self.newest
        waited_for = [number for number, _ in self._reads]
        assert waited_for == sorted(waited_for)
        assert all(self.answered < number <= self.newest for number in waited_for)

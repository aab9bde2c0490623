"""A stream's consumer group: its read position, consumers and pending entries.

Redis keeps one radix tree of pending entries per group and one per consumer. Here the group holds the entries
(`values.pending`) and each consumer has a sorted list of ids. Every entry names its consumer, so these lists are
derived and are not stored on disk.

Invariants (`check`): a consumer's list has exactly the ids of its entries; every entry's consumer exists.
"""

from __future__ import annotations

from typing import NamedTuple

from sortedcontainers import SortedList

from redraft.values.pending import Chunk, Pending, PendingEntries

BULK_REMOVAL_RATIO = 16
"""A consumer's pending entries are removed one by one if they are at most one in this many of the group's."""


class Group:
    """A consumer group. Its length is the number of its pending entries."""

    __slots__ = ("entries_read", "last_id", "owned", "pending", "seen_ms")

    def __init__(self, last_id: int, entries_read: int | None = None) -> None:
        self.last_id = last_id
        """The highest id that was delivered."""
        self.entries_read = entries_read
        """How many entries of the stream were read up to `last_id`; None when it is not known."""
        self.pending = PendingEntries()
        self.seen_ms: dict[bytes, int] = {}
        """The last-seen time of each consumer."""
        self.owned: dict[bytes, SortedList[int]] = {}
        """The ids of each consumer's pending entries. A consumer that never had one is not in it."""

    def __len__(self) -> int:
        return len(self.pending)

    # Consumers.

    def touch_consumer(self, consumer: bytes, now_ms: int) -> bool:
        """Update a consumer's last-seen time and return whether the consumer is new."""
        new = consumer not in self.seen_ms
        self.seen_ms[consumer] = now_ms
        return new

    def consumers(self) -> list[bytes]:
        """All consumers, in order of their names."""
        return sorted(self.seen_ms)

    def owned_by(self, consumer: bytes) -> SortedList[int]:
        """The ids of the consumer's pending entries. Read-only."""
        found = self.owned.get(consumer)
        return SortedList() if found is None else found

    def remove_consumer(self, consumer: bytes) -> int:
        """Delete a consumer and its pending entries. Returns the number of those entries."""
        self.seen_ms.pop(consumer, None)
        owned = self.owned.pop(consumer, None)
        if not owned:
            return 0
        if len(owned) * BULK_REMOVAL_RATIO > len(self.pending):
            self.pending.remove_all_of(consumer)
        else:
            for number in owned:
                self.pending.pop(number)
        return len(owned)

    # Pending entries.

    def assign(self, number: int, pending: Pending) -> None:
        """Add or update a pending entry. The consumer must exist."""
        old = self.pending.get(number)
        self.pending.put(number, pending)
        if old is not None:
            if old.consumer == pending.consumer:
                return
            self.owned[old.consumer].remove(number)
        owned = self.owned.get(pending.consumer)
        if owned is None:
            owned = self.owned[pending.consumer] = SortedList()
        owned.add(number)

    def forget(self, number: int) -> bool:
        """Remove a pending entry and return whether it existed."""
        old = self.pending.pop(number)
        if old is None:
            return False
        self.owned[old.consumer].remove(number)
        return True

    # Copies.

    def copy(self) -> Group:
        """Return an independent copy."""
        clone = Group(self.last_id, self.entries_read)
        clone.pending = self.pending.copy()
        clone.seen_ms = self.seen_ms.copy()
        clone.owned = {consumer: ids.copy() for consumer, ids in self.owned.items()}
        return clone

    def portion(self, start: int, end: int, *, is_first: bool) -> Group:
        """A group with some of the pending entries (see `PendingEntries.portion`) and their consumers, or, in the first
        portion, all consumers."""
        clone = Group(self.last_id, self.entries_read)
        pending = self.pending.portion(start, end)
        named = dict.fromkeys(pending[number].consumer for number in pending)
        clone.seen_ms = self.seen_ms.copy() if is_first else {each: self.seen_ms[each] for each in named}
        for number in pending:
            clone.assign(number, pending[number])
        return clone

    def freeze(self) -> FrozenGroup:
        """Snapshot the group for later encoding. Pending entries are shared copy-on-write."""
        return FrozenGroup(self.last_id, self.entries_read, self.seen_ms.copy(), self.pending.share())

    def release(self, count: int) -> int:
        """Free about `count` pending entries of a discarded group and return the number freed."""
        return self.pending.release(count)

    def check(self) -> None:
        """Assert the invariants."""
        self.pending.check()
        assert set(self.owned) <= set(self.seen_ms)
        held = {number: consumer for consumer, ids in self.owned.items() for number in ids}
        assert held == {number: self.pending[number].consumer for number in self.pending}
        assert sum(map(len, self.owned.values())) == len(self.pending)


class FrozenGroup(NamedTuple):
    """A snapshot of a consumer group, unaffected by later changes."""

    last_id: int
    entries_read: int | None
    seen_ms: dict[bytes, int]
    pending: list[Chunk]

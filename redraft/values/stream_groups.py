"""A stream's consumer group: its read position, consumers and pending entries.

Redis keeps one radix tree of pending entries per group and one per consumer. Here the group holds the entries
(`values.pending`) and each consumer has a sorted list of ids in the same structure. Every entry names its consumer, so
these lists are derived and are not stored on disk. Entries released by XNACK have the consumer None.

Invariants (`check`): a consumer's list has exactly the ids of its entries; every entry's consumer exists. A consumer's
name is held once, however many entries it has.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from redraft.values.overlay import overlay
from redraft.values.pending import Chunk, Pending, PendingEntries
from redraft.values.sizes import NUMBER_BYTES, string_bytes, strings_bytes

BULK_REMOVAL_RATIO = 16
"""A consumer's pending entries are removed one by one if they are at most one in this many of the group's."""
GROUP_BYTES = 440
"""The memory of a group without its tables."""
OWNER_BYTES = 512
"""The memory of a consumer's list of ids without its slots."""
NEVER = -1
"""The active time of a consumer that has not received an entry."""
SEEN, POLLED, ACTIVE = range(3)
"""Indexes of `Group.times`."""
_OWNED = Pending(None, 0, 0)
"""The state of each id in a consumer's list."""
_NACKED_ORDER = -(1 << 62)
"""Added to the order of released entries, so that they precede all others."""


class Group:
    """A consumer group. Its length is the number of its pending entries."""

    __slots__ = (
        "_names", "_unshared", "active_ms", "entries_read", "last_id", "last_order", "names_bytes", "owned", "pending",
        "polled_ms", "seen_ms",
    )  # fmt: skip

    paged_consumers = 0
    """The number of consumers that are in pages."""

    def __init__(self, last_id: int, entries_read: int | None = None) -> None:
        self.last_id = last_id
        """The highest id that was delivered."""
        self.entries_read = entries_read
        """How many entries of the stream were read up to `last_id`; None when it is not known."""
        self.pending = PendingEntries()
        self._names: dict[bytes, bytes] = {}
        self.names_bytes = 0
        self.seen_ms: dict[bytes, int] = {}
        """The last-seen time of each consumer as Redis 7.0 defines it, which ignores attempts that found nothing."""
        self.polled_ms: dict[bytes, int] = {}
        """The time of each consumer's last attempt that found nothing, if that is after `seen_ms`."""
        self.active_ms: dict[bytes, int] = {}
        """When each consumer was last assigned an entry, if that differs from `seen_ms`."""
        self.last_order = 0
        """The counter for `Pending.order`."""
        self.owned: dict[bytes | None, PendingEntries] = {}
        """The ids of each consumer's pending entries. A consumer that never had one is not in it."""
        self._unshared: set[bytes | None] | None = None
        """After a copy, the consumers whose lists it does not have too."""

    def __len__(self) -> int:
        return len(self.pending)

    @property
    def has_redis_8_state(self) -> bool:
        """Whether the group has state that the first on-disk format cannot hold."""
        return bool(self.last_order or self.active_ms or self.polled_ms)

    # Consumers.

    def load_consumers(
        self, seen_ms: dict[bytes, int], polled_ms: dict[bytes, int], active_ms: dict[bytes, int]
    ) -> None:
        """Set the consumers of a new group. Takes ownership of `seen_ms`, which has all of them."""
        self._names, self.names_bytes = {name: name for name in seen_ms}, strings_bytes(seen_ms)
        self.seen_ms = seen_ms
        self.polled_ms = {self._names[name]: polled_ms[name] for name in polled_ms}
        self.active_ms = {self._names[name]: active_ms[name] for name in active_ms}

    def times(self) -> list[dict[bytes, int]]:
        """The consumers' tables. The order of each is part of the stream's record."""
        return [self.seen_ms, self.polled_ms, self.active_ms]

    def set_time(self, table: int, consumer: bytes, time_ms: int, *, is_last: bool = False) -> None:
        """Set a row of one of the `times`, and optionally move it to the end. Only `SEEN` takes new consumers."""
        times = self.times()[table]
        if table == SEEN and consumer not in times:
            self._add_name(consumer)
        elif is_last:
            times.pop(consumer, None)
        times[self.stored_name(consumer)] = time_ms

    def remove_time(self, table: int, consumer: bytes) -> None:
        """Remove a row of one of the `times`. In `SEEN`, this deletes the consumer."""
        if table == SEEN:
            self.remove_consumer(consumer)
        else:
            self.times()[table].pop(consumer, None)

    def stored_name(self, consumer: bytes) -> bytes:
        """The group's own object for a consumer's name, or the argument if there is no such consumer."""
        return self._names.get(consumer, consumer)

    def touch_consumer(self, consumer: bytes, now_ms: int, *, is_active: bool = True) -> bool:
        """Update a consumer's last-seen time, and optionally its active time. Returns whether the consumer is new."""
        if new := consumer not in self.seen_ms:
            self._add_name(consumer)
        consumer = self._names.get(consumer, consumer)
        if is_active:
            self.active_ms.pop(consumer, None)
        else:
            self.active_ms.setdefault(consumer, self.seen_ms.get(consumer, NEVER))
        self.polled_ms.pop(consumer, None)
        self.seen_ms[consumer] = now_ms
        return new

    def _add_name(self, consumer: bytes) -> None:
        self._names[consumer] = consumer
        self.names_bytes += string_bytes(consumer)

    def with_loaded_consumers(self) -> Group:
        """The group in a form that suits a pass over all its consumers. It shares the pending entries."""
        return self

    def last_attempt_ms(self, consumer: bytes) -> int:
        """When a consumer last tried to read or claim: its seen time as Redis 7.2 defines it."""
        return self.polled_ms.get(consumer, self.seen_ms[consumer])

    def last_active_ms(self, consumer: bytes) -> int:
        """When a consumer was last assigned an entry, or `NEVER`."""
        return self.active_ms.get(consumer, self.seen_ms[consumer])

    def consumers(self) -> Iterable[bytes]:
        """All consumers, in order of their names."""
        return sorted(self.seen_ms)

    def owned_by(self, consumer: bytes | None) -> PendingEntries:
        """The ids of the consumer's pending entries. Read-only."""
        found = self.owned.get(consumer)
        return PendingEntries() if found is None else found

    def owned_counts(self) -> dict[bytes, int]:
        """The number of pending entries of each consumer that has any."""
        return {name: count for name, ids in self.owned.items() if name is not None and (count := len(ids))}

    def remove_consumer(self, consumer: bytes) -> int:
        """Delete a consumer and its pending entries. Returns the number of those entries."""
        self.names_bytes -= string_bytes(self._names.pop(consumer, b""))
        for times in (self.seen_ms, self.polled_ms, self.active_ms):
            times.pop(consumer, None)
        return self._remove_owned(consumer)

    def _remove_owned(self, consumer: bytes) -> int:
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
        if (consumer := pending.consumer) and (name := self._names.get(consumer, consumer)) is not consumer:
            pending = Pending(name, *pending[1:])
        old = self.pending.get(number)
        self.pending.put(number, pending)
        if old is not None:
            if old.consumer == pending.consumer:
                return
            self._own(old.consumer).pop(number)
        self._own(pending.consumer).put(number, _OWNED)

    def _own(self, consumer: bytes | None) -> PendingEntries:
        owned = self.owned.get(consumer)
        if owned is None or (self._unshared is not None and consumer not in self._unshared):
            owned = self.owned[consumer] = PendingEntries() if owned is None else owned.copy()
            if self._unshared is not None:
                self._unshared.add(consumer)
        return owned

    def next_order(self) -> int:
        """A `Pending.order` above all earlier ones."""
        self.last_order += 1
        return self.last_order

    def nack(self, number: int, deliveries: int) -> None:
        """Make an entry pending without a consumer, behind the entries that were released before."""
        self.assign(number, Pending(None, 0, deliveries, _NACKED_ORDER + self.next_order()))

    def nacked(self) -> Iterable[int]:
        """The ids of the released entries, in order of release."""
        return sorted(self.owned_by(None), key=lambda number: self.pending[number].order)

    def forget(self, number: int) -> bool:
        """Remove a pending entry and return whether it existed."""
        old = self.pending.pop(number)
        if old is None:
            return False
        self._own(old.consumer).pop(number)
        return True

    def forget_all(self, numbers: Iterable[int]) -> int:
        """Batch version of `forget`, for ascending ids. Returns the number removed."""
        return sum(map(self.forget, numbers))

    def pending_between(self, minimum: int, maximum: int, consumer: bytes | None) -> Iterator[tuple[int, Pending]]:
        """The pending entries in a range of ids; only those of a consumer if one is given."""
        numbers = self.pending if consumer is None else self.owned_by(consumer)
        return ((number, self.pending[number]) for number in numbers.irange(minimum, maximum))

    # Copies.

    def copy(self) -> Group:
        """Return an independent copy."""
        clone = self.without_pending()
        clone.pending = self.pending.copy()
        clone.owned, clone._unshared, self._unshared = self.owned.copy(), set(), set()
        return clone

    def fork(self) -> Group:
        """A copy for speculation, which visits no consumer. It is valid only while the original does not change."""
        clone = self.bare()
        clone.__class__, clone.pending = type(self), self.pending.copy()
        clone.seen_ms, clone.polled_ms, clone.active_ms = map(overlay, self.times())
        clone._names, clone.names_bytes = overlay(self._names), self.names_bytes
        clone.owned, clone._unshared = overlay(self.owned), set()
        return clone

    def bare(self) -> Group:
        """A plain copy without consumers and pending entries."""
        clone = Group(self.last_id, self.entries_read)
        clone.last_order = self.last_order
        return clone

    def without_pending(self) -> Group:
        """A plain copy of all but the pending entries."""
        clone = self.bare()
        clone.seen_ms = self.seen_ms.copy()
        clone.polled_ms, clone.active_ms = self.polled_ms.copy(), self.active_ms.copy()
        clone._names, clone.names_bytes = self._names.copy(), self.names_bytes
        return clone

    @property
    def positions(self) -> int:
        """The length that `portion` divides."""
        return len(self)

    def portion(self, start: int, end: int, *, is_first: bool) -> Group:
        """A group with some of the pending entries (see `PendingEntries.portion`) and their consumers, or, in the first
        portion, all consumers."""
        clone = self.without_pending() if is_first else self.bare()
        pending = self.pending.portion(start, end)
        if not is_first:
            named = dict.fromkeys(pending[number].consumer for number in pending)
            clone.load_consumers({each: self.seen_ms[each] for each in named if each is not None}, {}, {})
        for number in pending:
            clone.assign(number, pending[number])
        return clone

    def join(self, other: Group) -> None:
        """Add the next portion."""
        for table, (own, added) in enumerate(zip(self.times(), other.times(), strict=True)):
            for consumer, time_ms in added.items():
                if consumer not in own:
                    self.set_time(table, consumer, time_ms)
        for number in other.pending:
            self.assign(number, other.pending[number])

    def freeze(self) -> FrozenGroup:
        """Snapshot the group for later encoding. Pending entries are shared copy-on-write."""
        return FrozenGroup(self.without_pending(), self.pending.share())

    def release(self, count: int) -> int:
        """Free about `count` pending entries of a discarded group and return the number freed."""
        return self.pending.release(count)

    def memory_bytes(self) -> int:
        """Memory usage."""
        return self._consumers_bytes() + OWNER_BYTES * len(self.owned) + self.pending.memory_bytes()

    def _consumers_bytes(self) -> int:
        size = GROUP_BYTES + self.names_bytes + NUMBER_BYTES * (len(self.seen_ms) + len(self.polled_ms))
        for table in self._names, self.seen_ms, self.polled_ms, self.active_ms, self.owned:
            size += table.__sizeof__()  # several times as fast as `sys.getsizeof`
        return size

    def check(self) -> None:
        """Assert the invariants."""
        self.pending.check()
        assert self._names.keys() == self.seen_ms.keys()
        assert self.names_bytes == strings_bytes(self._names)
        assert {*self.owned, *self.polled_ms, *self.active_ms} <= {*self.seen_ms, None}
        held = {number: consumer for consumer, ids in self.owned.items() for number in ids}
        assert held == {number: self.pending[number].consumer for number in self.pending}
        assert sum(map(len, self.owned.values())) == len(self.pending)


class FrozenGroup(NamedTuple):
    """A snapshot of a consumer group, unaffected by later changes."""

    header: Group
    """The group, whose own pending entries are to be ignored."""
    pending: list[Chunk]

"""Distinct byte strings with lookup by value and by position: the base of sets, hashes and sorted sets.

Unlike Redis's hash table, a Python dict supports neither random sampling nor cursor scans. Members are therefore kept
in a list, with dicts that map each to its position. Removal moves the last member into the gap. Every operation is
O(1), and the order depends only on the commands, so it is the same on all replicas and is preserved on disk. Scans use
a separate order (`values.scan_order`).

Up to `LINEAR_MEMBERS` there is no index: most collections are small, and a linear search is as fast. Up to
`ONE_SEGMENT_MEMBERS` the index is one dict. Above that it is 64 dicts, because resizing a dict of a million keys would
block clients for 60 to 190 ms. The layout affects only speed and memory.

Invariants (`check`): members are distinct; the index, if present, maps exactly the members to their positions;
`strings_total` is None or exact.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from redraft.values.scan_order import POSITIONS, ScanOrder
from redraft.values.sizes import bytes_for_length, list_bytes, numbers_bytes, object_bytes, strings_bytes, table_bytes
from redraft.values.value import Undo

LINEAR_MEMBERS = 16
"""Collections up to this size have no index."""
ONE_SEGMENT_MEMBERS = 16_384
"""Up to this size the index is a single dict. Splitting it takes about 3 ms."""
SEGMENTS = 64
SEGMENT_SHIFT = 57
"""The high bits of a member's hash select its segment, because dicts index by the low bits."""


class Members:
    """Distinct byte strings, in an order that depends only on the updates."""

    __slots__ = ("_mask", "_scan_order", "_segments", "compact", "counted_bytes", "members", "strings_total")

    def __init__(self, members: list[bytes] | None = None, compact: bool = True) -> None:
        """Takes ownership of `members`, which must be distinct."""
        self.members: list[bytes] = [] if members is None else members
        """The members by position. Read-only."""
        self.compact = compact
        """Whether Redis would use the compact encoding. A collection that outgrows it never converts back."""
        self.counted_bytes = 0
        self.strings_total: int | None = None
        """The bytes of memory of `_strings`. None until it is needed, which it never is for a small collection."""
        self._segments: list[dict[bytes, int]] = []
        self._mask = 0
        self._scan_order: ScanOrder | None = None
        if members and len(members) > LINEAR_MEMBERS:
            self._reindex()

    def __len__(self) -> int:
        return len(self.members)

    # Queries.

    def position(self, member: bytes) -> int:
        """The member's position, or -1 if it is absent."""
        if self._segments:
            return self._segments[hash(member) >> SEGMENT_SHIFT & self._mask].get(member, -1)
        return self.members.index(member) if member in self.members else -1

    def __contains__(self, member: bytes) -> bool:
        if self._segments:
            return member in self._segments[hash(member) >> SEGMENT_SHIFT & self._mask]
        return member in self.members

    def positions_of(self, others: list[bytes]) -> list[int]:
        """Batch version of `position`."""
        return list(map(self.position, others))

    def pick[Item](self, column: Sequence[Item], positions: Sequence[int]) -> list[Item]:
        """The items at some positions of `members`, or of a list that is parallel to it."""
        return [column[position] for position in positions]

    def look_up[Item](self, column: Sequence[Item], others: list[bytes]) -> list[Item | None]:
        """The item of a parallel list for each of `others`, or None if it is not a member."""
        if len(others) > 1 and type(column) is list and len(column) <= LINEAR_MEMBERS:
            return list(map(dict(zip(self.members, column)).get, others))  # noqa: B905 (a keyword takes 0.2 µs)
        return [column[position] if position >= 0 else None for position in map(self.position, others)]

    def has_any(self, others: list[bytes]) -> bool:
        """Whether any of `others` is a member."""
        for other in others:  # noqa: SIM110 (see `has_all`)
            if self.position(other) >= 0:
                return True
        return False

    def has_all(self, others: list[bytes]) -> bool:
        """Whether all of `others` are members."""
        for other in others:  # noqa: SIM110 (a generator triples the cost for one item)
            if self.position(other) < 0:
                return False
        return True

    def common(self, others: list[bytes]) -> list[bytes]:
        """The items of `others` that are members, in their original order."""
        segments, mask = self._segments, self._mask
        if mask:
            return [other for other in others if other in segments[hash(other) >> SEGMENT_SHIFT & mask]]
        held = segments[0] if segments else self.members
        return [other for other in others if other in held]

    def lacking(self, others: list[bytes]) -> list[bytes]:
        """The items of `others` that are not members, in their original order."""
        segments, mask = self._segments, self._mask
        if mask:
            return [other for other in others if other not in segments[hash(other) >> SEGMENT_SHIFT & mask]]
        held = segments[0] if segments else self.members
        return [other for other in others if other not in held]

    # Updates.

    def append(self, member: bytes) -> None:
        """Append a new member."""
        members = self.members
        position = len(members)
        members.append(member)
        if self.strings_total is not None:
            self.strings_total += bytes_for_length(len(member))
        if self._segments:
            self._segments[hash(member) >> SEGMENT_SHIFT & self._mask][member] = position
            if position >= ONE_SEGMENT_MEMBERS and not self._mask:
                self._reindex()
        elif position >= LINEAR_MEMBERS:
            self._reindex()
        if self._scan_order is not None:
            self._scan_order.add(member)

    def extend(self, members: list[bytes]) -> None:
        """Append distinct new members."""
        position = len(self.members)
        self.members += members
        if self.strings_total is not None:
            self.strings_total += strings_bytes(members)
        if self._segments and (self._mask or len(self.members) <= ONE_SEGMENT_MEMBERS):
            segments, mask = self._segments, self._mask
            for index, member in enumerate(members, position):
                segments[hash(member) >> SEGMENT_SHIFT & mask][member] = index
        elif len(self.members) > LINEAR_MEMBERS:
            self._reindex()
        if self._scan_order is not None:
            for member in members:
                self._scan_order.add(member)

    def discard(self, member: bytes) -> int:
        """Remove a member by moving the last one into its position. Returns that position, or -1 if it is absent."""
        position = self.position(member)
        if position < 0:
            return -1
        members = self.members
        last = members.pop()
        if self.strings_total is not None:
            self.strings_total -= bytes_for_length(len(member))
        if self._segments:
            del self._segments[hash(member) >> SEGMENT_SHIFT & self._mask][member]
        if position < len(members):
            members[position] = last
            if self._segments:
                self._segments[hash(last) >> SEGMENT_SHIFT & self._mask][last] = position
        if self._scan_order is not None:
            self._scan_order.discard(member, position, last, len(members))
        return position

    def remove(self, member: bytes) -> bool:
        """Remove a member with all that the type holds for it, and return whether it existed."""
        return self.discard(member) >= 0

    def remove_all(self, others: list[bytes]) -> int:
        """Batch version of `remove`. Returns the number removed."""
        return sum(map(self.remove, others))

    def undo_discard(self, member: bytes, position: int) -> None:
        """Undo the `discard` that returned `position`. Later changes must have been undone already."""
        order, self._scan_order = self._scan_order, None
        if position == len(self.members):
            self.append(member)
        else:
            self.append(self.members[position])
            self.count_strings(added=[member], removed=[self.members[position]])
            self.members[position] = member
            if self._segments:
                self._segments[hash(member) >> SEGMENT_SHIFT & self._mask][member] = position
        if order is not None and not order.unindexed:
            order.add(member)
            self._scan_order = order

    def begin_tracking(self) -> Undo:
        """Return a function that restores the encoding."""
        return partial(setattr, self, "compact", self.compact)

    def allocations(self) -> int:
        """The number of allocations that Redis would use."""
        return 1 if self.compact else len(self.members)

    def release(self, count: int) -> int:
        """Free up to `count` (at least 1) members of a discarded value and return the number freed."""
        tail = self.members[-count:]
        del self.members[-count:]
        self.strings_total = None
        if self._segments:
            for member in tail:
                del self._segments[hash(member) >> SEGMENT_SHIFT & self._mask][member]
        if self._scan_order is not None:
            self._scan_order.release(count)
        return len(tail)

    # Scanning.

    def scan(self, cursor: int, count: int, *, is_local: bool = False) -> tuple[list[int], int]:
        """Return the positions of about `count` members and the next cursor. Cursor 0 starts and ends a scan. A page
        may be empty before the end. `is_local` allows an order that only this replica has."""
        order = self._scan_order
        if order is None:
            order = self._scan_order = ScanOrder(len(self.members))
            order.index_pending(self.members, at_once=cursor != 0)
        elif order.unindexed:
            order.index_pending(self.members, at_once=False)
        found, following = order.members_from(cursor if cursor < POSITIONS else 0, count)
        return list(map(self.position, found)), following

    # Whole-collection operations.

    def are_distinct(self) -> bool:
        """Whether the members passed to the constructor are distinct. Valid only before the first change."""
        indexed = sum(map(len, self._segments)) if self._segments else len(set(self.members))
        return indexed == len(self.members)

    def _strings(self) -> Iterable[bytes]:
        return self.members

    def count_strings(self, added: Iterable[bytes] = (), removed: Iterable[bytes] = ()) -> None:
        """Update `strings_total`. Hot paths inline this."""
        if self.strings_total is not None:
            self.strings_total += strings_bytes(added) - strings_bytes(removed)

    def _strings_bytes(self) -> int:
        if self.strings_total is None:
            self.strings_total = strings_bytes(self._strings())
        return self.strings_total

    def memory_bytes(self) -> int:
        """Memory usage of the strings and the indexes."""
        members, segments = self.members, self._segments
        found = object_bytes(self) + list_bytes(members) + list_bytes(segments) + self._strings_bytes()
        if segments:
            found += sum(map(table_bytes, segments)) + numbers_bytes(len(members))
        if self._scan_order is not None:
            found += self._scan_order.memory_bytes(len(members))
        return found

    def _copy_into(self, clone: Members) -> None:
        clone.members = self.members.copy()
        clone._segments = list(map(dict.copy, self._segments))
        clone._mask, clone.strings_total = self._mask, self.strings_total

    def _on_shifted(self, start: int, removed: bytes | None = None) -> None:
        """Update the index after a subclass has changed the positions from `start` on."""
        members, self._scan_order = self.members, None
        if self._mask:
            self._segments, self._mask = [], 0
            self._reindex()
        elif self._segments:
            if removed is not None:
                del self._segments[0][removed]
            self._segments[0].update(zip(members[start:], range(start, len(members)), strict=True))

    def _reindex(self) -> None:
        members = self.members
        if len(members) <= LINEAR_MEMBERS:
            return
        if len(members) <= ONE_SEGMENT_MEMBERS:
            self._segments = [dict(zip(members, range(len(members)), strict=True))]
            return
        segments: list[dict[bytes, int]] = [{} for _ in range(SEGMENTS)]
        mask = SEGMENTS - 1
        for position, member in enumerate(members):
            segments[hash(member) >> SEGMENT_SHIFT & mask][member] = position
        self._segments, self._mask = segments, mask

    def check(self) -> None:
        """Assert the invariants."""
        assert len(set(self.members)) == len(self.members)
        assert self.strings_total in (None, strings_bytes(self._strings()))
        if self._scan_order is not None:
            self._scan_order.check(self.members)
        if not self._segments:
            assert len(self.members) <= LINEAR_MEMBERS
            return
        assert len(self._segments) == self._mask + 1
        assert sum(map(len, self._segments)) == len(self.members)
        for position, member in enumerate(self.members):
            assert self.position(member) == position


def longest(items: Iterable[bytes]) -> int:
    """The length of the longest item, or 0 if there are none."""
    return max(map(len, items), default=0)

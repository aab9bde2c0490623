"""The members of a collection by place: the order in which SSCAN, HSCAN and ZSCAN walk through them.

Theory. As for the keys of a database (`keyspace.scan_index`), a member's *place* is computed from its bytes alone, and
a cursor is the place where the scan goes on. So a member that is there from the first call to the last is seen,
whatever happens to the others: also if a command replaces the whole collection, and on another node.

An order is made when a collection is scanned first, and kept from then on; a collection that nobody scans has none. It
is a row of small *parts*, each with the members from one place to the next, unsorted: to add, remove or find one costs
1 or 2 µs, and 10 bytes a member. A part that has grown is parted in two.

To find the places of a million members takes half a second. So they are placed a few thousand at each call, from the
last position down, and until that is done a scan is answered "nothing yet, go on here". Only a scan that is under way
when it comes upon a collection without an order has them placed at once: else it might never end where the collection
is replaced again and again.

Invariants (`check`): the order has exactly the members from position `unplaced` on; each part has places from its start
on and below the next one's.
"""

from __future__ import annotations

from bisect import bisect_right
from zlib import crc32

PLACES = 1 << 32
"""Places are numbers below this."""
PART_MEMBERS = 64
PLACED_MEMBERS = 8192
"""Members that one call places: about 5 ms."""


def place_of(member: bytes) -> int:
    """Where a member stands in the order of a scan; never 0, at which a scan begins and ends."""
    return crc32(member) or 1


class ScanOrder:
    """Members by place, as the owner of `members` tells of each change."""

    __slots__ = ("_parts", "_starts", "unplaced")

    def __init__(self, members: int) -> None:
        self.unplaced = members
        """The members at positions below this are not in the order yet."""
        self._starts = list(range(0, PLACES, PLACES // (members * 2 // PART_MEMBERS + 1) + 1))
        self._parts: list[list[bytes]] = [[] for _ in self._starts]

    def add(self, member: bytes) -> None:
        """Add a member that stands behind all others."""
        at = bisect_right(self._starts, place_of(member)) - 1
        part = self._parts[at]
        part.append(member)
        # Members with the same place cannot be divided. Trying only at each doubling keeps many of them cheap.
        if len(part) >= PART_MEMBERS and not len(part) & len(part) - 1:
            self._divide(at)

    def discard(self, member: bytes, position: int, last: bytes, count: int) -> None:
        """Take note that a member was removed, that the last one stands at its position now, and how many are left."""
        if position >= self.unplaced:
            self._remove(member)
        elif count < self.unplaced:
            self.unplaced = count
        else:
            self._remove(last)  # it is placed again when its new position is reached

    def _remove(self, member: bytes) -> None:
        self._parts[bisect_right(self._starts, place_of(member)) - 1].remove(member)

    def _divide(self, at: int) -> None:
        part = self._parts[at]
        middle = sorted(map(place_of, part))[len(part) // 2]
        lower = [member for member in part if place_of(member) < middle]
        if lower:
            self._parts[at : at + 1] = [lower, [member for member in part if place_of(member) >= middle]]
            self._starts.insert(at + 1, middle)

    def settle(self, members: list[bytes], *, at_once: bool) -> None:
        """Place some more of the members, or all."""
        first = 0 if at_once else max(self.unplaced - PLACED_MEMBERS, 0)
        for member in members[first : self.unplaced]:
            self.add(member)
        self.unplaced = first

    def members_from(self, place: int, count: int) -> tuple[list[bytes], int]:
        """`count` members (at least 1) from a place on, or some more where several have one place; and the place where
        to go on, 0 at the end. Until all members are placed, it returns none of them, and the place at which to ask
        again."""
        if self.unplaced:
            return [], max(place, 1)
        found: list[bytes] = []
        for at in range(bisect_right(self._starts, place) - 1, len(self._parts)):
            placed = sorted([(place_of(member), member) for member in self._parts[at]])
            for here, member in placed:
                if here < place:
                    continue
                if len(found) >= count and here > place:
                    return found, here
                found.append(member)
                place = here
        return found, 0

    def release(self, count: int) -> None:
        """Forget about so many members or some more, of a value that is not needed any more."""
        del self._parts[-(count // PART_MEMBERS + 1) * 2 :]

    def check(self, members: list[bytes]) -> None:
        """Assert the invariants."""
        placed = [member for part in self._parts for member in part]
        assert sorted(placed) == sorted(members[self.unplaced :])
        assert self._starts == sorted(set(self._starts))
        for start, end, part in zip(self._starts, [*self._starts[1:], PLACES], self._parts, strict=True):
            assert all(start <= place_of(member) < end for member in part)

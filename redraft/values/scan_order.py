"""The order in which SSCAN, HSCAN and ZSCAN return a collection's members.

As with keys (`keyspace.scan_index`), a member's *scan position* depends only on its bytes, and the cursor is the next
position. Every member that exists throughout a scan is therefore returned, even if the collection is replaced or the
scan continues on another node.

The index is built on the first scan and maintained from then on. It is a list of small unsorted buckets, each covering
a range of positions and split in two when it grows. It costs 1 to 2 µs per operation and 10 bytes per member.

Indexing a million members takes half a second, so each call indexes a few thousand, from the end of the member list,
and returns an empty page until all are done. A scan already in progress that finds no index builds it in one step;
otherwise it might never finish on a collection that keeps being replaced.

Invariants (`check`): the index has exactly the members from list index `unplaced` onward; each bucket has only
positions from its start up to the next bucket's start.
"""

from __future__ import annotations

from bisect import bisect_right
from zlib import crc32

PLACES = 1 << 32
"""The exclusive upper bound of scan positions."""
PART_MEMBERS = 64
PLACED_MEMBERS = 8192
"""The number of members indexed per call, in about 5 ms."""


def place_of(member: bytes) -> int:
    """A member's scan position. Never 0, the cursor that starts and ends a scan."""
    return crc32(member) or 1


class ScanOrder:
    """Members indexed by scan position. The owning collection reports every change."""

    __slots__ = ("_parts", "_starts", "unplaced")

    def __init__(self, members: int) -> None:
        self.unplaced = members
        """Members below this list index are not indexed yet."""
        self._starts = list(range(0, PLACES, PLACES // (members * 2 // PART_MEMBERS + 1) + 1))
        self._parts: list[list[bytes]] = [[] for _ in self._starts]

    def add(self, member: bytes) -> None:
        """Index a member that was appended to the collection."""
        at = bisect_right(self._starts, place_of(member)) - 1
        part = self._parts[at]
        part.append(member)
        # Members with equal positions cannot be split. Retrying only at each doubling keeps collisions cheap.
        if len(part) >= PART_MEMBERS and not len(part) & len(part) - 1:
            self._divide(at)

    def discard(self, member: bytes, position: int, last: bytes, count: int) -> None:
        """Record that `member` was removed, `last` moved to its `position`, and `count` members remain."""
        if position >= self.unplaced:
            self._remove(member)
        elif count < self.unplaced:
            self.unplaced = count
        else:
            self._remove(last)  # indexed again when the build reaches its new list index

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
        """Index the next batch of members, or all of them with `at_once`."""
        first = 0 if at_once else max(self.unplaced - PLACED_MEMBERS, 0)
        for member in members[first : self.unplaced]:
            self.add(member)
        self.unplaced = first

    def members_from(self, place: int, count: int) -> tuple[list[bytes], int]:
        """Return `count` members (at least 1) from a scan position, and the next cursor, which is 0 at the end.

        There may be extra members that share the last position. Until the index is complete, the page is empty and the
        cursor does not advance.
        """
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
        """Free roughly `count` or more entries of a discarded index."""
        del self._parts[-(count // PART_MEMBERS + 1) * 2 :]

    def check(self, members: list[bytes]) -> None:
        """Assert the invariants."""
        placed = [member for part in self._parts for member in part]
        assert sorted(placed) == sorted(members[self.unplaced :])
        assert self._starts == sorted(set(self._starts))
        for start, end, part in zip(self._starts, [*self._starts[1:], PLACES], self._parts, strict=True):
            assert all(start <= place_of(member) < end for member in part)

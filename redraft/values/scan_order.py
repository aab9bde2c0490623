"""The order in which SSCAN, HSCAN and ZSCAN return a collection's members.

As with keys (`keyspace.scan_index`), a member's *scan position* depends only on its bytes, and the cursor is the next
position. Every member that exists throughout a scan is therefore returned, even if the collection is replaced or the
scan continues on another node.

The index is built on the first scan and maintained from then on. It is a list of small unsorted buckets, each covering
a range of positions and split in two when it grows. It costs 1 to 2 µs per operation and 10 bytes per member.

Indexing a million members takes half a second, so each call indexes a few thousand, from the end of the member list,
and returns an empty page until all are done. A scan already in progress that finds no index builds it in one step;
otherwise it might never finish on a collection that keeps being replaced.

Invariants (`check`): the index has exactly the members from list index `unindexed` onward; each bucket has only
positions from its start up to the next bucket's start.
"""

from __future__ import annotations

from bisect import bisect_right
from zlib import crc32

from redraft.values.sizes import SLOT_BYTES

POSITIONS = 1 << 32
"""The exclusive upper bound of scan positions."""
BUCKET_MEMBERS = 64
BUCKET_BYTES = 112
"""The memory of an empty bucket and its start."""
INDEXED_MEMBERS = 8192
"""The number of members indexed per call, in about 5 ms."""


def scan_position(member: bytes) -> int:
    """A member's scan position. Never 0, the cursor that starts and ends a scan."""
    return crc32(member) or 1


def scan_positions(members: list[bytes]) -> list[int]:
    """Batch version of `scan_position`."""
    return [checksum or 1 for checksum in map(crc32, members)]


class ScanOrder:
    """Members indexed by scan position. The owning collection reports every change."""

    __slots__ = ("_buckets", "_starts", "unindexed")

    def __init__(self, members: int) -> None:
        self.unindexed = members
        """Members below this list index are not indexed yet."""
        self._starts = list(range(0, POSITIONS, POSITIONS // (members * 2 // BUCKET_MEMBERS + 1) + 1))
        self._buckets: list[list[bytes]] = [[] for _ in self._starts]

    def add(self, member: bytes) -> None:
        """Index a member that was appended to the collection."""
        at = bisect_right(self._starts, scan_position(member)) - 1
        part = self._buckets[at]
        part.append(member)
        # Members with equal positions cannot be split. Retrying only at each doubling keeps collisions cheap.
        if len(part) >= BUCKET_MEMBERS and not len(part) & len(part) - 1:
            self._divide(at)

    def discard(self, member: bytes, position: int, last: bytes, count: int) -> None:
        """Record that `member` was removed, `last` moved to its `position`, and `count` members remain."""
        if position >= self.unindexed:
            self._remove(member)
        elif count < self.unindexed:
            self.unindexed = count
        else:
            self._remove(last)  # indexed again when the build reaches its new list index

    def _remove(self, member: bytes) -> None:
        self._buckets[bisect_right(self._starts, scan_position(member)) - 1].remove(member)

    def _divide(self, at: int) -> None:
        part = self._buckets[at]
        middle = sorted(map(scan_position, part))[len(part) // 2]
        lower = [member for member in part if scan_position(member) < middle]
        if lower:
            self._buckets[at : at + 1] = [lower, [member for member in part if scan_position(member) >= middle]]
            self._starts.insert(at + 1, middle)

    def index_pending(self, members: list[bytes], *, at_once: bool) -> None:
        """Index the next batch of members, or all of them with `at_once`."""
        first = 0 if at_once else max(self.unindexed - INDEXED_MEMBERS, 0)
        for member in members[first : self.unindexed]:
            self.add(member)
        self.unindexed = first

    def members_from(self, position: int, count: int) -> tuple[list[bytes], int]:
        """Return `count` members (at least 1) from a scan position, and the next cursor, which is 0 at the end.

        There may be extra members that share the last position. Until the index is complete, the page is empty and the
        cursor does not advance.
        """
        if self.unindexed:
            return [], max(position, 1)
        found: list[bytes] = []
        for at in range(bisect_right(self._starts, position) - 1, len(self._buckets)):
            placed = sorted([(scan_position(member), member) for member in self._buckets[at]])
            for here, member in placed:
                if here < position:
                    continue
                if len(found) >= count and here > position:
                    return found, here
                found.append(member)
                position = here
        return found, 0

    def release(self, count: int) -> None:
        """Free roughly `count` or more entries of a discarded index."""
        del self._buckets[-(count // BUCKET_MEMBERS + 1) * 2 :]

    def memory_bytes(self, members: int) -> int:
        """Memory usage for a collection of this size."""
        return BUCKET_BYTES * len(self._buckets) + int(SLOT_BYTES * (members - self.unindexed))

    def check(self, members: list[bytes]) -> None:
        """Assert the invariants."""
        placed = [member for part in self._buckets for member in part]
        assert sorted(placed) == sorted(members[self.unindexed :])
        assert self._starts == sorted(set(self._starts))
        for start, end, part in zip(self._starts, [*self._starts[1:], POSITIONS], self._buckets, strict=True):
            assert all(start <= scan_position(member) < end for member in part)

"""The keys of a database by place, the order in which SCAN walks through them.

Theory. A cursor that needs no memory must name a point in an order that no change of other keys moves, and it has 64
bits, while a key may have 512 MB. So a key's *place* is computed from its name alone: its slot, and within the slot its
CRC-32. A scan sees the keys in the order of their places, those of one place together, and its cursor is the place
where it goes on. So each key that is there from the first call to the last is seen; a scan ends, however many keys come
meanwhile; and a cursor holds on every node, after a restart, and in another database that SWAPDB brings in. Since the
slot comes first, the keys of a slot stand together.

Places are not kept, which would take 40 bytes a key: keys with near places stand in one list, and a list is put in
order when a scan comes to it, and stays so until a key is added. A database begins with one list; beyond
`ONE_LIST_KEYS` it has one for every four slots. Where keys with one hash tag crowd into a slot, the list is divided
once more, by the CRC. That takes 8 to 10 bytes a key.

New keys come a thousand at a time (see `keyspace.key_order`). To deal them out takes half a microsecond each, nearly
all of it cache misses, and many databases are never scanned. So they wait until there is time, or until somebody scans.
That scan is answered "nothing yet, go on here" while more keys wait than one call may deal out; and from then on the
new keys of this database wait no more. So each call brings a scan nearer to its end, whatever is written meanwhile.

A key that is deleted stays in its list until a scan comes there, or until what was deleted is half as much as what is
there: from then on each thousand deletions pay for a look through some of the lists.

Invariants (`check`): each live key that was added stands in the list of its place; keys that are deleted, or stand
there twice, may be there as well.
"""

from __future__ import annotations

from binascii import crc_hqx
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from heapq import nlargest
from itertools import compress, repeat
from operator import add
from zlib import crc32

from redraft.ids import SLOT_COUNT
from redraft.keyspace.key_order import SMALL_RUN_KEYS
from redraft.slots import key_slot, may_have_tags

CRC_BITS = 32
PLACES = SLOT_COUNT << CRC_BITS
"""Places are numbers below this. (It is below 2**53, since some clients read a cursor as a double.)"""
FIRST_PLACE = 1
"""No key has a lower place. As a cursor it begins a scan in this order, whatever `scan-order` is."""
ONE_LIST_KEYS = 1024
"""Up to here a database has one list: half a millisecond to put in order."""
SLOTS_A_LIST = 4
LIST_SHIFT = CRC_BITS + 2
"""What a place is shifted by to name its list."""
CROWDED_KEYS = 4096
"""A list with more keys than this is divided: it would take 3 ms to put it in order, and takes as long to divide."""
PART_SHIFT = CRC_BITS - 8
PARTS = SLOTS_A_LIST << 8
"""A crowded list is divided by slot and by the first 8 bits of the CRC."""
DEALT_KEYS = 4096
"""Waiting keys that one call of a scan deals out, in 2 ms."""
HANDFUL = 64
"""About so many keys of a range are handed out at once. Whoever needs only the first few pays for no more."""
DELETIONS_A_SWEEP = 1024
SWEPT_KEYS = 4096
"""Keys that a sweep looks at, half a millisecond; and deleted keys that may stay where they are for good."""

_LIST_OF_CRC = [crc % SLOT_COUNT // SLOTS_A_LIST for crc in range(1 << 16)]
"""The number of a key's list by the key's CRC-16, of which its slot is the remainder."""
_FIRST_PLACE_OF_CRC = list(range(0, PLACES, 1 << CRC_BITS)) * ((1 << 16) // SLOT_COUNT)
"""The first place of a key's slot, by the same."""


def place_of(key: bytes) -> int:
    """Where a key stands in the order of a scan; never 0, at which a scan begins and ends."""
    return key_slot(key) << CRC_BITS | (crc32(key) or 1)


def _places_of(keys: list[bytes]) -> list[int]:
    """The place of each key, in a third of the time if none has a hash tag."""
    if may_have_tags(keys):
        return list(map(place_of, keys))
    crcs = list(map(crc32, keys))
    if 0 in crcs:
        return list(map(place_of, keys))
    return list(map(add, map(_FIRST_PLACE_OF_CRC.__getitem__, map(crc_hqx, keys, repeat(0))), crcs))


class KeyPlaces:
    """Keys by place.

    >>> keys = [b"%d" % number for number in range(1000)]
    >>> places = KeyPlaces(lambda keys: list(keys))
    >>> places.add_all(keys)
    >>> some, cursor = places.keys_from(0, 400)
    >>> rest, end = places.keys_from(cursor, 1000)
    >>> len(some), len(rest), end, {*some, *rest} == set(keys)
    (400, 600, 0, True)
    """

    __slots__ = (
        "_crowded", "_deleted", "_entries", "_held", "_lists", "_ordered", "_ordered_places", "_scanned", "_size",
        "_swept_to", "_tidied_at", "_unplaced_runs",
    )  # fmt: skip

    def __init__(self, held: Callable[[Iterable[bytes]], list[bytes]], size: Callable[[], int] = lambda: -1) -> None:
        """`held` tells which of some keys are there, and `size` how many are there in all, if that is known."""
        self._held, self._size = held, size
        self._lists: list[list[bytes]] = [[]]
        self._crowded: dict[int, list[list[bytes]]] = {}
        """The parts of each list that was divided; what has come since then stands in the list."""
        self._entries = 0
        """Keys in all lists, and waiting, with those that are deleted or stand there twice."""
        self._unplaced_runs: list[list[bytes]] = []
        self._scanned = False
        """Whether somebody has scanned or asked for slots: new keys are then dealt out at once."""
        self._ordered: list[bytes] | None = None
        """The list that was put in order last."""
        self._ordered_places: list[int] = []
        """The places of its keys. While there are as many as keys, none was added, and it still is in order."""
        self._deleted = 0
        """Keys that were ever deleted."""
        self._tidied_at = 0
        """What `_deleted` was when the list that is in order was last rid of deleted keys."""
        self._swept_to = 0
        """The place where the next sweep begins."""

    def __len__(self) -> int:
        return self._entries

    def count_lists(self) -> int:
        """Into how many lists the keys are divided."""
        return len(self._lists) + PARTS * len(self._crowded)

    # Changing.

    def add_all(self, keys: list[bytes]) -> None:
        """Add keys that were not there, or were deleted since."""
        self._entries += len(keys)
        if self._scanned or len(keys) <= SMALL_RUN_KEYS:
            self._place(keys)
        else:
            self._unplaced_runs.append(keys)

    def load(self, keys: list[bytes]) -> None:
        """Fill an empty set with keys that come in the order of their slots."""
        if len(keys) <= ONE_LIST_KEYS:
            self.add_all(keys)
            return
        self._entries = len(keys)
        self._lists = []
        end = 0
        for number in range(SLOT_COUNT // SLOTS_A_LIST):
            start = end
            end = bisect_left(keys, (number + 1) * SLOTS_A_LIST, lo=start, key=key_slot)
            self._lists.append(keys[start:end])
            if end - start > CROWDED_KEYS:
                self._divide(number)

    def settle(self, keys: int) -> bool:
        """Deal out about so many waiting keys, half a microsecond each; return whether any were waiting."""
        if not self._unplaced_runs:
            return False
        while self._unplaced_runs and keys > 0:
            run = self._unplaced_runs.pop()
            self._place(run)
            keys -= len(run)
        return True

    def prepare(self, keys: int) -> bool:
        """Prepare for requests by slot: new keys wait no more from now on. Deal out about so many waiting keys; return
        whether others still wait."""
        self._scanned = True
        self.settle(keys)
        return bool(self._unplaced_runs)

    def discard(self, left: int, count: int = 1) -> None:
        """Take note that so many keys were deleted, and how many are left."""
        self._deleted += count
        if self._deleted % DELETIONS_A_SWEEP < count and self._entries - left > left // 2 + SWEPT_KEYS:
            self._sweep()

    def _place(self, keys: list[bytes]) -> None:
        if len(self._lists) > 1:
            self._deal(keys)
            return
        only = self._lists[0]
        only += keys
        if len(only) > ONE_LIST_KEYS:
            self._tidy(only)
        if len(only) > ONE_LIST_KEYS:
            self._lists = [[] for _ in range(SLOT_COUNT // SLOTS_A_LIST)]
            self._deal(only)

    def _deal(self, keys: list[bytes]) -> None:
        if may_have_tags(keys):
            numbers = [key_slot(key) // SLOTS_A_LIST for key in keys]
        else:
            numbers = list(map(_LIST_OF_CRC.__getitem__, map(crc_hqx, keys, repeat(0))))
        lists = list(map(self._lists.__getitem__, numbers))
        deque(map(list.append, lists, keys), maxlen=0)
        if max(map(len, lists), default=0) > CROWDED_KEYS:
            # The longest first, and few at a time: lists that grow evenly are all crowded at the same moment.
            for number in nlargest(1 + len(keys) // CROWDED_KEYS, {*numbers}, lambda each: len(self._lists[each])):
                if len(self._lists[number]) > CROWDED_KEYS:
                    self._divide(number)

    def _divide(self, number: int) -> None:
        """Move the keys of a list to its parts."""
        crowd = self._lists[number]
        if not self._is_tidy():
            self._tidy(crowd)
        elif crowd is self._ordered:
            self._ordered = None
        parts = self._crowded.get(number)
        if parts is None:
            parts = self._crowded[number] = [[] for _ in range(PARTS)]
        for key, place in zip(crowd, _places_of(crowd), strict=True):
            parts[place >> PART_SHIFT & PARTS - 1].append(key)
        crowd.clear()

    def _tidy(self, keys: list[bytes]) -> None:
        """Drop what is deleted from a list, and what stands there twice; what is left is in no order."""
        held = self._held(dict.fromkeys(reversed(keys)))  # the last to come is the one that the database holds
        self._entries -= len(keys) - len(held)
        keys[:] = held
        if keys is self._ordered:
            self._ordered = None

    def _tidy_ordered(self, keys: list[bytes]) -> None:
        """Drop what is deleted from the list that is in order. It stays so: a move deletes it a few keys at a time."""
        held, self._tidied_at = self._held(keys), self._deleted
        if len(held) < len(keys):
            self._ordered_places = list(compress(self._ordered_places, map({*held}.__contains__, keys)))
            self._entries -= len(keys) - len(held)
            keys[:] = held

    def _sweep(self) -> None:
        looked_at = 0
        while self._unplaced_runs and looked_at < SWEPT_KEYS:
            run = self._unplaced_runs.pop()
            looked_at += len(run)
            self._tidy(run)
            self._place(run)
        if looked_at:
            return
        for end, keys in self._lists_from(self._swept_to):
            looked_at += len(keys)
            if keys:
                self._tidy(keys)
            self._swept_to = end % PLACES
            if looked_at >= SWEPT_KEYS:
                return

    # Looking.

    def keys_from(self, place: int, count: int) -> tuple[list[bytes], int]:
        """`count` keys (at least 1) with a place from `place` on, or some more where several have one place; and the
        place where to go on, 0 at the end. Among them may be keys that were deleted a moment ago. While too many keys
        wait to be dealt out, it returns no keys, and the place to ask for again."""
        self._scanned = True
        if self.settle(DEALT_KEYS) and self._unplaced_runs:
            return [], max(place, 1)
        found: list[bytes] = []
        is_tidy = self._is_tidy()
        for end, keys in self._lists_from(place):
            if not keys:
                continue
            places = self._in_order(keys, is_tidy=is_tidy)
            first = bisect_left(places, place)
            last = first + count - len(found)
            if last < len(keys):
                place = places[last - 1] + 1
                last = bisect_left(places, place, lo=last)
                return found + keys[first:last], place
            found += keys[first:]
            if len(found) >= count:
                return found, end % PLACES
        return found, 0

    def keys_between(self, first: int, end: int) -> Iterator[tuple[list[int], list[bytes]]]:
        """The keys with places from `first` up to but not including `end`, in order, a handful at a time: their
        places, and themselves. Keys of one place come together. Nothing may change meanwhile."""
        self.settle(self._entries)
        is_tidy = self._is_tidy()
        for list_end, keys in self._lists_from(first):
            if keys is self._ordered and len(keys) == len(self._ordered_places) and self._tidied_at != self._deleted:
                self._tidy_ordered(keys)
            places = self._in_order(keys, is_tidy=is_tidy) if keys else []
            start, stop = bisect_left(places, first), bisect_left(places, end)
            while start < stop:
                after = bisect_right(places, places[min(start + HANDFUL, stop) - 1], start)
                yield places[start:after], keys[start:after]
                start = after
            if list_end >= end:
                return

    def _lists_from(self, place: int) -> Iterator[tuple[int, list[bytes]]]:
        """The lists in order, from the one of `place` on, each with the place where the next one begins."""
        if len(self._lists) == 1:
            yield PLACES, self._lists[0]
            return
        for number in range(place >> LIST_SHIFT, len(self._lists)):
            if number not in self._crowded:
                yield number + 1 << LIST_SHIFT, self._lists[number]
                continue
            if self._lists[number]:
                self._divide(number)
            parts = self._crowded[number]
            first = place >> PART_SHIFT if place >> LIST_SHIFT == number else number * PARTS
            for part in range(first, (number + 1) * PARTS):
                yield part + 1 << PART_SHIFT, parts[part % PARTS]

    def _is_tidy(self) -> bool:
        """Whether no key stands here that is deleted, or stands twice. All live keys must have been added."""
        return self._entries == self._size()

    def _in_order(self, keys: list[bytes], *, is_tidy: bool) -> list[int]:
        """Put a list in order; the places of its keys."""
        if keys is not self._ordered or len(keys) != len(self._ordered_places):
            if not is_tidy:
                self._tidy(keys)
            places = _places_of(keys)
            # Floats hold a place exactly, and Python sorts them by a faster comparison than such large integers.
            positions = sorted(range(len(keys)), key=list(map(float, places)).__getitem__)
            keys[:] = map(keys.__getitem__, positions)
            self._ordered, self._ordered_places = keys, list(map(places.__getitem__, positions))
            self._tidied_at = self._deleted
        return self._ordered_places

    # The whole.

    def release(self, keys: int) -> int:
        """Forget about so many keys of a set that nobody needs any more; return their number."""
        released = 0
        while released < keys and self._entries:
            self._lists += self._unplaced_runs
            self._unplaced_runs = []
            if self._crowded:
                self._lists += self._crowded.popitem()[1]
            taken = len(self._lists.pop())
            self._entries -= taken
            released += taken + 1
        return released

    def check(self, keys: set[bytes]) -> None:
        """Assert the invariants, given the live keys that were added; O(n)."""
        found = {key for run in self._unplaced_runs for key in run}
        entries = sum(map(len, self._unplaced_runs))
        for number, each in enumerate(self._lists):
            entries += len(each)
            found.update(each)
            assert len(self._lists) == 1 or all(place_of(key) >> LIST_SHIFT == number for key in each)
        for number, parts in self._crowded.items():
            for part, each in enumerate(parts, number * PARTS):
                entries += len(each)
                found.update(each)
                assert all(place_of(key) >> PART_SHIFT == part for key in each)
        assert entries == self._entries
        assert keys <= found
        if self._ordered is not None and self._tidied_at == self._deleted:
            assert keys.issuperset(self._ordered[: len(self._ordered_places)])

"""Lists the keys of a database with spilled keys, by merging its indexes in memory with the key index.

Both sides are read a page at a time, and from a position. So a key may return to memory during an iteration.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Iterator
from itertools import chain, filterfalse, islice, starmap, takewhile
from random import Random

from redraft.ids import SLOT_COUNT
from redraft.keyspace.database import Database
from redraft.keyspace.expiry_index import NEVER_MS, Position
from redraft.keyspace.scan_index import CRC_BITS, POSITIONS
from redraft.keyspace.spill.rows import (
    MAX_MS,
    POSITION_BYTES,
    Order,
    deadline_entry,
    from_deadline_entry,
    position_entry,
)
from redraft.keyspace.spill.stored_keys import Page, StoredKeys
from redraft.slots import slots_of

FIRST_PAGE, LAST_PAGE, PAGE_GROWTH = 16, 1024, 4
"""Pages grow from the first size to the last, since a caller may need only a few keys."""
SKIPPED_PAGES = 5
"""How many pages one call examines in search of the earliest spilled deadline."""
SAMPLED_PAGES, SAMPLED_KEYS_PER_PAGE = 3, 32
"""A sample reads at most so many pages, and one more for so many keys."""
READ_SLOTS = 128
"""One read covers at most this many slots, because RocksDB may have to skip the deleted rows of a migration."""

type Reader = Callable[[bytes, int], Page]
"""Returns a page of about so many entries, from an entry on."""


def _page_sizes(count: int = FIRST_PAGE) -> Iterator[int]:
    while True:
        yield count
        count = min(LAST_PAGE, count * PAGE_GROWTH)


def _page_of(entries: Iterable[bytes], count: int) -> Page:
    some = list(islice(entries, count))
    return Page(some, some[-1] + b"\0" if len(some) == count else None)


def _merge(readers: Iterable[Reader], start: bytes, first_page: int = FIRST_PAGE) -> Iterator[list[bytes]]:
    """Yield the entries of all readers in ascending batches, which may be empty."""
    for count in _page_sizes(first_page):
        pages = [read(start, count) for read in readers]
        entries = sorted([entry for page in pages for entry in page.entries])
        ends = [page.following for page in pages if page.following is not None]
        if not ends:
            yield entries
            return
        start = min(ends)
        yield entries[: bisect_left(entries, start)]


class MergedOrders:
    """The three orders of one database's keys. Its methods raise ColdReadError, StorageError."""

    def __init__(self, database: Database, stored: StoredKeys) -> None:
        self._database = database
        self._stored = stored
        self._first_deadline: bytes | None = None
        """A lower bound of the spilled keys' deadline entries; None if there are none."""
        self._is_first_exact = False
        """Whether that was the entry of a spilled key, at some time since the last flush."""
        self._no_deadlines = range(0)
        """Times at which no spilled key has a deadline, up to the next that a row has."""
        self._emptied = position_entry(0)
        """The slot of this position entry has no spilled key before it."""
        self.sampled_to: bytes | None = None
        """The position entry at which the next sample begins; None before the first."""

    def on_flushed(self) -> None:
        """Forget what is known about the rows."""
        self._is_first_exact = False
        self._no_deadlines = range(0)

    def on_spilled(self, keys: list[bytes], first: Position | None) -> None:
        """Note that keys have spilled. `first` is the earliest deadline among them, with its key."""
        if first is not None and (self._first_deadline is None or deadline_entry(*first) < self._first_deadline):
            self._set_first_deadline(deadline_entry(*first), is_exact=False)
            self._no_deadlines = range(0)
        position = int.from_bytes(self._emptied[:POSITION_BYTES])
        if position and keys and position >> CRC_BITS in slots_of(keys):
            self._emptied = position_entry(0)

    # By name.

    def by_name(self, start: bytes, end: bytes | None = None) -> Iterator[list[bytes]]:
        """Yield the keys in [`start`, `end`) in sorted batches, which may be empty."""

        def in_memory(first: bytes, count: int) -> Page:
            keys = self._database.order.keys_from(first)
            return _page_of(keys if end is None else takewhile(end.__gt__, keys), count)

        return _merge((in_memory, lambda first, count: self._stored.spilled(Order.NAME, first, end, count)), start)

    # By scan position.

    def by_position(self, first: int, end: int, *, keys_to_delete: int = 0) -> Iterator[tuple[list[int], list[bytes]]]:
        """Like `Database.keys_between`. A caller that will delete the first keys passes their number. They are then
        read as one page, and the place where the first slot's spilled keys begin is remembered."""
        if (slot := self._maybe_first_slot(first, end)) is None:
            return
        first = max(first, slot << CRC_BITS)  # a migration's cleanup would otherwise revisit all emptied buckets
        page_end = end

        def on_disk(start: bytes, count: int) -> Page:
            nonlocal page_end
            page = self._spilled_positions(start, end, count, is_deleting=keys_to_delete > 0)
            page_end = min(end, int.from_bytes(page.following[:POSITION_BYTES]) + 1) if page.following else end
            return page

        def in_memory(start: bytes, count: int) -> Page:
            """List the keys in memory up to the end of the page from disk, since each bucket must be sorted."""
            entries: list[bytes] = []
            position = int.from_bytes(start[:POSITION_BYTES])
            for positions, keys in Database.keys_between(self._database, position, page_end):
                entries += filter(start.__le__, map(position_entry, positions, keys))
                if len(entries) >= count:
                    return Page(entries, position_entry(positions[-1] + 1))
            return Page(entries, None)

        held: list[bytes] = []
        for batch in _merge((on_disk, in_memory), position_entry(first), min(LAST_PAGE, FIRST_PAGE + keys_to_delete)):
            entries = held + batch
            cut = bisect_left(entries, entries[-1][:POSITION_BYTES]) if entries else 0
            held = entries[cut:]  # the next batch may have more keys at this position
            if cut:
                yield _split_positions(entries[:cut])
        if held:
            yield _split_positions(held)

    def random_position(self, random: Random) -> int:
        """A position in a slot that is chosen by its number of keys. The database must not be empty."""
        counts = self._database.count_by_slot()
        slots = sorted(counts)
        (slot,) = random.choices(slots, list(map(counts.__getitem__, slots)))
        return slot << CRC_BITS | random.getrandbits(CRC_BITS)

    def sample_spilled(self, random: Random, count: int) -> list[bytes]:
        """Up to `count` spilled keys; possibly none if most keys are in memory. Samples follow each other in scan
        order, so that they can be read ahead. Positions are hashes, so they are still fair."""
        start = self.sampled_to or position_entry(self.random_position(random))
        keys, self.sampled_to = self.sample_from(start, count)
        return keys

    def skip_samples(self, random: Random, slots: Collection[int]) -> bool:
        """Begin the next sample outside these slots, if any other has keys. Returns whether that skips any."""
        self.sampled_to = self.sampled_to or position_entry(self.random_position(random))
        first = int.from_bytes(self.sampled_to[:POSITION_BYTES]) >> CRC_BITS
        if first not in slots:
            return False
        others = filterfalse(slots.__contains__, chain(range(first, SLOT_COUNT), range(first)))
        slot = next(filter(self._database.count_by_slot().__contains__, others), None)
        if slot is not None:
            self.sampled_to = position_entry(slot << CRC_BITS)
        return slot is not None

    def sample_from(self, start: bytes, count: int) -> tuple[list[bytes], bytes]:
        """The sample that begins at a position entry, and the entry at which the next one begins."""
        found: list[bytes] = []
        for _ in range(SAMPLED_PAGES + count // SAMPLED_KEYS_PER_PAGE):
            entries, following = self._spilled_positions(start, POSITIONS, count + FIRST_PAGE, is_deleting=False)
            found += entries
            if len(found) > count:
                start = found[count]
                break
            start = following or position_entry(0)
        return [entry[POSITION_BYTES:] for entry in found[:count]], start

    def spilled_from(self, start: bytes, count: int) -> tuple[list[bytes], bytes | None]:
        """The spilled keys among `count` rows from a position entry on, and the entry at which to continue, if any."""
        entries, following = self._spilled_positions(start, POSITIONS, count, is_deleting=False)
        return [entry[POSITION_BYTES:] for entry in entries], following

    def first_position_row(self, position: int) -> bytes | None:
        """The entry at which a listing from a scan position begins to read; None if it reads nothing."""
        known = self._maybe_slot_start(position, POSITIONS)
        return known and max(known, position_entry(position))

    def _maybe_first_slot(self, first: int, end: int) -> int | None:
        """The first slot that has keys and overlaps a range of positions."""
        slots = range(first >> CRC_BITS, min(SLOT_COUNT, (end >> CRC_BITS) + 1))
        slot = next(filter(self._database.count_by_slot().__contains__, slots), None)
        return None if slot is None or slot << CRC_BITS >= end else slot

    def _maybe_slot_start(self, first: int, end: int) -> bytes | None:
        """A lower bound of the spilled keys' entries in the first slot of a range that has keys, if any has."""
        if (slot := self._maybe_first_slot(first, end)) is None:
            return None
        known = position_entry(slot << CRC_BITS)
        return max(known, self._emptied) if known[:2] == self._emptied[:2] else known

    def _spilled_positions(self, start: bytes, end: int, count: int, *, is_deleting: bool) -> Page:
        if (known := self._maybe_slot_start(int.from_bytes(start[:POSITION_BYTES]), end)) is None:
            return Page([], None)
        stop = min(end, int.from_bytes(known[:2]) + READ_SLOTS << CRC_BITS)
        entries, following = self._stored.spilled(Order.POSITION, max(start, known), position_entry(stop), count)
        if is_deleting and start <= known and (reached := entries[0] if entries else following):
            self._emptied = reached
        return Page(entries, following or (position_entry(stop) if stop < end else None))

    # By deadline.

    @property
    def first_deadline_ms(self) -> int:
        """A lower bound of the spilled keys' deadlines, or `NEVER_MS`."""
        return self._database.expiry_index.spilled_floor_ms

    def by_deadline(self, start: Position, now_ms: int) -> Iterator[Position]:
        """Yield each (deadline, key) from `start` on whose deadline is at or before `now_ms`."""
        end = None if now_ms >= MAX_MS else deadline_entry(now_ms + 1)

        def in_memory(first: bytes, count: int) -> Page:
            positions = self._database.deadlines.in_order(from_deadline_entry(first), now_ms)
            return _page_of(starmap(deadline_entry, positions), count)

        def on_disk(first: bytes, count: int) -> Page:
            return self._spilled_deadlines(first, end, count)

        for batch in _merge((in_memory, on_disk), deadline_entry(*start)):
            yield from map(from_deadline_entry, batch)

    def first_deadline_row(self, start: bytes) -> bytes | None:
        """The entry at which a listing from a deadline entry begins to read; None if it reads nothing."""
        return self._first_deadline and max(start, self._first_deadline)

    def _spilled_deadlines(self, start: bytes, end: bytes | None, count: int) -> Page:
        """Read a page of spilled keys, and raise the bound of their deadlines if the page begins there."""
        bound = self._first_deadline
        if bound is None or (end is not None and end <= bound):
            return Page([], None)
        page = self._stored.spilled(Order.DEADLINE, max(start, bound), end, count)
        if start <= bound:
            first = page.entries[0] if page.entries else page.following or end
            self._set_first_deadline(first, is_exact=bool(page.entries))
        return page

    def _set_first_deadline(self, entry: bytes | None, *, is_exact: bool) -> None:
        self._first_deadline = entry
        self._is_first_exact = is_exact
        self._database.expiry_index.set_spilled_floor(NEVER_MS if entry is None else from_deadline_entry(entry)[0])

    def may_have_due(self, now_ms: int) -> bool:
        """Whether a spilled key has expired. It may err toward yes while it skips many rows of other keys."""
        for count in islice(_page_sizes(), SKIPPED_PAGES):
            if (bound := self._first_deadline) is None or self.first_deadline_ms > now_ms:
                return False
            if self._is_first_exact and self._stored.not_in_memory([from_deadline_entry(bound)[1]]):
                return True
            self._spilled_deadlines(bound, None, count)
        return self.first_deadline_ms <= now_ms

    def count_due(self, now_ms: int, limit: int) -> int:
        """Count the spilled keys that have expired, or return `limit` if that many rows have."""
        if not self.may_have_due(now_ms):
            return 0
        page = self._spilled_deadlines(b"", deadline_entry(now_ms + 1), limit)
        return len(page.entries) if page.following is None else limit

    def may_have_between(self, after_ms: int, by_ms: int) -> bool:
        """Whether a row has a deadline in the interval (`after_ms`, `by_ms`], unless no spilled key can."""
        if after_ms >= by_ms or not self.may_have_due(by_ms):
            return False
        if after_ms not in self._no_deadlines:
            start = max(deadline_entry(after_ms + 1), self._first_deadline or b"")
            entries = self._stored.rows(Order.DEADLINE, start, None, 1).entries
            self._no_deadlines = range(after_ms, from_deadline_entry(entries[0])[0] if entries else NEVER_MS)
        return self._no_deadlines.stop <= by_ms


def _split_positions(entries: list[bytes]) -> tuple[list[int], list[bytes]]:
    return [int.from_bytes(entry[:POSITION_BYTES]) for entry in entries], [entry[POSITION_BYTES:] for entry in entries]

"""One group's persisted Raft log, with an in-memory cache of the newest entries.

The cache lets Raft replicate new entries without disk reads. `log_store` reports its writes here and reads older
entries. The metadata group's log is small and has no image to fall back on, so it is cached entirely, out of reach of
file corruption.

Every heartbeat needs a term, and an entry can be half a gigabyte, so terms are cached separately: run-length encoded
for entries written since startup, and individually for those read from disk.

Corruption can leave a *gap* in a shard's log (`log_store`). If the gap's entries are applied, Raft sees the log start
after it, and the store keeps the earlier entries until compaction. Otherwise they are *unreadable* until dropped. Raft
still needs their terms, so those are loaded at startup.

Invariants (`check`): entries are contiguous; the cached entries are a suffix; term runs are in increasing order.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence

from redraft.ids import METADATA_GROUP, GroupId, Index, Term
from redraft.raft.errors import CompactedError, UnavailableError, UnreadableError
from redraft.raft.log import limit_size
from redraft.raft.messages import ConfState, Entry, HardState, Position, SnapshotMeta
from redraft.storage.log_sizes import LogSizes

TAIL_BYTES = 16 << 20
"""Size of a node's entry cache, shared equally among its groups."""

LARGE_BYTES = 256 << 10
"""Disk reads stop before an entry larger than this, which would be read, exceed the limit and be read again."""

MAX_TERMS_READ = 1024
"""Capacity of the cache of terms read from disk."""

Reader = Callable[[GroupId, Index, Index, int], list[Entry]]
"""Reads a group's entries [low, high) from disk, up to a byte limit."""


class GroupLog:
    """One group's log; implements `raft.log.LogStorage`."""

    def __init__(self, group: GroupId, read: Reader) -> None:
        self._read = read
        self.group = group
        self.hard_state = HardState()
        self.start = SnapshotMeta()
        self.sizes = LogSizes()
        self._before_first = Position()
        """The position preceding Raft's first entry: `start`, or later if there is a gap."""
        self.unreadable_from = Index(0)
        """The first corrupt entry in Raft's view of the log; 0 if none."""
        self._last = Index(0)
        self._groups = 1
        """How many groups the node has."""
        self._tail: list[Entry] = []
        self._tail_bytes = 0
        self._runs: list[tuple[Index, Term]] = []
        """(first index, term) for each term in a suffix of the log."""
        self._terms_read: dict[Index, Term] = {}
        self._large: list[Index] = []
        """Indexes of the large entries written by this process."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the persisted hard state and the log's initial configuration."""
        return self.hard_state, self.start.conf

    def first_index(self) -> Index:
        """Return the first index after the compacted prefix, even if the log is empty."""
        return Index(self._before_first.index + 1)

    def last_index(self) -> Index:
        """Return the last entry's index, or the compaction index if the log is empty."""
        return self._last

    def first_cached_index(self) -> Index:
        """Return the first cached index, or the next index if nothing is cached."""
        return self._tail[0].index if self._tail else Index(self._last + 1)

    def held(self) -> Sequence[Entry]:
        """The entries that are in memory."""
        return self._tail

    def has_gap(self) -> bool:
        """Whether entries are missing between `start` and the last index."""
        return self._before_first.index > self.start.index or self.unreadable_from > 0

    def cache_terms_after(self, index: Index) -> None:
        """Cache the terms of all entries after `index`. Terms never decrease, so each takes O(log n) reads."""
        first = max(index + 1, self.first_index())
        while (last := self._runs[0][0] - 1 if self._runs else self._last) >= first:
            term = self.term(Index(last))
            before = bisect_left(range(first, last), term, key=lambda each: self.term(Index(each)))
            self._runs.insert(0, (Index(first + before), term))

    def is_overwritten(self, entry: Entry) -> bool:
        """Whether an entry read from disk has another term than the one known for its index."""
        run = bisect_right(self._runs, entry.index, key=_first)
        return run > 0 and self._runs[run - 1][1] != entry.term

    def term(self, index: Index) -> Term:
        """The term of an entry, or of the start. Raises CompactedError, UnavailableError."""
        before = self._before_first
        if index == before.index:
            return before.term
        runs = self._runs
        if runs and self._last >= index >= runs[0][0] and index > before.index:
            return runs[-1 if index >= runs[-1][0] else bisect_right(runs, index, key=_first) - 1][1]
        term = self._terms_read.get(index)
        if term is None or index <= before.index:
            try:
                term = self.entries(index, Index(index + 1), 1)[0].term
            except CompactedError:
                if index != self._before_first.index:
                    raise
                term = self._before_first.term  # the read found corruption, and the log now starts here
            if len(self._terms_read) >= MAX_TERMS_READ:
                self._terms_read.clear()
            self._terms_read[index] = term
        return term

    def entries(self, low: Index, high: Index, max_bytes: int) -> list[Entry]:
        """Entries [low, high), at least one, and no more than `max_bytes` of data beyond the first."""
        if low <= self._before_first.index:
            raise CompactedError(f"entry {low} is compacted; the log begins at {self.first_index()}")
        if high > self._last + 1 or low >= high:
            raise UnavailableError(f"entries {low} to {high - 1} are out of range; the last is {self._last}")
        if self._tail and low >= self._tail[0].index:
            offset = low - self._tail[0].index
            found = self._tail[offset : offset + high - low]
        else:
            next_large = bisect_right(self._large, low)
            high = min([high, *self._large[next_large : next_large + 1]])
            found = self._read(self.group, low, self.readable_end(low, high), max_bytes)
        return limit_size(found, max_bytes) if len(found) > 1 else found

    def readable_end(self, low: Index, high: Index) -> Index:
        """Clamp a disk read of [low, high) to the readable entries. Raises CompactedError or UnreadableError if
        corruption has made `low` unavailable."""
        if low < self.first_index():
            raise CompactedError(f"entry {low} was discarded after corruption; the log begins at {self.first_index()}")
        if 0 < self.unreadable_from <= low:
            raise UnreadableError(f"entry {self.unreadable_from} is unreadable because the log is corrupt")
        return min(high, self.unreadable_from or high)

    def on_added(self, entries: Sequence[Entry]) -> None:
        """Record newly written entries and cache them."""
        first = entries[0].index
        if first <= self._last:
            self._end_before(first)
        tail = self._tail
        if tail and tail[-1].index + 1 != first:
            tail.clear()
            self._tail_bytes = 0
        tail += entries
        for entry in entries:
            size = len(entry.data)
            self._tail_bytes += size
            self.sizes.append(entry.index, size)
            if not self._runs or self._runs[-1][1] != entry.term:
                self._runs.append((entry.index, entry.term))
            if size > LARGE_BYTES:
                self._large.append(entry.index)
        self._last = entries[-1].index
        if self._tail_bytes * self._groups > TAIL_BYTES:
            self._trim()

    def share_with(self, groups: int) -> None:
        """Limit the cache to an equal share among `groups` groups."""
        self._groups = groups
        self._trim()

    def _trim(self) -> None:
        tail, max_bytes = self._tail, TAIL_BYTES // self._groups
        if self._tail_bytes > max_bytes and len(tail) > 1 and self.group != METADATA_GROUP:
            drop = 0
            while self._tail_bytes > max_bytes // 2 and drop < len(tail) - 1:
                self._tail_bytes -= len(tail[drop].data)
                drop += 1
            del tail[:drop]

    def _end_before(self, first: Index) -> None:
        while self._tail and self._tail[-1].index >= first:
            self._tail_bytes -= len(self._tail.pop().data)
        self._terms_read = {index: term for index, term in self._terms_read.items() if index < first}
        while self._runs and self._runs[-1][0] >= first:
            self._runs.pop()
        del self._large[bisect_left(self._large, first) :]
        self.sizes.truncate(first)
        self._last = Index(first - 1)

    def on_dropped(self, first: Index) -> None:
        """Record that entries from `first` on were dropped. Any earlier unreadable entries have been applied since, so
        Raft's log now starts after them."""
        if first <= self._last:
            self._end_before(first)
        if 0 < self.unreadable_from <= self._last and self.first_index() <= self._last:
            self.start_after(Position(self.term(self._last), self._last))
        self.unreadable_from = Index(0)

    def memory_bytes(self) -> int:
        """Return the payload bytes of the cached entries."""
        return self._tail_bytes

    def clear_cache(self) -> None:
        """Clear a shard's entry cache. The metadata group's cache is kept."""
        if self.group != METADATA_GROUP:
            self._tail, self._tail_bytes = [], 0

    def on_compacted(self, start: SnapshotMeta) -> None:
        """Record compaction up to and including `start`."""
        self.start = start
        self.sizes.compact(start.index)
        if start.index >= self._before_first.index:
            self.start_after(Position(start.term, start.index))

    def start_after(self, before: Position) -> None:
        """Start Raft's view of the log after `before`. If that is later than `start`, the range between is a gap."""
        self._before_first = before
        keep = [entry for entry in self._tail if entry.index > before.index]
        self._tail = keep
        self._tail_bytes = sum(len(entry.data) for entry in keep)
        del self._large[: bisect_right(self._large, before.index)]
        self._last = Index(max(self._last, before.index))

    def on_restored(self, start: SnapshotMeta) -> None:
        """Reset to an empty log that begins after `start`."""
        self.on_recovered(self.hard_state, start, start.index)
        self._tail, self._tail_bytes = [], 0
        self.unreadable_from = Index(0)
        self.sizes = LogSizes()
        self._runs.clear()
        self._large.clear()
        self._terms_read.clear()

    def on_recovered(self, hard_state: HardState, start: SnapshotMeta, last: Index) -> None:
        """Load the state recovered from disk."""
        self.hard_state, self.start, self._last = hard_state, start, last
        self._before_first = Position(start.term, start.index)

    def check(self) -> None:
        """Assert the invariants."""
        indexes = [entry.index for entry in self._tail]
        assert indexes == list(range(indexes[0], indexes[0] + len(indexes))) if indexes else True
        assert not indexes or indexes[-1] == self._last
        assert self._last >= self._before_first.index >= self.start.index
        assert all(self.start.index < index <= self._last for index in self._large)
        assert all(before < after for before, after in zip(self._runs, self._runs[1:], strict=False))


def _first(run: tuple[Index, Term]) -> Index:
    return run[0]

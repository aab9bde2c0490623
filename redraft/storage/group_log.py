"""One group's Raft log as Raft reads it: what is persisted, with the newest entries kept in memory.

Raft sends what is new to each follower; that never has to come from disk. The store (`log_store`) says what it has
written, and reads what is older.

Terms are asked for far more often than entries, by every heartbeat, and an entry may be half a gigabyte. So the
terms of what was written since the start are kept, as runs, and so are those that were read.

The config group's log is small, and no image could take its place. So all of it is kept in memory, where damage to the
files does not reach it.

Damage may leave a *gap* in a shard's log (`log_store`). Where its entries are applied, Raft's log begins behind it,
while the store keeps what stands before it until that is let go. Where they are not, they are *unreadable* until they
are dropped. Raft cannot do without their terms meanwhile, so a start reads those of all entries.

Invariants (`check`): the entries are contiguous from the first index to the last; those in memory are a suffix; each
run of a term begins behind the one before it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence

from redraft.ids import CONFIG_GROUP, GroupId, Index, Term
from redraft.raft.errors import CompactedError, UnavailableError, UnreadableError
from redraft.raft.messages import ConfState, Entry, HardState, Position, SnapshotMeta
from redraft.storage.log_sizes import LogSizes

TAIL_BYTES = 16 << 20
"""How much of the newest entries a node keeps in memory for sending. Its groups have equal shares."""

LARGE_BYTES = 256 << 10
"""A read from disk ends before an entry that is larger: that would be read, found not to fit, and read again."""

MOST_TERMS_READ = 1024
"""How many terms are kept that were read from disk."""

Reader = Callable[[GroupId, Index, Index, int], list[Entry]]
"""Reads a group's entries from one index up to but not including another, of so many bytes, from disk."""


class GroupLog:
    """One group's log; implements `raft.log.LogStorage`."""

    def __init__(self, group: GroupId, read: Reader) -> None:
        self._read = read
        self.group = group
        self.hard_state = HardState()
        self.start = SnapshotMeta()
        self.sizes = LogSizes()
        self._before_first = Position()
        """The entry behind which Raft's log begins: that of `start`, or a later one where there is a gap."""
        self.unreadable_from = Index(0)
        """The first entry of Raft's log that damage has cost; 0 where there is none."""
        self._last = Index(0)
        self._groups = 1
        """How many groups the node has."""
        self._tail: list[Entry] = []
        self._tail_bytes = 0
        self._runs: list[tuple[Index, Term]] = []
        """The first entry of each term, and the term, from some entry on to the last."""
        self._terms_read: dict[Index, Term] = {}
        self._large: list[Index] = []
        """The large entries of those that were written by this process."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """What was persisted last."""
        return self.hard_state, self.start.conf

    def first_index(self) -> Index:
        """The first entry that is still there (or would be)."""
        return Index(self._before_first.index + 1)

    def last_index(self) -> Index:
        """The last entry, or the start's index when there is none."""
        return self._last

    def held_from(self) -> Index:
        """The first entry that is in memory, or would be."""
        return self._tail[0].index if self._tail else Index(self._last + 1)

    def held(self) -> Sequence[Entry]:
        """The entries that are in memory."""
        return self._tail

    def has_gap(self) -> bool:
        """Whether entries are missing between `start` and the last index."""
        return self._before_first.index > self.start.index or self.unreadable_from > 0

    def keep_terms_behind(self, index: Index) -> None:
        """Keep the terms of all entries behind one in memory. Terms only rise, so it reads O(log n) entries a term."""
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
            return runs[bisect_right(runs, index, key=_first) - 1][1]
        term = self._terms_read.get(index)
        if term is None or index <= before.index:
            try:
                term = self.entries(index, Index(index + 1), 1)[0].term
            except CompactedError:
                if index != self._before_first.index:
                    raise
                term = self._before_first.term  # the read has found damage, and the log begins just here now
            if len(self._terms_read) >= MOST_TERMS_READ:
                self._terms_read.clear()
            self._terms_read[index] = term
        return term

    def entries(self, low: Index, high: Index, max_bytes: int) -> list[Entry]:
        """Entries [low, high), at least one, and no more than `max_bytes` of data beyond the first."""
        if low <= self._before_first.index:
            raise CompactedError(f"entry {low} was let go; the log begins at {self.first_index()}")
        if high > self._last + 1 or low >= high:
            raise UnavailableError(f"entries {low} to {high - 1} are not all there; the last is {self._last}")
        if self._tail and low >= self._tail[0].index:
            offset = low - self._tail[0].index
            found = self._tail[offset : offset + high - low]
        else:
            next_large = bisect_right(self._large, low)
            high = min([high, *self._large[next_large : next_large + 1]])
            found = self._read(self.group, low, self.readable_end(low, high), max_bytes)
        size = 0
        for count, entry in enumerate(found):
            size += len(entry.data)
            if size > max_bytes and count:
                return found[:count]
        return found

    def readable_end(self, low: Index, high: Index) -> Index:
        """Where a read of [low, high) from disk must end. Raises CompactedError or UnreadableError where damage has
        cost the first entry."""
        if low < self.first_index():
            raise CompactedError(f"entry {low} was let go of a damaged log, which begins at {self.first_index()}")
        if 0 < self.unreadable_from <= low:
            raise UnreadableError(f"entry {self.unreadable_from} cannot be read, since the log was damaged")
        return min(high, self.unreadable_from or high)

    def on_added(self, entries: Sequence[Entry]) -> None:
        """Entries were written: keep the newest in memory."""
        first = entries[0].index
        if first <= self._last:
            self._end_before(first)
        tail = self._tail
        if tail and tail[-1].index + 1 != first:
            tail.clear()
            self._tail_bytes = 0
        tail += entries
        self._tail_bytes += sum(len(entry.data) for entry in entries)
        for entry in entries:
            self.sizes.append(entry.index, len(entry.data))
            if not self._runs or self._runs[-1][1] != entry.term:
                self._runs.append((entry.index, entry.term))
            if len(entry.data) > LARGE_BYTES:
                self._large.append(entry.index)
        self._last = entries[-1].index
        self._trim()

    def share_with(self, groups: int) -> None:
        """The node has so many groups now: keep no more in memory than this one's share."""
        self._groups = groups
        self._trim()

    def _trim(self) -> None:
        tail, most_bytes = self._tail, TAIL_BYTES // self._groups
        if self._tail_bytes > most_bytes and len(tail) > 1 and self.group != CONFIG_GROUP:
            drop = 0
            while self._tail_bytes > most_bytes // 2 and drop < len(tail) - 1:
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
        """The entries from `first` on are gone. Unreadable ones before it were applied meanwhile, so Raft's log begins
        behind them."""
        if first <= self._last:
            self._end_before(first)
        if 0 < self.unreadable_from <= self._last and self.first_index() <= self._last:
            self.begin_behind(Position(self.term(self._last), self._last))
        self.unreadable_from = Index(0)

    def memory_bytes(self) -> int:
        """What the entries in memory take, but for their own objects."""
        return self._tail_bytes

    def empty_memory(self) -> None:
        """Keep no entry of a shard in memory: what is asked for comes from disk, until there are new ones."""
        if self.group != CONFIG_GROUP:
            self._tail, self._tail_bytes = [], 0

    def let_go(self, start: SnapshotMeta) -> None:
        """The log begins after `start` now."""
        self.start = start
        self.sizes.compact(start.index)
        if start.index >= self._before_first.index:
            self.begin_behind(Position(start.term, start.index))

    def begin_behind(self, before: Position) -> None:
        """Raft's log begins after an entry now. Where that is later than `start`, there is a gap between them."""
        self._before_first = before
        keep = [entry for entry in self._tail if entry.index > before.index]
        self._tail = keep
        self._tail_bytes = sum(len(entry.data) for entry in keep)
        del self._large[: bisect_right(self._large, before.index)]
        self._last = Index(max(self._last, before.index))

    def on_restored(self, start: SnapshotMeta) -> None:
        """The log is empty and begins after `start` now."""
        self.on_recovered(self.hard_state, start, start.index)
        self._tail, self._tail_bytes = [], 0
        self.unreadable_from = Index(0)
        self.sizes = LogSizes()
        self._runs.clear()
        self._large.clear()
        self._terms_read.clear()

    def on_recovered(self, hard_state: HardState, start: SnapshotMeta, last: Index) -> None:
        """Take over the state that was found on disk."""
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

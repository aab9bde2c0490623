"""A member's Raft log: the stored entries followed by the unstable (not yet persisted) ones.

Invariants: `applying` ≤ `committed` ≤ `last_index`; `stable` ≤ `last_index`; entries after `stable` are in memory.
"""

from __future__ import annotations

import enum
from bisect import bisect_right
from collections.abc import Callable, Mapping
from itertools import accumulate
from operator import attrgetter
from typing import NamedTuple, Protocol

from redraft.ids import GroupId, Index, Term
from redraft.raft.errors import CompactedError, DivergedError, UnavailableError, UnreadableError
from redraft.raft.messages import ConfState, Entry, HardState, Position, SnapshotMeta

_DATA = attrgetter("data")


class Gap(NamedTuple):
    """A range of stored entries affected by corruption. Some entries inside it may be intact."""

    first: Index
    """The first entry that cannot be read."""
    last: Index
    """The last entry that cannot be read."""
    next_term: Term = Term(0)
    """Term of the entry after the gap; 0 if there is none."""


class CorruptionHandler(Protocol):
    """Callbacks through which a log store reports corruption to the node layer."""

    def on_corruption(self, reason: str, gaps: Mapping[GroupId, Gap]) -> Mapping[GroupId, Position]:
        """The store switched to a temporary copy with `gaps`, which a restart would not use.

        Return the position to compact each log to. The remaining gaps are unreadable until they are dropped.
        """

    def on_replaced(self) -> None:
        """The copy has no gaps left and has replaced the corrupt store."""


class LogStorage(Protocol):
    """A group's durable log, implemented by the storage layer."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """Return the persisted hard state and the log's initial configuration."""

    def first_index(self) -> Index:
        """First index after the compacted prefix, even if the log is empty."""

    def last_index(self) -> Index:
        """Return the last entry's index, or the compaction index if the log is empty."""

    def first_cached_index(self) -> Index:
        """Return the first cached index. `entries` reads the disk only for earlier ones."""

    def term(self, index: Index) -> Term:
        """Return an entry's term, even for a corrupt unapplied entry. Raises CompactedError, UnavailableError."""

    def entries(self, low: Index, high: Index, max_bytes: int) -> list[Entry]:
        """Entries [low, high), at least one, about `max_bytes` at most. Raises CompactedError, UnreadableError."""


class PauseReason(enum.Enum):
    """Why committed entries are withheld."""

    REQUEST = enum.auto()
    """The application called `RaftNode.pause_apply`."""
    GATE = enum.auto()
    """`RaftNode.apply_gate` admitted no entry."""
    HALTED = enum.auto()
    """The state machine is corrupt (`RaftNode.halt`)."""


def payload_bytes(entries: list[Entry]) -> int:
    """Return the total size of the entries' data."""
    size = 0
    for entry in entries:
        size += len(entry.data)
    return size


def limit_size(entries: list[Entry], max_bytes: int) -> list[Entry]:
    """Return the longest prefix with at most `max_bytes` of data, but at least one entry."""
    return entries[: bisect_right([*accumulate(map(len, map(_DATA, entries)))], max_bytes) or 1]


class Log:
    """Combined view of the stored and unstable entries."""

    def __init__(self, storage: LogStorage, committed: Index, applied: Index) -> None:
        self._storage = storage
        self.stable = storage.last_index()
        """Index of the last persisted entry."""
        self.last_index = self.stable
        """Index of the last entry, persisted or not."""
        self._last_term = Term(0)
        """Its term, which nearly every message asks for; 0 if it is not cached."""
        self.committed = Index(max(committed, applied, storage.first_index() - 1))
        self.applying = Index(max(applied, storage.first_index() - 1))
        """Index of the last entry released for applying."""
        self.apply_pauses: set[PauseReason] = set()
        """Why committed entries are being withheld. Each reason is lifted separately."""
        self.epoch = 0
        """Incremented whenever entries are replaced, to recognize the completion of an outdated write."""
        self.replaces_entries = False
        """Whether the next `take_unstable` returns entries that have replaced conflicting ones."""
        self._unstable: list[Entry] = []
        self._persisting = self.stable
        self._restored: SnapshotMeta | None = None
        """A snapshot that the storage may not have yet."""

    @property
    def last_term(self) -> Term:
        """The last entry's term."""
        return self._unstable[-1].term if self._unstable else self.term(self.stable)

    @property
    def durable(self) -> Index:
        """Last index that would survive a crash; 0 while a snapshot is being installed."""
        return self.stable if self._restored is None else Index(0)

    @property
    def first_index(self) -> Index:
        """First index after the compacted prefix, even if the log is empty."""
        return Index(self._restored.index + 1) if self._restored else self._storage.first_index()

    def term(self, index: Index) -> Term:
        """An entry's term. Raises CompactedError, UnavailableError."""
        if index > self.stable:
            if index > self.last_index:
                raise UnavailableError(f"entry {index} is beyond the end of the log")
            return self._unstable[index - self.stable - 1].term
        if self._restored is not None:
            if index == self._restored.index:
                return self._restored.term
            if index < self._restored.index:
                raise CompactedError(f"entry {index} is in the snapshot")
        return self._storage.term(index)

    def matches(self, index: Index, term: Term) -> bool:
        """Whether the entry at `index` exists and has `term`."""
        if index == self.last_index and self._last_term:
            return self._last_term == term
        try:
            return self.term(index) == term
        except CompactedError, UnavailableError:
            return False

    def contradicts(self, index: Index, term: Term) -> bool:
        """Whether the entry at `index` exists and has a different term."""
        return self.known_term(index) not in (term, 0)

    def known_term(self, index: Index) -> Term:
        """Return an entry's term, or 0 if it is compacted or missing."""
        if index == self.last_index and self._last_term:
            return self._last_term
        try:
            return self.term(index)
        except CompactedError, UnavailableError:
            return Term(0)

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Whether a log with this last entry is at least as up to date as the local one (paper, section 5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    @property
    def first_cached_index(self) -> Index:
        """Index of the first entry cached in memory."""
        return self._storage.first_cached_index()

    def entries(self, low: Index, max_bytes: int) -> list[Entry]:
        """Entries from `low` to the end, durable or not, at least one, about `max_bytes` at most."""
        if low <= self.stable:
            found = self._storage.entries(low, Index(self.stable + 1), max_bytes)
            if found[-1].index < self.stable:
                return found
            size = payload_bytes(found)
            unstable = self._unstable
        else:
            found = []
            size = 0
            unstable = self._unstable[low - self.stable - 1 :]
        for entry in unstable:
            size += len(entry.data)
            if size > max_bytes and found:
                break
            found.append(entry)
        return found

    # Appending and truncating.

    def append(self, entry: Entry) -> None:
        """Append an entry proposed by this member as leader."""
        assert entry.index == self.last_index + 1
        self._unstable.append(entry)
        self.last_index = entry.index
        self._last_term = entry.term

    def try_append(self, prev_index: Index, prev_term: Term, entries: list[Entry]) -> Index | None:
        """Append a leader's entries, truncating conflicting ones (paper, section 5.3), and return the first new index.

        Return None if the preceding entry does not match, or is compacted and no other entry can be compared. Raises
        DivergedError if a committed entry conflicts.
        """
        compacted = self.first_index - 1 - prev_index if prev_index < self.last_index else 0
        if 0 < compacted <= len(entries):
            # Only the last compacted entry can be compared, but a match there implies that the prefix matches.
            prev_index = entries[compacted - 1].index
            prev_term = entries[compacted - 1].term
            entries = entries[compacted:]
        if not self.matches(prev_index, prev_term):
            return None
        for offset, entry in enumerate(entries):
            if entry.index <= self.last_index:
                if self.matches(entry.index, entry.term):
                    continue
                if entry.index <= self.committed:
                    raise DivergedError(f"committed entry {entry.index} conflicts with the leader's log")
                self._truncate(entry.index)
                self.replaces_entries = True
            self._unstable += entries[offset:]
            self.last_index = entries[-1].index
            self._last_term = entries[-1].term
            return entry.index
        return Index(prev_index + len(entries) + 1)

    def _truncate(self, index: Index) -> None:
        """Discard the entries from `index` on."""
        self._unstable = [entry for entry in self._unstable if entry.index < index]
        self.stable = Index(min(self.stable, index - 1))
        self.last_index = Index(min(self.last_index, index - 1))
        self._last_term = Term(0)
        self._persisting = Index(min(self._persisting, index - 1))
        self.epoch += 1

    def drop_entries(self, first: Index) -> Index:
        """Discard all unstable entries and those from `first` on, even if committed, except those already released for
        applying. Return the first discarded index."""
        first = Index(max(min(first, self.stable + 1), self.applying + 1))
        self._truncate(first)
        self.committed = Index(min(self.committed, first - 1))
        return first

    def possible_match(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Return the index and term of the last entry up to `index` whose term is at most `term`.

        No later entry can match a log that has `term` at `index`, so conflict resolution skips whole terms (paper, end
        of section 5.3).
        """
        index = Index(min(index, self.last_index))
        while index >= self.first_index:
            own = self.term(index)
            if own <= term:
                return index, own
            index = Index(index - 1)
        return Index(self.first_index - 1), self.term(Index(self.first_index - 1))

    def restore(self, meta: SnapshotMeta) -> None:
        """Replace the whole log with a snapshot."""
        self._unstable.clear()
        self._restored = meta
        self.epoch += 1
        self.last_index = self.stable = self._persisting = self.committed = self.applying = meta.index
        self._last_term = meta.term

    # Output.

    def take_unstable(self) -> list[Entry]:
        """Return the unstable entries not yet included in a Ready."""
        count = self.last_index - self._persisting
        self._persisting = self.last_index
        self.replaces_entries = False
        return self._unstable[-count:] if count else []

    def stable_to(self, index: Index, epoch: int | None = None) -> None:
        """Mark entries up to `index` as persisted. Ignored if entries were replaced since `epoch`, because the
        replacements are persisted by a later Ready."""
        if epoch is not None and epoch != self.epoch:
            return
        if index > self.stable:
            del self._unstable[: index - self.stable]
            self.stable = index

    def on_storage_restored(self, meta: SnapshotMeta) -> None:
        """Record that storage has installed the snapshot."""
        if self._restored is not None and self._restored.index == meta.index:
            self._restored = None

    def take_committed(self, max_bytes: int, gate: Callable[[list[Entry]], int] | None = None) -> list[Entry]:
        """Release the next committed and persisted entries for applying, or as many of them as `gate` returns."""
        end = self.committed if self.committed < self.stable else self.stable
        if end <= self.applying or self._restored is not None or self.apply_pauses:
            return []
        try:
            entries = self._storage.entries(Index(self.applying + 1), Index(end + 1), max_bytes)
        except UnreadableError:
            return []
        if gate is not None:
            entries = entries[: gate(entries)]
            if not entries:
                self.apply_pauses.add(PauseReason.GATE)
                return []
        self.applying = entries[-1].index
        return entries

    def has_unstable(self) -> bool:
        """Whether `take_unstable` would return anything."""
        return self._persisting < self.last_index

    def has_output(self) -> bool:
        """Whether `take_unstable` or `take_committed` would return anything."""
        if self.committed > self.applying < self.stable and self._restored is None and not self.apply_pauses:
            return True
        return self._persisting < self.last_index

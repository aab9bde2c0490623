"""An in-memory `raft.log.LogStorage`."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.ids import Index, Term
from redraft.raft.errors import CompactedError, UnavailableError
from redraft.raft.log import limit_size
from redraft.raft.messages import ConfState, Entry, HardState, SnapshotMeta


class MemoryLog:
    """One group's log."""

    def __init__(self) -> None:
        self.hard_state = HardState()
        self.start = SnapshotMeta()
        self._entries: list[Entry] = []

    def initial_state(self) -> tuple[HardState, ConfState]:
        """The last persisted hard state."""
        return self.hard_state, self.start.conf

    def first_index(self) -> Index:
        """The index of the first available entry."""
        return Index(self.start.index + 1)

    def last_index(self) -> Index:
        """The index of the last entry, or the start index if the log is empty."""
        return Index(self.start.index + len(self._entries))

    def first_cached_index(self) -> Index:
        """The first index, since all entries are in memory."""
        return self.first_index()

    def term(self, index: Index) -> Term:
        """An entry's term. Raises CompactedError, UnavailableError."""
        if index == self.start.index:
            return self.start.term
        return self.entries(index, Index(index + 1), 0)[0].term

    def entries(self, low: Index, high: Index, max_bytes: int) -> list[Entry]:
        """Entries [low, high), at least one, about `max_bytes` at most."""
        if low <= self.start.index:
            raise CompactedError(f"entry {low} is compacted")
        if high > self.last_index() + 1 or low >= high:
            raise UnavailableError(f"entries {low} to {high - 1} are not all there")
        found = self._entries[low - self.start.index - 1 : high - self.start.index - 1]
        return limit_size(found, max_bytes) if len(found) > 1 else found

    def write(self, hard_state: HardState | None, entries: Sequence[Entry]) -> None:
        """Persist a Ready's hard state and entries."""
        if hard_state is not None:
            self.hard_state = hard_state
        if entries:
            assert self.start.index < entries[0].index <= self.last_index() + 1
            self._entries[entries[0].index - self.start.index - 1 :] = entries

"""An in-memory `raft.log.LogStorage` for tests and the simulator."""

from __future__ import annotations

from msgspec import structs

from redraft.ids import Index
from redraft.raft.memory_log import MemoryLog
from redraft.raft.messages import SnapshotMeta


class MemoryStorage(MemoryLog):
    """One group's log, with the operations of a replica."""

    def size_bytes(self, after: int, last: int) -> int:
        """The payload bytes of the entries in (`after`, `last`]."""
        return sum(len(entry.data) for entry in self._entries if after < entry.index <= last)

    def compact(self, index: Index) -> None:
        """Compact the log through `index`."""
        start = SnapshotMeta(index, self.term(index), self.start.conf)
        self._entries = self._entries[index - self.start.index :]
        self.start = start

    def drop_entries(self, first: Index) -> None:
        """Truncate the log from `first` on, including committed entries."""
        assert first > self.start.index
        del self._entries[first - self.start.index - 1 :]
        self.hard_state = structs.replace(self.hard_state, commit=min(self.hard_state.commit, Index(first - 1)))

    def restore(self, meta: SnapshotMeta) -> None:
        """Reset the log after a snapshot is installed."""
        self.start = meta
        self._entries = []
        self.hard_state = structs.replace(self.hard_state, commit=min(self.hard_state.commit, meta.index))

"""A disk's logs as one process reads them: they may be damaged (`sim.log_chaos`).

It stands for what `storage.log_store` and `storage.group_log` do about damage. The disk keeps the entries of a gap, and
Raft is not shown them.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from redraft.ids import GroupId, Index, Term
from redraft.raft.errors import CompactedError
from redraft.raft.log import Gap
from redraft.raft.messages import ConfState, Entry, HardState, Position
from support.memory_log import MemoryStorage

REASON = "a block of the simulated log has a wrong checksum"


class SimLogStore:
    """The logs of one process."""

    def __init__(self, on_damage: Callable[[str, Mapping[GroupId, Gap]], Mapping[GroupId, Position]]) -> None:
        self._on_damage = on_damage
        self.logs: dict[GroupId, SimGroupLog] = {}
        self.refuses_writes = False
        """Whether RocksDB has met the damage."""

    def open(self, group: GroupId, kept: MemoryStorage) -> SimGroupLog:
        """A group's log, of what the disk keeps."""
        log = self.logs[group] = SimGroupLog(kept, self.renew)
        return log

    def before_write(self) -> None:
        """A batch is about to be written."""
        if self.refuses_writes:
            self.renew()

    def renew(self) -> None:
        """The damage is found, and the store made anew."""
        self.refuses_writes = False
        gaps = {group: gap for group, log in self.logs.items() if (gap := log.take_gap()) is not None}
        for group, entry in self._on_damage(REASON, gaps).items():
            self.logs[group].begin_behind(entry)

    def has_gap(self) -> bool:
        """Whether a start would refuse the store."""
        return any(log.has_gap() for log in self.logs.values())


class SimGroupLog:
    """One group's log; implements `raft.log.LogStorage`."""

    def __init__(self, kept: MemoryStorage, renew: Callable[[], None]) -> None:
        self._kept = kept
        self._renew = renew
        self._first_damaged = self._last_damaged = Index(0)
        """The entries that are damaged, until that is found; 0 where there are none."""
        self._before_first = Index(0)
        """The entry behind which Raft's log begins since there was a gap."""

    def damage(self, first: Index, last: Index) -> None:
        """Damage some entries."""
        self._first_damaged, self._last_damaged = first, last

    def take_gap(self) -> Gap | None:
        """The gap that a copy would have. From now on the damage is known."""
        kept, last = self._kept, self._last_damaged
        self.damage(Index(0), Index(0))
        if last < self.first_index():
            return None
        return Gap(last, kept.term(Index(last + 1))) if last < kept.last_index() else Gap(last)

    def begin_behind(self, entry: Position) -> None:
        """Show Raft nothing up to an entry."""
        assert entry.term == self._kept.term(entry.index), f"the log begins after {entry}, and has no such entry"
        self._before_first = entry.index

    def has_gap(self) -> bool:
        """Whether the log is still to be cut behind a gap."""
        return self._before_first > self._kept.start.index

    def restored(self) -> None:
        """The log has begun anew."""
        self.damage(Index(0), Index(0))
        self._before_first = Index(0)

    def initial_state(self) -> tuple[HardState, ConfState]:
        """What was persisted last."""
        return self._kept.initial_state()

    def first_index(self) -> Index:
        """The first entry that is still there."""
        return Index(max(self._before_first, self._kept.start.index) + 1)

    def last_index(self) -> Index:
        """The last entry, or the start's index."""
        return self._kept.last_index()

    def held_from(self) -> Index:
        """The first entry that is in memory: damage does not reach those."""
        return Index(max(self.first_index(), self._last_damaged + 1))

    def term(self, index: Index) -> Term:
        """An entry's term. Raises CompactedError, UnavailableError."""
        if self._last_damaged:
            self._read(index, index)
        if index < self._before_first:
            raise CompactedError(f"entry {index} is in a gap, or before it")
        return self._kept.term(index)

    def entries(self, low: Index, high: Index, max_bytes: int) -> list[Entry]:
        """Entries [low, high), at least one, about `max_bytes` at most."""
        if self._last_damaged:
            self._read(low, Index(high - 1))
        if low <= self._before_first:
            raise CompactedError(f"entry {low} is in a gap, or before it")
        return self._kept.entries(low, high, max_bytes)

    def _read(self, first: Index, last: Index) -> None:
        if self.first_index() <= first <= self._last_damaged and last >= self._first_damaged:
            self._renew()

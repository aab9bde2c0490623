"""Read-only access to a possibly corrupt log store (see `log_store`).

Reading continues past corruption: missing or unreadable entries are reported as a `Hole`. Payloads are not decoded.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

from redraft.errors import CorruptDataError, StorageError
from redraft.ids import GroupId, Index
from redraft.raft.messages import Entry, HardState, SnapshotMeta
from redraft.storage.log_records import decode_entry, decode_state, entry_key, has_checksum, parse_entry_key
from redraft.storage.mirror import Mirror
from redraft.storage.sideloaded import read_sideloaded
from redraft.storage.synced import read_sync_state

LAST_NUMBER = (1 << 64) - 1
MAX_FAILURES = 10_000
"""Consecutive unreadable entries after which the scan stops. Far more than one block holds."""
_MISSING = "it is missing"
_OVERWRITTEN = "only a version that a later leader may have overwritten is readable"


class GroupState(NamedTuple):
    """A group's hard state and log bounds."""

    group: GroupId
    hard_state: HardState | None
    """None if the group never persisted a hard state."""
    start: SnapshotMeta
    """The last compacted entry."""
    last: Index
    """The last stored index, or the compaction index if the log is empty."""


class Hole(NamedTuple):
    """A range of missing or unreadable entries."""

    first: Index
    last: Index
    reason: str


class LogReader(Mirror):
    """A read-only log store. `damage` describes store-level corruption, which prevents a node from starting."""

    def __init__(self, path: Path, *, skip_corruption: bool = False, skip_wal: bool = False) -> None:
        """Open the store at `path`. The flags are those of a Mirror. Raises StorageError, CorruptDataError."""
        super().__init__(path, "log", skip_corruption=skip_corruption, skip_wal=skip_wal)
        self.overwritten: dict[GroupId, set[int]] = {}
        """Entries that `entries` reports as holes although they are readable (see `overwritten`)."""
        self.damage: list[str] = []
        synced_sequence = self._synced_sequence()
        found = self.db.latest_sequence_number()
        if found < synced_sequence:
            self.damage.append(
                f"writes up to {synced_sequence} were synced, only those up to {found} can be read back: a log file is "
                "corrupt or truncated"
            )

    def _synced_sequence(self) -> int:
        try:
            return read_sync_state(self.path).sequence
        except OSError as error:
            self.damage.append(
                f"its file SYNCED, which records the last synced write, cannot be read: {error.strerror}"
            )
        except CorruptDataError as error:
            self.damage.append(str(error))
        return 0

    def groups(self) -> list[GroupState]:
        """Return the state of every group in id order. Read errors are added to `damage`."""
        hard_states: dict[GroupId, HardState] = self._states(b"H", HardState)
        starts: dict[GroupId, SnapshotMeta] = self._states(b"S", SnapshotMeta)
        found = []
        for group in sorted({*hard_states, *starts, *self._groups_with_entries()}):
            start = starts.get(group, SnapshotMeta())
            last = max(start.index, self._last(group))
            found.append(GroupState(group, hard_states.get(group), start, Index(last)))
        return found

    def _states(self, prefix: bytes, kind: Any) -> dict[GroupId, Any]:
        """Read each group's state record with the key prefix `prefix`."""
        found = {}
        iterator = self.db.iter()
        iterator.seek(prefix)
        while iterator.valid() and iterator.key()[:1] == prefix:
            group = GroupId(int.from_bytes(iterator.key()[1:9], "big"))
            try:
                found[group] = decode_state(iterator.key(), iterator.value(), kind)
            except CorruptDataError as error:
                if str(error) not in self.damage:
                    self.damage.append(str(error))
            iterator.next()
        self._record_error(iterator)
        return found

    def _groups_with_entries(self) -> list[GroupId]:
        found: list[GroupId] = []
        iterator = self.db.iter()
        iterator.seek(b"E")
        while iterator.valid() and iterator.key()[:1] == b"E":
            found.append(parse_entry_key(iterator.key())[0])
            iterator.seek(entry_key(GroupId(found[-1] + 1), 0))
        self._record_error(iterator)
        return found

    def _last(self, group: GroupId) -> Index:
        iterator = self.db.iter()
        iterator.seek_for_prev(entry_key(group, LAST_NUMBER))
        if self._record_error(iterator):
            return max((found[0] for found in self._walk(group, 0) if not isinstance(found, str)), default=Index(0))
        if iterator.valid() and iterator.key()[:9] == entry_key(group, 0)[:9]:
            return parse_entry_key(iterator.key())[1]
        return Index(0)

    def entries(self, state: GroupState, first: Index, last: Index) -> Iterator[Entry | Hole]:
        """Yield a group's entries and holes from `first` to `last`, within the log's bounds."""
        expected = Index(max(first, state.start.index + 1))
        last, read = min(last, state.last), partial(read_sideloaded, self.path)
        reason, needs_checksum = _MISSING, self._has_checksum(state.group, expected - 1)
        for found in self._walk(state.group, expected):
            if isinstance(found, str):
                reason = found
                continue
            index, record = found
            if expected < index and expected <= last:
                yield Hole(expected, Index(min(index - 1, last)), reason)
            if index > last:
                return
            try:
                entry = decode_entry(entry_key(state.group, index), record, read, needs_checksum=needs_checksum)
                yield Hole(index, index, _OVERWRITTEN) if index in self.overwritten.get(state.group, ()) else entry
                needs_checksum = has_checksum(record)
            except StorageError as error:
                yield Hole(index, index, str(error))
            expected, reason = Index(index + 1), _MISSING
        if expected <= last:
            yield Hole(expected, last, reason)

    def _has_checksum(self, group: GroupId, index: int) -> bool:
        """Whether an entry can be read, and has a checksum."""
        try:
            with self.translate_errors():
                return has_checksum(self.db.get(entry_key(group, index)) or b"")
        except StorageError:
            return False

    def _walk(self, group: GroupId, first: int) -> Iterator[tuple[Index, bytes] | str]:
        """Yield (index, record) for entries from `first` on, or an error message where reading fails.

        An iterator merges all files and fails if any is corrupt at its position, so point lookups bridge such ranges.
        """
        prefix = entry_key(group, 0)[:9]
        iterator = self.db.iter()
        iterator.seek(entry_key(group, first))
        failures = 0
        while failures < MAX_FAILURES:
            if iterator.valid() and iterator.key()[:9] == prefix:
                index = parse_entry_key(iterator.key())[1]
                yield index, iterator.value()
                first = index + 1
                iterator.next()
                continue
            if self._iterator_error(iterator) is None:
                return
            key = entry_key(group, first)
            try:
                with self.translate_errors():
                    record = self.db.get(key)
                if record is not None:
                    yield Index(first), record
                failures = 0 if record is not None else failures + 1
            except StorageError as error:
                yield str(error)
                failures += 1
            first += 1
            iterator.seek(entry_key(group, first))

    def _iterator_error(self, iterator: Any) -> str | None:
        """Return the error that ended an iterator, or None at a normal end."""
        try:
            with self.translate_errors():
                iterator.status()
        except StorageError as error:
            return str(error)
        return None

    def _record_error(self, iterator: Any) -> bool:
        failure = self._iterator_error(iterator)
        if failure is not None and failure not in self.damage:
            self.damage.append(failure)
        return failure is not None

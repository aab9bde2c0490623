"""Searches the Raft log for writes to watched keys that this node has not observed since WATCH.

The log has calls, not their effects, so any call whose footprint covers a key counts as a write. If the key's slot has
migrated, the search covers this node's replica of the source, and the destination from the entry that made it the
owner. Whatever cannot be ruled out counts as a write too: entries that are compacted or exceed the limits, a source
without a local replica, and a second migration.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import NamedTuple

from redraft.commands.command import Kind
from redraft.commands.footprint import footprint
from redraft.commands.scopes import covers
from redraft.commands.slot_moves import unpack_slots
from redraft.ids import GroupId, Index, Term
from redraft.keyspace.ownership import Ownership, first_attempt
from redraft.keyspace.waiters import DbKey
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.state import NodeState, ShardState
from redraft.raft.errors import CompactedError
from redraft.raft.messages import Entry, EntryKind, Position
from redraft.shard import entry
from redraft.shard.shard import Shard
from redraft.shard.watch_record import WatchRecord
from redraft.slots import SlotRanges, in_ranges, key_slot

MAX_ENTRIES = 10_000
MAX_BYTES = 8 << 20
"""The limits of one search in one log, which blocks the node."""
READ_BYTES = 1 << 20
MAX_FILTER_KEYS = 32
"""With more keys, parsing an entry is cheaper than looking for each of them in its bytes."""
MAX_ARRIVALS = 64
_SLOT_STEPS = (b"SEAL", b"GIVE", b"RECEIVE", b"SETTLE")


class _MayBeWrittenError(Exception):
    """The log has a write to a key, or cannot show that there is none."""


class _Arrival(NamedTuple):
    """A migration that brought slots to this shard."""

    move: int
    attempt: int
    slots: SlotRanges
    log_index: Index
    """An entry before the one that made this shard their owner."""


class _Departures(NamedTuple):
    """The outgoing migrations in a part of a log."""

    seals: dict[tuple[int, Term], Index]
    """The entry that sealed the slots, by migration and term."""
    given: dict[int, Index]


class KeyHistory:
    """Answers for the keys that one shard owns."""

    def __init__(self, node: NodeState[ShardState], shard: Shard) -> None:
        self._node = node
        self._shard = shard
        self._arrivals: deque[_Arrival] = deque(maxlen=MAX_ARRIVALS)
        """Newest first."""

    def on_slots_changed(self, before: Ownership | None, index: Index) -> None:
        """Note the slots that have arrived since entry `index`, at which the ownership was `before`."""
        ownership = self._shard.keyspace.ownership
        for move, incoming in ownership.coming.items() if ownership else ():
            if incoming.is_owned and not (before and move in before.coming and before.coming[move].is_owned):
                self._arrivals.appendleft(_Arrival(move, incoming.attempt, incoming.slots, index))

    def may_have_write(self, records: Sequence[WatchRecord]) -> bool:
        """Whether a committed entry may have written one of the keys since its WATCH."""
        by_group: dict[GroupId, list[WatchRecord]] = {}
        for record in records:
            by_group.setdefault(record.group, []).append(record)
        try:
            for group, own in by_group.items():
                departures = self._search_since_watch(group, own)
                if group != self._shard.group:
                    self._search_since_arrival(own, departures)
        except _MayBeWrittenError, CompactedError:
            return True
        return False

    def _search_since_watch(self, group: GroupId, records: list[WatchRecord]) -> _Departures:
        shards = self._node.shards
        shard_index = shard_index_of(group)
        if shard_index not in range(len(shards)) or not (shard := shards[shard_index].shard).has_data:
            raise _MayBeWrittenError
        for record in records:
            # A recovery may have replaced committed entries.
            is_same_log = shard.raft.committed_before(Index(record.index + 1)) == Position(record.term, record.index)
            if not (record.is_traceable and is_same_log):
                raise _MayBeWrittenError
        return self._search(shard, {record.db_key: record.index for record in records})

    def _search_since_arrival(self, records: list[WatchRecord], departures: _Departures) -> None:
        keys: dict[_Arrival, list[DbKey]] = {}
        for record in records:
            slot = key_slot(record.db_key[1])
            arrival = next((arrival for arrival in self._arrivals if slot in in_ranges(arrival.slots)), None)
            if arrival is None or _departure_index(arrival, departures) <= record.index:
                raise _MayBeWrittenError
            keys.setdefault(arrival, []).append(record.db_key)
        for arrival, own in keys.items():
            self._search(self._shard, dict.fromkeys(own, arrival.log_index), arrival.move)

    def _search(self, shard: Shard, since: dict[DbKey, Index], known_move: int = 0) -> _Departures:
        """Check the entries after each key's index. Only `known_move` may bring their slots to the shard."""
        departures = _Departures({}, {})
        slots = {key_slot(key) for _, key in since}
        words = [*self._keyless_writes, *map(_as_argument, (*_SLOT_STEPS, *(key for _, key in since)))]
        for logged in _entries_after(shard, min(since.values())):
            if len(since) <= MAX_FILTER_KEYS and not any(map(logged.data.lower().__contains__, words)):
                continue
            for database, argv in entry.commands(logged.data):
                for scope in footprint(self._node.table.lookup_logged(argv), argv, database).writes:
                    if scope[1] is None:
                        if any(covers((scope,), watched) and index < logged.index for watched, index in since.items()):
                            raise _MayBeWrittenError
                    elif scope in since and since[scope] < logged.index:
                        raise _MayBeWrittenError
                match argv:
                    case [b"REDRAFT", b"SEAL", move, *_]:
                        departures.seals[int(move), logged.term] = logged.index
                    case [b"REDRAFT", b"GIVE", move]:
                        departures.given[int(move)] = logged.index
                    case [b"REDRAFT", b"RECEIVE", move, _, ranges, _] if int(move) != known_move:
                        if not slots.isdisjoint(in_ranges(unpack_slots(ranges))):
                            raise _MayBeWrittenError
                    case [b"REDRAFT", b"SETTLE", *_]:
                        raise _MayBeWrittenError
        return departures

    @cached_property
    def _keyless_writes(self) -> set[bytes]:
        """The names of the commands that write keys without naming them."""
        return {
            _as_argument(command.name.encode())
            for command in self._node.table
            if command.kind is Kind.DATA_WRITE and not (command.has_keys or command.internal or command.is_scripting)
        }


def _as_argument(word: bytes) -> bytes:
    """How an argument appears in an entry that is converted to lower case."""
    return b"\n%b\r" % word.lower()


def _departure_index(arrival: _Arrival, departures: _Departures) -> int:
    """An entry of the source after which it has not served a migration's slots; 0 if none is known.

    A seal can be undone and repeated, which a lagging replica may not know. That takes a second attempt.
    """
    for (move, term), index in departures.seals.items():
        if (move, first_attempt(term)) == (arrival.move, arrival.attempt):
            return index
    return departures.given.get(arrival.move, 0)


def _entries_after(shard: Shard, index: Index) -> Iterator[Entry]:
    """The committed entries with commands. Raises _MayBeWrittenError or CompactedError if some are out of reach."""
    size_bytes = 0
    last = shard.raft.commit_index
    if not 0 <= last - index <= MAX_ENTRIES:
        raise _MayBeWrittenError
    while index < last:
        entries = shard.raft.committed(Index(index + 1), READ_BYTES)
        size_bytes += sum(len(entry.data) for entry in entries)
        if not entries or size_bytes > MAX_BYTES:
            raise _MayBeWrittenError
        yield from (entry for entry in entries if entry.kind is EntryKind.NORMAL and entry.data)
        index = entries[-1].index

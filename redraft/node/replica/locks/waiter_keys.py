"""What a shard's blocked commands mean for its locks.

A write to one key may serve a command that uses others, such as the destination of BLMOVE. Such keys are *linked*, and
are locked together. A key is *awaited* while a cross-shard command waits to consume from it, and *reserved* from the
moment that it has data until that command has run.
"""

from __future__ import annotations

from collections import Counter
from itertools import islice, product
from typing import NamedTuple

from redraft.commands.blocking_calls import parse_blocking
from redraft.commands.lock_keys import keys_of
from redraft.commands.table import CommandTable
from redraft.keyspace.cold.marker import Cold, cold_marker
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.key_set import KeySet
from redraft.keyspace.waiters import MAX_SHORT_LANE, DbKey, Lane, ListEnd, Waiter, Waiters
from redraft.levels import SHARED_WAITS
from redraft.node.replica.locks.linked_keys import Group, LinkedKeys, count_down
from redraft.shard.shard import Shard
from redraft.values import codec
from redraft.values.list import List
from redraft.values.sorted_set import SortedSet
from redraft.values.stream import Stream
from redraft.values.stream_node import MAX_ID
from redraft.values.value import AnyValue

MAX_EXAMINED_KEYS = 16
"""A follower assumes that among more awaited keys than this, one has data."""
MAX_SMALL_COMPONENT = 8
"""A component of at most this many linked keys is always locked whole."""


def source_keys(waiter: Waiter) -> set[DbKey]:
    """The keys on which a command is blocked."""
    return {(waiter.database, key) for key in waiter.keys}


class _Usage(NamedTuple):
    """The keys of one waiter."""

    group: Group
    """All keys of the waiter. The group is marked if the waiter is a consuming placeholder."""
    sources: frozenset[DbKey] = frozenset()
    """The keys on which an ordinary waiter is blocked."""
    targets: frozenset[DbKey] = frozenset()
    """The keys that serving the waiter may change, such as the destination of a move."""
    ends: frozenset[ListEnd] = frozenset()
    """The ends of lists from which a placeholder's command pops."""
    streams: frozenset[DbKey] = frozenset()
    """The keys of an XREADGROUP without CLAIM."""


class WaiterKeys:
    """An index of one shard's waiters. When it is used, it follows the changes since its last use."""

    def __init__(self, shard: Shard, table: CommandTable) -> None:
        self._shard = shard
        self._table = table
        self._woken: set[int] = set()
        """The tokens of the consuming placeholders whose nodes have been woken and have not tried again."""
        self._reserved: tuple[object, set[DbKey]] = None, set()
        """The leader's reserved keys, after the applied index and version of the waiters for which they hold."""
        self._reset(None)

    def _reset(self, waiters: Waiters | None) -> None:
        self._waiters = waiters
        self._usages: dict[int, _Usage] = {}
        self._links = LinkedKeys()
        self._targets: dict[DbKey, Counter[DbKey]] = {}
        """The keys that a waiter may change when it is served from another, each with those sources."""
        self._streams: Counter[DbKey] = Counter()
        """The keys of XREADGROUP waiters without CLAIM."""
        self._end_counts: Counter[ListEnd] = Counter()
        self.popped_ends: set[ListEnd] = set()
        """The ends of lists at which a push would change what a cross-shard waiter gets, as of the last call of
        `awaited`."""

    def set_woken(self, token: int, *, is_woken: bool) -> None:
        """On the leader, record whether the node of a consuming placeholder has yet to try again."""
        if is_woken:
            self._woken.add(token)
        else:
            self._woken.discard(token)
        self._reserved = None, set()

    def linked(self, keys: set[DbKey], among: KeySet | None = None) -> set[DbKey]:
        """These keys and all that are linked to them. It may leave out those that `among` does not use, so that a
        crowd's keys are not listed. May return its argument."""
        if not (keys and self._shard.keyspace.waiters.by_token):
            return keys
        self._refresh()
        if among is None or among.is_whole or among.has_prefixes:
            return self._links.reach(keys)
        return self._links.among(among.names(), keys)

    def reaches(self, keys: KeySet, others: set[DbKey]) -> bool:
        """Whether any of these keys is one of the others, or linked to one."""
        return bool(others) and (keys.uses(others) or keys.uses(self.linked(others, keys)))

    def add_linked(self, keys: KeySet, written: set[DbKey], max_added: int | None) -> bool:
        """Add the keys that are linked to these. A pop does not change its other sources, which are empty.

        Returns True if it has added only the part of a crowd's keys that a transaction needs which adds no more than
        `max_added` elements to the `written` keys, and uses no further key.
        """
        self._refresh()
        names = keys.names()
        size = max(map(len, self._links.components(names)), default=0)
        if size > MAX_SMALL_COMPONENT and not keys.has_prefixes and max_added is not None:
            needed = self._maybe_needed(names, written, max_added)
            if needed is not None:
                keys.update(needed.without(keys))
                return True
        keys.reads = self.linked(keys.reads)
        linked = self.linked(keys.writes)
        if linked is not keys.writes:
            keys.writes |= self._targets.keys() & linked | self._streams.keys() & linked
            keys.reads |= linked - keys.writes
        return False

    def queues_among(self, keys: set[DbKey]) -> dict[DbKey, bool]:
        """The keys among `keys` that have waiters, each with whether some of those consume a stream."""
        return {key: key in self._streams for key in sorted(self._shard.keyspace.waiters.by_key.keys() & keys)}

    def _maybe_needed(self, names: set[DbKey], written: set[DbKey], max_added: int) -> KeySet | None:
        """The keys of the waiters that a transaction may serve, and the sources of the moves to its keys. None if a
        waiter may serve another or change another stream, or if all linked keys are quicker to list."""
        by_key = self._shard.keyspace.waiters.by_key
        needed = KeySet()
        queues = by_key.keys() & written
        values = [*map(self.peek, queues)]
        if any(isinstance(value, Cold) for value in values):
            return None
        supply = max_added + sum([len(value) for value in values if isinstance(value, List | SortedSet)])
        for db_key in queues:
            (component,) = self._links.components([db_key])
            if len(component) <= 1:
                continue
            for lane, places in by_key[db_key].items():
                if lane.are_placeholders or (lane.after is not None and not max_added):
                    continue
                left = supply
                if lane.type_name == Stream.type_name:
                    unread = self._maybe_unread(db_key, lane, len(places))
                    if unread is None:
                        return None
                    left = max_added + unread + MAX_SHORT_LANE + 1  # so many more may be retried in vain
                for position, (_, _, waiter) in enumerate(places):
                    if not left:
                        break
                    usage = self._usages[waiter.token]
                    if position >= len(component):
                        return None
                    needed.update(KeySet({*usage.sources}, {*usage.targets}))
                    others = usage.group.keys - {db_key}
                    rotates = not others and parse_blocking(waiter.argv).has_destination
                    may_change = max_added and not written.isdisjoint(others)
                    if not (rotates or may_change) and self._have_type(others, waiter.type_name):
                        left -= 1  # otherwise it may leave its element to the next
        sources = set[DbKey]().union(*map(self._targets.__getitem__, self._targets.keys() & (names | needed.names())))
        if by_key.keys() & needed.writes or self._targets.keys() & sources:
            return None
        if not all(map(self._is_settled, self._streams.keys() & (names | needed.names()))):
            return None
        return KeySet((needed.reads | sources) - needed.writes, needed.writes)

    def _is_settled(self, db_key: DbKey) -> bool:
        """Whether a stream stays as it is when one of its consumers is served from another. That would delete it if it
        has expired, or read what XGROUP SETID has left, unless it has placeholders (`Context.may_retry`)."""
        waiters = self._shard.keyspace.waiters
        database = self._shard.keyspace.databases.get(db_key[0])
        try:
            if database is None or database.deadline(db_key[1]) is not None:
                return False
        except ColdReadError:
            return False
        lanes = () if db_key in waiters.placeholder_counts else waiters.by_key[db_key]
        return all(lane.group is None or self._maybe_unread(db_key, lane, 1) == 0 for lane in lanes)

    def _maybe_unread(self, db_key: DbKey, lane: Lane, limit: int) -> int | None:
        """Count the new entries for a lane of consumers, up to a limit. None if that does not bound those served."""
        stream = self.peek(db_key)
        lanes = self._shard.keyspace.waiters.by_key[db_key]
        is_bounded = lane.claim_ms is None and len(lanes) <= MAX_SMALL_COMPONENT and self._table.level >= SHARED_WAITS
        if not (is_bounded and isinstance(stream, Stream) and lane.group is not None):
            return None
        try:
            group = stream.groups.get(lane.group)
            return None if group is None else len([*islice(stream.walk(group.last_id + 1, MAX_ID), limit)])
        except ColdReadError:
            return None

    def peek(self, db_key: DbKey) -> AnyValue | Cold | None:
        """A key's value even if it has expired, without loading a cold one."""
        database = self._shard.keyspace.databases.get(db_key[0])
        if database is None:
            return None
        try:
            stored = database.stored(db_key[1])
        except ColdReadError:
            return cold_marker(b"none", 0)  # the replica has halted; the key may exist, but has no known type
        return stored if isinstance(stored, Cold) else database.peek(db_key[1])

    def _have_type(self, keys: frozenset[DbKey], type_name: bytes) -> bool:
        """Whether each of these keys is absent or known to have this type."""
        values = [value for value in map(self.peek, keys) if value is not None]
        return all(not isinstance(value, Cold) and codec.type_name(value) == type_name for value in values)

    def may_change(self, key: DbKey) -> bool:
        """Whether serving a waiter may change a key."""
        waiters = self._shard.keyspace.waiters
        if not waiters.by_token:
            return False
        self._refresh()
        return key in self._targets or any(lane.after is None for lane in waiters.by_key.get(key, ()))

    def awaited(self) -> set[DbKey]:
        """The awaited keys, and those linked to them. The set must not be changed or kept."""
        if not self._shard.keyspace.waiters.placeholders:
            return set()
        self._refresh()
        return self._links.marked

    def reserved(self) -> set[DbKey]:
        """The reserved keys. A follower must assume that any awaited key with data is."""
        is_leader = self._shard.raft.leader is not None
        if is_leader and not self._woken:
            return set()
        keys = self.awaited()
        if not keys:
            return set()
        if not is_leader:
            return self._shard.keyspace.existing(keys)
        keyspace = self._shard.keyspace
        state = self._shard.applied.index, keyspace.waiters.version
        if self._reserved[0] != state:
            groups = {self._usages[token].group.keys for token in self._woken if token in self._usages}
            reserved = keyspace.existing(set[DbKey]().union(*groups))
            self._reserved = state if keyspace.undo_log is None else None, reserved
        return self._reserved[1]

    def may_reserve(self) -> bool:
        """Whether `is_reserved` can hold for any key."""
        return (self._shard.raft.leader is None and len(self.awaited()) > MAX_EXAMINED_KEYS) or bool(self.reserved())

    def is_reserved(self, keys: KeySet) -> bool:
        """Whether any of these keys is `reserved` or linked to one. A follower need not list them for that."""
        if self._shard.raft.leader is not None or keys.is_whole or keys.has_prefixes:
            return self.reaches(keys, self.reserved())
        awaited = self.awaited() & keys.names()
        return any(
            len(component) > MAX_EXAMINED_KEYS or self._shard.keyspace.has_any(component)
            for component in self._links.components(awaited)
        )

    def _refresh(self) -> None:
        """Follow the waiters that were added or removed since the last call."""
        waiters = self._shard.keyspace.waiters
        if waiters is not self._waiters:
            self._reset(waiters)
            waiters.added = waiters.by_token.copy()
            waiters.removed = {}
        elif not (waiters.added or waiters.removed):
            return
        gone = [self._usages.pop(token) for token in waiters.removed]
        for token, waiter in waiters.added.items():  # first, so that the groups which stay in use are kept
            self._add(token, self._usage_of(waiter))
        for usage in gone:
            self._remove(usage)
        waiters.added = {}
        waiters.removed = {}

    def _usage_of(self, waiter: Waiter) -> _Usage:
        sources = frozenset(source_keys(waiter))
        if not waiter.node:
            if waiter.needs_key and parse_blocking(waiter.argv).claim_ms is None:
                return _Usage(Group(sources, False), sources, streams=sources)
            keys = frozenset(keys_of([(self._table.lookup_logged(waiter.argv), waiter.argv, waiter.database)]).names())
            return _Usage(Group(keys, False), sources, keys if waiter.needs_key else keys - sources)
        call = parse_blocking(waiter.argv)
        if not call.consumes:
            return _Usage(Group(sources, False))
        ends = frozenset(product(sources, (True, False) if call.demand > 1 else [call.pops_left]))
        return _Usage(Group(sources, True), ends=ends)

    def _add(self, token: int, usage: _Usage) -> None:
        self._usages[token] = usage
        self._links.add(usage.group)
        for target in usage.targets:
            self._targets.setdefault(target, Counter()).update(usage.sources)
        if usage.streams:
            self._streams.update(usage.streams)
        if usage.ends:
            self._end_counts.update(usage.ends)
            self.popped_ends |= usage.ends

    def _remove(self, usage: _Usage) -> None:
        self._links.remove(usage.group)
        for target in usage.targets:
            count_down(self._targets[target], usage.sources)
            if not self._targets[target]:
                del self._targets[target]
        if usage.streams:
            count_down(self._streams, usage.streams)
        unused = count_down(self._end_counts, usage.ends)
        self.popped_ends -= unused

"""What a shard's blocked commands mean for its locks.

A write to one key may serve a command that uses others, such as the destination of BLMOVE. Such keys are *linked*, and
are locked together. A key is *awaited* while a cross-shard command waits to consume from it, and *reserved* from the
moment that it has data until that command has run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sized
from itertools import product
from typing import NamedTuple

from redraft.commands.blocking_calls import parse_blocking
from redraft.commands.lock_keys import keys_of
from redraft.commands.reservations import MAX_WOKEN
from redraft.commands.table import CommandTable
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.key_set import ONLY_POPS, KeySet
from redraft.keyspace.waiters import DbKey, ListEnd, Waiter, Waiters
from redraft.node.replica.locks.linked_keys import Group, LinkedKeys, count_down
from redraft.shard.shard import Shard
from redraft.values.stream import Stream

MAX_EXAMINED_KEYS = 16
"""A follower assumes that among more awaited keys than this, one has data."""


def source_keys(waiter: Waiter) -> set[DbKey]:
    """The keys on which a command is blocked."""
    return {(waiter.database, key) for key in waiter.keys}


class _Usage(NamedTuple):
    """The keys of one waiter."""

    group: Group
    """All of them. It is marked if the waiter is a consuming placeholder."""
    targets: frozenset[DbKey] = frozenset()
    ends: frozenset[ListEnd] = frozenset()


class WaiterKeys:
    """An index of one shard's waiters. When it is used, it follows the changes since its last use."""

    def __init__(self, shard: Shard, table: CommandTable) -> None:
        self._shard = shard
        self._table = table
        self._woken: set[int] = set()
        self._reserved: tuple[object, set[DbKey]] = None, set()
        """A state of the leader, and its reserved keys."""
        self._reset(None)

    def _reset(self, waiters: Waiters | None) -> None:
        self._waiters = waiters
        self._usages: dict[int, _Usage] = {}
        self._links = LinkedKeys()
        self._target_counts: Counter[DbKey] = Counter()
        self._targets: set[DbKey] = set()
        """The keys that a waiter may change when it is served from another."""
        self._end_counts: Counter[ListEnd] = Counter()
        self.popped_ends: set[ListEnd] = set()
        """Where a push would change what a cross-shard waiter gets, as of the last call of `awaited`."""

    def set_woken(self, token: int, *, is_woken: bool) -> None:
        """On the leader, record whether the node of a consuming placeholder has yet to try again."""
        (self._woken.add if is_woken else self._woken.discard)(token)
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

    def add_linked(self, keys: KeySet) -> None:
        """Add the keys that are linked to these. A pop does not change its other sources, which are empty."""
        if not self._shard.keyspace.waiters.by_token:
            return
        if ONLY_POPS in keys.reads and (sources := self._sources_of_next(keys.writes)) is not None:
            keys.reads |= sources - keys.writes
            return
        keys.reads = self.linked(keys.reads)
        if (linked := self.linked(keys.writes)) is not keys.writes:
            keys.writes |= linked & self._targets
            keys.reads |= linked - keys.writes

    def _sources_of_next(self, popped: set[DbKey]) -> set[DbKey] | None:
        """The keys of the waiters that may get the elements which these keys have now. None if they are many, or a
        move or a consumer group is involved: all linked keys are then needed."""
        self._refresh()
        keyspace, found = self._shard.keyspace, {*popped}
        for db_key in keyspace.waiters.by_key.keys() & self._with_data(popped):
            for lane, places in keyspace.waiters.by_key[db_key].items():
                if lane.are_placeholders or lane.type_name == Stream.type_name:
                    continue
                database = keyspace.databases[db_key[0]]
                if isinstance(database.stored(db_key[1]), Cold) or not isinstance(
                    value := database.peek(db_key[1]), Sized
                ):
                    return None
                if (count := min(len(value), len(places))) > MAX_WOKEN:
                    return None
                for _, _, waiter in places[:count]:
                    if parse_blocking(waiter.argv).has_destination:
                        return None
                    found |= source_keys(waiter)
        return found if found.isdisjoint(self._targets) else None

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
        if (is_leader and not self._woken) or not (keys := self.awaited()):
            return set()
        if not is_leader:
            return self._with_data(keys)
        keyspace = self._shard.keyspace
        if self._reserved[0] != (state := (self._shard.applied.index, keyspace.waiters.version)):
            groups = {self._usages[token].group.keys for token in self._woken if token in self._usages}
            reserved = self._with_data(set[DbKey]().union(*groups))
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
        return any(len(each) > MAX_EXAMINED_KEYS or self._with_data(each) for each in self._links.components(awaited))

    def _with_data(self, keys: set[DbKey]) -> set[DbKey]:
        databases = self._shard.keyspace.databases
        return {(number, key) for number, key in keys if key in databases.get(number, ())}

    def _refresh(self) -> None:
        waiters = self._shard.keyspace.waiters
        if waiters is not self._waiters:
            self._reset(waiters)
            waiters.added, waiters.removed = waiters.by_token.copy(), {}
        elif not (waiters.added or waiters.removed):
            return
        gone = [self._usages.pop(token) for token in waiters.removed]
        for token, waiter in waiters.added.items():  # first, so that the groups which stay in use are kept
            self._add(token, self._usage_of(waiter))
        for usage in gone:
            self._remove(usage)
        waiters.added, waiters.removed = {}, {}

    def _usage_of(self, waiter: Waiter) -> _Usage:
        sources = frozenset(source_keys(waiter))
        if not waiter.node:
            keys = frozenset(keys_of([(self._table.lookup_logged(waiter.argv), waiter.argv, waiter.database)]).names())
            return _Usage(Group(keys, False), keys if waiter.needs_key else keys - sources)
        if not (call := parse_blocking(waiter.argv)).consumes:
            return _Usage(Group(sources, False))
        ends = frozenset(product(sources, (True, False) if call.demand > 1 else [call.pops_left]))
        return _Usage(Group(sources, True), ends=ends)

    def _add(self, token: int, usage: _Usage) -> None:
        self._usages[token] = usage
        self._links.add(usage.group)
        if usage.targets:
            self._target_counts.update(usage.targets)
            self._targets |= usage.targets
        if usage.ends:
            self._end_counts.update(usage.ends)
            self.popped_ends |= usage.ends

    def _remove(self, usage: _Usage) -> None:
        self._links.remove(usage.group)
        targets, ends = count_down(self._target_counts, usage.targets), count_down(self._end_counts, usage.ends)
        self._targets -= targets
        self.popped_ends -= ends

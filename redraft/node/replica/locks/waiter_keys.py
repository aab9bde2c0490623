"""What a shard's blocked commands mean for its locks.

A write to one key may serve a command that uses others, such as the destination of BLMOVE. Such keys are *linked*, and
are locked together. A key is *awaited* while a cross-shard command waits to consume from it, and *reserved* from the
moment that it has data until that command has run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import product

from redraft.commands.blocking_calls import parse_blocking
from redraft.commands.lock_keys import keys_of
from redraft.commands.table import CommandTable
from redraft.keyspace.key_set import KeySet
from redraft.keyspace.waiters import DbKey, ListEnd, Waiter
from redraft.shard.shard import Shard


def source_keys(waiter: Waiter) -> set[DbKey]:
    """The keys on which a command is blocked."""
    return {(waiter.database, key) for key in waiter.keys}


class WaiterKeys:
    """An index of one shard's waiters, which is brought up to date when it is used."""

    def __init__(self, shard: Shard, table: CommandTable) -> None:
        self._shard = shard
        self._table = table
        self.woken: dict[int, int] = {}
        """On the leader, the placeholders whose nodes have yet to try again, each with how long ago it was woken."""
        self._version: object = None
        self._known: dict[int, tuple[Waiter, frozenset[DbKey]]] = {}
        self._links: dict[DbKey, Counter[frozenset[DbKey]]] = {}
        self._consumers: dict[int, frozenset[DbKey]] = {}
        self._changed_by: dict[int, frozenset[DbKey]] = {}
        self._targets: set[DbKey] = set()
        """The keys that a waiter may change when it is served from another."""
        self._awaited: set[DbKey] = set()
        self._ends: dict[int, frozenset[ListEnd]] = {}
        self.popped_ends: set[ListEnd] = set()
        """Where a push would change what a cross-shard waiter gets, as of the last call of `awaited`."""

    def linked(self, keys: set[DbKey]) -> set[DbKey]:
        """These keys and all that are linked to them. May return its argument."""
        if not self._shard.keyspace.waiters.by_token:
            return keys
        self._refresh()
        return self._reach(keys)

    def add_linked(self, keys: KeySet) -> None:
        """Add the keys that are linked to these. A pop does not change its other sources, which are empty."""
        if not self._shard.keyspace.waiters.by_token:
            return
        keys.reads = self.linked(keys.reads)
        if (linked := self.linked(keys.writes)) is not keys.writes:
            keys.writes |= linked & self._targets
            keys.reads |= linked - keys.writes

    def awaited(self) -> set[DbKey]:
        """The awaited keys, and those linked to them."""
        if not self._shard.keyspace.waiters.placeholders:
            return set()
        self._refresh()
        return self._awaited

    def reserved(self) -> set[DbKey]:
        """The reserved keys, and those linked to them. A follower must assume that any awaited key with data is."""
        is_leader = self._shard.raft.leader is not None
        if (is_leader and not self.woken) or not (keys := self.awaited()):
            return set()
        if is_leader:
            keys = {key for token in self.woken for key in self._consumers.get(token, ())}
        databases = self._shard.keyspace.databases
        return self._reach({(number, key) for number, key in keys if key in databases.get(number, ())})

    def _reach(self, keys: set[DbKey]) -> set[DbKey]:
        if not (queue := [*self._links.keys() & keys]):
            return keys
        reached = {*keys}
        while queue:
            for group in self._links[queue.pop()]:
                queue += group - reached
                reached |= group
        return reached

    def _refresh(self) -> None:
        waiters = self._shard.keyspace.waiters
        if waiters.version is self._version:
            return
        self._version, current = waiters.version, waiters.by_token
        self._forget([token for token, (waiter, _) in self._known.items() if current.get(token) is not waiter])
        for token in current.keys() - self._known.keys():
            self._add(current[token])
        self._targets = set[DbKey]().union(*{*self._changed_by.values()})
        self.popped_ends = set[ListEnd]().union(*{*self._ends.values()})
        self._awaited = self._reach(set[DbKey]().union(*{*self._consumers.values()}))

    def _add(self, waiter: Waiter) -> None:
        if waiter.node:
            group = frozenset(source_keys(waiter))
            if (call := parse_blocking(waiter.argv)).consumes:
                self._ends[waiter.token] = frozenset(
                    product(group, (True, False) if call.demand > 1 else [call.pops_left])
                )
                self._consumers[waiter.token] = group
        else:
            group = frozenset(keys_of([(self._table.lookup_logged(waiter.argv), waiter.argv, waiter.database)]).names())
            self._changed_by[waiter.token] = group if waiter.needs_key else group - source_keys(waiter)
        self._known[waiter.token] = waiter, group
        for key in group if len(group) > 1 else ():
            self._links.setdefault(key, Counter())[group] += 1

    def _forget(self, tokens: Iterable[int]) -> None:
        for token in tokens:
            _, group = self._known.pop(token)
            self._ends.pop(token, None)
            self._consumers.pop(token, None)
            self._changed_by.pop(token, None)
            for key in group if len(group) > 1 else ():
                groups = self._links[key]
                groups[group] -= 1
                if not groups[group]:
                    del groups[group]
                if not groups:
                    del self._links[key]

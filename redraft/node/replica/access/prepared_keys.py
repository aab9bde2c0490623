"""Decides which reads must wait for a cross-shard transaction, which may already be visible in other shards."""

from __future__ import annotations

from collections.abc import Iterable

from redraft.commands.command import Command
from redraft.commands.footprint import footprint
from redraft.commands.lock_keys import keys_of_run
from redraft.commands.scopes import Scope, covers
from redraft.node.replica.access.watches import Watches
from redraft.node.replica.locks.table import LockTable
from redraft.shard.shard import Shard


class PreparedKeys:
    """The locked keys of one shard. If a prepared transaction has locked them all, only those that it may change."""

    def __init__(self, shard: Shard, watches: Watches, locks: LockTable) -> None:
        self._locks = locks
        self._shard = shard
        self._watches = watches
        self._transaction_id = 0
        self._keys: set[Scope] = set()

    def blocks(self, command: Command, argvs: list[list[bytes]], database: int) -> bool:
        """Whether these reads must wait. Stale reads never do."""
        if not (self._locks.is_active and self._locks.may_block()) or self._shard.read_clock.is_stale:
            return False
        if self._locks.blocks(keys_of_run(command, argvs, database)):
            return True
        if self._shard.keyspace.ledger.prepared is None:
            return False
        scopes = [scope for argv in argvs for scope in footprint(command, argv, database).scopes]
        # A read that is not limited to single keys may also depend on scripts and functions, which have no scope.
        return not command.has_keys or any(key is None for _, key in scopes) or self.includes_any(scopes)

    def includes_any(self, keys: Iterable[Scope]) -> bool:
        """Whether a prepared transaction may change any of these single keys."""
        prepared = self._shard.keyspace.ledger.prepared
        if prepared is None or self._shard.read_clock.is_stale:
            return False
        if prepared.header.id != self._transaction_id:
            self._transaction_id, self._keys = prepared.header.id, self._watches.targets_of(prepared.entry)
        return any(covers(self._keys, key) for key in keys)

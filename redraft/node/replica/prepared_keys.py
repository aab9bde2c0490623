"""Decides which reads must wait for a prepared transaction, which may already be visible in other shards."""

from __future__ import annotations

from collections.abc import Iterable

from redraft.commands.command import Command
from redraft.commands.traits import WALKS_KEYS
from redraft.errors import CommandError
from redraft.node.replica.watches import Watches
from redraft.shard.shard import Shard


class PreparedKeys:
    """The keys that one shard's prepared transaction may change, in any database. Computed on first use."""

    def __init__(self, shard: Shard, watches: Watches) -> None:
        self._shard = shard
        self._watches = watches
        self._transaction_id = 0
        self._keys: set[bytes] | None = None

    def blocks(self, command: Command, argvs: list[list[bytes]]) -> bool:
        """Whether these reads must wait. Stale reads never do."""
        if self._shard.keyspace.ledger.prepared is None or self._shard.read_clock.is_stale:
            return False
        if not command.has_keys or WALKS_KEYS in command.traits or command.may_cross_slots is not None:
            return True
        try:
            return self.includes_any(argv[at] for argv in argvs for at in command.key_positions(argv))
        except CommandError:
            return True

    def includes_any(self, keys: Iterable[bytes]) -> bool:
        """Whether a prepared transaction may change any of these keys."""
        prepared = self._shard.keyspace.ledger.prepared
        if prepared is None or self._shard.read_clock.is_stale:
            return False
        if prepared.header.id != self._transaction_id:
            self._transaction_id, self._keys = prepared.header.id, self._watches.targets_of(prepared.entry)
        return any(self._keys is None or key in self._keys for key in keys)

"""Executes one shard's calls of a cross-shard transaction speculatively, on any replica that is up to date."""

from __future__ import annotations

from redraft.commands import errors
from redraft.commands.command import Kind, Reply
from redraft.commands.tally import Lookups
from redraft.errors import CommandError
from redraft.keyspace.cold.lost_values import RETRY
from redraft.shard.batch import Batch
from redraft.shard.speculation import Speculator

END_OF_UNIT = [b"EXEC"]
"""The call that ends an atomic unit, after which blocked commands are served."""
WAS_CHANGED = b"WATCH"
"""Names the call that returns whether this trial has changed any of the given keys."""


class Trial:
    """A speculative execution in progress. `close` must be called before anything else uses the shard."""

    def __init__(self, speculator: Speculator, time_ms: int, seed: int, level: int) -> None:
        self._speculator = speculator
        self._undo = speculator.begin(Batch(), time_ms, seed, level)
        speculator.seed_reads(seed)
        self._effects = speculator.next_transaction()

    def call(self, database: int, argv: list[bytes]) -> tuple[Reply, bool]:
        """Execute a call. Returns its reply and whether it must be logged."""
        self._tally = self._speculator.new_tally()
        result = self._execute(database, argv)
        return (CommandError(RETRY), False) if self._speculator.is_halted else result

    def last_lookups(self) -> Lookups:
        """The lookups of the last call. Those of a logged call are counted when it is applied instead."""
        return self._tally.lookups()

    def _execute(self, database: int, argv: list[bytes]) -> tuple[Reply, bool]:
        speculator = self._speculator
        if argv == END_OF_UNIT:
            self._effects = speculator.next_transaction()
            return None, False
        if argv[0] == WAS_CHANGED:
            return int(any(self._undo.has_touched((database, key)) for key in argv[1:])), False
        if database >= speculator.keyspace.limit:
            return CommandError(errors.DB_INDEX_OUT_OF_RANGE), False
        try:
            command = speculator.table.lookup_logged(argv)
        except CommandError as error:
            return error.as_reply(), False
        speculator.database = database
        if command.kind is Kind.DATA_READ:
            return speculator.read(command, argv), False
        before = len(self._effects)
        reply = speculator.write(command, argv, follows_links=False)
        return reply, command.internal or len(self._effects) > before

    def close(self) -> None:
        """Roll back all calls."""
        self._speculator.roll_back()

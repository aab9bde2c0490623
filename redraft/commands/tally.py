"""What some calls add to a node's statistics, kept until it is known that they will not be run again."""

from __future__ import annotations

import msgspec

from redraft.commands.command import Command, Reply
from redraft.errors import CommandError
from redraft.keyspace.waiters import DbKey

Lookups = tuple[int, int, list[DbKey] | None]
"""Hits, misses and missed keys."""
MAX_MISSED_KEYS = 100_000
"""Further `keymiss` events are dropped, so that a runaway script cannot fill the memory with them."""


class Tally(msgspec.Struct):
    """Lookups, calls and errors. `Executor.publish` adds them to the statistics."""

    missed_keys: list[DbKey] | None = None
    """The keys of the pending `keymiss` events; None if nobody listens."""
    hits: int = 0
    misses: int = 0
    calls: dict[Command, int] = {}
    errors: dict[tuple[Command | None, str, bool], int] = {}
    """Counts by command, error code, and whether the call was rejected instead of executed."""
    last_error: str = ""
    """The text of the latest error. A script that passes it on to its client does not cause a second one."""

    def fresh(self) -> Tally:
        """An empty tally that collects missed keys if this one does."""
        return Tally(None if self.missed_keys is None else [])

    def add_lookups(self, hits: int, misses: int, missed_keys: list[DbKey] | None = None) -> None:
        """Count hits and misses, and queue `keymiss` events."""
        self.hits += hits
        self.misses += misses
        if missed_keys and self.missed_keys is not None and len(self.missed_keys) < MAX_MISSED_KEYS:
            self.missed_keys += missed_keys

    def lookups(self) -> Lookups:
        """The arguments of `add_lookups` that add this tally's lookups to another."""
        return self.hits, self.misses, self.missed_keys

    def add_call(self, command: Command, reply: Reply) -> Reply:
        """Count a script's call, and return its reply."""
        self.calls[command] = self.calls.get(command, 0) + 1
        if isinstance(reply, CommandError):
            self.add_error(command, reply, is_rejection=False)
        return reply

    def add_error(self, command: Command | None, error: CommandError, *, is_rejection: bool = True) -> CommandError:
        """Count an error of a script's call, and return it. `command` is None if the name is unknown."""
        self.last_error = error.text
        kind = command, error.text.partition(" ")[0], is_rejection
        self.errors[kind] = self.errors.get(kind, 0) + 1
        return error

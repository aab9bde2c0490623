"""Counts keyspace_hits and keyspace_misses (Redis: db.c, lookupKey).

For most reads a non-empty reply proves that the key exists. Only an empty reply (null, 0, empty array) needs a second
lookup, and hits are calls minus misses. Keys are always looked up for multi-key commands, for commands that never reply
empty (`TTL`), and, before execution, for writes that also read (`GETDEL`).
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.context import Context
from redraft.commands.key_uses import Finder, maybe_finder
from redraft.commands.traits import BLOCKS_BY_OPTION, NO_LOOKUP
from redraft.keyspace.database import Database


class Lookups:
    """One shard's hit and miss counts since the last `reset`."""

    __slots__ = ("_finders", "_found", "_inferred_commands", "_inferred_misses", "_missed")

    def __init__(self, commands: Iterable[Command]) -> None:
        every = [each for command in commands for each in (command, *command.subcommands.values())]
        self._inferred_commands = [command for command in every if command.reply_implies_hit]
        self._finders: dict[Command, Finder | None] = {}
        """Cached functions that extract the keys each command reads."""
        self.reset()

    def reset(self) -> None:
        """Reset the counters."""
        self._inferred_misses = 0
        self._found = self._missed = 0

    def add(self, hits: int, misses: int) -> None:
        """Count lookups that a handler reports, such as those of SORT's patterns."""
        self._found += hits
        self._missed += misses

    def count_run(
        self, command: Command, argvs: list[list[bytes]], replies: list[Reply], db: Database, now_ms: int
    ) -> None:
        """Count the lookups of a run. The caller may skip this if every reply implies a hit."""
        if command.null_is_miss:
            # Only null is a miss: any other empty reply is an empty string.
            self._inferred_misses += replies.count(None)
        elif command.reply_implies_hit:
            key = command.first_key
            for argv, reply in zip(argvs, replies, strict=True):
                if not reply and not db.exists(argv[key], now_ms):
                    self._inferred_misses += 1
        elif command.kind is Kind.DATA_READ:
            self.count_keys(command, argvs, db, now_ms)

    def count_read(self, context: Context, command: Command, argv: list[bytes], reply: Reply) -> None:
        """Like `count_run`, for one read whose reply does not imply a hit."""
        if command.null_is_miss:
            self._inferred_misses += reply is None
        elif command.reply_implies_hit:
            self._inferred_misses += not context.db.exists(argv[command.first_key], context.now_ms)
        else:
            self.count_keys(command, [argv], context.db, context.now_ms)

    def count_keys(self, command: Command, argvs: list[list[bytes]], db: Database, now_ms: int) -> None:
        """Count hits and misses by looking the keys up. For a write, call this before executing it."""
        if command not in self._finders:
            self._finders[command] = None if NO_LOOKUP in command.traits else maybe_finder(command)
        find = self._finders[command]
        if find is None:
            return
        for argv in argvs:
            if keys := find(argv):
                if BLOCKS_BY_OPTION in command.traits:
                    keys = keys * 2  # Redis looks up a stream to resolve its ID, and again to read it
                found = sum([db.exists(key, now_ms) for key in keys])
                self._found += found
                self._missed += len(keys) - found

    def count_script_read(self, context: Context, command: Command, argv: list[bytes], reply: Reply) -> None:
        """Count a read that a script has called; `Command.calls` does not include it."""
        if reply and command.reply_implies_hit:
            self._found += 1
        elif reply is None and command.null_is_miss:
            self._missed += 1
        else:
            self.count_keys(command, [argv], context.db, context.now_ms)

    @staticmethod
    def hits_and_misses(of_shards: Sequence[Lookups]) -> tuple[int, int]:
        """Return the node's total hits and misses. Command call counts are shared by all shards."""
        calls = sum(command.calls for command in of_shards[0]._inferred_commands)
        inferred_misses = sum(each._inferred_misses for each in of_shards)
        hits = max(0, calls - inferred_misses) + sum(each._found for each in of_shards)
        return hits, inferred_misses + sum(each._missed for each in of_shards)

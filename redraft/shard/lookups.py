"""How often reads found their keys: keyspace_hits and keyspace_misses (Redis: db.c, lookupKey).

For most reads a reply that is not empty proves that the key exists. So a run costs one look at all its replies, and
only for an empty one (null, 0, an empty array) is the key looked up again; the hits are the calls less the misses.
The replies of commands with several keys, and of those that always answer something (`TTL`), prove nothing: their keys
are always looked up. So are the keys of a write that also reads (`GETDEL`), before it is executed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from redraft.commands.command import Command, Kind, Reply
from redraft.commands.context import Context
from redraft.commands.key_uses import Finder, maybe_finder
from redraft.commands.traits import NO_LOOKUP
from redraft.keyspace.database import Database


class Lookups:
    """Counts of one shard's reads since the last `reset`."""

    __slots__ = ("_finders", "_found", "_missed", "_missed_of_one", "_tellers")

    def __init__(self, commands: Iterable[Command]) -> None:
        every = [each for command in commands for each in (command, *command.subcommands.values())]
        self._tellers = [command for command in every if command.reply_tells]
        self._finders: dict[Command, Finder | None] = {}
        """What finds the keys that a command looks for as reads do."""
        self.reset()

    def reset(self) -> None:
        """Start counting anew."""
        self._missed_of_one = 0
        self._found = self._missed = 0

    def look(self, command: Command, argvs: list[list[bytes]], replies: list[Reply], db: Database, now_ms: int) -> None:
        """Count a run. Where each reply tells of a key that is there, nothing is to be counted."""
        if command.null_tells:
            # Only null is a miss: any other empty reply is an empty string.
            self._missed_of_one += replies.count(None)
        elif command.reply_tells:
            key = command.first_key
            for argv, reply in zip(argvs, replies, strict=True):
                if not reply and not db.exists(argv[key], now_ms):
                    self._missed_of_one += 1
        elif command.kind is Kind.DATA_READ:
            self.look_for(command, argvs, db, now_ms)

    def look_for(self, command: Command, argvs: list[list[bytes]], db: Database, now_ms: int) -> None:
        """Count the keys of a run by looking for them; for a write, before it is executed."""
        if command not in self._finders:
            self._finders[command] = None if NO_LOOKUP in command.traits else maybe_finder(command)
        find = self._finders[command]
        if find is None:
            return
        for argv in argvs:
            if keys := find(argv):
                found = sum([db.exists(key, now_ms) for key in keys])
                self._found += found
                self._missed += len(keys) - found

    def look_in_script(self, context: Context, command: Command, argv: list[bytes], reply: Reply) -> None:
        """Count a read that a script has called; `Command.calls` does not include it."""
        if reply and command.reply_tells:
            self._found += 1
        elif reply is None and command.null_tells:
            self._missed += 1
        else:
            self.look_for(command, [argv], context.db, context.now_ms)

    @staticmethod
    def hits_and_misses(of_shards: Sequence[Lookups]) -> tuple[int, int]:
        """How many keys the reads of a node found in its shards, and how many they did not. The calls of a command are
        counted for all of them together."""
        calls = sum(command.calls for command in of_shards[0]._tellers)
        missed_of_one = sum(each._missed_of_one for each in of_shards)
        hits = max(0, calls - missed_of_one) + sum(each._found for each in of_shards)
        return hits, missed_of_one + sum(each._missed for each in of_shards)

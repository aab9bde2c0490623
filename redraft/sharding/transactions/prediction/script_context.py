"""Gives one call of a script access to all shards of a transaction. It implements `ScriptContext`.

Sources and idempotency records are read with internal commands, since the coordinator may have no replica. Their
replies are predicted like any others (`remote_shard.USUAL_LOOKUPS`), and a run follows the prediction. Otherwise each
call with an unusual reply, such as one that ends in NOSCRIPT, would cost its whole batch a probe or a restart.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeGuard

from redraft.commands import parse
from redraft.commands.command import Command, Reply
from redraft.commands.script_state import functions_digest
from redraft.commands.tally import Tally
from redraft.commands.traits import SCANS
from redraft.errors import CommandError
from redraft.keyspace.library import sha1
from redraft.node.base.slot_map import SlotMap
from redraft.resp.reply import Status
from redraft.shard.script_context import LoggedCall
from redraft.sharding.transactions.footprint import shards_of
from redraft.sharding.transactions.prediction.calls import ShardCalls
from redraft.sharding.transactions.prediction.expected_keys import ExpectedKeys
from redraft.sharding.transactions.prediction.remote_shard import GET_FUNCTIONS, GET_RECEIPT, GET_SCRIPT, HAS_SCRIPT
from redraft.sharding.transactions.prediction.script_memo import ScriptMemo
from redraft.sharding.transactions.prediction.script_scans import ScriptScans


@dataclass(slots=True)
class FunctionCache:
    """The function libraries that a coordinator saw last. A shard sends its own only if they differ."""

    sources: dict[str, bytes] = field(default_factory=dict)


def _is_source(reply: object, sha: bytes) -> TypeGuard[bytes]:
    """Whether a reply, which may be a guess, is the script with this SHA-1."""
    return isinstance(reply, bytes) and sha1(reply).encode() == sha


class CrossShardContext:
    """One call in one run. Scripts and functions come from its `home`, the shard to which the call would be routed."""

    def __init__(
        self,
        calls: ShardCalls,
        memo: ScriptMemo,
        runner: Any,
        slot_map: SlotMap,
        functions: FunctionCache,
        home: int,
        database: int,
        databases: int,
    ) -> None:
        self.calls = calls
        self.memo = memo
        self.expected = ExpectedKeys(calls)
        self._scans = ScriptScans(calls, self.expected.note_reply)
        self.tally = Tally()
        """The script's calls, which the participants leave to the coordinator."""
        self.table = calls.table
        self.time_ms = calls.time_ms
        self.services = runner
        self.scripts = runner
        self.scripts_version = object()
        self.home = home
        self.database = database
        self.shards = {home}
        """The shards of the keys that it has used."""
        self._slot_map = slot_map
        self._functions = functions
        self._databases = databases
        self._effects_before = len(calls.key_effects())

    def _internal(self, shard: int, name: bytes, argument: bytes) -> Any:
        return self.calls.call(shard, 0, [b"REDRAFT", name, argument])

    def has_script(self, sha: bytes) -> bool:
        """Whether the home shard has a script."""
        place = self.home, sha.decode("latin-1")
        if place not in self.calls.stored_scripts and self._internal(self.home, HAS_SCRIPT, sha) == 1:
            self.calls.stored_scripts.add(place)
        return place in self.calls.stored_scripts

    def add_script(self, source: bytes) -> None:
        """Log a script in the home shard."""
        self._internal(self.home, b"SCRIPT", source)
        self.calls.stored_scripts.add((self.home, sha1(source)))

    def find_script(self, sha: bytes, available_shards: Callable[[], Iterable[int]]) -> bytes | None:
        """The source of a script, from the home shard or else from the first available shard that has it."""
        source = self._internal(self.home, GET_SCRIPT, sha)
        if source is not None:
            return source if _is_source(source, sha) else None
        for shard in available_shards():
            if shard != self.home and _is_source(source := self._internal(shard, GET_SCRIPT, sha), sha):
                return source
        return None

    # `ScriptContext`.

    def function_sources(self) -> dict[str, bytes]:
        cache = self._functions
        found = self._internal(self.home, GET_FUNCTIONS, functions_digest(*cache.sources.values()))
        if found is None:
            return cache.sources
        sources = {name.decode("latin-1"): code for name, code in zip(found[::2], found[1::2], strict=True)}
        self.calls.defer(partial(setattr, cache, "sources", sources))
        return sources

    def find_receipt(self, key: bytes) -> tuple[bytes | None, int]:
        # Below level 20, and for cluster-aware clients, a keyless write keeps its record in the shard that ran it.
        shards = dict.fromkeys([self.calls.shard_of(key), self.home])
        found = [self._internal(shard, GET_RECEIPT, key) for shard in shards]
        return found[0][0] or found[-1][0], found[0][1]

    def has_written(self) -> bool:
        return len(self.calls.key_effects()) > self._effects_before

    def effects_from(self, start: int) -> list[LoggedCall]:
        return self.calls.key_effects()[self._effects_before + start :]

    def select(self, number: bytes) -> None:
        self.database = parse.database_number(number, self._databases)

    def type_of(self, key: bytes) -> bytes | None:
        reply = self.calls.call(self.calls.shard_of(key), self.database, [b"TYPE", key], is_counted=False)
        return reply.text if isinstance(reply, Status) else None

    def read(self, command: Command, argv: list[bytes]) -> Reply:
        shards = shards_of(self._slot_map, command, argv)
        self.shards.update(shards)
        self._scans.note_call(command, argv, self.database)
        if len(shards) == 1 and not command.is_coordinated and command.links is None:
            reply = self.expected.note_reply(self.calls.call(shards[0], self.database, argv))
        elif SCANS in command.traits:
            reply = self._scans.scan(command, argv, self.database, self.type_of)
        else:
            reply = self.expected.note_reply(self.calls.execute(command, argv, self.database))
        self.memo.confirmed_calls += self.calls.is_certain
        return self.tally.add_call(command, reply)

    apply_blind_writes = read
    write = read

    def flush_blind_writes(self) -> None:
        pass

    def attempt(self, command: Command, argv: list[bytes]) -> Reply:
        assert command.handler is not None
        try:
            return command.handler(self, argv)
        except CommandError as error:
            return error.as_reply()

    def record(self, argv: list[bytes], key: bytes | None = None) -> None:
        if argv[1] == b"FORGET":
            self.calls.has_flushed_scripts = True
            self.calls.stored_scripts = set()
        for shard in self.calls.all_shards() if key is None else [self.calls.shard_of(key)]:
            self.calls.call(shard, 0, argv)

    def storable(self, command: Command, reply: Reply) -> Reply:
        return reply  # a record that does not fit refuses the whole unit

    def defer(self, command: Command, argv: list[bytes]) -> None:
        self.calls.publishes = True
        self.calls.defer(partial(self.services.answer, command, argv))

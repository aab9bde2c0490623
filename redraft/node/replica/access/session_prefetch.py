"""Makes a session wait, with its commands in its backlog, until their cold values are staged.

The commands are then routed again like new input, so they get a new read permit and follow their slot or leader.
"""

from __future__ import annotations

from functools import partial
from itertools import chain, islice

from redraft.commands.command import Command
from redraft.commands.table import CommandTable
from redraft.commands.traits import EXECUTES_QUEUE, NOT_QUEUED
from redraft.keyspace.cold.store import ColdKey
from redraft.node.replica.access.lock_gate import affects_later_calls
from redraft.node.replica.access.prefetcher import LOOKAHEAD_BYTES, Prefetcher
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import Session
from redraft.shard import cold_keys
from redraft.shard.shard import Shard

MAX_LOOKAHEAD_CALLS = 1000


class SessionPrefetch:
    """Prefetches for the client commands of one shard."""

    def __init__(self, shard: Shard, table: CommandTable, registry: SessionRegistry, prefetcher: Prefetcher) -> None:
        self._shard = shard
        self._table = table
        self._registry = registry
        self._prefetcher = prefetcher

    @property
    def is_active(self) -> bool:
        """Whether any command may have to wait."""
        return self._prefetcher.is_active

    def must_wait(self, command: Command, argvs: list[list[bytes]], database: int) -> bool:
        """Whether a run of calls would read from a slow disk, and so must go through the dispatcher."""
        return self._prefetcher.is_active and not all(
            cold.is_staged()
            for argv in argvs
            for cold in cold_keys.of_call(
                self._shard.keyspace, command, argv, database, self._shard.executor.read_context
            )
        )

    def admit(self, session: Session, commands: list[list[bytes]]) -> int | None:
        """Return how many of the commands may be dispatched now. If none, the session will be resumed. None means that
        the first must fail, because the disk hangs."""
        prefetched = session.prefetched
        session.prefetched = None
        if self._prefetcher.is_disk_hung:
            commands = self._until_session_changes(commands[:MAX_LOOKAHEAD_CALLS])
            count = self._look_ahead(session, commands)[1] if session.authenticated else len(commands)
            return count or (0 if session.segments else None)
        if not (self._prefetcher.latency.is_slow and session.authenticated):
            return len(commands)
        if prefetched is not None and prefetched[0] == commands[0]:
            return prefetched[1]
        keys, count = self._look_ahead(session, commands)
        if not keys:
            return count
        if session.segments:  # it resumes after its pending writes, which could not be requeued if it were blocked
            return 0 if self._prefetcher.defers(keys, lambda: None) else count
        blocked = Blocked(WaitKind.DISK)
        if not self._prefetcher.defers(keys, partial(self._resume, session, blocked), may_fail=True):
            return count
        session.prefetched = commands[0], count
        self._registry.block(session, blocked)
        return 0

    def _until_session_changes(self, commands: list[list[bytes]]) -> list[list[bytes]]:
        """The leading commands whose keys are certain. A wrong guess would read the disk in the event loop."""
        for count, argv in enumerate(commands, 1):
            if (command := cold_keys.command_of(self._table, argv)) is not None and affects_later_calls(command):
                return commands[:count]
        return commands

    def _look_ahead(self, session: Session, commands: list[list[bytes]]) -> tuple[list[ColdKey], int]:
        """The cold keys of the leading commands, and the number of those commands. While the disk hangs, they end
        before the first that would read it."""
        commands = commands[:MAX_LOOKAHEAD_CALLS]
        queued: list[list[bytes]] = []
        if session.multi is not None:
            called = (cold_keys.command_of(self._table, argv) for argv in commands)
            ends = (at for at, command in enumerate(called) if command is not None and NOT_QUEUED in command.traits)
            if queuing := next(ends, len(commands)):
                return [], queuing  # their values are needed only at EXEC
            if (first := cold_keys.command_of(self._table, commands[0])) and EXECUTES_QUEUE in first.traits:
                queued = [argv for _, argv in session.multi]
        found = cold_keys.of_calls(
            self._shard.keyspace, self._table, queued + commands, session.database, self._shard.executor.read_context
        )
        keys = list(chain.from_iterable(islice(found, len(queued)))) if queued else []
        size = 0
        is_hung = self._prefetcher.is_disk_hung
        if is_hung and not all(map(ColdKey.is_staged, keys)):
            return keys, 0
        for position, needed in enumerate(found):
            if size >= LOOKAHEAD_BYTES or (is_hung and not all(map(ColdKey.is_staged, needed))):
                return keys, position
            for cold in needed:
                keys.append(cold)
                size += cold.size_bytes
        return keys, len(commands)

    def _resume(self, session: Session, blocked: Blocked) -> None:
        if session.blocked is blocked:
            self._registry.release(session)
            self._registry.outgoing[session] = None
            self._registry.resume(session)

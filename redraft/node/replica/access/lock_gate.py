"""Makes a session wait at the leader, with its commands in its backlog, until their keys are not locked.

The commands are then routed again like new input, so they get a new read permit and follow their slot or leader.
Sessions that wait for the same keys share a turn, so the lock table's work does not grow with the clients of a hot key.
"""

from __future__ import annotations

import enum
from collections.abc import Container, Hashable, Iterator
from contextlib import suppress
from functools import partial
from itertools import chain

from redraft.commands import parse
from redraft.commands.command import Command, Kind, Role
from redraft.commands.lock_keys import Call, keys_of, keys_of_run, observed_keys, pushed_keys
from redraft.commands.table import CommandTable
from redraft.commands.traits import EXECUTES_QUEUE, NOT_QUEUED, SCANS, SELECTS, WATCHES
from redraft.common.clock import Clock
from redraft.errors import CommandError
from redraft.keyspace.key_set import REQUESTS, KeySet
from redraft.node.replica.access.proxy_sessions import ProxySessions
from redraft.node.replica.locks.table import LockTable, Turn
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.shard.cold_keys import command_of
from redraft.shard.shard import Shard

MAX_LOOKAHEAD_CALLS = 1000
MAX_SHARED_TICKS = 20
"""Sessions whose waiting times differ by more get separate turns, since those of one turn time out together."""


class Refusal(enum.Enum):
    """Why commands are neither dispatched nor waiting."""

    OVERDUE = enum.auto()
    """The first needs a key of a transaction that has long been in doubt, or has waited for too long."""
    SHARED = enum.auto()
    """The commands belong to several clients, which must not wait together."""


def _watched(session: Session) -> KeySet:
    """What EXEC needs for its watches. Even one that only reads must not be queued behind a lock on the whole shard."""
    return KeySet({*session.watch.records}, {(REQUESTS, b"")}) if session.watch.records else KeySet()


class LockGate:
    """Checks the client commands of one shard while its lock table is active."""

    def __init__(
        self,
        shard: Shard,
        table: CommandTable,
        locks: LockTable,
        registry: SessionRegistry,
        proxies: ProxySessions,
        clock: Clock,
    ) -> None:
        self._clock = clock
        self._shard = shard
        self._table = table
        self._locks = locks
        self._registry = registry
        self._proxies = proxies
        self._turns: dict[Session, tuple[Turn, list[bytes]]] = {}
        """The sessions that wait or have just waited, each with its first command."""
        self._members: dict[Turn, dict[Session, Blocked]] = {}
        self._shareable: dict[Hashable, Turn] = {}
        """The turns that are not ready, by their keys."""
        self.awaiting_permit: Container[int] = ()
        """The ids of the sessions that wait for a read permit."""
        self._resumed: dict[Turn, None] = {}
        """The ready turns whose sessions may not have been routed again yet."""
        self._follow_resumed = registry.scheduler.collect.task(self._forget_rerouted, lambda: self._resumed)

    def admit(self, session: Session, commands: list[list[bytes]]) -> int | Refusal:
        """Return how many of the commands may be dispatched now. If none, the session will be resumed."""
        turn, first = self._leave(session) if session in self._turns else (None, None)
        if self._shard.raft.leader is None or self._shard.read_clock.is_stale:
            return len(commands)
        if not session.authenticated:
            return 1
        if turn is None and not self._locks.has_locks and self._avoids_waiters(session, commands):
            return len(commands)
        has_waited = first is commands[0]
        count, needed = self._count_free(session, commands[:MAX_LOOKAHEAD_CALLS], has_waited=has_waited)
        result: int | Refusal = count
        if needed is not None and not session.segments:  # otherwise it resumes after its pending writes
            is_overdue = needed.keys.conflicts(self._locks.overdue) or (turn is not None and turn.has_timed_out)
            # A forwarded request can be refused for a retry elsewhere only while none of it has executed.
            is_unstarted = session.is_internal and not (session.out or has_waited)
            if (is_unstarted or not count) and self._is_shared(session):
                result = Refusal.SHARED
            elif is_overdue:
                result = count or Refusal.OVERDUE
            elif not count or is_unstarted:
                self._wait(session, commands[0], needed, turn)
                return 0
        if turn is not None:
            self._end_if_unused(turn)
        return result

    def _avoids_waiters(self, session: Session, commands: list[list[bytes]]) -> bool:
        """A quick test for the usual calls beside idle cross-shard waiters."""
        known = self._table.calls
        awaited = self._locks.waiter_keys.awaited()
        database = session.database
        for argv in commands:
            command = known.get((argv[0], len(argv)))
            if command is None or command.role is None:
                return False
            if len(argv) > 1 and (not command.uses_first_key_only or (database, argv[1]) in awaited):
                return False
        return session.multi is None and not session.watch.records

    def delays(self, session: Session, argv: list[bytes]) -> bool:
        """Whether a command that cannot wait in the queue would meet a lock."""
        return self._locks.is_active and not self._count_free(session, [argv], has_waited=True)[0]

    def _is_shared(self, session: Session) -> bool:
        forwarded = self._proxies.unanswered.get(session)
        return session.id in self._registry.batched_calls if forwarded is None else forwarded[1].is_shared

    def _count_free(
        self, session: Session, commands: list[list[bytes]], *, has_waited: bool
    ) -> tuple[int, Turn | None]:
        """The number of leading commands that need not wait, and what the next one waits for."""
        locks = self._locks
        database = session.database
        run = self._table.lookup_run(commands)
        if run is not None and run.kind is not Kind.SESSION and self._is_free(keys_of_run(run, commands, database)):
            return len(commands), None
        steps = [*self._steps(session, commands)]
        awaited = locks.waiter_keys.awaited()
        keys = keys_of(chain.from_iterable(steps))
        watched = _watched(session)
        keys.update(watched)
        if self._is_free(keys):
            return len(steps), None
        fed = locks.fed_keys()
        is_queued = bool(session.segments)
        reaches = locks.waiter_keys.reaches
        fed_by_session = fed if is_queued else set()
        for position, calls in enumerate(steps):
            keys = keys_of(calls)
            observed = observed_keys(locks.waiter_keys.popped_ends, calls) if fed else KeySet()
            if calls and EXECUTES_QUEUE in calls[0][0].traits:
                keys.update(watched)
            elif calls and SCANS in calls[0][0].traits:  # it is not atomic, so later transactions need not wait for it
                locked = () if has_waited else locks.held().writes
                keys = observed = KeySet(reads={name for name in locked if name[0] == session.database})
            pushed = pushed_keys(calls) if awaited else KeySet()
            if reaches(pushed, fed_by_session):
                observed = keys
            is_queued = is_queued or bool(keys.writes)
            if locks.blocks(keys) or (
                is_queued
                and (reaches(observed, fed) or locks.is_deferred(keys) or (not has_waited and locks.is_wanted(keys)))
            ):
                return position, Turn(keys, _ignore, observed, may_fail=True, feeds_waiter=pushed.uses(awaited))
            fed_by_session = fed_by_session | (keys.writes & awaited)
            fed = fed | fed_by_session
        return len(steps), None

    def _is_free(self, keys: KeySet) -> bool:
        locks = self._locks
        return not (
            keys.conflicts(locks.held())
            or locks.is_wanted(keys)
            or locks.is_deferred(keys)
            or keys.uses(locks.waiter_keys.awaited())
        )

    def _steps(self, session: Session, commands: list[list[bytes]]) -> Iterator[list[Call]]:
        """Yield the calls that each command executes. Stops after one that changes what later ones mean."""
        table = self._table
        database = session.database
        queued = None if session.multi is None else [*session.multi]
        for argv in commands:
            command = table.calls.get((argv[0], len(argv))) or command_of(table, argv)
            if command is None or not command.accepts(len(argv)):
                yield []
                if queued is not None:  # a rejected EXEC ends the transaction
                    return
            elif queued is not None and NOT_QUEUED not in command.traits:
                queued.append((command, argv))
                yield []
            elif command.kind is not Kind.SESSION:
                yield [(command, argv, database)]
            elif queued is None and WATCHES in command.traits:  # an acknowledged write must not break a later watch
                read = [b"EXISTS", *argv[1:]]
                yield [(table.lookup_logged(read), read, database)]
                return
            elif queued is not None and EXECUTES_QUEUE in command.traits:
                calls = [(command, argv, database), *self._with_databases(queued, database)]
                yield calls
                if any(SELECTS in command.traits for command, _ in queued):
                    return
                queued = None
            else:
                yield []
                if command.role is Role.BEGIN and session.permissions is None:  # otherwise MULTI may be denied
                    queued = queued or []
                elif affects_later_calls(command):
                    return

    def _with_databases(self, queued: list[tuple[Command, list[bytes]]], database: int) -> Iterator[Call]:
        for command, argv in queued:
            if SELECTS in command.traits:
                with suppress(CommandError):
                    database = parse.database_number(argv[1], self._shard.keyspace.limit)
            yield command, argv, database

    def _wait(self, session: Session, first: list[bytes], needed: Turn, earlier: Turn | None) -> None:
        """Block a session. One that has just had a turn keeps its place in the queue, unless others still need it."""
        waited_ticks = 0 if earlier is None else earlier.queued_ticks
        self._narrow(needed)
        if earlier is not None and not self._members.get(earlier):
            turn = earlier
            self._stop_sharing(turn)
            turn.keys = needed.keys
            turn.observed = needed.observed
            turn.ready_ticks = None
        else:
            name = _name(needed)
            turn = self._shareable.setdefault(name, needed)
            if abs(turn.queued_ticks - waited_ticks) > MAX_SHARED_TICKS:
                turn = needed
                self._shareable[name] = needed
        turn.queued_ticks = max(turn.queued_ticks, waited_ticks)
        blocked = Blocked(WaitKind.LOCK, on_cancel=partial(self._forget, session))
        self._turns[session] = turn, first
        self._note_blocking(session, first)
        members = self._members.setdefault(turn, {})
        members[session] = blocked
        self._registry.block(session, blocked)
        if len(members) == 1:
            turn.on_ready = partial(self._resume, turn)
            self._locks.enqueue(turn)

    def _note_blocking(self, session: Session, argv: list[bytes]) -> None:
        """Record when a blocking command has first waited here, since its timeout counts from then."""
        command = command_of(self._table, argv)
        state = session.forwarding
        if command is not None and "blocking" in command.flags and state.delayed_call is not argv:
            state.delayed_call = argv
            state.delayed_since_ns = self._clock.monotonic_ns()

    def _narrow(self, turn: Turn) -> None:
        """Leave out a queue worker's own keys while they are free, so that all workers of the queue share the turn."""
        if len(turn.keys.writes) > 1 and (awaited := turn.keys.writes & self._locks.waiter_keys.awaited()):
            own = KeySet(writes=turn.keys.writes - awaited)
            if self._is_free(own):
                turn.keys, turn.observed = turn.keys.without(own), turn.observed.without(own)

    def _resume(self, turn: Turn) -> None:
        self._stop_sharing(turn)
        for session, blocked in [*self._members.get(turn, {}).items()]:
            if session.blocked is blocked:
                self._registry.unblock(session, NO_REPLY)
            else:
                self._forget(session)
        self._resumed[turn] = None
        self._follow_resumed()

    def _forget_rerouted(self) -> None:
        """Input that arrived during a wait may send a session's commands to the coordinator or a shared batch instead.
        Until it expired, their unused turn would hold back transactions, including their own."""
        for turn in [*self._resumed]:
            for session in [*self._members.get(turn, ())]:
                is_next = session.backlog and session.backlog[0] is self._turns[session][1]
                if not (is_next or session.id in self.awaiting_permit):
                    self._forget(session)
            if turn in self._members:  # `admit` may have let its last session pass unchecked
                self._end_if_unused(turn)
            if turn.ready_ticks is None or not self._locks.is_queued(turn):
                del self._resumed[turn]

    def _leave(self, session: Session) -> tuple[Turn, list[bytes]]:
        turn, first = self._turns.pop(session)
        del self._members[turn][session]
        return turn, first

    def _forget(self, session: Session) -> None:
        if session in self._turns:
            self._end_if_unused(self._leave(session)[0])

    def _end_if_unused(self, turn: Turn) -> None:
        if not self._members[turn]:
            del self._members[turn]
            self._stop_sharing(turn)
            self._locks.remove(turn)
            turn.on_ready = _ignore  # ends a reference cycle

    def _stop_sharing(self, turn: Turn) -> None:
        name = _name(turn)
        if self._shareable.get(name) is turn:
            del self._shareable[name]

    def tick(self) -> None:
        """Forget the sessions whose turns have expired. Without a lease a read permit takes a round trip, so the turns
        of those that wait for one are renewed."""
        for turn, members in [*self._members.items()]:
            if not self._locks.is_queued(turn):
                for session in self._members.pop(turn):
                    del self._turns[session]
                turn.on_ready = _ignore
            elif turn.ready_ticks and any(session.id in self.awaiting_permit for session in members):
                turn.ready_ticks = 0


def _ignore() -> None:
    """The `on_ready` of a turn that is not queued."""


def _name(turn: Turn) -> Hashable:
    return frozenset(turn.keys.reads), frozenset(turn.keys.writes), bool(turn.observed), turn.feeds_waiter


def affects_later_calls(command: Command) -> bool:
    """Whether a command may change a session's database, transaction or user."""
    return not command.traits.isdisjoint((SELECTS, NOT_QUEUED)) or "no_auth" in command.flags

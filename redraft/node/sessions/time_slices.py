"""Fair scheduling of clients by time slices.

A client may pipeline a million commands, yet every tick must serve the other clients and Raft. So each client's input
is processed for about `TIME_SLICE_NS` at a time. Unparsed bytes remain in `Session.unread`, and parsed commands in the
backlog. The client is then *preempted*: its socket is not read, and it gets another slice in each following tick.

Commands are atomic, so time is checked between them. A write executes later, when its entry is applied, so it is
charged its command's mean duration: an entry holds five 1 ms writes of a client, not a thousand. Writes that traverse
values (SORT, SUNIONSTORE) are charged by value size instead, and large ones wait for the client's earlier writes. The
mean is also unreliable for reads without the `fast` flag, so the first of a run is timed separately.

A script's duration depends on its arguments, so it is timed during speculative execution (`shard.speculation`). Scripts
that remain when the slice ends return to the backlog (`requeue`), provided that none of the client's later commands
has been logged, answered or added to another batch.

The parser consumes all input given to it, so it is fed in pieces: large ones for hiredis, and small ones before AUTH
and for inline commands, which can be as short as two bytes.

Invariant (`check` and `Node.check`): a preempted session has pending input. A session with unparsed bytes is preempted,
blocked, or waiting for earlier replies.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

from redraft.commands.command import Command
from redraft.commands.traits import WALKS_VALUES
from redraft.common.clock import Clock
from redraft.common.log_throttle import LogThrottle
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.keyspace.cold.marker import Cold
from redraft.keyspace.cold.store import ColdReadError
from redraft.keyspace.keyspace import Keyspace
from redraft.node.base.events import Event
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import Segment, Session
from redraft.node.sessions.write_refusal import END_OF_REFUSAL
from redraft.values.paged.string import AnyString

log = logging.getLogger("redraft.node")

TIME_SLICE_NS = 5_000_000
"""One client's time slice per tick."""
ROUND_NS = 20_000_000
"""The time budget per tick for all preempted clients."""
CHECK_INTERVAL_NS = 500_000
"""The target interval between time slice checks during a run of reads."""
MAX_READS_PER_CHECK = 64
"""The maximum number of reads between time slice checks."""
RETURNABLE_SLICES = 40
"""A client's scripts that join a batch in one tick may be expected to take this many time slices. They all run if the
client leaves meanwhile, so this also limits that stall."""
MEMBER_NS = 500
"""The estimated cost of traversing one collection member. A string costs 1 ns per byte."""
COLD_BYTE_NS = 10
"""The estimated cost per byte of loading and traversing a cold value."""
PIECE_BYTES = 64 * 1024
"""The parse step for input that starts with a RESP array: a few thousand commands."""
SLOW_PIECE_BYTES = 4 * 1024
"""The parse step for the strict parser, which handles inline commands and input before AUTH."""
UNAUTHENTICATED_BYTES = 1024 * 1024
"""The input buffer limit for an unauthenticated client."""
ARRAY = ord("*")
SMALL_CHUNK_BYTES = 16 * 1024
"""Chunks up to this size, that of a typical socket read, are parsed in one step."""


def walk_ns(keyspace: Keyspace, session: Session, command: Command, argv: list[bytes]) -> int:
    """Estimate the duration of a write that traverses values, from their current sizes; 0 for other commands.

    Also 0 for a proxy session, whose origin node forwards such writes one at a time: a partly executed request could
    not be retried on the next leader.
    """
    if WALKS_VALUES not in command.traits or session.is_internal:
        return 0
    if (db := keyspace.maybe_database(session.database)) is None:
        return 0
    try:
        keys = [argv[position] for position in command.key_positions(argv)]
    except CommandError:
        return 0  # the command will be rejected
    total_ns = 0
    for key in keys:
        try:
            stored = db.stored(key)
        except ColdReadError:
            return 0  # the command will fail
        if isinstance(stored, Cold):
            total_ns += stored.counted_bytes * COLD_BYTE_NS
        elif value := db.peek(key):
            total_ns += len(value) * (1 if isinstance(value, AnyString) else MEMBER_NS)
    return total_ns


class TimeSlices:
    """Assigns time slices to a node's sessions."""

    def __init__(self, settings: Settings, clock: Clock, registry: SessionRegistry, log_throttle: LogThrottle) -> None:
        self._settings = settings
        self._clock = clock
        self._registry = registry
        self._log_throttle = log_throttle
        self.ends_ns = 0
        """When the current time slice ends. Writes shorten the slice by their expected duration."""
        self.preempted: dict[Session, None] = {}
        """An ordered set of the sessions waiting for their next time slice."""
        self._paused: dict[Session, bool] = {}
        """The sessions under backpressure, and whether each has missed a time slice."""
        self.chunk_ready: Event[[Session, bytes]] = Event()
        """The next chunk of a session's buffered input is due to be parsed."""
        self._schedule = registry.scheduler.begin.task(self.run_preempted, lambda: self.preempted)

    def begin(self) -> None:
        """Start a session's time slice."""
        self.ends_ns = self._clock.monotonic_ns() + TIME_SLICE_NS

    def is_exhausted(self) -> bool:
        """Whether the current time slice is used up."""
        return self._clock.monotonic_ns() >= self.ends_ns

    def charge(self, command: Command, min_ns: int = 0) -> None:
        """Deduct the estimated duration of a write, which executes later, from the current time slice."""
        mean_ns = command.statistics.nanoseconds // (command.statistics.calls or 1)
        self.ends_ns -= mean_ns if mean_ns > min_ns else min_ns

    @staticmethod
    def max_calls(command: Command) -> int:
        """How many calls of a write command fit in a time slice, based on its mean duration; at least one."""
        if not command.statistics.nanoseconds:
            return 1 << 30
        return max(1, TIME_SLICE_NS * command.statistics.calls // command.statistics.nanoseconds)

    @staticmethod
    def returnable_scripts(session: Session, command: Command, count: int) -> int:
        """How many of a run of `count` scripts may join a batch beyond `max_calls`, because `requeue` can return
        the excess. All scripts share one mean, so a few slow ones would otherwise make each fast one cost a tick. The
        last call stays behind, since a command after it would prevent the return."""
        if not session.fast_path or session.parent is not None:
            return 0
        statistics = command.statistics
        return min(count - 1, RETURNABLE_SLICES * TIME_SLICE_NS * statistics.calls // statistics.nanoseconds)

    @staticmethod
    def reads_until_check(command: Command) -> int:
        """How many reads may run before the next time check: based on the mean for a fast command, otherwise one."""
        if "fast" not in command.flags:
            return 1
        statistics = command.statistics
        return max(1, min(MAX_READS_PER_CHECK, CHECK_INTERVAL_NS * statistics.calls // (statistics.nanoseconds or 1)))

    def adapt_reads_until_check(self, reads: int, began_ns: int) -> int:
        """Like `reads_until_check`, but based on the duration of the preceding reads in the same run."""
        return max(
            1, min(MAX_READS_PER_CHECK, CHECK_INTERVAL_NS * reads // (self._clock.monotonic_ns() - began_ns + 1))
        )

    def preempt(self, session: Session, remaining: Iterable[list[bytes]] = ()) -> None:
        """Preempt a session until the next tick, when it continues with the `remaining` commands."""
        session.defer(remaining)
        self.preempted[session] = None
        self._schedule()

    def requeue(self, segment: Segment, take_out: Callable[[], list[list[bytes]]]) -> None:
        """Preempt a session whose time slice ended during speculative execution. If it has nothing in flight after
        `segment`, the commands that `take_out` removes from the batch return to its backlog."""
        session = segment.session
        is_last = bool(session.segments) and session.segments[-1] is segment and session.blocked is None
        if is_last and session.fast_path and session.parent is None and (commands := take_out()):
            session.put_back(commands)
            self.preempt(session)

    def is_preempted(self, session: Session) -> bool:
        """Whether a session is waiting for its next time slice."""
        return session in self.preempted or self._paused.get(session, False)

    def pause(self, session: Session) -> None:
        """Give a session no further time slices until `unpause`."""
        self._paused.setdefault(session, False)

    def unpause(self, session: Session) -> bool:
        """End a pause, if any. Returns whether the session has work for the next tick."""
        if self._paused.pop(session, False) and (session.backlog or session.unread):
            self.preempt(session)
        return session in self.preempted

    def forget(self, session: Session) -> None:
        """Remove a closed session."""
        self.preempted.pop(session, None)
        self._paused.pop(session, None)
        session.unread.clear()

    def check_input(self, session: Session) -> None:
        """Disconnect a client whose pending input and MULTI queue exceed the query buffer limit (networking.c,
        readQueryFromClient)."""
        limit = self._settings.client_query_buffer_limit
        if not session.authenticated:
            limit = min(limit, UNAUTHENTICATED_BYTES)
        if size := session.input_bytes():
            self._registry.census.note(session)
        size += session.multi_bytes if session.multi else 0
        if size > limit and not session.killed:
            self._log_throttle.warning(
                log,
                session.host,
                "disconnecting client %s: %d bytes of pending commands exceed the query buffer limit",
                session.address,
                size,
            )
            self._registry.kill(session)

    def feed(self, session: Session, data: bytes) -> None:
        """Buffer a session's input and, unless it is preempted, process it for one time slice."""
        session.unread.append(memoryview(data))
        self._registry.census.note(session)
        if not self.is_preempted(session):
            self.begin()
            self.process_input(session)

    def process_input(self, session: Session) -> None:
        """Parse and dispatch a session's buffered input for the rest of its time slice."""
        unread = session.unread
        while unread and not session.backlog and session.blocked is None:
            if session.closed or session.close_after_reply:
                unread.clear()
                return
            if unread[0] is END_OF_REFUSAL:
                if session.segments:
                    return  # a batched write may yet return to the backlog
                unread.popleft()
                session.end_write_refusal()
                continue
            if self.is_exhausted():
                self.preempt(session)
                return
            self.parse_piece(session)

    def parse_piece(self, session: Session) -> int:
        """Parse and route the next piece of a session's buffered input. Returns its size in bytes."""
        data = session.unread.popleft()
        wanted = session.parser.wanted_bytes
        is_fast = session.parser.authenticated and (wanted or data[0] == ARRAY)
        size = min(len(data), wanted + (PIECE_BYTES if is_fast else SLOW_PIECE_BYTES))
        if len(data) > size:
            session.unread.appendleft(data[size:])
        self.chunk_ready.emit(session, bytes(data[:size]))
        return size

    def run_preempted(self) -> None:
        """Give preempted sessions another time slice within the tick's budget. The rest run first in the next tick."""
        if not self.preempted:
            return
        ends_ns = self._clock.monotonic_ns() + ROUND_NS
        for session in list(self.preempted):
            if session not in self.preempted:  # it closed during an earlier session's slice
                continue
            del self.preempted[session]
            if session in self._paused:
                self._paused[session] = True
                continue
            self._registry.resume(session)
            if session.out or session.close_after_reply:
                self._registry.outgoing[session] = None
            if self._clock.monotonic_ns() >= ends_ns:
                return

    def check(self) -> None:
        """Assert the invariant."""
        for session in self._registry.clients.values():
            # Pending input must always have an event that will resume its processing.
            if (session.backlog or session.unread) and not session.close_after_reply:
                waits = session.blocked is not None or session.segments
                assert waits or self._registry.is_woken(session) or self.is_preempted(session)
        for session in self.preempted:  # `cut_short` and `disconnect` leave it a slice with nothing to do
            assert session.backlog or session.unread or session.is_internal or session.killed

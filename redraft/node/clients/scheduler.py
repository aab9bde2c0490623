"""Turns: how much of a tick one client may have, and who goes on in the next one.

Theory. A client may send a million small commands in one go, and each tick must still serve everybody, and Raft. So
what a client has sent is looked at for about `TURN_NS` at a time. What is left waits: bytes that are not parsed yet in
`Session.unread`, commands that are parsed in its backlog. The client is *resting*: its socket is not read, and each
following tick gives it another turn, as it does to every other client that rests.

A turn is measured between commands, since a command is executed as a whole. A write is executed later, with the entry
that holds it. So it is charged with what its command has taken on average: a client that pipelines writes of a
millisecond has five of them in an entry, not a thousand. The average says nothing of a write that walks through its
values (SORT, SUNIONSTORE): that is charged by their sizes, and one of large values waits until its client's earlier
writes are done. The average is no guide for reads without the flag `fast` either: the first of a run is timed by
itself.

The time of scripts depends on their arguments. So they are timed when they are tried (`shard.speculation`),
and what is left when they have taken a turn goes back to the backlog (`take_back`). That is possible as long as nothing
that the client has sent behind them is logged, answered or of another batch.

The parser takes all that it is given, so it is given a piece at a time: a large one where hiredis parses it, a small
one of inline commands, of which there may be one in every two bytes, and before AUTH.

Invariant (`check`, and `Node.check`): a resting session has something to go on with, and one that has unparsed bytes
rests, is blocked, or is owed replies that come first.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from redraft.commands.command import Command
from redraft.commands.traits import WALKS_VALUES
from redraft.common.clock import Clock
from redraft.common.log_throttle import Often
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.keyspace.keyspace import Keyspace
from redraft.node.base.events import Event
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import Segment, Session

log = logging.getLogger("redraft.node")

TURN_NS = 5_000_000
"""How much of a tick one client has."""
ROUND_NS = 20_000_000
"""How much of a tick all resting clients have together."""
LOOK_NS = 500_000
"""How long reads go on between two looks at the turn."""
MOST_READS_A_LOOK = 64
"""How many reads run between two checks of the turn, at most."""
MEMBER_NS = 500
"""About how long a command takes for each member that it walks through; for a byte of a string it takes 1 ns."""
PIECE_BYTES = 64 * 1024
"""What is parsed in one go of a chunk that begins with an array: some thousand commands."""
SLOW_PIECE_BYTES = 4 * 1024
"""How much the strict parser takes in one go: inline commands, and input before AUTH."""
UNAUTHENTICATED_BYTES = 1024 * 1024
"""The most input that is held for a client that has not authenticated."""
ARRAY = ord("*")
SMALL_CHUNK_BYTES = 16 * 1024
"""A chunk of commands up to this size is parsed at once: what an ordinary read from a socket brings."""


def walk_ns(keyspace: Keyspace, session: Session, command: Command, argv: list[bytes]) -> int:
    """About how long a write takes that walks through its values, as they are now; 0 for any other command.

    It is 0 for a guest, too, whose own node passes such writes on one by one: a request that is half executed cannot
    go to the next leader.
    """
    if WALKS_VALUES not in command.traits or session.is_guest:
        return 0
    if (db := keyspace.maybe_database(session.database)) is None:
        return 0
    try:
        values = [db.peek(argv[position]) for position in command.key_positions(argv)]
    except CommandError:
        return 0  # it will be refused
    return sum([len(each) * (1 if isinstance(each, bytes | bytearray) else MEMBER_NS) for each in values if each])


class Turns:
    """The turns of one node's sessions."""

    def __init__(self, settings: Settings, clock: Clock, desk: Desk, often: Often) -> None:
        """`parse` takes a piece of what a session has sent."""
        self._settings = settings
        self._clock = clock
        self._desk = desk
        self._often = often
        self._ends_ns = 0
        """When the present turn is over."""
        self.resting: dict[Session, None] = {}
        """The sessions that have had their turn and wait for the next, in order."""
        self._paused: dict[Session, bool] = {}
        """The sessions under backpressure, and whether each has missed a turn."""
        self.chunk_ready: Event[[Session, bytes]] = Event()
        """The next chunk of a session's buffered input is due to be parsed."""

    def begin(self) -> None:
        """Begin a session's turn."""
        self._ends_ns = self._clock.monotonic_ns() + TURN_NS

    def is_over(self) -> bool:
        """Whether the session that is looked at has had its turn."""
        return self._clock.monotonic_ns() >= self._ends_ns

    def charge(self, command: Command, least_ns: int = 0) -> None:
        """A write of the session will be executed with its entry; what it may take is taken off its turn."""
        mean_ns = command.nanoseconds // (command.calls or 1)
        self._ends_ns -= mean_ns if mean_ns > least_ns else least_ns

    @staticmethod
    def most(command: Command) -> int:
        """How many writes of a command fit into a turn, by what it has taken so far; at least one."""
        if not command.nanoseconds:
            return 1 << 30
        return max(1, TURN_NS * command.calls // command.nanoseconds)

    @staticmethod
    def next_look(command: Command) -> int:
        """How many reads may run before the next look at the turn: by its mean time if a command is fast, else one."""
        if "fast" not in command.flags:
            return 1
        return max(1, min(MOST_READS_A_LOOK, LOOK_NS * command.calls // (command.nanoseconds or 1)))

    def look_after(self, reads: int, began_ns: int) -> int:
        """As `next_look`, by what the last reads of the same run have taken."""
        return max(1, min(MOST_READS_A_LOOK, LOOK_NS * reads // (self._clock.monotonic_ns() - began_ns + 1)))

    def rest(self, session: Session) -> None:
        """A session has had its turn: it goes on in the next tick."""
        self.resting[session] = None

    def take_back(self, segment: Segment, take_out: Callable[[], list[list[bytes]]]) -> None:
        """A session has had its turn while the batch of a segment is tried. If it has nothing under way behind that
        segment, it goes on in the next tick with the commands that `take_out` takes out of the batch."""
        session = segment.session
        is_last = bool(session.segments) and session.segments[-1] is segment and session.blocked is None
        if is_last and session.plain and session.whole is None and (commands := take_out()):
            session.backlog.extendleft(reversed(commands))
            self.rest(session)

    def rests(self, session: Session) -> bool:
        """Whether a session waits for its next turn."""
        return session in self.resting or self._paused.get(session, False)

    def pause(self, session: Session) -> None:
        """Give a session no further turn until `unpause`."""
        self._paused.setdefault(session, False)

    def unpause(self, session: Session) -> bool:
        """End a pause, if any. Returns whether the session has work for the next tick."""
        if self._paused.pop(session, False) and (session.backlog or session.unread):
            self.rest(session)
        return session in self.resting

    def forget(self, session: Session) -> None:
        """A session is gone."""
        self.resting.pop(session, None)
        self._paused.pop(session, None)
        session.unread.clear()

    def check_input(self, session: Session) -> None:
        """Cut off a client that has sent more commands that must wait, or are queued by MULTI, than it may
        (networking.c, readQueryFromClient)."""
        limit = self._settings.client_query_buffer_limit
        if not session.authenticated:
            limit = min(limit, UNAUTHENTICATED_BYTES)
        size = session.input_bytes() + (session.multi_bytes if session.multi else 0)
        if size > limit and not session.killed:
            self._often.warning(
                log, session.host, "client %s is closed: %d bytes of its commands wait", session.address, size
            )
            session.cut_off()
            self._desk.outgoing[session] = None

    def feed(self, session: Session, data: bytes) -> None:
        """Parse what a session has sent, and look at it, piece by piece, for a turn."""
        session.unread.append(memoryview(data))
        if not self.rests(session):
            self.begin()
            self.go_on_reading(session)

    def go_on_reading(self, session: Session) -> None:
        """Parse and look at what is left of a session's bytes, for what is left of its turn."""
        unread = session.unread
        while unread and not session.backlog and session.blocked is None:
            if session.closed or session.close_after_reply:
                unread.clear()
                return
            if self.is_over():
                self.rest(session)
                return
            data = unread.popleft()
            wanted = session.parser.wanted_bytes
            is_fast = session.parser.authenticated and (wanted or data[0] == ARRAY)
            size = wanted + (PIECE_BYTES if is_fast else SLOW_PIECE_BYTES)
            if len(data) > size:
                unread.appendleft(data[size:])
            self.chunk_ready.emit(session, bytes(data[:size]))

    def go_on(self) -> None:
        """Give each resting session another turn while the tick has time; the others come first in the next tick."""
        if not self.resting:
            return
        ends_ns = self._clock.monotonic_ns() + ROUND_NS
        for session in list(self.resting):
            del self.resting[session]
            if session in self._paused:
                self._paused[session] = True
                continue
            self._desk.resume(session)
            if session.out or session.close_after_reply:
                self._desk.outgoing[session] = None
            if self._clock.monotonic_ns() >= ends_ns:
                return

    def check(self) -> None:
        """Assert the invariant."""
        for session in self._desk.clients.values():
            # What a client has sent is not left lying: something will have it looked at.
            if (session.backlog or session.unread) and not session.close_after_reply:
                waits = session.blocked is not None or session.segments
                assert waits or self._desk.is_woken(session) or self.rests(session)
        for session in self.resting:
            assert session.backlog or session.unread

"""The desk: who is connected to a node, who waits for what, and whose replies are ready.

Theory. A session's commands are looked at by the router; all other parts reach sessions through the desk. To
*block* a session is to look at nothing more that it sends until it is *unblocked*, with the answer to what blocked it.
It then goes on, but not at once (`wake`): whoever unblocks it may stand in the middle of what the router is doing.
Nobody but the desk sets or clears `Session.blocked` (`tests/test_owners.py`).

Invariants (`check`): a session with replies that are ready is in `outgoing`, or in `soon`; a blocked session's timer is
set as long as it is blocked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count, islice
from typing import Any

from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.node.base.events import Event
from redraft.node.base.timers import Timers
from redraft.node.clients.session import NO_REPLY, Blocked, ReplyMode, Session
from redraft.node.clients.unknown_outcome import ends_with_lost_leader, tells_of_lost_leader, without_lost_leader
from redraft.resp.encoder import encode
from redraft.resp.parser import Limits, RequestParser
from redraft.resp.reply import NIL_ARRAY

_NOTHING = (encode(NIL_ARRAY, 2), encode(NIL_ARRAY, 3))
HELD = Blocked("leader")
"""The value of `Session.blocked` after `Desk.hold`."""
SENT_SOON = 512
"""How many sessions a tick moves from `soon` to `outgoing`: some milliseconds of sending."""


class Desk:
    """The sessions of one node."""

    def __init__(self, settings: Settings, clock: Clock) -> None:
        """`resume` looks at what a session has sent while it was blocked."""
        self._settings = settings
        self._clock = clock
        self.clients: dict[int, Session] = {}
        """The clients' sessions by id, in order of arrival. Guests are not included."""
        self.parts: dict[int, Session] = {}
        """Sessions without a client: they do one shard's share of a command (see `spread`), or speak for the node (see
        `moving`)."""
        self.guests: dict[Session, Callable[[Session], None]] = {}
        """The sessions of other nodes' clients, each with what sends its answer (see `guests`)."""
        self.outgoing: dict[Session, None] = {}
        """Sessions with something ready to be sent, or to be closed, in order (a dict, since a set has no order)."""
        self.soon: dict[Session, None] = {}
        """Sessions that have got messages, and will be in `outgoing` within the next ticks, in order."""
        self.timers = Timers()
        self.session_closed: Event[[Session]] = Event()
        """Called with each session that has ended, guests among them."""
        self.woken: dict[Session, None] = {}
        """Sessions that are not blocked any more, and are to go on, in order."""
        self.is_crowded = False
        """Whether many clients have sent something at once: then it pays to execute equal reads together (`crowd`)."""
        self.moments: Iterator[int] = count(1)
        """Numbers that tell in which order bytes came in and permissions were made (`permission`)."""
        self._next_id = 1
        self.batched_calls: dict[int, Callable[[], list[tuple[Session, list[bytes]]]]] = {}
        """For each internal session that carries commands of several clients: lists who sent which, for the slowlog."""
        self.resumed: Event[[Session]] = Event()
        """A session may continue with its queued input."""
        self.unwatching: Event[[Session]] = Event()
        """A session's transaction was discarded, so its watches must end, here and at the leader."""

    def resume(self, session: Session) -> None:
        """Let a session continue with its queued input."""
        self.resumed.emit(session)

    def open(self, address: str, local_address: str, *, unix: bool = False) -> Session:
        """A client has connected."""
        settings = self._settings
        limits = Limits(
            max_bulk_bytes=settings.proto_max_bulk_len,
            query_buffer_limit=settings.client_query_buffer_limit,
            authenticated=not settings.requirepass,
        )
        steady_ms = self._clock.monotonic_ns() // 1_000_000
        session = Session(self.new_id(), address, local_address, RequestParser(limits), steady_ms, unix=unix)
        session.set_authenticated(not settings.requirepass)
        self.clients[session.id] = session
        return session

    def new_id(self) -> int:
        """A number that no other session of this node has, or had."""
        self._next_id += 1
        return self._next_id - 1

    def close(self, session: Session) -> None:
        """A connection is gone: forget the session; what it has in flight is still applied."""
        if session.closed:
            return
        session.mark_closed()
        if not session.is_guest:
            del self.clients[session.id]
        self.outgoing.pop(session, None)
        self.soon.pop(session, None)
        self.woken.pop(session, None)
        self.session_closed.emit(session)
        if session.link is not None:
            session.link.close()
        if (blocked := session.blocked) is not None:
            session.blocked = None  # each holds the other, and old garbage is not collected
            if blocked.timer is not None:
                blocked.timer.cancel()
            if blocked.on_cancel is not None:
                blocked.on_cancel()
        session.segments.clear()
        session.backlog.clear()
        session.unread.clear()

    def hangs_up_on(self, session: Session) -> bool:
        """Whether a session loses its connection in place of an answer that tells of a lost leader. Guests do not: the
        node that has their clients decides."""
        chosen = session.on_unknown_outcome or self._settings.on_unknown_outcome
        return chosen == "close" and not session.is_guest

    def hang_up(self, session: Session) -> None:
        """Have a session closed once what is ready was sent; nothing that it sent behind that is answered."""
        session.drain()
        session.segments.clear()
        session.backlog.clear()
        session.unread.clear()
        session.cut_off()
        self.outgoing[session] = None

    def follow_query_buffer_limit(self) -> None:
        """Apply a new `client-query-buffer-limit` to all clients."""
        for session in self.clients.values():
            session.parser.query_buffer_limit = self._settings.client_query_buffer_limit

    def let_all_in(self) -> None:
        """No client needs a password any more."""
        for session in self.clients.values():
            session.set_authenticated(True)

    def answer_guests(self) -> None:
        """Take the guests out of `outgoing`, and send what they were answered. A guest may have gone on in a tick that
        does not visit its shard: after a pause, in a later turn, or at a shard to which its slots have moved."""
        guests = self.guests
        for guest in [session for session in self.outgoing if session in guests]:
            del self.outgoing[guest]
            guests[guest](guest)

    def take_outgoing(self) -> dict[Session, None]:
        """Empty `outgoing`, and return the sessions whose clients are to be sent something, in order."""
        taken, self.outgoing = self.outgoing, {}
        for part in self.parts.values():  # what these are answered, this node reads itself
            taken.pop(part, None)
        return taken

    def send_within_tick(self, send: Callable[[], None]) -> None:
        """Have `send` send what clients are answered so far, while a script takes long. All sessions stay in
        `outgoing`: whoever has put one there may still answer it, and the answers of guests leave with the frames."""
        marked = self.outgoing
        self.outgoing = {
            each: None for each in marked if (each.out or each.close_after_reply) and self.clients.get(each.id) is each
        }
        send()
        self.outgoing = {each: None for each in (*marked, *self.outgoing) if not each.closed}

    def send_soon(self, sessions: dict[Session, None]) -> None:
        """Have messages sent that are in `out`: there may be thousands who get the same, which one tick is too short
        for."""
        self.soon.update(sessions)

    def hand_out(self) -> None:
        """Put as many of the sessions in `soon` into `outgoing` as a tick has time for."""
        if len(self.soon) <= SENT_SOON:
            self.outgoing.update(self.soon)
            self.soon.clear()
            return
        for session in list(islice(self.soon, SENT_SOON)):
            del self.soon[session]
            self.outgoing[session] = None

    # Blocking.

    def block(self, session: Session, blocked: Blocked) -> None:
        """Execute nothing more of a session until `unblock`. If it is blocked already, this continues the same wait."""
        blocked.is_given_up = session.blocked is not None and session.blocked.is_given_up
        session.blocked = blocked
        if blocked.deadline_ns is not None and blocked.on_timeout is not None:
            blocked.timer = self.timers.at(blocked.deadline_ns, lambda: self._time_out(session, blocked))

    @staticmethod
    def hold(session: Session) -> None:
        """A faster `block` for the usual case: the session's commands are gathered with those of others, and the wait
        has no deadline and cannot be ended early."""
        session.blocked = HELD

    @staticmethod
    def release(session: Session) -> None:
        """End a wait that has no deadline, without an answer. The caller sees to what becomes of the session."""
        session.blocked = None

    def set_backlog_aside(self, session: Session) -> list[list[bytes]]:
        """Release a session so that the commands it waited with can be routed. Returns what it has sent behind them,
        which the caller puts back afterwards (`go_on_with`)."""
        self.release(session)
        self.outgoing[session] = None
        later = list(session.backlog)
        session.backlog.clear()
        return later

    def go_on_with(self, session: Session, later: list[list[bytes]]) -> None:
        """Give a session back what `set_backlog_aside` took, and have it go on at once."""
        session.backlog.extend(later)
        self.resume(session)

    def unblock(self, session: Session, reply: Any) -> None:
        """Answer a blocked session (unless NO_REPLY) and go on with what it sent meanwhile."""
        blocked, session.blocked = session.blocked, None
        if blocked is not None and blocked.timer is not None:
            blocked.timer.cancel()
        if session.closed:
            return
        was_in_vain = blocked is not None and blocked.is_given_up and reply is NIL_ARRAY
        if was_in_vain or (tells_of_lost_leader(reply) and self.hangs_up_on(session)):
            self.hang_up(session)
        elif reply is not NO_REPLY:
            session.reply(reply)
        self.outgoing[session] = None
        self.woken[session] = None

    def finish(self, session: Session, data: bytes) -> None:
        """Answer a blocked session with encoded replies, and go on with what it sent meanwhile."""
        hangs_up = ends_with_lost_leader(data) and self.hangs_up_on(session)
        if hangs_up:
            data = without_lost_leader(data)
        elif session.blocked is not None and session.blocked.is_given_up and data in _NOTHING:
            hangs_up, data = True, b""
        if session.reply_mode is ReplyMode.ON:
            session.answer_encoded(data)
        elif session.reply_mode is ReplyMode.SKIP_NEXT:
            session.set_reply_mode(ReplyMode.ON)
        if hangs_up:
            self.hang_up(session)
        self.unblock(session, NO_REPLY)

    def answer(self, session: Session, data: bytes) -> None:
        """A faster `finish` for the usual case of an answer without errors."""
        session.blocked = None
        if session.segments:
            session.answer_encoded(data)
        else:
            session.out.append(data)
        self.outgoing[session] = None
        if session.backlog or session.unread or session.parser.error is not None:
            self.woken[session] = None

    def end_wait(self, session: Session) -> bool:
        """The client has stopped sending: end its wait now, and return whether it had one. If the wait was served just
        before, the client gets that reply; otherwise the session ends without executing later commands, as in Redis."""
        blocked = session.blocked
        if blocked is None or blocked.on_timeout is None or blocked.kind == "sleep" or blocked.is_given_up:
            return False
        blocked.is_given_up = True
        blocked.on_timeout()
        return True

    def wake(self) -> None:
        """Have sessions go on that are not blocked any more."""
        while self.woken:
            woken, self.woken = self.woken, {}
            for session in woken:
                self.outgoing[session] = None  # what ended the wait may have been sent already
                self.resume(session)

    def is_woken(self, session: Session) -> bool:
        """Whether a session will go on with the next `wake`."""
        return session in self.woken

    def _time_out(self, session: Session, blocked: Blocked) -> None:
        if session.blocked is blocked and not session.closed:
            assert blocked.on_timeout is not None
            blocked.on_timeout()

    def check(self) -> None:
        """Assert the invariants."""
        for session in self.clients.values():
            session.check()
            assert not session.out or session in self.outgoing or session in self.soon
        self.timers.check()

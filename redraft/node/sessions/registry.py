"""The session registry: which sessions are connected, which are blocked, and which have replies ready.

The dispatcher processes a session's commands; other components access sessions through the registry. A *blocked*
session processes no further input until it is unblocked with a reply. It then resumes in `wake` rather than
immediately, because the dispatcher may be on the call stack.

Only this package modifies a session's `blocked`, `backlog` and `segments` (`tests/test_owners.py`).

Invariants (`check`): a session with ready replies is in `outgoing` or `fanout`, unless they are withheld; a blocked
session's timer stays set while it is blocked.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from functools import partial
from itertools import count, islice
from operator import attrgetter
from typing import Any

from redraft.common.clock import Clock
from redraft.config.settings import Settings
from redraft.ids import GroupId, Index, NodeId
from redraft.node.base.events import Event
from redraft.node.base.scheduler import Scheduler
from redraft.node.base.timers import Timer
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.census import HTTP_CLIENT_ADDRESS, Census
from redraft.node.sessions.client_ids import ID_LIMIT, client_ids
from redraft.node.sessions.exec_undo import ExecUndo
from redraft.node.sessions.origin import SessionKind
from redraft.node.sessions.session import NO_REPLY, ReplyMode, Segment, Session
from redraft.node.sessions.unknown_outcome import before_lost_leader, is_lost_leader_error
from redraft.node.sessions.write_refusal import is_cluster_down
from redraft.resp.encoder import encode
from redraft.resp.parser import Limits, RequestParser
from redraft.resp.reply import NIL_ARRAY

_NIL_REPLIES = (encode(NIL_ARRAY, 2), encode(NIL_ARRAY, 3))
_IS_INTERNAL = attrgetter("is_internal")
_NS_PER_CLIENT_ID = 100_000
"""A lower bound on the mean time between a process's new connections."""
_AWAITS_COMMITS = Blocked(WaitKind.LOCK)
HELD = Blocked(WaitKind.BATCH)
"""The value of `Session.blocked` after `SessionRegistry.hold`."""
MAX_FANOUT_PER_TICK = 512
"""The maximum number of sessions moved from `fanout` to `outgoing` per tick: a few milliseconds of sending."""


class SessionRegistry:
    """The sessions of one node."""

    def __init__(self, settings: Settings, clock: Clock, node: NodeId, scheduler: Scheduler) -> None:
        self._settings = settings
        self._clock = clock
        self.clients: dict[int, Session] = {}
        """Client sessions by id, in connection order. Excludes proxy sessions."""
        self.sentinel_clients: dict[Session, None] = {}
        """The clients that use the Sentinel port."""
        self.sub_sessions: dict[int, Session] = {}
        """Internal sessions that execute a sub-request on one shard (`sub_sessions`) or the node's own commands
        (`sharding.migration`)."""
        self.parked: Collection[Session] = ()
        """The sub-sessions of commands that wait for long, such as WAIT. They are not in `sub_sessions` meanwhile."""
        self.proxies: dict[Session, Callable[[Session], None]] = {}
        """Proxy sessions for clients of other nodes, each with its response callback (see `request_handler`)."""
        self.holding_replies: set[Session] = set()
        """The proxy sessions that may have replies to a part of their request."""
        self.outgoing: dict[Session, None] = {}
        """An ordered set of the sessions that have output to send or must be closed."""
        self.fanout: dict[Session, None] = {}
        """An ordered set of the sessions with Pub/Sub messages, moved to `outgoing` over the next ticks."""
        self.withheld: Collection[Session] = ()
        """The sessions that `output_filter` omits for now."""
        self.before_output: Callable[[], None] | None = None
        """May disconnect sessions in `outgoing`, or drop their replies, before anything is sent."""
        self.output_filter: Callable[[dict[Session, None]], dict[Session, None]] | None = None
        """Selects and orders the sessions to send to, while there are tracking clients
        (`features.tracking.reply_barrier`). `Session.hold_replies` cannot do that job: it orders the replies of one
        session, and delays that session's next commands."""
        self.on_output: Callable[[dict[Session, None]], None] | None = None
        """Sees the sessions whose output is about to be sent. Set only while requests are being timed."""
        self.scheduler = scheduler
        self.timers = scheduler.timers
        self._schedule_wake = scheduler.dispatch.task(self.wake, lambda: self.woken)
        self._schedule_fanout = scheduler.background.task(self.advance_fanout, lambda: self.fanout)
        self.census = Census(self.clients, scheduler)
        self._counted = self.census.counted
        self.exec_undo = ExecUndo()
        self.session_closed: Event[[Session]] = Event()
        """Callbacks for each closed session, including proxy sessions. They must be idempotent (`clean_up`)."""
        self.woken: dict[Session, None] = {}
        """An ordered set of the unblocked sessions that are waiting to resume."""
        self.sheds_clients = False
        """Whether lost-leader errors close the connection by default, to move Sentinel clients to another node. Clients
        that sent CLIENT REDIRECT, such as the command line, chose this node and are exempt."""
        self.should_batch_reads = False
        """Whether enough clients sent input at once to make read batching worthwhile (`read_batcher`)."""
        self.sequence: Iterator[int] = count(1)
        """Sequence numbers that order input chunks and read permits (`read_permit`)."""
        # Clients of a shared port do not see one process restart, so it skips the ids that it may have issued before.
        self._client_ids = client_ids(node, clock.monotonic_ns() // _NS_PER_CLIENT_ID if settings.shared_port else 0)
        self._internal_ids = count(ID_LIMIT)
        self.batched_calls: dict[int, Callable[[], list[tuple[Session, list[bytes]]]]] = {}
        """For each internal session that carries commands of several clients, a function that lists each command with
        its client."""
        self.resumed: Event[[Session]] = Event()
        """A session may continue with its queued input."""
        self.unwatching: Event[[Session]] = Event()
        """A session's transaction was discarded, so its watches must end, here and at the leader."""

    def resume(self, session: Session) -> None:
        """Let a session continue with its queued input."""
        self.resumed.emit(session)

    def resume_later(self, session: Session) -> None:
        """Like `resume`, but when no dispatcher is on the call stack."""
        self.woken[session] = None
        self._schedule_wake()

    def open(self, address: str, local_address: str, *, unix: bool = False) -> Session:
        """Create the session for a new client connection."""
        settings = self._settings
        limits = Limits(
            max_bulk_bytes=settings.proto_max_bulk_len,
            query_buffer_limit=settings.client_query_buffer_limit,
        )
        steady_ms = self._clock.monotonic_ns() // 1_000_000
        session = Session(next(self._client_ids), address, local_address, RequestParser(limits), steady_ms, unix=unix)
        self.clients[session.id] = session
        if address == HTTP_CLIENT_ADDRESS:
            self.census.note(session)
        return session

    def new_id(self) -> int:
        """Allocate the id of an internal session, which is above all client ids and never reused."""
        return next(self._internal_ids)

    def close(self, session: Session) -> None:
        """Remove the session of a closed connection. Its in-flight writes are still applied."""
        if session.closed:
            return
        session.mark_closed()
        if not session.is_internal:
            del self.clients[session.id]
            self.sentinel_clients.pop(session, None)
            self.census.forget(session)
        self.clean_up(session)
        if session.link is not None:
            session.link.close()

    def clean_up(self, session: Session) -> None:
        """Release all that a closed session holds. Repeated whenever its in-flight EXEC runs a session command."""
        self.unlist(session)
        self.session_closed.emit(session)
        self.exec_undo.end(session)
        self._cancel_wait(session)
        if session.forwarding.recording is not None and session.segments:
            session.forwarding.recording.segments = [*session.segments]
        session.segments.clear()
        session.backlog.clear()
        session.unread.clear()

    @staticmethod
    def _cancel_wait(session: Session) -> None:
        if (blocked := session.blocked) is not None:
            session.blocked = None  # break the reference cycle: old objects are not garbage collected
            if blocked.timer is not None:
                blocked.timer.cancel()
            if blocked.on_cancel is not None:
                blocked.on_cancel()

    def cut_short(self, proxy: Session) -> bool:
        """If a session has a recorded request, return its unstarted calls to the sender. Returns whether it has."""
        if (recording := proxy.forwarding.recording) is None:
            return False
        recording.is_cut_short = True
        self._cancel_wait(proxy)
        proxy.backlog.clear()
        if not proxy.closed:
            self.outgoing[proxy] = None
        return True

    def unlist(self, session: Session) -> None:
        """Stop serving a closed session or an idle sub-session."""
        self.outgoing.pop(session, None)
        self.fanout.pop(session, None)
        self.woken.pop(session, None)
        self.sub_sessions.pop(session.id, None)
        self.batched_calls.pop(session.id, None)

    def should_disconnect(self, session: Session) -> bool:
        """Whether to disconnect a session instead of sending it a lost-leader error. Never true for a proxy session,
        because the client's own node decides."""
        default = (
            "close" if self.sheds_clients and not session.forwarding.redirect else self._settings.on_unknown_outcome
        )
        chosen = session.forwarding.on_unknown_outcome or default
        return chosen == "close" and not session.is_internal

    def disconnect(self, session: Session) -> None:
        """Close a session after sending its ready replies. Its later commands get no reply."""
        session.drain()
        session.segments.clear()
        session.backlog.clear()
        session.unread.clear()
        self.kill(session)

    def kill(self, session: Session) -> None:
        """Stop a session's commands. It closes only after this tick, whose later pushes must not serve its wait."""
        if session.blocked is not None and session.blocked.kind is WaitKind.KEYS:
            self.end_wait(session)
        session.kill()
        self.outgoing[session] = None

    def refuse_queued_writes(self, session: Session) -> None:
        """After a write has failed with CLUSTERDOWN, fail the writes received behind it, if the session's order is
        strict (`write_refusal`). Must be called before the session resumes; it does not unblock it."""
        if session.closed or session.close_after_reply or not session.has_strict_order(self._settings):
            return
        if session.kind in (SessionKind.CLIENT, SessionKind.PROXY):
            session.begin_write_refusal()
            if session.is_internal:  # either ends the refusal if nothing is queued
                self.outgoing[session] = None
            else:
                self.resume_later(session)

    def apply_query_buffer_limit(self) -> None:
        """Apply a new `client-query-buffer-limit` to all clients."""
        for session in self.clients.values():
            session.parser.query_buffer_limit = self._settings.client_query_buffer_limit

    def answer_proxies(self) -> None:
        """Remove proxy sessions from `outgoing` and send their responses. A proxy session may resume in a tick that
        does not drive its shard: after a pause, in a later time slice, or after its slots have migrated."""
        proxies = self.proxies
        for proxy in [session for session in self.outgoing if session in proxies]:
            del self.outgoing[proxy]
            if proxy.write_refusal is not None and proxy.is_done():
                proxy.end_write_refusal()
            proxies[proxy](proxy)

    def take_outgoing(self) -> dict[Session, None]:
        """Drain `outgoing`, and return the client sessions that have output, in order."""
        if self.before_output is not None:
            self.before_output()
        taken = self.outgoing
        self.outgoing = {}
        if self.sub_sessions or self.parked:  # their replies are consumed internally
            for sub_session in [*filter(_IS_INTERNAL, taken)]:
                if sub_session.id in self.sub_sessions or sub_session in self.parked:
                    del taken[sub_session]
        if self.output_filter is not None:
            taken = self.output_filter(taken)
        if self.on_output is not None:
            self.on_output(taken)
        return taken

    def release_replies(self, hold: Segment) -> None:
        """End a hold (`Session.hold_replies`), send the replies behind it and resume the session."""
        hold.release()
        if not hold.session.closed:
            self.outgoing[hold.session] = None
            self.resume_later(hold.session)

    def send_within_tick(self, send: Callable[[], None]) -> None:
        """Use `send` to write ready client replies during a long script. All sessions stay in `outgoing`: they may
        still get more replies, and proxy responses are sent with the peer frames."""
        marked = self.outgoing
        self.outgoing = {
            session: None
            for session in marked
            if (session.out or session.close_after_reply) and self.clients.get(session.id) is session
        }
        send()
        self.outgoing = {session: None for session in (*marked, *self.outgoing) if not session.closed}

    def schedule_fanout(self, sessions: dict[Session, None]) -> None:
        """Schedule the output of these subscribers over the next ticks, since there may be too many for one."""
        self.fanout.update(sessions)
        self._schedule_fanout()

    def advance_fanout(self) -> None:
        """Move up to `MAX_FANOUT_PER_TICK` sessions from `fanout` to `outgoing`."""
        if len(self.fanout) <= MAX_FANOUT_PER_TICK:
            self.outgoing.update(self.fanout)
            self.fanout.clear()
            return
        for session in list(islice(self.fanout, MAX_FANOUT_PER_TICK)):
            del self.fanout[session]
            self.outgoing[session] = None

    # Blocking.

    def block(self, session: Session, blocked: Blocked) -> None:
        """Suspend a session until `unblock`. If it is already blocked, this continues the same wait."""
        blocked.if_unserved = None if session.blocked is None else session.blocked.if_unserved
        session.blocked = blocked
        if blocked.on_timeout is not None or blocked.kind.is_noted or session in self._counted:
            self.census.note(session)
        if blocked.deadline_ns is not None and blocked.on_timeout is not None:
            blocked.timer = self.timers.at(blocked.deadline_ns, lambda: self._time_out(session, blocked))

    @staticmethod
    def hold(session: Session) -> None:
        """A faster `block` for batched commands, whose wait has no deadline and cannot be interrupted."""
        session.blocked = HELD

    def release(self, session: Session) -> None:
        """End a wait that has no deadline, without a reply. The caller is responsible for resuming the session."""
        session.blocked = None
        if session in self._counted:
            self.census.note(session)

    def detach_backlog(self, session: Session) -> list[list[bytes]]:
        """Release a session so that its waiting commands can be dispatched. Removes and returns its backlog, which the
        caller restores afterwards with `resume_with`."""
        self.release(session)
        self.outgoing[session] = None
        return [*session.take_backlog()] if session.backlog else []

    def resume_with(self, session: Session, later: list[list[bytes]]) -> None:
        """Restore the backlog removed by `detach_backlog`, and resume the session immediately."""
        session.defer(later)
        self.resume(session)

    def unblock(self, session: Session, reply: Any) -> None:
        """Reply to a blocked session (unless NO_REPLY) and schedule it to resume."""
        blocked = session.blocked
        session.blocked = None
        if blocked is not None and blocked.timer is not None:
            blocked.timer.cancel()
        if session.closed:
            return
        if session in self._counted:
            self.census.note(session)
        if blocked is not None and blocked.if_unserved is not None and reply is NIL_ARRAY:
            blocked.if_unserved()
        elif is_lost_leader_error(reply) and self.should_disconnect(session):
            self.disconnect(session)
        elif reply is not NO_REPLY:
            session.reply(reply)
            if is_cluster_down(reply) and session.last_command is not None and "write" in session.last_command.flags:
                self.refuse_queued_writes(session)
        elif session.held_messages is not None:
            session.release_messages()
        self.outgoing[session] = None
        self.resume_later(session)

    @staticmethod
    def await_commits(session: Session) -> None:
        """Block a session until it has no `unapplied_commits`."""
        session.blocked = _AWAITS_COMMITS

    def on_commit_applied(self, session: Session, written: dict[GroupId, Index]) -> None:
        """Record the log indexes of an operation that was acknowledged earlier."""
        session.unapplied_commits -= 1
        session.pipelined_keys = None
        for group, index in written.items():
            session.note_written(group, index)
        if session.blocked is _AWAITS_COMMITS and not session.unapplied_commits:
            self.unblock(session, NO_REPLY)

    def return_calls(self, session: Session, commands: list[list[bytes]]) -> None:
        """End a session's wait, and have these commands admitted and routed next. None may have had an effect."""
        if not session.closed:
            session.put_back(commands)
            self.unblock(session, NO_REPLY)

    def finish_pipeline(self, session: Session, replies: list[bytes]) -> None:
        """Like `finish`, for a list of replies."""
        self.finish(session, b"".join(replies))

    def finish(self, session: Session, data: bytes) -> None:
        """Give a blocked session its encoded replies and schedule it to resume."""
        kept = before_lost_leader(data) if self.should_disconnect(session) else data
        if disconnects := len(kept) < len(data):
            data = kept
        elif session.blocked is not None and session.blocked.if_unserved is not None and data in _NIL_REPLIES:
            self.unblock(session, NIL_ARRAY)
            return
        if session.reply_mode is ReplyMode.ON:
            session.answer_encoded(data)
        elif session.reply_mode is ReplyMode.SKIP_NEXT:
            session.set_reply_mode(ReplyMode.ON)
        if disconnects:
            self.disconnect(session)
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
            self.resume_later(session)

    def end_wait(self, session: Session) -> bool:
        """End the wait of a client that has closed its sending side, and return whether it had one. If the wait was
        just served, the client gets that reply; otherwise the session closes without executing later commands, as in
        Redis."""
        return self._interrupt(session, partial(self.disconnect, session))

    def withdraw_wait(self, session: Session, argv: list[bytes]) -> None:
        """End the wait of the blocking call `argv` without a reply, and admit the call again. If the wait was just
        served, the client gets that reply instead."""
        if session.blocked is not None and session.blocked.if_unserved is None:
            self._interrupt(session, partial(session.put_back, [argv]))

    @staticmethod
    def _interrupt(session: Session, if_unserved: Callable[[], None]) -> bool:
        """Returns whether it has begun to end a wait. If that is under way already, it only replaces the outcome."""
        blocked = session.blocked
        if blocked is None or blocked.on_timeout is None or not blocked.kind.is_interruptible:
            return False
        is_first = blocked.if_unserved is None
        blocked.if_unserved = if_unserved
        if is_first:
            blocked.on_timeout()
        return is_first

    def wake(self) -> None:
        """Resume all unblocked sessions."""
        while self.woken:
            woken = self.woken
            self.woken = {}
            for session in woken:
                self.outgoing[session] = None  # the reply that ended the wait may already have been sent
                self.resume(session)

    def is_woken(self, session: Session) -> bool:
        """Whether the next `wake` will resume a session."""
        return session in self.woken

    def _time_out(self, session: Session, blocked: Blocked) -> None:
        if session.blocked is blocked and not session.closed:
            assert blocked.on_timeout is not None
            blocked.on_timeout()

    def check(self) -> None:
        """Assert the invariants."""
        for session in self.clients.values():
            session.check()
            assert not session.out or session in self.outgoing or session in self.fanout or session in self.withheld
        self.census.check()
        assert all(session.segments or session.killed for session in self.exec_undo.pending)


class WaitQueue[T](dict[Session, T]):
    """The sessions that wait for one condition, oldest first, each with a value. A closed session leaves by itself."""

    def __init__(self, registry: SessionRegistry, kind: WaitKind) -> None:
        self._registry = registry
        self._kind = kind

    def add(self, session: Session, value: T, deadline: Timer | None = None) -> Blocked:
        """Block a session. `deadline` is cancelled when the wait ends."""
        self[session] = value
        blocked = Blocked(self._kind, on_cancel=partial(self.pop, session, None), timer=deadline)
        self._registry.block(session, blocked)
        return blocked

    def wake(self, session: Session, reply: Any = NO_REPLY) -> T:
        """End a session's wait, and return its value. It continues with its backlog."""
        value = self.pop(session)
        if session.blocked is not None and session.blocked.kind is self._kind:  # its request may have been refused
            self._registry.unblock(session, reply)
        return value

    def wake_all(self) -> None:
        """End all waits."""
        for session in [*self]:
            self.wake(session)

"""Clients whose commands wait: BLPOP and its kin, XREAD BLOCK.

Theory. The wait itself is replicated state (`keyspace.waiters`); this module knows which session it belongs to, and
what ends it early: its time is over, CLIENT UNBLOCK, or the client is gone. These are writes too (REDRAFT UNBLOCK),
because the element that is pushed at the same moment goes to this client or to another according to the log. A session
that was closed has its UNBLOCK in the log before any later push, so no element is popped for it.

A wait is named by a token that is drawn before the command is proposed, so that it can be ended at any time. A blocked
XREAD is in no log, and is ended at once.

When leadership is lost, what becomes of a wait is still decided by the log: a push that is under way may be committed
by the next leader, and give its element to a client of the last one. So the session goes on waiting and *follows the
log*: until its wait is served, or until the next leader has ended all waits of earlier terms, which it does before
anything else. Then nothing can be lost any more, and nothing was taken: the session's command is looked at again, as if
the client had sent it again with what is left of its time, and waits at the next leader in its old place. A session
whose leader is another node follows the log of its own node in the same way; if that node does not hold the shard, the
former leader follows the log for the session's guest, and either answers or refuses the request, which then goes to the
next leader. The client is told that the outcome is unknown if the log does not tell it in time, or if a snapshot
replaces the part of the log that may have told it.

Invariant: a session is in `_sessions` exactly while it is blocked by this module; those that follow the log are in
`_following` too.

The file is long because a wait can be ended by its client, by the log, by a lost leader and by slots that move.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Any, NamedTuple

from redraft.commands import errors
from redraft.commands.blocking_pops import asked_again
from redraft.commands.command import Command, Kind
from redraft.commands.internal import ALL_WAITS
from redraft.commands.table import CommandTable
from redraft.errors import CommandError
from redraft.ids import NO_NODE, Term
from redraft.keyspace.waiters import Waiter
from redraft.levels import OLD_PLACES
from redraft.node.base.state import NodeState, ShardState
from redraft.node.base.timers import Timer
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import NO_REPLY, Blocked, Session
from redraft.node.replica.proxy_sessions import ProxySessions
from redraft.node.replica.watches import Watches
from redraft.node.stats.recorder import Observer
from redraft.resp.reply import NIL_ARRAY
from redraft.shard.shard import NOT_PROPOSED, UNKNOWN_OUTCOME
from redraft.slots import key_slot

TOKEN_BITS = 62
FOLLOW_MS = 5000
"""How long a session follows the log after its leader is lost: it may still tell what has become of the command."""


class Taker(NamedTuple):
    """Receives the reply of a blocking command in a batch."""

    session: Session
    token: int


class BlockedCall(NamedTuple):
    """A command that blocks its session."""

    command: Command | None
    """None where the command was sent to the leader."""
    argv: list[bytes]
    since_ns: int
    """When the timeout in `argv` began, on the monotonic clock."""
    began_ms: int
    """When the wait began under an earlier leader, by the state's time; 0 if it began under this one."""
    ends: Any = NO_REPLY
    """The reply that ends the wait, if the client was unblocked while no leader could end it."""


class Blocking:
    """The clients of one node that block on one shard."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        desk: Desk,
        observer: Observer,
        proxies: ProxySessions,
        watches: Watches,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._desk = desk
        self._observer = observer
        self._proxies = proxies
        self._watches = watches
        self._sessions: dict[int, Session] = {}
        self._calls: dict[int, BlockedCall] = {}
        """The command of each wait, as the client sent it: SLOWLOG shows it when the wait is over."""
        self._keeps_places = False
        """Whether every node has understood since the beginning of this term that a wait may keep its place (feature
        level 5)."""
        self._timers: dict[int, Timer] = {}
        self._term = Term(0)
        """The last term in which this node has led."""
        self._following: dict[int, Term] = {}
        """Waits that began under a leader that is lost, by their tokens, and the term of that leader."""
        self._elsewhere: dict[int, Any] = {}
        """Waits at another node that leads, by their tokens: the reply that the log has brought before that node's
        answer."""
        self._waiter_command = _declared(node.table, b"redraft|waiter")
        self._unblock_command = _declared(node.table, b"redraft|unblock")

    def __len__(self) -> int:
        return len(self._sessions)

    def start(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Execute a command that may wait. The session does nothing else until it is answered."""
        node = self._node
        token = session.wait_token or node.random.getrandbits(TOKEN_BITS) | 1
        began_ms, session.wait_began_ms = session.wait_began_ms, 0
        session.wait_token = 0
        self._sessions[token] = session
        self._calls[token] = BlockedCall(command, argv, node.clock.monotonic_ns(), began_ms)
        self._desk.block(
            session,
            Blocked(
                "keys",
                on_timeout=lambda: self._end(token, b"TIMEOUT"),
                on_error=lambda: self._end(token, b"ERROR"),
                on_cancel=lambda: self._cancel(token),
            ),
        )
        taker = Taker(session, token)
        if command.kind is Kind.DATA_WRITE:
            named = [b"REDRAFT", b"WAITER", b"%d" % token]
            if began_ms and self._keeps_places:
                named.append(b"%d" % began_ms)
            batch = self._shard.add_blocking(taker, (self._waiter_command, named), command, argv, session.database)
            if self._watches.watchers:
                self._watches.on_batched(command, argv, session.database, batch)
        else:
            self.on_reply(taker, self._shard.read_blocking(token, taker, command, argv, session.database))

    def on_reply(self, taker: Taker, reply: Any) -> None:
        """A command was executed: `reply` is its reply, or the Waiter if it blocks."""
        token = taker.token
        if isinstance(reply, CommandError) and reply.text == UNKNOWN_OUTCOME:
            if token not in self._following:
                self._lose(token)
        elif isinstance(reply, CommandError) and reply.text == NOT_PROPOSED:
            self._begin_again(token)
        elif not isinstance(reply, Waiter):
            self._calls.pop(token, None)  # it has not waited, and SLOWLOG has it by now
            self._finish(token, reply)
        elif token in self._sessions and token not in self._following and reply.timeout_ms:
            deadline_ns = self._node.clock.monotonic_ns() + reply.timeout_ms * 1_000_000
            self._timers[token] = self._desk.timers.at(deadline_ns, lambda: self._end(token, b"TIMEOUT"))

    def on_served(self, ended: list[tuple[int, Any]]) -> None:
        """Waits have ended: (token, reply) of each. A Waiter in place of a reply means that a new leader has ended the
        wait."""
        for token, reply in ended:
            if token == ALL_WAITS:
                self._end_following(before=reply)
            elif token in self._elsewhere:
                self._elsewhere[token] = reply
            elif isinstance(reply, Waiter):
                self._begin_again(token, reply)
            elif self._was_parted(token, reply):
                self._begin_again(token)
            else:
                self._finish(token, reply)

    def end_parted(self, slots: AbstractSet[int]) -> None:
        """Slots are about to be sealed: end the waits of writes that name keys both in them and in others, and route
        these again. The seal itself goes by the keys that are waited for, and BLMOVE's destination is none of those."""
        for token, call in self._calls.items():
            if call.command is None or call.command.kind is not Kind.DATA_WRITE or token in self._following:
                continue
            if len({slot in slots for slot in _slots(call)}) > 1:
                self._log_end(token, b"CHANGE")

    def _was_parted(self, token: int, reply: Any) -> bool:
        """Whether `end_parted` has ended a wait that began here. The same entry ends those of clients that are gone."""
        if not isinstance(reply, CommandError) or reply.text != errors.UNBLOCKED_BY_CHANGE:
            return False
        return token in self._calls and self._calls[token].command is not None

    def clear(self) -> None:
        """This node leads from now on: end the waits that earlier leaders, or an earlier life of this node, have left
        behind, also those whose beginning is in the log and not applied yet."""
        shard = self._shard
        self._term = shard.raft.term
        self._keeps_places = self._node.table.level >= OLD_PLACES
        if not (shard.raft.is_alone and shard.has_applied_earlier_terms()) or shard.keyspace.waiters.replicated():
            argv = [b"REDRAFT", b"UNBLOCK", b"ALL", b"%d" % shard.raft.term]
            shard.add_write(None, self._unblock_command, argv, 0)

    def on_leadership_lost(self) -> None:
        """This node has lost leadership, and can no longer serve blocked clients."""
        self.begin_reads_again()
        for token in list(self._sessions):
            if token not in self._following:
                self._lose(token)

    def begin_reads_again(self, have_moved: Callable[[list[bytes]], bool] | None = None) -> None:
        """Have reads that block here look again: those whose keys `have_moved`, or else all, since this node no longer
        leads or gets other data. No log knows of their waits."""
        keyspace = self._shard.keyspace
        for token in list(self._sessions):
            waiter = keyspace.waiters.by_token.get(token)
            if waiter is not None and waiter.local and (have_moved is None or have_moved(waiter.keys)):
                keyspace.remove_waiter(token)
                self._begin_again(token, waiter, has_moved=have_moved is not None)

    def _lose(self, token: int) -> None:
        """This node no longer leads, so it cannot end a wait that it has begun: follow the log."""
        call = self._calls.get(token)
        session = self._forget(token)
        if session is not None:
            assert call is not None
            self.follow_log(session, token, self._term, call)

    def follows(self, token: int) -> bool:
        """Whether a wait follows the log here."""
        return token in self._following

    def _begin_again(self, token: int, waiter: Waiter | None = None, *, has_moved: bool = False) -> None:
        """A wait has ended without a reply: route its command again, to whichever node leads now. `waiter`:
        what the wait was, if it had begun. `has_moved`: it is a read whose slots have moved."""
        call = self._calls.get(token)
        session = self._forget(token)
        if session is None or ((waiter is None or not waiter.local) and self._proxies.refuse(session)):
            return
        if call is not None and call.ends is not NO_REPLY:
            self._desk.unblock(session, call.ends)
            return
        # A guest's own node cannot repeat a read, since it does not know what `$` stood for. So the guest follows its
        # keys when they move, but its wait ends with this node's leadership.
        if call is None or (session.is_guest and not has_moved):
            self._desk.unblock(session, CommandError(errors.UNBLOCKED_BY_CHANGE))
            return
        passed_ms = (self._node.clock.monotonic_ns() - call.since_ns) // 1_000_000
        session.wait_began_ms = call.began_ms if waiter is None else waiter.began_ms
        session.backlog.appendleft(asked_again(call.argv if waiter is None else waiter.argv, passed_ms))
        self._desk.unblock(session, NO_REPLY)

    def expect_elsewhere(self, token: int) -> None:
        """Note that a wait with this token may begin at the leader."""
        self._elsewhere[token] = NO_REPLY

    def expect_no_more(self, token: int) -> Any:
        """The leader has answered, or never will. Returns the reply that the log has brought already, or NO_REPLY."""
        return self._elsewhere.pop(token, NO_REPLY)

    def follow_log(self, session: Session, token: int, term: Term, call: BlockedCall, ended: Any = NO_REPLY) -> None:
        """A session's blocking command was given to a leader in a term, and that leader is lost: follow the log.
        `ended` is the reply that the log has brought already, if any."""
        self._sessions[token] = session
        self._calls[token] = call
        if ended is not NO_REPLY:
            self.on_served([(token, ended)])
            return
        self._following[token] = term
        self._desk.block(
            session,
            Blocked(
                "keys",
                on_timeout=lambda: self._end_later(token, NIL_ARRAY),
                on_error=lambda: self._end_later(token, CommandError(errors.UNBLOCKED)),
                on_cancel=lambda: self._give_up(token),
            ),
        )
        deadline_ns = self._node.clock.monotonic_ns() + FOLLOW_MS * 1_000_000
        self._timers[token] = self._desk.timers.at(
            deadline_ns, lambda: self._finish(token, CommandError(UNKNOWN_OUTCOME))
        )

    def _end_later(self, token: int, reply: Any) -> None:
        """A wait that follows the log ends with this reply, if the log does not bring another."""
        self._calls[token] = self._calls[token]._replace(ends=reply)

    def _end_following(self, before: Term) -> None:
        """A new leader has ended all waits that began before its term."""
        for token in [token for token, term in self._following.items() if term < before]:
            self._begin_again(token)

    def on_log_skipped(self) -> None:
        """A snapshot was installed: waits that do not stand in it have ended in the part of the log that this node does
        not see, or are still to begin."""
        waiting = self._shard.keyspace.waiters.by_token
        for token in [token for token in self._following if token not in waiting]:
            self._finish(token, CommandError(UNKNOWN_OUTCOME))
        for token, ended in self._elsewhere.items():
            if ended is NO_REPLY and token not in waiting:
                self._elsewhere[token] = CommandError(UNKNOWN_OUTCOME)

    def _finish(self, token: int, reply: Any) -> None:
        call = self._calls.get(token)
        session = self._forget(token)
        if session is not None:
            if call is not None and call.command is not None and reply is not NIL_ARRAY and not self._observer.slow_ns:
                self._observer.on_slow(session, call.command, call.argv, 0)  # waiting does not count as execution time
            self._desk.unblock(session, reply)

    def _forget(self, token: int) -> Session | None:
        timer = self._timers.pop(token, None)
        if timer is not None:
            timer.cancel()
        self._following.pop(token, None)
        self._calls.pop(token, None)
        return self._sessions.pop(token, None)

    def _end(self, token: int, reason: bytes) -> None:
        """End a wait early, unless it is served first. `reason` is TIMEOUT, ERROR or CHANGE."""
        keyspace = self._shard.keyspace
        waiter = keyspace.waiters.by_token.get(token)
        reply = CommandError(errors.UNBLOCKED) if reason == b"ERROR" else NIL_ARRAY
        if waiter is not None and waiter.local:
            keyspace.remove_waiter(token)
            self._finish(token, reply)
            return
        if token in self._calls:
            self._end_later(token, reply)  # in case this node loses leadership before the UNBLOCK is logged
        self._log_end(token, reason)

    def _log_end(self, token: int, reason: bytes) -> None:
        self._shard.add_write(None, self._unblock_command, [b"REDRAFT", b"UNBLOCK", b"%d" % token, reason], 0)
        self._state.stir()

    def end_and_tell(self, session: Session, asker: Session, *, by_error: bool) -> bool:
        """End a session's wait by a log entry, whose reply tells `asker` whether it ended the wait or an element came
        first. Returns False if no entry from this node can end the wait."""
        token = next((token for token, each in self._sessions.items() if each is session), 0)
        shard = self._shard
        waiter = shard.keyspace.waiters.by_token.get(token)
        leader = shard.raft.leader
        is_told = leader is not None and leader.transferee == NO_NODE  # else the entry would be refused
        if token == 0 or not is_told or token in self._following or (waiter is not None and waiter.local):
            return False
        if shard.closed and not shard.closed.isdisjoint(_slots(self._calls.get(token))):
            return False  # a seal is on its way, which ends the wait before the entry could
        argv = [b"REDRAFT", b"UNBLOCK", b"%d" % token, b"ERROR" if by_error else b"TIMEOUT"]
        shard.add_write(asker.taker_of(shard.batch), self._unblock_command, argv, 0)
        self._state.stir()
        return True

    def give_up(self) -> None:
        """The node stops, and does not learn any more what has become of these waits."""
        for token in list(self._sessions):
            self._finish(token, CommandError(UNKNOWN_OUTCOME))

    def _give_up(self, token: int) -> None:
        """The client is gone, and its wait can only be ended by the next leader."""
        self._forget(token)

    def _cancel(self, token: int) -> None:
        """The client is gone, or the link to its node."""
        self._forget(token)
        self._end(token, b"CHANGE")

    def check(self) -> None:
        """Assert the invariants."""
        assert self._following.keys() <= self._sessions.keys()
        assert self._timers.keys() <= self._sessions.keys()
        assert self._calls.keys() <= self._sessions.keys()
        for token, session in self._sessions.items():
            assert session.blocked is not None
            command = self._calls[token].command if token in self._calls else None
            if session.is_guest and session.whole is None and command is not None and command.kind is Kind.DATA_WRITE:
                assert session.side == self._state.place, "a guest's pop waits in a shard that its node has not asked"


def end_early(desk: Desk, session: Session, *, by_error: bool) -> bool:
    """End a session's wait, as by a timeout or with an error. Returns False if it has no wait that can be ended."""
    blocked = session.blocked
    if blocked is None or blocked.on_timeout is None:
        return False
    if not by_error:
        blocked.on_timeout()
    elif blocked.on_error is not None:
        blocked.on_error()
    else:
        desk.unblock(session, CommandError(errors.UNBLOCKED))
    return True


def _slots(call: BlockedCall | None) -> set[int]:
    """The slots of the keys that a command names, if it was executed here."""
    if call is None or call.command is None:
        return set()
    try:
        return {key_slot(call.argv[each]) for each in call.command.key_positions(call.argv)}
    except CommandError:
        return set()  # it will be refused


def _declared(table: CommandTable, name: bytes) -> Command:
    command = table.find(name)
    assert command is not None
    return command

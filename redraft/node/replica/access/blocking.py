"""Sessions blocked on keys: BLPOP and similar commands, and XREAD BLOCK.

The wait itself is replicated state (`keyspace.waiters`). This module maps it to its session, and ends it on timeout,
CLIENT UNBLOCK or disconnect. Ending a wait is a write (REDRAFT UNBLOCK), because log order decides who gets a
concurrently pushed element. A closed session's UNBLOCK precedes any later push, so no element is popped for it.

A wait is identified by a random token, chosen before the command is proposed so that it can be cancelled at any time. A
blocked XREAD is not logged, and ends immediately.

The log still decides the outcome after a leader change, because the next leader may commit an in-flight push that
serves the wait. So the session stays blocked and *follows the log* until it is served, or the new leader ends all waits
of earlier terms, which is its first action. In that case nothing was popped, so the command is retried with its
remaining timeout and keeps its queue position.

The client gets an unknown-outcome error if the log gives no result in time, or a snapshot skips the entries that may
contain it.

The sender of a forwarded command asks the next leader instead (`outcome_inquiries`). Below feature level 26 it follows
its own log. If it has no replica, the former leader does so for the proxy session, and either answers the request or
rejects it for a retry.

Commands whose keys span shards are handled by `sharding.transactions.blocking`, which subscribes to the events here.

Invariant: a session is in `_sessions` exactly while this module blocks it; those that follow the log are also in
`_following`.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet
from typing import Any, NamedTuple

from redraft.commands import errors
from redraft.commands.blocking_pops import with_remaining_timeout
from redraft.commands.command import Command, Kind
from redraft.commands.internal import ALL_WAITS
from redraft.commands.placeholders import REGISTERED
from redraft.commands.table import CommandTable
from redraft.error_codes import NOT_PROPOSED, UNKNOWN_OUTCOME
from redraft.errors import CommandError
from redraft.ids import NO_NODE, Term
from redraft.keyspace.key_set import KeySet, whole_shard
from redraft.keyspace.waiters import Waiter
from redraft.levels import TRANSACTIONS, WAITER_ORDER
from redraft.node.base.events import Event
from redraft.node.base.state import ShardState
from redraft.node.base.timers import Timer
from redraft.node.base.wait_limit import leader_wait_ms
from redraft.node.connections import NodeConnections
from redraft.node.replica.access.claim_timers import ClaimTimers
from redraft.node.replica.access.proxy_sessions import ProxySessions
from redraft.node.replica.access.shard_access import LoggedWait, ShardAccess, WaitReceiver
from redraft.node.replica.locks.waiter_keys import source_keys
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.origin import SessionKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.resp.reply import NIL_ARRAY
from redraft.slots import key_slot

TOKEN_BITS = 62


class BlockedCall(NamedTuple):
    """A command that blocks its session."""

    command: Command | None
    """None if the command was forwarded to the leader."""
    argv: list[bytes]
    since_ns: int
    """When the timeout in `argv` began, on the monotonic clock."""
    began_ms: int
    """When the wait began, on the replicated clock; 0 if it has not blocked yet."""
    ends: Any = NO_REPLY
    """The reply that ends the wait, if the client was unblocked while no leader could end it."""


class Blocking:
    """The clients of one node that block on one shard."""

    def __init__(
        self,
        node: NodeConnections[ShardState],
        state: ShardState,
        access: ShardAccess,
        proxies: ProxySessions,
        claim_timers: ClaimTimers,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._access = access
        self._registry = node.registry
        self._recorder = node.stats.recorder
        self._proxies = proxies
        self._claim_timers = claim_timers
        self._sessions: dict[int, Session] = {}
        self._tokens: dict[Session, int] = {}
        self._calls: dict[int, BlockedCall] = {}
        """The command of each wait, as the client sent it: SLOWLOG shows it when the wait is over."""
        self._keeps_positions = False
        """Whether all nodes have supported keeping a wait's queue position (feature level 5) since this term began."""
        self._timers: dict[int, Timer] = {}
        self._term = Term(0)
        """The last term in which this node has led."""
        self._following: dict[int, Term] = {}
        """The term of each wait that began under a lost leader, by token."""
        self._forwarded: dict[int, Any] = {}
        """Forwarded waits by token, each with its reply if the local log produced it before the leader responded."""
        self.placeholder_woken: Event[[Waiter]] = Event()
        """A placeholder is first in line for data, or was removed although its client may still be waiting."""
        self.last_served_index = 0
        """No entry after this one has ended a wait."""
        self.placeholder_registered: Event[[int]] = Event()
        """The command of the placeholder with this token has found no data."""
        self.sealing: Event[[AbstractSet[int]]] = Event()
        """These slots are about to be sealed."""
        self._waiter_command = _declared(node.table, b"redraft|waiter")
        self._unblock_command = _declared(node.table, b"redraft|unblock")

    def __len__(self) -> int:
        return len(self._sessions)

    def start(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Execute a blocking command. The session stays blocked until it gets the reply."""
        node = self._node
        token = session.forwarding.wait_token or node.random.getrandbits(TOKEN_BITS) | 1
        began_ms = session.forwarding.wait_began_ms
        session.forwarding.wait_began_ms = 0
        session.forwarding.wait_token = 0
        self._sessions[token] = session
        self._tokens[session] = token
        is_delayed = session.forwarding.delayed_call is argv
        since_ns = session.forwarding.delayed_since_ns if is_delayed else node.clock.monotonic_ns()
        session.forwarding.delayed_call = None
        self._calls[token] = BlockedCall(command, argv, since_ns, began_ms)
        self._registry.block(
            session,
            Blocked(
                WaitKind.KEYS,
                on_timeout=lambda: self._end(token, b"TIMEOUT"),
                on_error=lambda: self._end(token, b"ERROR"),
                on_cancel=lambda: self._cancel(token),
            ),
        )
        receiver = WaitReceiver(session, token)
        if command.kind is Kind.DATA_WRITE:
            if not self._keeps_positions:
                self._enable_positions()
            named = [b"REDRAFT", b"WAITER", b"%d" % token]
            if began_ms and self._keeps_positions:
                named.append(b"%d" % began_ms)
            self._access.write(session, command, [argv], wait=LoggedWait(receiver, (self._waiter_command, named)))
        else:
            self._read(token)

    def _read(self, token: int) -> None:
        session = self._sessions[token]
        (command, argv, *_) = self._calls[token]
        assert command is not None
        receiver = WaitReceiver(session, token)
        if replies := self._access.read([(receiver, 1)], command, [argv], session.database, wait_token=token):
            self.on_reply(receiver, replies[0])

    def _enable_positions(self) -> None:
        """Keep queue positions in a term that began at a lower feature level. Existing waits are restarted, because a
        replica that loaded them from an old image lacks their start times."""
        if self._node.table.level >= TRANSACTIONS and self._shard.raft.leader is not None:
            self._keeps_positions = True
            if any(not waiter.node for waiter in self._shard.keyspace.waiters.replicated()):
                self.clear()

    def on_reply(self, receiver: WaitReceiver, reply: Any) -> None:
        """Handle the result of a blocking command: its reply, or the Waiter if it blocked."""
        token = receiver.token
        if isinstance(reply, CommandError) and reply.text == UNKNOWN_OUTCOME:
            if token not in self._following:
                self._orphan(token)
        elif isinstance(reply, CommandError) and reply.text == NOT_PROPOSED:
            self._retry(token)
        elif not isinstance(reply, Waiter):
            self._record_pop(token, reply)
            self._calls.pop(token, None)  # it did not block, so SLOWLOG has already seen it
            self._finish(token, reply)
        elif token in self._sessions and token not in self._following:
            command, argv, since_ns, _, ends = self._calls[token]
            self._calls[token] = BlockedCall(command, argv, since_ns, reply.began_ms, ends)
            if reply.local and reply.argv != argv:
                self._proxies.report_blocked(receiver.session, reply.argv)
            if reply.timeout_ms:
                deadline_ns = since_ns + reply.timeout_ms * 1_000_000
                self._timers[token] = self._registry.timers.at(deadline_ns, lambda: self._end(token, b"TIMEOUT"))

    def _on_served(self, ended: list[tuple[int, Any]]) -> None:
        """Handle completed waits, given as (token, reply). A Waiter as the reply means that a new leader ended it."""
        woken: dict[int, Waiter] = {}
        for token, reply in ended:
            self.last_served_index = self._shard.applied.index
            if token == ALL_WAITS:
                self._end_following(*reply)
            elif token in self._forwarded:
                self._forwarded[token] = reply
            elif reply is REGISTERED:
                woken.pop(token, None)
                self.placeholder_registered.emit(token)
            elif isinstance(reply, Waiter) and reply.node:
                woken[token] = reply
            elif isinstance(reply, Waiter):
                self._retry(token, reply)
            elif self._was_ended_for_retry(token, reply):
                self._retry(token)
            else:
                self._record_pop(token, reply)
                self._finish(token, reply)
        for waiter in woken.values():
            self.placeholder_woken.emit(waiter)

    def on_applied(self) -> None:
        """Follow the entries that were just applied."""
        if self._shard.executor.write_context.served:
            self._on_served(self._shard.executor.take_served())
        if self._shard.keyspace.waiters.claim_changes:
            self._claim_timers.update()
        if not self._keeps_positions and self._state.is_ready_leader:
            self._enable_positions()

    def end_straddling(self, slots: AbstractSet[int]) -> None:
        """Before sealing slots, end and reroute blocked writes with keys both inside and outside them. The seal itself
        considers only the awaited keys, which exclude BLMOVE's destination."""
        for token, call in self._calls.items():
            if call.command is None or call.command.kind is not Kind.DATA_WRITE or token in self._following:
                continue
            if len({slot in slots for slot in _slots(call)}) > 1:
                self._log_end(token, b"CHANGE")
        self.sealing.emit(slots)

    def return_to_sender(self, proxy: Session) -> bool:
        """End a proxy session's blocked write, unless it is served first. Its request is then refused, and keeps its
        queue position if it is sent again. Returns False if the session has no such write that this leader can end."""
        token = self._tokens.get(proxy)
        if token is None or token in self._following:
            return False
        command = self._calls[token].command
        if command is None or command.kind is not Kind.DATA_WRITE:
            return False
        self._log_end(token, b"CHANGE")
        return True

    def _was_ended_for_retry(self, token: int, reply: Any) -> bool:
        """Whether `end_straddling` or `return_to_sender` ended a wait of this node. The same log command is used for
        disconnected clients."""
        if not isinstance(reply, CommandError) or reply.text != errors.UNBLOCKED_BY_CHANGE:
            return False
        is_primary = self._shard.executor.fence is None
        return is_primary and token in self._calls and self._calls[token].command is not None

    def clear(self) -> None:
        """On becoming leader, end all waits left by earlier leaders or an earlier run of this node, including those
        that are logged but not yet applied."""
        shard = self._shard
        self._term = shard.raft.term
        self._keeps_positions = self._node.table.level >= WAITER_ORDER
        if not (shard.raft.is_alone and shard.has_applied_earlier_terms()) or shard.keyspace.waiters.replicated():
            argv = [b"REDRAFT", b"UNBLOCK", b"ALL", b"%d" % shard.raft.term]
            self._access.locks.log(argv, 0, whole_shard(), may_wait=False)

    def on_leadership_lost(self) -> None:
        """Retry blocked reads, and make blocked writes follow the log."""
        self.retry_reads()
        for token in list(self._sessions):
            if token not in self._following:
                self._orphan(token)

    def retry_reads(self, have_moved: Callable[[list[bytes]], bool] | None = None) -> None:
        """Retry blocked reads, which are not logged: those whose keys `have_moved`, or all of them after a loss of
        leadership or a replacement of the keyspace."""
        keyspace = self._shard.keyspace
        for token in list(self._sessions):
            waiter = keyspace.waiters.by_token.get(token)
            if waiter is not None and waiter.local and (have_moved is None or have_moved(waiter.keys)):
                keyspace.remove_waiter(token)
                self._retry(token, waiter, has_moved=have_moved is not None)

    def _orphan(self, token: int) -> None:
        """Make a wait follow the log, because this node is no longer the leader and cannot end it."""
        call = self._calls.get(token)
        session = self._forget(token)
        if session is not None:
            assert call is not None
            self.follow_log(session, token, self._term, call)

    def follows(self, token: int) -> bool:
        """Whether a wait lost its leader and is waiting for the log to decide its outcome."""
        return token in self._following

    def _retry(self, token: int, waiter: Waiter | None = None, *, has_moved: bool = False) -> None:
        """Retry a command on the current leader after its wait ended without a reply. `waiter` is the wait, if it had
        started. `has_moved` marks a read whose slots have migrated."""
        call = self._calls.get(token)
        session = self._forget(token)
        began_ms = waiter.began_ms if waiter is not None else call.began_ms if call is not None else 0
        is_local_read = waiter.local if waiter is not None else has_moved
        if session is None or (not is_local_read and self._proxies.refuse(session, began_ms)):
            return
        if call is not None and call.ends is not NO_REPLY:
            self._registry.unblock(session, call.ends)
            return
        # A proxy session follows migrating keys. If this node has lost leadership, the error makes its sender retry.
        if call is None or (session.is_internal and not has_moved):
            self._registry.unblock(session, CommandError(errors.UNBLOCKED_BY_CHANGE))
            return
        passed_ms = (self._node.clock.monotonic_ns() - call.since_ns) // 1_000_000
        session.forwarding.wait_began_ms = 0 if is_local_read else began_ms
        self._registry.return_calls(
            session, [with_remaining_timeout(call.argv if waiter is None else waiter.argv, passed_ms)]
        )

    def track_forwarded(self, token: int) -> None:
        """Start tracking the token of a forwarded blocking command."""
        self._forwarded[token] = NO_REPLY

    def untrack_forwarded(self, token: int) -> Any:
        """Stop tracking a forwarded wait. Returns the reply that the log has already produced, or NO_REPLY."""
        return self._forwarded.pop(token, NO_REPLY)

    def follow_log(self, session: Session, token: int, term: Term, call: BlockedCall, ended: Any = NO_REPLY) -> None:
        """Wait for the log to decide a blocking command whose leader in `term` was lost. `ended` is the reply that the
        log has already produced, if any."""
        self._sessions[token] = session
        self._tokens[session] = token
        self._calls[token] = call
        if ended is not NO_REPLY:
            self._on_served([(token, ended)])
            return
        self._following[token] = term
        self._registry.block(
            session,
            Blocked(
                WaitKind.KEYS,
                on_timeout=lambda: self._end_later(token, NIL_ARRAY),
                on_error=lambda: self._end_later(token, CommandError(errors.UNBLOCKED)),
                on_cancel=lambda: self._abandon(token),
            ),
        )
        self._fail_later(token, UNKNOWN_OUTCOME)

    def _fail_later(self, token: int, text: str) -> None:
        self._timers[token] = self._registry.timers.after(
            self._node.running, leader_wait_ms(self._node.settings), lambda: self._finish(token, CommandError(text))
        )

    def _end_later(self, token: int, reply: Any) -> None:
        """Set the reply to use if the log ends the wait without serving it."""
        self._calls[token] = self._calls[token]._replace(ends=reply)

    def _end_following(self, before: Term, kept: list[int]) -> None:
        """Retry the waits of earlier terms, which a new leader has ended. It ends the `kept` ones later."""
        for token in [token for token, term in self._following.items() if term < before and token not in kept]:
            self._retry(token)
        if self._shard.raft.leader is not None and self._shard.raft.term == before:
            for token in kept:
                self._log_end(token, b"RETRY")

    def on_log_skipped(self) -> None:
        """After a snapshot install, mark the outcome of waits missing from it as unknown. They either ended in the
        skipped entries or have not started yet."""
        waiting = self._shard.keyspace.waiters.by_token
        for token in [token for token in self._following if token not in waiting]:
            self._finish(token, CommandError(UNKNOWN_OUTCOME))
        for token, ended in self._forwarded.items():
            if ended is NO_REPLY and token not in waiting:
                self._forwarded[token] = CommandError(UNKNOWN_OUTCOME)

    def _record_pop(self, token: int, reply: Any) -> None:
        """If a command has consumed something, record that as its session's write."""
        if (call := self._calls.get(token)) is None or reply is NIL_ARRAY or isinstance(reply, CommandError):
            return
        if call.command is None or call.command.kind is Kind.DATA_WRITE:
            self._sessions[token].note_written(self._shard.group, self._shard.applied.index)

    def _finish(self, token: int, reply: Any) -> None:
        call = self._calls.get(token)
        session = self._forget(token)
        if session is not None:
            is_slow = not self._recorder.slow_ns and (reply is not NIL_ARRAY or self._node.has_redis_8_formats())
            if is_slow and call is not None and call.command is not None:
                self._recorder.on_slow(session, call.command, call.argv, 0)  # waiting does not count as execution time
            self._registry.unblock(session, reply)

    def _forget(self, token: int) -> Session | None:
        timer = self._timers.pop(token, None)
        if timer is not None:
            timer.cancel()
        self._following.pop(token, None)
        self._calls.pop(token, None)
        if (session := self._sessions.pop(token, None)) is not None:
            self._tokens.pop(session, None)
        return session

    def _end(self, token: int, reason: bytes) -> None:
        """End a wait early, unless it is served first. `reason` is TIMEOUT, ERROR or CHANGE."""
        keyspace = self._shard.keyspace
        reply = CommandError(errors.UNBLOCKED) if reason == b"ERROR" else NIL_ARRAY
        if self._is_unlogged(token):
            keyspace.remove_waiter(token)
            self._finish(token, reply)
            return
        if token in self._calls:
            self._end_later(token, reply)  # in case this node loses leadership before the UNBLOCK is logged
            if self._access.locks.is_active and self._access.locks.blocks(self._locked_by(token)):
                if token in self._timers:
                    self._timers[token].cancel()
                self._fail_later(token, UNKNOWN_OUTCOME)  # a transaction in doubt may have served it
        self._log_end(token, reason)

    def _is_unlogged(self, token: int) -> bool:
        waiter = self._shard.keyspace.waiters.by_token.get(token)
        return waiter is not None and waiter.local

    def _log_end(self, token: int, reason: bytes) -> None:
        keys = self._locked_by(token)
        self._access.locks.log([b"REDRAFT", b"UNBLOCK", b"%d" % token, reason], 0, keys, may_wait=not keys.is_whole)

    def _locked_by(self, token: int) -> KeySet:
        """The keys of a wait, since a transaction may count on serving it. If it is not registered, they are unknown
        but cannot be locked yet."""
        waiter = self._shard.keyspace.waiters.by_token.get(token)
        return whole_shard() if waiter is None else KeySet(writes=source_keys(waiter))

    def unblock_and_reply(self, session: Session, requester: Session, *, by_error: bool) -> bool:
        """End a session's wait by a log entry, whose reply tells `requester` whether it ended the wait or an element
        came first. Returns False if no entry from this node can end the wait."""
        token = self._tokens.get(session, 0)
        shard = self._shard
        leader = shard.raft.leader
        can_propose = leader is not None and leader.transferee == NO_NODE  # else the entry would be refused
        if token == 0 or not can_propose or token in self._following or self._is_unlogged(token):
            return False
        if shard.closed and not shard.closed.isdisjoint(_slots(self._calls.get(token))):
            return False  # a pending seal will end the wait first
        keys = self._locked_by(token)
        if not keys.is_whole and any(map(self._access.locks.is_locked, keys.writes)):
            return False
        argv = [b"REDRAFT", b"UNBLOCK", b"%d" % token, b"ERROR" if by_error else b"TIMEOUT"]
        shard.add_write(requester.reply_segment(shard.batch), self._unblock_command, argv, 0).add_keys(keys)
        self._state.activate()
        return True

    def fail_all(self) -> None:
        """Fail all waits with an unknown outcome, because the node is shutting down."""
        for token in list(self._sessions):
            self._finish(token, CommandError(UNKNOWN_OUTCOME))

    def _abandon(self, token: int) -> None:
        """Stop tracking the wait of a disconnected client; only the next leader can end it."""
        self._forget(token)

    def _cancel(self, token: int) -> None:
        """End a wait because its client, or the client's node, has disconnected."""
        self._forget(token)
        self._end(token, b"CHANGE")

    def check(self) -> None:
        """Assert the invariants."""
        assert self._tokens == {session: token for token, session in self._sessions.items()}
        assert self._following.keys() <= self._sessions.keys()
        assert self._timers.keys() <= self._sessions.keys()
        assert self._calls.keys() <= self._sessions.keys()
        for token, session in self._sessions.items():
            assert session.blocked is not None
            command = self._calls[token].command if token in self._calls else None
            if session.kind is SessionKind.PROXY and command is not None and command.kind is Kind.DATA_WRITE:
                assert session.shard_index == self._state.shard_index, "a forwarded pop is blocked in the wrong shard"


def end_early(registry: SessionRegistry, session: Session, *, by_error: bool) -> bool:
    """End a session's wait, as by a timeout or with an error. Returns False if it has no wait that can be ended."""
    blocked = session.blocked
    if blocked is None or blocked.on_timeout is None:
        return False
    if not by_error:
        blocked.on_timeout()
    elif blocked.on_error is not None:
        blocked.on_error()
    else:
        registry.unblock(session, CommandError(errors.UNBLOCKED))
    return True


def _slots(call: BlockedCall | None) -> set[int]:
    return set(map(key_slot, _keys(call)))


def _keys(call: BlockedCall | None) -> list[bytes]:
    """The keys that a command names, if it was executed here."""
    if call is None or call.command is None:
        return []
    try:
        return [call.argv[position] for position in call.command.key_positions(call.argv)]
    except CommandError:
        return []  # the command will be rejected


def _declared(table: CommandTable, name: bytes) -> Command:
    command = table.find(name)
    assert command is not None
    return command

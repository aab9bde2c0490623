"""Forwards commands to a shard's leader, and completes or retries them.

Any node accepts any command. A non-leader sends a client's consecutive commands as one request and blocks the session
until the reply arrives. This keeps replies in order, and a pipeline costs one message each way. Session state
(protocol, MULTI queue, name) stays on the client's node, which also runs session and node commands, even in a
transaction (`transaction_plan`). The leader keeps a proxy session (`request_handler`).

Requests are held while the node waits for a leader, its own lease or a leadership transfer. They fail with CLUSTERDOWN
after `leader_wait_ms`, or `wait_limit_ms` if this node is the leader or the leader is stalled but sending keepalives
(`liveness`). After one timeout, held requests fail at the next Raft tick until there is a leader: clients multiplex
over one connection, so commands for healthy shards would wait behind them. `allow-stale` scripts then run locally.

While a long script blocks the leader, or enough voters to prevent a quorum, held requests get BUSY. SCRIPT KILL and
FUNCTION KILL go to the node running the script, even if it leads no shard.

Writes execute exactly once (docs/design/exactly-once.md). If the link or the leader is lost before the reply, a
read-only request is retried. For one with writes, the leader is asked which calls were executed (`outcome_inquiries`),
and the others are retried; below feature level 26 it fails with an unknown outcome. A former leader refuses a request
before executing any of it, so that is retried too. A blocking command is sent alone, with a random token that
identifies its outcome in the log (`blocking`).

Invariants: a session has at most one request and is blocked meanwhile. A request is in flight only while links exist in
both directions, so a lost message is always signalled by a link closing (`on_lost`). A change of leader also ends the
wait, even if the links stay open (`on_leader_lost`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from functools import partial
from itertools import takewhile
from random import Random
from typing import Any

from redraft.acl.user import DEFAULT_USER
from redraft.commands import errors
from redraft.commands.blocking_pops import has_timed_out, with_remaining_timeout
from redraft.commands.command import Command, Kind
from redraft.commands.traits import ALONE, MAY_WAIT, URGENT
from redraft.error_codes import NO_LEADER, NOT_PROPOSED, UNKNOWN_OUTCOME
from redraft.errors import CommandError, CorruptDataError
from redraft.ids import NO_NODE, Index, NodeId, Term
from redraft.keyspace.reply_cache import Record, RequestId
from redraft.levels import EXACTLY_ONCE, MIXED_TRANSACTIONS, WATCH_RECORDS
from redraft.node.base.events import Event
from redraft.node.base.read_permit import ReadPermit
from redraft.node.base.state import ShardState
from redraft.node.base.wait_limit import leader_wait_ms, wait_limit_ms
from redraft.node.dispatch.forward_request import (
    BLOCKING_READ,
    IN_DOUBT,
    IN_FLIGHT,
    INTERNAL,
    NO_TARGET,
    PINNED_EXEC,
    UNSENT,
    WAITING_KINDS,
    WITH_MULTI,
    ForwardedRequest,
)
from redraft.node.dispatch.local_dispatch import LocalDispatch
from redraft.node.dispatch.transaction_plan import TransactionPlan, requeued
from redraft.node.forwarding.forwarded_rights import with_rights
from redraft.node.forwarding.read_index import ReadIndexReads
from redraft.node.forwarding.request_batcher import RequestBatcher
from redraft.node.peers.outcome_inquiries import Inquiry
from redraft.node.replica.access.blocking import TOKEN_BITS, BlockedCall
from redraft.node.resources import NodeResources
from redraft.node.scripts.busy_script import is_kill
from redraft.node.sessions.batching import encode_returned, returned_positions
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.no_touch import NO_TOUCH_FLAG
from redraft.node.sessions.origin import SessionKind
from redraft.node.sessions.session import NO_REPLY, Session
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import Answer, AnswerKind, Interrupt, Request
from redraft.raft.ready import ReadState
from redraft.resp.elements import elements, is_array, split_replies
from redraft.resp.elements import replies as replies_in
from redraft.resp.encoder import ENCODED_OK, encode, encode_all
from redraft.resp.parser import pack_large
from redraft.resp.reply import NIL_ARRAY
from redraft.shard.entry import pack_all, unpack
from redraft.shard.mixed import BEGIN, END, Mixed

NO_MULTI_MS = 1000
"""How long transactions are queued in their sessions after the leader has refused some as mixed calls."""
FORMER_LEADER_GRACE_MS = 500
"""How long a former leader may take to report a write's outcome."""
_NO_ARRAY = (encode(NIL_ARRAY, 2), encode(NIL_ARRAY, 3))
_DEPOSED = encode(CommandError(errors.UNBLOCKED_BY_CHANGE), 2)
_ANSWER_IN_DOUBT = AnswerKind.IN_DOUBT


def _own_replies(called: list[Command], data: bytes) -> tuple[list[Command | None], bytes]:
    """For counting errors: mixed calls and their replies, with the results of queued calls in place of QUEUED. The
    calls of a transaction that did not run are None. Raises ValueError."""
    executed: list[Command | None] = [*called]
    replies = split_replies(data, len(called))
    start = 0
    for position, command in enumerate(called):
        if command.role is BEGIN:
            start = position + 1
        elif command.role is END and is_array(replies[position]):
            replies[start : position + 1] = *elements(replies[position]), ENCODED_OK
        elif command.role is END:
            executed[start:position] = [None] * (position - start)
    return executed, b"".join(replies)


class Forwarder:
    """Tracks the requests that this node forwards to one shard's leader."""

    def __init__(
        self,
        node: NodeResources[ShardState],
        state: LocalDispatch,
        request_batcher: RequestBatcher,
        reads: ReadIndexReads,
    ) -> None:
        self._inquiries = node.inquiries
        self._node = node
        self._state = state
        self._shard = state.shard
        self._blocking = state.blocking
        self._request_batcher = request_batcher
        self._registry = node.registry
        self._leadership = state.leadership
        self._liveness = node.network.liveness
        self._peers = node.peers
        self._reads = reads
        self._resolver = state.resolver
        self._memory_quota = state.memory_quota
        self._dispatcher = state.dispatcher
        self._slot_map = node.slot_map
        self._watches = state.watches
        self._exec = state.exec
        self._recorder = node.stats.recorder
        self._handover = state.handover
        self.replies_recovered: Event[[Session]] = Event()
        """A session is about to get recorded replies, without the messages that accompanied the lost answer."""
        self.requests: dict[int, ForwardedRequest] = {}
        """Unanswered requests, by session id."""
        self.held: dict[int, ForwardedRequest] = {}
        """The unsent requests, waiting for a leader."""
        self._waiting: set[int] = set()
        """The session ids of the requests that may block."""
        self._with_deadline: dict[int, ForwardedRequest] = {}
        """The requests that have a `reply_deadline_ns`."""
        self._sender = Random(f"{node.run_id} {node.started_us}").getrandbits(62) + 1
        self.answered_index = 0
        """The highest write index in any answer."""
        self._next_number = 1
        self._no_multi_until_ms = 0
        self.unapplied_indexes: deque[ReadState] = deque()
        """Confirmed read indexes that are not yet applied locally."""
        self._proxy_nodes: dict[Session, NodeId] = {}
        """The node holding each session's proxy. The session may itself be a proxy whose slots have moved."""
        self._schedule = node.scheduler.dispatch.task(self.step)
        self._schedule_tick = node.scheduler.deferrable_tick.task(self.tick, self._has_timeouts)
        self._await_leader = state.leadership.refreshed.task(self.step, lambda: self.held)

    @property
    def is_idle(self) -> bool:
        """Whether no request is outstanding."""
        return not self.requests

    def needs_ticks(self) -> bool:
        """Whether a request has a timeout that `tick` must enforce: it is held, or awaits a former leader's reply."""
        return bool(self.held or self._with_deadline)

    def _has_timeouts(self) -> bool:
        """Whether `tick` may have work. A command that is blocked at the leader causes none."""
        return self.needs_ticks() or self._state.is_leaderless or len(self.requests) > len(self._waiting)

    def forward(self, request: ForwardedRequest) -> None:
        """Queue a request and block its session until the reply. It is sent later in the tick, so it cannot complete
        while the caller is still using the session."""
        session = request.session
        request.deadline_ns = self._node.running.now_ns() + leader_wait_ms(self._node.settings) * 1_000_000
        if request.kind in WAITING_KINDS and request.writes:
            self._assign_token(request)
            request.began_ms = session.forwarding.wait_began_ms
            session.forwarding.wait_began_ms = 0
        self.requests[session.id] = request
        blocked = Blocked(WaitKind.LEADER, on_cancel=lambda: self._forget(session))
        if request.kind in WAITING_KINDS:
            self._waiting.add(session.id)
            request.asked_ns = self._node.clock.monotonic_ns()
            blocked.on_timeout = lambda: self._interrupt(request, by_error=False)
            blocked.on_error = lambda: self._interrupt(request, by_error=True)
        self._registry.block(session, blocked)
        if request.kind is not WITH_MULTI:
            self.hold(request)
        elif not self.send_now(request):
            self._take_back(request)

    def _take_back(self, request: ForwardedRequest) -> None:
        """End an unexecuted request that cannot be held as it is: a request batch, or one `WITH_MULTI`."""
        self.end(request)
        if request.kind is WITH_MULTI:
            self._no_multi_until_ms = self._node.steady_ms + NO_MULTI_MS
        if request.batch:
            self._request_batcher.unbatch(request)
        else:
            self._registry.return_calls(request.session, request.commands)

    def may_send_multi(self) -> bool:
        """Whether the leader is likely to accept a request `WITH_MULTI`."""
        return (
            self._node.table.level >= MIXED_TRANSACTIONS
            and self._node.steady_ms >= self._no_multi_until_ms
            and self.is_reachable(self._shard.raft.leader_id)
        )

    def send_now(self, request: ForwardedRequest) -> bool:
        """Send a request to the leader, if that is another node and there are links both ways. Returns whether it
        was sent."""
        self._schedule_tick()
        raft = self._shard.raft
        if not self.is_reachable(raft.leader_id):
            return False
        self.requests[request.session.id] = request
        self._send(request, raft.leader_id, raft.term, self._slot_map.epoch_of(self._shard.group))
        return True

    def _assign_token(self, request: ForwardedRequest) -> None:
        """Assign the random token that identifies a blocking request in the log."""
        request.token = self._node.random.getrandbits(TOKEN_BITS) | 1
        self._blocking.track_forwarded(request.token)

    def hold(self, request: ForwardedRequest) -> None:
        """Keep a request until `step` can send or execute it."""
        self._schedule_tick()
        request.state = UNSENT
        request.to = NO_NODE
        request.round = 0
        if request.reply_deadline_ns:
            self._set_reply_deadline(request, 0)
        self.held[request.session.id] = request
        self._await_leader()
        self._schedule()
        if self._state.is_quiesced:  # the shard may have quiesced while the request was in flight
            self._state.activate()

    def tick(self) -> None:
        """Time out held requests and those awaiting a former leader."""
        now_ns = self._node.running.now_ns()
        if self._peers.busy:
            self._find_endless()
            for request in list(self.held.values()):
                if request.kind is not INTERNAL and self.held.get(request.session.id) is request:
                    self.answer_if_blocked(request)
        is_led = self._shard.raft.leader is not None or self.is_reachable(self._shard.raft.leader_id)
        self._state.is_leaderless = self._state.is_leaderless and not is_led
        if self.held and self._shard.raft.leader is None and not self._liveness.is_in_grace(self._shard.raft.leader_id):
            for request in [
                request for request in self.held.values() if self._state.is_leaderless or request.deadline_ns <= now_ns
            ]:
                self._state.is_leaderless = not is_led
                self._refuse(request)
        elif self.held:
            late_ns = now_ns - (wait_limit_ms(self._node.settings) - leader_wait_ms(self._node.settings)) * 1_000_000
            for request in [request for request in self.held.values() if request.deadline_ns <= late_ns]:
                self._refuse(request)
        for request in self.held.values():
            request.refused_by = NO_TARGET  # the refusal may have been for a migration that was then aborted
        leads = (self._shard.raft.leader_id, self._shard.raft.term)
        for request in [request for request in self._with_deadline.values() if request.reply_deadline_ns <= now_ns]:
            if (request.to, request.term) == leads:
                self._set_reply_deadline(request, 0)  # the leader was briefly unknown, as when dropping the replica
            else:
                self.fail(request, UNKNOWN_OUTCOME)
        if self.held:
            self._schedule()

    def _set_reply_deadline(self, request: ForwardedRequest, deadline_ns: int) -> None:
        request.reply_deadline_ns = deadline_ns
        if deadline_ns:
            self._with_deadline[request.session.id] = request
        else:
            self._with_deadline.pop(request.session.id, None)

    def _find_endless(self) -> None:
        """Mark the scripts that were sent to a busy node."""
        for request in [request for request in self.requests.values() if request.to in self._peers.busy]:
            called = request.called or map(self._node.table.lookup_forwarded, request.commands)
            request.may_be_endless = request.kind is not INTERNAL and any(command.has_inner_calls for command in called)

    def forward_kill(self, session: Session, argv: list[bytes]) -> bool:
        """Send SCRIPT KILL or FUNCTION KILL to a node that runs a long script. Returns False if there is none."""
        if self._busy_peer() == NO_NODE:
            return False
        request = ForwardedRequest(session, [argv])
        self.forward(request)
        self.answer_if_blocked(request)
        return True

    def _busy_peer(self) -> NodeId:
        return min(filter(self.is_reachable, self._peers.busy), default=NO_NODE)

    def answer_if_blocked(self, request: ForwardedRequest) -> None:
        """Keep a held request from waiting for a long script at another node."""
        raft = self._shard.raft
        if request.split is None and all(map(is_kill, request.commands)) and (peer := self._busy_peer()) != NO_NODE:
            self._send(request, peer, raft.term, self._slot_map.epoch_of(self._shard.group))
            return
        busy = {peer for peer in self._peers.busy if self.is_reachable(peer) or self._liveness.is_in_grace(peer)}
        voters = busy.intersection(raft.conf.voters)
        if raft.leader_id in busy or (voters and 2 * len(voters) >= len(raft.conf.voters)):
            error = CommandError(self._peers.busy[raft.leader_id if raft.leader_id in busy else min(voters)])
            self.fail(request, (error if request.split is None else errors.exec_aborted_by(error)).text)

    def _refuse(self, request: ForwardedRequest) -> None:
        """Fail a request for lack of a leader. If it contains an `allow-stale` script, reroute its commands instead;
        the others return here as new requests."""
        session = request.session
        commands = request.commands if request.split is None and request.kind is not INTERNAL else []
        if not any(
            self._resolver.runs_without_data(self._node.table.lookup_forwarded(argv), argv) for argv in commands
        ):
            self.fail(request, NO_LEADER)
            return
        self.end(request)
        self._registry.return_calls(session, commands)

    def step(self) -> None:
        """Send held requests to the current leader, or execute them locally."""
        if not self.held:
            return
        leading = self._shard.raft.leader
        if leading is not None and self._leadership.permit() is None:
            if not self._leadership.is_transferring():
                self._confirm_leadership()
            return
        leader = self._shard.raft.leader_id
        term = self._shard.raft.term
        asked = (leader, term, self._slot_map.epoch_of(self._shard.group))
        for request in list(self.held.values()):
            if self.held.get(request.session.id) is not request:
                continue
            if leading is None and self._registry.cut_short(request.session):
                continue
            if (
                request.kind is not INTERNAL
                and request.session.gets_redirects(self._node.settings)
                and self._answer_moved(request)
            ):
                continue
            if self._has_lost_watches(request, leader):
                self.abort(request)
            elif (permit := self._leadership.permit()) is not None:
                self._execute_locally(request, permit)
            elif request.refused_by == asked or not self.is_reachable(leader):
                continue
            elif request.kind is BLOCKING_READ:
                self.end(request)
                self._reads.enqueue(request.session, request.commands)
            elif self._may_forward(request):
                self._send(request, *asked)

    def _has_lost_watches(self, request: ForwardedRequest, leader: NodeId) -> bool:
        """Whether a transaction's watches are broken, or pinned to a node that no longer leads."""
        if request.kind is PINNED_EXEC:
            return self._proxy_nodes.get(request.session) != leader
        return request.split is not None and request.session.watch.is_dirty

    def _may_forward(self, request: ForwardedRequest) -> bool:
        """Whether a request may be forwarded. A proxy session's may not, since the client's node retries it, unless
        slots moved partway through its commands."""
        session = request.session
        return session.kind is not SessionKind.PROXY or session.shard_index != self._state.shard_index

    def reroute(self) -> None:
        """Reroute all unsent requests after a slot map change."""
        self._request_batcher.reroute()
        for request in [request for request in self.held.values() if request.kind is not INTERNAL]:
            session = request.session
            passed_ms = (self._node.clock.monotonic_ns() - request.asked_ns) // 1_000_000
            commands = request.commands
            if request.kind is PINNED_EXEC:
                self.abort(request)
                continue
            if request.split is not None:
                commands = requeued(session, request.split.queued)
            elif request.kind in WAITING_KINDS:
                commands = [with_remaining_timeout(commands[0], passed_ms)]
            self.end(request)
            session.forwarding.wait_began_ms = request.began_ms
            self._registry.return_calls(session, commands)

    def is_reachable(self, leader: NodeId) -> bool:
        """Whether a request can be sent to a node."""
        return leader not in (NO_NODE, self._node.id) and self._peers.can_answer(leader)

    def _answer_moved(self, request: ForwardedRequest) -> bool:
        """With `redirect moved`, redirect a client to a leader that was found meanwhile. Returns whether it did."""
        session = request.session
        moved = [
            error
            for argv in request.commands
            if (error := self._resolver.maybe_moved(session, self._node.table.lookup_forwarded(argv), argv)) is not None
        ]
        if not moved:
            return False
        if request.split is not None:
            self.finish(request, encode(moved[0], session.protocol))
            return True
        self.end(request)
        later = self._registry.detach_backlog(session)
        self._dispatcher.route(session, request.commands, None, self._leadership.permit())
        self._registry.resume_with(session, later)
        return True

    def _confirm_leadership(self) -> None:
        """Request a read index for the held requests, because this node is leader without a lease."""
        asking = [request for request in self.held.values() if not request.round]
        if asking:
            context = self._reads.confirm_leadership()
            for request in asking:
                request.round = context

    def on_read_indexes(self, reads: Iterable[ReadState]) -> None:
        """Execute the held requests whose read index is confirmed and applied."""
        self.unapplied_indexes.extend(reads)
        while self.unapplied_indexes and self.unapplied_indexes[0].index <= self._shard.applied.index:
            read = self.unapplied_indexes.popleft()
            permit = self._reads.permit_for(read)
            for request in [request for request in self.held.values() if request.round == read.context]:
                if self.held.get(request.session.id) is not request:
                    continue  # ended by an earlier request
                if permit is None or self._shard.raft.leader is None or self._leadership.is_transferring():
                    # An earlier request started a leadership transfer; hold this one for the new leader.
                    request.round = 0
                    continue
                if self._has_lost_watches(request, self._node.id):
                    self.abort(request)
                    continue
                self._execute_locally(request, permit)

    def on_leadership_lost(self) -> None:
        """Discard pending read index rounds, which can no longer complete."""
        self.unapplied_indexes.clear()
        for request in self.held.values():
            request.round = 0

    def _send(self, request: ForwardedRequest, leader: NodeId, term: Term, epoch: int) -> None:
        session = request.session
        request.state = IN_FLIGHT
        request.to = leader
        request.term = term
        request.epoch = epoch
        request.map_version = self._slot_map.version
        request.number = self._next_number
        request.sent_ns = self._node.running.now_ns()
        self._next_number += 1
        self.held.pop(session.id, None)
        proxy_node = self._proxy_nodes.get(session)
        # SCRIPT KILL may go to a busy follower, while the proxy stays at the leader.
        if proxy_node != leader and (proxy_node is None or leader == self._shard.raft.leader_id):
            self._proxy_nodes[session] = leader
            if self._state.shard_index not in session.forwarding.shards:
                session.forwarding.shards += (self._state.shard_index,)
        if request.begins_watch:
            self._registry.census.note(session)
            session.watch.is_remote = True
            session.watch.is_pinned |= self._node.table.log_level < WATCH_RECORDS
        packed = request.packed or pack_all(request.commands)
        permissions = b""
        if session.permissions is not None or session.user != DEFAULT_USER:
            packed, permissions = with_rights(self._node.table, request, packed)
        group = self._shard.group
        sender = 0
        if request.writes and request.kind is not INTERNAL and self._node.table.level >= EXACTLY_ONCE:
            sender = self._sender
            request.sent_after = max(self.answered_index, self._shard.applied.index)
        self._peers.send_request(
            leader,
            Request(
                session.id, request.number, session.database,
                session.protocol if request.split is None else request.split.protocol, packed,
                request.split is not None, session.written.get(group, 0), request.token,
                term if sender or request.token or request.kind is PINNED_EXEC else 0,
                group, request.began_ms, epoch, request.kind is INTERNAL, session.gets_redirects(self._node.settings),
                session.user, permissions, session.reports_reads, self._node.table.log_level,
                is_no_touch=NO_TOUCH_FLAG in session.flags, is_shared=self._is_shared(request), sender=sender,
                watch_records=() if request.split is None else (*session.watch.portable_records(),),
                has_multi=request.kind is WITH_MULTI, shared_reads=request.shared_reads,
            ),
        )  # fmt: skip

    def _is_shared(self, request: ForwardedRequest) -> bool:
        """Whether a request has all remaining calls of a batch of several clients, or likewise must not wait."""
        if (request.batch and len(request.batch.clients) > 1) or request.kind is WITH_MULTI:
            return True
        session = request.batch.senders[0] if request.batch else request.session
        return session.id in self._registry.batched_calls and not session.backlog

    def _execute_locally(self, request: ForwardedRequest, permit: ReadPermit) -> None:
        """Execute a request locally. The session's backlog arrived later and needs a newer read permit."""
        session = request.session
        self.end(request)
        self._registry.release(session)
        session.forwarding.wait_began_ms = request.began_ms
        if session.watch.is_remote:
            session.watch.on_observer_lost()
        if request.kind is INTERNAL:
            self.add_internal(session, request.commands, request.packed)
            self._registry.unblock(session, NO_REPLY)
            return
        commands = request.commands if request.split is None else requeued(session, request.split.queued)
        later = self._registry.detach_backlog(session)
        self._node.clients.slices.begin()
        self._dispatcher.route(session, commands, None, permit)
        self._registry.resume_with(session, later)

    def end(self, request: ForwardedRequest) -> Any:
        """Stop tracking a request. Returns a blocking command's reply if the log has produced one, else NO_REPLY."""
        if request.state is IN_DOUBT:
            self._end_doubt(request)
        number = request.session.id
        self.requests.pop(number, None)
        self.held.pop(number, None)
        if self._waiting or self._with_deadline:
            if request.kind is BLOCKING_READ:  # it continues without being unblocked
                self._registry.census.note(request.session)
            self._waiting.discard(number)
            self._with_deadline.pop(number, None)
        return self._blocking.untrack_forwarded(request.token) if request.token else NO_REPLY

    def _forget(self, session: Session) -> None:
        """Drop the request of a disconnected client."""
        request = self.requests.get(session.id)
        if request is not None:
            self.end(request)

    def cancel(self, request: ForwardedRequest) -> None:
        """Drop a request whose client is being disconnected, and tell the leader to start no more of its calls."""
        self.close_proxy(request.session)
        self.end(request)
        if request.batch:
            self._request_batcher.discard(request)

    def close_proxy(self, session: Session) -> None:
        """Tell the leader to drop the proxy of a session that has closed or no longer watches keys."""
        leader = self._proxy_nodes.pop(session, NO_NODE)
        if leader != NO_NODE:
            self._peers.send_request(leader, Request(session.id, 0, 0, 2, b"", group=self._shard.group))

    def _forget_proxies(self, peer: NodeId) -> None:
        """Give up the proxy sessions at a lost leader."""
        for session in [session for session, leader in self._proxy_nodes.items() if leader == peer]:
            if session.watch.is_remote:
                session.watch.on_observer_lost()
            # Keep tracking a proxy that may still reply: its watches must be dropped with the session's.
            if session.id not in self.requests or self.requests[session.id].to != peer:
                self.close_proxy(session)

    def awaits_leader(self, session: Session) -> bool:
        """Whether a session's request is waiting for a leader."""
        return session.id in self.held

    def is_blocked_remotely(self, session: Session) -> bool:
        """Whether the session has a blocking command outstanding on the leader."""
        request = self.requests.get(session.id)
        return request is not None and request.kind in WAITING_KINDS and request.state is not UNSENT

    def _interrupt(self, request: ForwardedRequest, *, by_error: bool) -> None:
        """End a request's wait early (CLIENT UNBLOCK). If it was not sent yet, it ends here; otherwise the leader is
        asked to end it, and answers."""
        request.unblock_reply = CommandError(errors.UNBLOCKED) if by_error else NIL_ARRAY
        if request.state is not UNSENT:
            self._send_interrupt(request, by_error=by_error)
            return
        self.end(request)
        self._registry.unblock(request.session, request.unblock_reply)

    def _send_interrupt(self, request: ForwardedRequest, *, by_error: bool) -> None:
        interrupt = Interrupt(request.session.id, request.number, by_error, self._shard.group)
        self._peers.send_interrupt(request.to, interrupt)

    def inquiry(self, request: ForwardedRequest) -> Inquiry:
        """The question for the outcome of a recorded request."""
        request_id = RequestId(self._sender, request.session.id, request.number)
        return Inquiry(self._shard.group, request_id, request.term, request.sent_after or 0, request.token)

    def _end_doubt(self, request: ForwardedRequest) -> None:
        """Stop asking for a request's outcome."""
        request.state = IN_FLIGHT
        self._inquiries.cancel(self.inquiry(request))

    def _reroute_if_moved(self, returned: Iterable[ForwardedRequest]) -> None:
        """Reroute held requests if the slot map changed while any of `returned` was in flight."""
        if not all(map(self._has_current_route, returned)):
            self.reroute()

    def _has_current_route(self, request: ForwardedRequest) -> bool:
        """Whether the slot map is unchanged since the request was sent."""
        return request.map_version in (0, self._slot_map.version)

    def finish(self, request: ForwardedRequest, data: bytes) -> None:
        """End a request with its encoded replies. Raises ValueError if a batch's do not match it."""
        session = request.session
        for writer in self._resolver.write_order.failed_writers(request, data):
            self._registry.refuse_queued_writes(writer)
        if request.batch:
            self._request_batcher.answer(request, data)
            self.end(request)
            if self.held:
                self._reroute_if_moved([request])
            return
        self.end(request)
        if request.split is not None:
            self._watches.unwatch(session)
        self._registry.finish(session, data)

    def abort(self, request: ForwardedRequest) -> None:
        """Abort a transaction whose watches can no longer be verified, and drop those watches."""
        self.close_proxy(request.session)
        self.finish(request, encode(NIL_ARRAY, request.session.protocol))

    def fail(self, request: ForwardedRequest, text: str) -> None:
        """Answer each call of a request with an error."""
        if (
            request.token and request.state is not UNSENT
        ):  # it may still be blocked there, and must take no later element
            self._send_interrupt(request, by_error=False)
        watch = request.session.watch
        if request.kind is PINNED_EXEC or (request.split is not None and watch.is_remote):
            self.close_proxy(request.session)
        watch.is_dirty |= request.begins_watch and watch.is_remote  # its keys have no records
        if request.kind is WITH_MULTI:
            replies = Mixed(request.called).refusals(CommandError(text))
            self.finish(request, encode_all(replies, request.session.protocol))
            return
        count = 1 if request.split is not None else len(request.called or request.commands)
        self.finish(request, encode(CommandError(text), request.session.protocol) * count)

    def fail_all(self) -> None:
        """Fail in-flight writes at shutdown. Sub-requests (`scatter_gather`, `pipeline_batcher`) are failed even if
        they changed nothing, so that the client still gets the other shards' results."""
        for request in list(self.requests.values()):
            if request.state is not UNSENT and (request.writes or request.token):
                self.fail(request, UNKNOWN_OUTCOME)
            elif request.session.parent is not None and request.kind is not INTERNAL:
                self.fail(request, NO_LEADER)

    def check(self) -> None:
        """Assert the invariants."""
        assert self.held.keys() <= self.requests.keys()
        assert self._waiting == {number for number, request in self.requests.items() if request.kind in WAITING_KINDS}
        assert self._with_deadline == {
            number: request for number, request in self.requests.items() if request.reply_deadline_ns
        }
        assert all(
            not session.closed and self._state.shard_index in session.forwarding.shards for session in self._proxy_nodes
        )
        for request in self.requests.values():
            assert request.session.blocked is not None
            assert request.session.id not in self.held or (request.state is UNSENT and request.kind is not WITH_MULTI)
            assert request.session.id not in self.held or request.kind is INTERNAL or self._has_current_route(request)
            assert (request.state is UNSENT) == (request.to == NO_NODE)
            assert request.state is not IN_FLIGHT or self._peers.can_answer(request.to)
            assert request.kind not in WAITING_KINDS or len(request.commands) == 1

    def add_internal(self, session: Session, commands: list[list[bytes]], packed: bytes | None = None) -> None:
        """Add internal commands to the open batch; `session` gets the replies. Commands that add keys are rejected near
        the memory limit. `packed` is their RESP encoding, if available."""
        for argv in commands:
            command = self._node.table.lookup_logged(argv)
            shard = self._shard
            if command.denies_oom and not self._memory_quota.has_reserve():
                session.reply(CommandError(self._memory_quota.refusal))
                continue
            if ALONE in command.traits:
                shard.end_batch()
            data = packed if packed is not None and len(commands) == 1 else pack_large(argv)
            batch = shard.add_writes(session.segment_for(shard.batch), command, [argv], 0, data)
            batch.is_urgent |= URGENT in command.traits
            if ALONE in command.traits:
                shard.end_batch()

    # Answers, and their loss with a leader or a link.

    def on_answer(self, sender: NodeId, answer: Answer) -> None:
        """Handle the leader's reply. Raises FrameError if it does not fit the request."""
        request = self.requests.get(answer.session)
        if request is None or request.to != sender or request.number != answer.number:
            return
        if answer.kind is _ANSWER_IN_DOUBT:
            self._abandon(sender, [request])
            return
        if request.state is IN_DOUBT:
            self._end_doubt(request)
        if answer.refused or (answer.data == _DEPOSED and self._may_wait_again(request)):
            request.refused_by = (sender, request.term, request.epoch)
            request.began_ms = answer.began_ms or request.began_ms
            self._extend_deadline(request)
            self._on_not_executed(request)
            return
        if answer.watch_records:
            request.session.watch.add_records(answer.watch_records)
        if answer.spanning_scripts:
            for name, shards in answer.spanning_scripts.items():
                self._node.scripting.spanning.record_by_name(name, shards)
        request.session.note_written(answer.group, answer.write_index)
        for group, index in answer.other_write_indexes:
            for session in request.batch.senders if request.batch else [request.session]:
                session.note_written(group, index)
        self.answered_index = max(self.answered_index, answer.write_index)
        try:
            if not answer.kind:
                self._on_executed(request, answer.data)
            elif answer.kind is AnswerKind.BLOCKED:
                name = request.commands[0][0]  # it may be a `CanonicalName`
                request.commands = [[name, *unpack(answer.data, 1)[0][1:]]]
                request.packed = None
            elif answer.data:
                self._on_first_calls_executed(request, answer.data, len(replies_in(answer.data)))
            else:
                self._coordinate(request)
        except (ValueError, CorruptDataError) as error:
            raise FrameError(f"malformed reply to a forwarded request: {error}") from error

    def _on_executed(self, request: ForwardedRequest, data: bytes) -> None:
        """Complete a request that the leader executed. Raises ValueError if the replies do not match it."""
        if request.split is not None:
            self._finish_transaction(request, request.split, data)
            return
        if request.kind is not INTERNAL:
            called = request.called or list(map(self._node.table.lookup_forwarded, request.commands))
            executed = data
            if data.endswith(encode_returned(1)):
                replies = split_replies(data, len(called))
                if returned := returned_positions(replies):
                    called = called[: returned[0]]
                    executed = b"".join(replies[: returned[0]])
            if request.kind is WITH_MULTI and b"\r\n-" in executed:
                self._recorder.record_forwarded(*_own_replies(called, executed), 0, request.to)
            elif called:
                self._recorder.record_forwarded(called, executed, 0, request.to)
        self.finish(request, data)

    def _finish_transaction(self, request: ForwardedRequest, split: TransactionPlan, data: bytes) -> None:
        """Complete a forwarded transaction, running its local commands if the leader executed it. Raises ValueError."""
        session = request.session
        if not split.is_done(data):
            self.finish(request, encode(NIL_ARRAY, session.protocol) if data in _NO_ARRAY else data)
            return
        replies = self._exec.run_local_commands(session, split) if split.local else []
        data = split.merge_replies(data, [encode(reply, session.protocol) for reply in replies])
        sent = [command if command.needs_leader else None for command, _ in split.queued]
        self._recorder.record_forwarded(sent, data, data.index(b"\r\n") + 2, request.to)
        self.finish(request, data)

    def _on_first_calls_executed(self, request: ForwardedRequest, data: bytes, count: int) -> None:
        """Complete the first `count` calls of a request, which may be all, and route the others again.

        Raises ValueError.
        """
        if request.batch:
            data += encode_returned(len(request.called) - count)
        elif request.split is None:
            request.session.put_back(request.commands[count:])
            request.commands = request.commands[:count]
            request.called = request.called[:count]
        self._on_executed(request, data)

    def _coordinate(self, request: ForwardedRequest) -> None:
        """Pass an unexecuted request whose first call cannot run within the shard to this node's coordinator."""
        if request.kind is PINNED_EXEC:
            self.abort(request)
            return
        if request.batch:
            self._take_back(request)
            self._reroute_if_moved([request])
            return
        self.end(request)
        if request.split is not None:
            self._exec.coordinate(request.session, request.split.queued)
            return
        called = [(self._node.table.lookup_forwarded(argv), argv) for argv in request.commands]
        calls = [*takewhile(lambda call: call[0].kind is not Kind.SESSION, called)]
        request.session.put_back(request.commands[len(calls) :])
        self._handover.coordinate(request.session, calls)

    def _on_not_executed(self, request: ForwardedRequest) -> None:
        """Retry a request that certainly did not run: it was refused, or an inquiry found none of its calls."""
        if request.kind is PINNED_EXEC:
            self.abort(request)
            return
        if request.batch or request.kind is WITH_MULTI:  # the limit applies once its calls are sent separately
            self._take_back(request)
        elif not self._may_retry(request):
            self.fail(request, NO_LEADER)
        elif request.unblock_reply is not NO_REPLY:
            self.end(request)
            self._registry.unblock(request.session, request.unblock_reply)
        elif self._has_waited_in_full(request):
            self.end(request)
            self._registry.unblock(request.session, NIL_ARRAY)
        else:
            if request.token:  # the log may still report the old token's wait as ended
                self._blocking.untrack_forwarded(request.token)
                self._assign_token(request)
            if request.kind in WAITING_KINDS:
                now_ns = self._node.clock.monotonic_ns()
                passed_ms = (now_ns - request.asked_ns) // 1_000_000
                request.commands = [with_remaining_timeout(request.commands[0], passed_ms)]
                request.packed = None
                request.asked_ns = now_ns
                request.deadline_ns = self._node.running.now_ns() + leader_wait_ms(self._node.settings) * 1_000_000
            self.hold(request)
        self._reroute_if_moved([request])

    def _has_waited_in_full(self, request: ForwardedRequest) -> bool:
        """Whether a pop has blocked, and its timeout is over. A retry could take a job for a client that has left."""
        passed_ms = (self._node.clock.monotonic_ns() - request.asked_ns) // 1_000_000
        return request.began_ms > 0 and has_timed_out(request.commands[0], passed_ms)

    def _may_retry(self, request: ForwardedRequest) -> bool:
        """Whether a request that had no effect is within its limit. A blocking command may outlast many leaders."""
        if request.kind in WAITING_KINDS or request.kind is INTERNAL:
            return True
        queued = [] if request.split is None else request.split.queued
        return self._node.retries.allows(request.session, queued[0][1] if queued else request.commands[0])

    def _extend_deadline(self, request: ForwardedRequest) -> None:
        """Exclude a request's time in flight: it had a leader meanwhile, perhaps a stalled one."""
        request.deadline_ns += self._node.running.now_ns() - request.sent_ns

    def _may_wait_again(self, request: ForwardedRequest) -> bool:
        """Whether a request is a blocking read or WAIT that the next leader can continue."""
        return request.kind in WAITING_KINDS and not request.writes and self._node.table.level >= EXACTLY_ONCE

    def on_lost(self, peer: NodeId) -> None:
        """Handle the loss of a link. Requests sent to that peer may or may not have been executed."""
        self._abandon(peer, [request for request in self.requests.values() if request.to == peer])

    def on_leader_lost(self, peer: NodeId) -> None:
        """Handle a change or loss of the leader. Its links may still be open, for example if it has lost power.

        The outcome of a recorded write is asked for at once. For other writes, the former leader gets some time to
        answer, since it may itself be waiting for its successor.
        """
        self._schedule_tick()
        now_ns = self._node.running.now_ns()
        requests = [request for request in self.requests.values() if request.to == peer]
        for request in requests:
            if request.is_recorded:
                continue
            if request.writes and not request.token:
                self._set_reply_deadline(request, now_ns + FORMER_LEADER_GRACE_MS * 1_000_000)
            elif request.token and not self._shard.has_data:
                self._set_reply_deadline(request, now_ns + leader_wait_ms(self._node.settings) * 1_000_000)
        self._abandon(peer, [request for request in requests if not request.reply_deadline_ns])

    def _abandon(self, peer: NodeId, lost: list[ForwardedRequest]) -> None:
        """Stop waiting for a peer's answers. Ask for the outcome of recorded writes, and retry or fail the rest."""
        if peer in self._peers.busy:
            self._find_endless()
        for request in lost:
            if request.state is IN_DOUBT:
                continue
            if request.is_recorded:
                request.state = IN_DOUBT
                self._inquiries.begin(
                    self.inquiry(request), leader_wait_ms(self._node.settings), partial(self._on_outcome, request)
                )
            elif self._may_wait_again(request):
                self._on_not_executed(request)
            elif request.token and self._shard.has_data:
                call = BlockedCall(None, request.commands[0], request.asked_ns, request.began_ms, request.unblock_reply)
                self._blocking.follow_log(request.session, request.token, request.term, call, self.end(request))
            elif request.writes or request.token:
                self.fail(request, UNKNOWN_OUTCOME)
            elif request.kind in WAITING_KINDS:
                self.fail(request, errors.UNBLOCKED_BY_CHANGE)
            elif request.kind is PINNED_EXEC:
                self.abort(request)
            elif request.batch:
                self._take_back(request)
            elif request.may_be_endless or not self._may_retry(request):
                self.fail(request, NO_LEADER)
            else:
                self._extend_deadline(request)
                self.hold(request)
        self._forget_proxies(peer)
        self._reroute_if_moved(lost)
        self.step()

    def _on_outcome(self, request: ForwardedRequest, record: Record, index: Index) -> None:
        """Continue with a request that was in doubt, now that its inquiry has ended.

        If `record.replies` is None, the outcome is unknown. Otherwise the first `record.count` calls have run, and the
        others may be retried.
        """
        self._schedule_tick()
        session = request.session
        now_ns = self._node.running.now_ns()
        if record.replies is None:
            if index and request.term != self._shard.raft.term and self.is_reachable(request.to):
                self._set_reply_deadline(request, now_ns + FORMER_LEADER_GRACE_MS * 1_000_000)
            else:
                self.fail(request, UNKNOWN_OUTCOME)
            return
        request.state = IN_FLIGHT
        if request.may_be_endless and not record.count:
            self.fail(request, NOT_PROPOSED)
        elif record.count:
            session.note_written(self._shard.group, index)
            self.replies_recovered.emit(session)
            calls = len(request.called or request.commands)
            refused = calls - record.count if request.may_be_endless and request.split is None else 0
            data = record.replies + encode(CommandError(NOT_PROPOSED), 2) * refused
            self._on_first_calls_executed(request, data, record.count + refused)
        else:
            request.began_ms = record.began_ms or request.began_ms
            request.deadline_ns = now_ns + leader_wait_ms(self._node.settings) * 1_000_000
            self._on_not_executed(request)
        self.step()


def may_wait(command: Command, argv: list[bytes]) -> bool:
    """Whether this call may block."""
    return command.blocks(argv) or MAY_WAIT in command.traits

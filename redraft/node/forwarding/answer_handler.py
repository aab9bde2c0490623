"""Handles the answers to forwarded requests, and their loss with a leader or a link.

Writes execute exactly once (docs/exactly-once.md). If the link or the leader is lost before the reply, a read-only
request is retried. For one with writes, the leader is asked which calls were executed (`outcome_inquiries`), and the
others are retried; below feature level 26 it fails with an unknown outcome. A former leader refuses a request before
executing any of it, so that is retried too. A blocking command is sent alone, with a random token that identifies its
outcome in the log (`blocking`).
"""

from __future__ import annotations

from functools import partial
from itertools import takewhile

from redraft.commands import errors
from redraft.commands.blocking_pops import with_remaining_timeout
from redraft.commands.command import Command, Kind
from redraft.error_codes import NO_LEADER, NOT_PROPOSED, UNKNOWN_OUTCOME
from redraft.errors import CommandError, CorruptDataError
from redraft.ids import Index, NodeId
from redraft.keyspace.reply_cache import Record
from redraft.levels import EXACTLY_ONCE
from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.session import NO_REPLY, Session
from redraft.node.dispatch.forward_request import ForwardedRequest
from redraft.node.dispatch.transaction import Transactions
from redraft.node.dispatch.transaction_plan import TransactionPlan
from redraft.node.forwarding.forwarder import HOLD_MS, Forwarder
from redraft.node.forwarding.outcome_inquiries import OutcomeInquiries
from redraft.node.forwarding.retry_limit import RetryLimit
from redraft.node.replica.access.blocking import FOLLOW_MS, BlockedCall, Blocking
from redraft.node.replica.access.lock_gate import UNSHARE
from redraft.node.scripts.handover import Handover
from redraft.node.stats.recorder import StatsRecorder
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import Answer, AnswerKind, Outbox
from redraft.resp.elements import elements, is_array, split_replies
from redraft.resp.elements import replies as replies_in
from redraft.resp.encoder import ENCODED_OK, encode
from redraft.resp.reply import NIL_ARRAY
from redraft.shard.entry import unpack
from redraft.shard.mixed import BEGIN, END

FORMER_LEADER_GRACE_MS = 500
"""How long a former leader may take to report a write's outcome."""
_NO_ARRAY = (encode(NIL_ARRAY, 2), encode(NIL_ARRAY, 3))
_DEPOSED = encode(CommandError(errors.UNBLOCKED_BY_CHANGE), 2)
_IN_DOUBT = AnswerKind.IN_DOUBT


def _own_replies(called: list[Command], data: bytes) -> tuple[list[Command | None], bytes]:
    """For counting errors: mixed calls and their replies, with the results of queued calls in place of QUEUED. The
    calls of a transaction that did not run are None. Raises ValueError."""
    executed: list[Command | None] = [*called]
    replies, start = split_replies(data, len(called)), 0
    for position, command in enumerate(called):
        if command.role is BEGIN:
            start = position + 1
        elif command.role is END and is_array(replies[position]):
            replies[start : position + 1] = *elements(replies[position]), ENCODED_OK
        elif command.role is END:
            executed[start:position] = [None] * (position - start)
    return executed, b"".join(replies)


class AnswerHandler:
    """Completes or retries the requests in flight to one shard's leader."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        forwarder: Forwarder,
        blocking: Blocking,
        registry: SessionRegistry,
        exec: Transactions,
        recorder: StatsRecorder,
        peers: Outbox,
        handover: Handover,
        inquiries: OutcomeInquiries,
        retries: RetryLimit,
    ) -> None:
        self._node = node
        self._shard = state.shard
        self._forwarder = forwarder
        self._blocking = blocking
        self._registry = registry
        self._exec = exec
        self._recorder = recorder
        self._peers = peers
        self._handover = handover
        self._inquiries = inquiries
        self._retries = retries
        self.script_spans: Event[[bytes, list[int]]] = Event()
        """The leader reported the name of a script that left the shard, and the shards that it used."""
        self.replies_recovered: Event[[Session]] = Event()
        """A session is about to get recorded replies, without the messages that accompanied the lost answer."""

    def on_answer(self, sender: NodeId, answer: Answer) -> None:
        """Handle the leader's reply. Raises FrameError if it does not fit the request."""
        request = self._forwarder.requests.get(answer.session)
        if request is None or request.to != sender or request.number != answer.number:
            return
        if answer.kind is _IN_DOUBT:
            self._abandon(sender, [request])
            return
        if request.is_in_doubt:
            self._forwarder.end_doubt(request)
        if answer.refused or (answer.data == _DEPOSED and self._may_wait_again(request)):
            request.refused_by = (sender, request.term, request.epoch)
            request.began_ms = answer.began_ms or request.began_ms
            self._extend_deadline(request)
            self._on_refused(request)
            return
        if answer.watch_records:
            request.session.watch.add_records(answer.watch_records)
        if answer.spanning_scripts:
            for name, shards in answer.spanning_scripts.items():
                self.script_spans.emit(name, shards)
        request.session.note_written(answer.group, answer.write_index)
        for group, index in answer.other_write_indexes:
            for session in [share[0] for share in request.client_writes] or [request.session]:
                session.note_written(group, index)
        self._forwarder.answered_index = max(self._forwarder.answered_index, answer.write_index)
        try:
            if not answer.kind:
                self._on_executed(request, answer.data)
            elif answer.kind is AnswerKind.BLOCKED:
                name = request.commands[0][0]  # it may be a `CanonicalName`
                request.commands, request.packed = [[name, *unpack(answer.data, 1)[0][1:]]], None
            elif answer.data:
                self._on_partly_executed(request, answer.data, len(replies_in(answer.data)))
            else:
                self._coordinate(request)
        except (ValueError, CorruptDataError) as error:
            raise FrameError(f"malformed reply to a forwarded request: {error}") from error

    def _on_executed(self, request: ForwardedRequest, data: bytes) -> None:
        """Complete a request that the leader executed. Raises ValueError if the replies do not match it."""
        if request.split is not None:
            self._finish_transaction(request, request.split, data)
            return
        if not request.is_internal:
            called, executed = request.called or list(map(self._node.table.lookup_forwarded, request.commands)), data
            if data.endswith(UNSHARE):
                replies = [each for each in split_replies(data, len(called)) if each != UNSHARE]
                called, executed = called[: len(replies)], b"".join(replies)
            if request.has_multi and b"\r\n-" in executed:
                self._recorder.record_forwarded(*_own_replies(called, executed), 0, request.to)
            elif called:
                self._recorder.record_forwarded(called, executed, 0, request.to)
        self._forwarder.finish(request, data)

    def _finish_transaction(self, request: ForwardedRequest, split: TransactionPlan, data: bytes) -> None:
        """Complete a forwarded transaction, running its local commands if the leader executed it. Raises ValueError."""
        session = request.session
        if not split.is_done(data):
            self._forwarder.finish(request, encode(NIL_ARRAY, session.protocol) if data in _NO_ARRAY else data)
            return
        replies = self._exec.run_local_commands(session, split) if split.local else []
        data = split.merge_replies(data, [encode(reply, session.protocol) for reply in replies])
        sent = [command if command.needs_leader else None for command, _ in split.queued]
        self._recorder.record_forwarded(sent, data, data.index(b"\r\n") + 2, request.to)
        self._forwarder.finish(request, data)

    def _on_partly_executed(self, request: ForwardedRequest, data: bytes, count: int) -> None:
        """Complete the first `count` calls of a request, and route the others again. Raises ValueError."""
        if request.client_writes:
            data += UNSHARE * (len(request.called) - count)
        elif request.split is None:
            request.session.put_back(request.commands[count:])
            request.commands, request.called = request.commands[:count], request.called[:count]
        self._on_executed(request, data)

    def _coordinate(self, request: ForwardedRequest) -> None:
        """Pass an unexecuted request whose first call cannot run within the shard to this node's coordinator."""
        if request.watches:
            self._forwarder.abort(request)
            return
        self._forwarder.end(request)
        if request.split is not None:
            self._exec.coordinate(request.session, request.split.queued)
            return
        called = [(self._node.table.lookup_forwarded(argv), argv) for argv in request.commands]
        calls = [*takewhile(lambda call: call[0].kind is not Kind.SESSION, called)]
        request.session.put_back(request.commands[len(calls) :])
        self._handover.coordinate(request.session, calls)

    def _on_refused(self, request: ForwardedRequest) -> None:
        """Handle a request that was refused without being executed."""
        if request.watches:
            self._forwarder.abort(request)
            return
        if request.client_writes or request.has_multi:  # the limit applies once its calls are sent separately
            self._forwarder.take_back(request)
        elif not self._may_retry(request):
            self._forwarder.fail(request, NO_LEADER)
        elif request.unblock_reply is not NO_REPLY:
            self._forwarder.end(request)
            self._registry.unblock(request.session, request.unblock_reply)
        else:
            if request.token:  # the log may still report the old token's wait as ended
                self._blocking.untrack_forwarded(request.token)
                self._forwarder.assign_token(request)
            if request.may_wait:
                now_ns = self._node.clock.monotonic_ns()
                passed_ms = (now_ns - request.asked_ns) // 1_000_000
                request.commands, request.packed = [with_remaining_timeout(request.commands[0], passed_ms)], None
                request.asked_ns, request.deadline_ns = now_ns, self._node.running.now_ns() + HOLD_MS * 1_000_000
            self._forwarder.hold(request)
        self._forwarder.reroute_if_moved([request])

    def _may_retry(self, request: ForwardedRequest) -> bool:
        """Whether a request that had no effect is within its limit. A blocking command may outlast many leaders."""
        if request.may_wait or request.is_internal:
            return True
        queued = [] if request.split is None else request.split.queued
        return self._retries.allows(request.session, queued[0][1] if queued else request.commands[0])

    def _extend_deadline(self, request: ForwardedRequest) -> None:
        """Exclude a request's time in flight: it had a leader meanwhile, perhaps a stalled one."""
        request.deadline_ns += self._node.running.now_ns() - request.sent_ns

    def _may_wait_again(self, request: ForwardedRequest) -> bool:
        """Whether a request is a blocking read or WAIT that the next leader can continue."""
        return request.may_wait and not request.writes and self._node.table.level >= EXACTLY_ONCE

    def on_lost(self, peer: NodeId) -> None:
        """Handle the loss of a link. Requests sent to that peer may or may not have been executed."""
        self._abandon(peer, [each for each in self._forwarder.requests.values() if each.to == peer])

    def on_leader_lost(self, peer: NodeId) -> None:
        """The leader has changed or is unknown. The former leader gets some time to report the outcome of writes, since
        it may itself be waiting for its successor."""
        now_ns = self._node.running.now_ns()
        requests = [each for each in self._forwarder.requests.values() if each.to == peer]
        for each in requests:
            if each.sent_after is not None:
                continue
            if each.writes and not each.token:
                each.reply_deadline_ns = now_ns + FORMER_LEADER_GRACE_MS * 1_000_000
            elif each.token and not self._shard.is_held:
                each.reply_deadline_ns = now_ns + FOLLOW_MS * 1_000_000
        self._abandon(peer, [each for each in requests if not each.reply_deadline_ns])

    def _abandon(self, peer: NodeId, lost: list[ForwardedRequest]) -> None:
        if peer in self._peers.busy:
            self._forwarder.find_endless()
        for request in lost:
            if request.is_in_doubt:
                continue
            if request.sent_after is not None:
                request.is_in_doubt = True
                self._inquiries.begin(self._forwarder.inquiry(request), HOLD_MS, partial(self._on_outcome, request))
            elif self._may_wait_again(request):
                self._on_refused(request)
            elif request.token and self._shard.is_held:
                call = BlockedCall(None, request.commands[0], request.asked_ns, request.began_ms, request.unblock_reply)
                self._blocking.follow_log(
                    request.session, request.token, request.term, call, self._forwarder.end(request)
                )
            elif request.writes or request.token:
                self._forwarder.fail(request, UNKNOWN_OUTCOME)
            elif request.may_wait:
                self._forwarder.fail(request, errors.UNBLOCKED_BY_CHANGE)
            elif request.watches:
                self._forwarder.abort(request)
            elif request.may_be_endless or not self._may_retry(request):
                self._forwarder.fail(request, NO_LEADER)
            else:
                self._extend_deadline(request)
                self._forwarder.hold(request)
        self._forwarder.forget_proxies(peer)
        self._forwarder.reroute_if_moved(lost)
        self._forwarder.step()

    def _on_outcome(self, request: ForwardedRequest, record: Record, index: Index) -> None:
        """Continue with a request that was in doubt."""
        session, now_ns = request.session, self._node.running.now_ns()
        if record.replies is None:
            if index and request.term != self._shard.raft.term and self._forwarder.is_reachable(request.to):
                request.reply_deadline_ns = now_ns + FORMER_LEADER_GRACE_MS * 1_000_000
            else:
                self._forwarder.fail(request, UNKNOWN_OUTCOME)
            return
        request.is_in_doubt = False
        if request.may_be_endless and not record.count:
            self._forwarder.fail(request, NOT_PROPOSED)
        elif record.count:
            session.note_written(self._shard.group, index)
            self.replies_recovered.emit(session)
            refused = len(request.commands) - record.count if request.may_be_endless and request.split is None else 0
            data = record.replies + encode(CommandError(NOT_PROPOSED), 2) * refused
            self._on_partly_executed(request, data, record.count + refused)
        else:
            request.began_ms = record.began_ms or request.began_ms
            request.deadline_ns = now_ns + HOLD_MS * 1_000_000
            self._on_refused(request)
        self._forwarder.step()

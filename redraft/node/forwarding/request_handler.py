"""Executes, on the leader, the requests that other nodes forward (see `forwarder`).

A session stays on its client's node. The leader keeps a proxy session with the leader-only state: watched keys, a
blocked command, positions in batches. Proxy sessions are not listed or counted as clients. One lasts until its session
closes, the link is lost, or this node loses leadership.

A recorded or blocking request executes only in the term that its sender specifies, so that the first entry of a later
term decides its outcome.

The replies of a recorded request are planned up to its last write. Later reads need no record: their sender can repeat
them.

A peer that stops answering pings (`node.peers.unresponsive`) gets back its blocked and unstarted writes, since they
could take elements that it would never deliver.

Invariants: a proxy session has at most one request; a request executes only if there is a link for its reply.
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial

from redraft.commands import errors
from redraft.commands.command import Command, Kind
from redraft.commands.table import CommandTable
from redraft.commands.traits import MAY_WAIT
from redraft.errors import CommandError, CorruptDataError
from redraft.ids import NodeId
from redraft.keyspace.reply_cache import RequestId
from redraft.node.base.state import ShardState
from redraft.node.dispatch.local_dispatch import LocalDispatch
from redraft.node.dispatch.transaction_plan import REQUEUED_EXEC
from redraft.node.forwarding.forwarded_rights import adopt_rights
from redraft.node.forwarding.forwarder import Forwarder
from redraft.node.forwarding.shared_calls import SharedCalls
from redraft.node.peers.outcome_inquiries import Finding, Inquiry
from redraft.node.replica.access.blocking import end_early
from redraft.node.replica.access.proxy_sessions import NO_LIMITS
from redraft.node.replica.access.shard_access import WaitReceiver
from redraft.node.resources import NodeResources
from redraft.node.sessions.no_touch import set_no_touch
from redraft.node.sessions.recording import Recording
from redraft.node.sessions.session import ReplyMode, Segment, Session
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import ONLY_SCRIPTS, Answer, Interrupt, Request, refusal
from redraft.resp.elements import count_replies, replies
from redraft.resp.parser import RequestParser
from redraft.shard.batch import Batch, EffectReplay
from redraft.shard.cold_keys import command_of
from redraft.shard.entry import unpack
from redraft.shard.plan_builder import PlanBuilder
from redraft.shard.reply_plans import maybe_encoded
from redraft.slots import key_slot

MAX_LOGGED_READ_BYTES = 1024
"""The largest reply to a read that a reply plan stores. A read with a larger reply is logged instead."""

Calls = tuple[Segment | WaitReceiver, int, int, int]
"""An owner, with the item, start and end of some of its calls."""


def _commands_of(request: Request, parser: RequestParser) -> tuple[list[list[bytes]], bytes | None]:
    """Parse a request. Returns its commands, and their bytes if they can be logged verbatim. Raises FrameError."""
    if request.is_internal:  # encoded by a node; skip the client checks, which would scan a whole migration chunk
        with suppress(CorruptDataError):
            return unpack(request.commands, 1), request.commands
    commands = parser.feed(request.commands)
    packed = parser.packed
    parser.packed = None
    if parser.error is not None or not parser.idle() or not commands:
        raise FrameError("forwarded request is empty or not valid RESP")
    return commands, packed


def _is_paused(proxy: Session) -> bool:
    return proxy.blocked is not None and proxy.blocked.kind.is_unstarted


def _serves(proxy: Session | None, request: RequestId) -> bool:
    return (
        proxy is not None and proxy.forwarding.recording is not None and proxy.forwarding.recording.request == request
    )


class RequestHandler:
    """Handles forwarded requests and owns the proxy sessions of one shard."""

    def __init__(self, node: NodeResources[ShardState], state: LocalDispatch, forwarder: Forwarder) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._admission = node.policy.admission
        self._memory_quota = state.memory_quota
        self._blocking = state.blocking
        self._registry = node.registry
        self._check = state.check
        self._forwarding = forwarder
        self._leadership = state.leadership
        self._peers = node.peers
        self._unresponsive = node.network.unresponsive
        self._proxies = state.proxies
        self._dispatcher = state.dispatcher
        self._shared_calls = SharedCalls(node, state)
        self._slot_map = node.slot_map
        self._slices = node.clients.slices
        self._watches = state.watches
        self._unsent: dict[NodeId, list[Answer]] = {}
        """Refusals waiting for an outbound link. Without them the sender would wait forever."""
        self._fenced: dict[int, int] = {}
        """By `Request.sender`, the highest number that an inquiry has named in this term."""
        self._plan_replies = partial(plan_replies, node.table)
        self._abandoned: list[Session] = []
        """The closed proxies that still have a recording."""
        self._schedule_release = node.scheduler.deferrable_tick.task(self._release_abandoned, lambda: self._abandoned)
        state.proxies.abandoned.subscribe(self._on_abandoned)

    def _on_abandoned(self, proxy: Session) -> None:
        self._abandoned.append(proxy)
        self._schedule_release()

    def _release_abandoned(self) -> None:
        """Drop the recordings that no batch needs any more. Each is in a reference cycle with its last batch."""
        needed = {proxy for batch in self._shard.unapplied() for proxy in recorded_calls(batch)}
        for proxy in self._abandoned:
            if proxy not in needed:
                proxy.forwarding.recording = None
        self._abandoned = [proxy for proxy in self._abandoned if proxy in needed]

    def on_request(self, sender: NodeId, request: Request) -> None:
        """Handle a forwarded request. Raises FrameError."""
        if not request.commands:
            self._proxies.close(sender, request.session)
            return
        if not self._peers.linked(sender):
            self._unsent.setdefault(sender, []).append(refusal(request))
            return
        raft = self._shard.raft
        is_refused = raft.leader is None or (request.term and request.term != raft.term)
        if self._fenced and request.number <= self._fenced.get(request.sender, 0):
            is_refused = True
        if sender in self._unresponsive.peers and self._may_lose_elements(sender, request):
            is_refused = True
        if is_refused or not (request.is_internal or self._has_slots(request)):
            self._peers.send_answer(sender, refusal(request))
            return
        if request.database < 0 or request.protocol not in (2, 3):
            raise FrameError("forwarded request has an invalid database or protocol version")
        if self._node.table.log_level < request.level <= self._node.config.supported_level:
            self._node.table.note_peer_level(request.level)
        proxy = self._proxies.sessions.get((sender, request.session))
        if proxy in self._proxies.unanswered:
            # The sender abandoned its previous request, which the network had delayed; discard that reply.
            self._proxies.close(sender, request.session)
        proxy = self._proxies.open(sender, request.session)
        commands, packed = _commands_of(request, proxy.parser)
        proxy.arrival = next(self._registry.sequence)
        proxy.map_version = self._slot_map.version
        proxy.database = request.database
        if request.is_no_touch or proxy.flags:
            set_no_touch(self._node.touch_exemptions, proxy, request.is_no_touch)
        if request.permissions or proxy.permissions is not None or request.user != proxy.user:
            adopt_rights(self._admission.access, proxy, request)
        if request.reports_reads != proxy.reports_reads:
            self._node.scripting.reads.set_wanted(proxy, request.reports_reads)
        proxy.forwarding.redirect = "moved" if request.is_cluster_aware else "proxy"
        if proxy.protocol != request.protocol:
            proxy.set_protocol(request.protocol)
        proxy.note_written(request.group, request.write_index)
        proxy.forwarding.wait_token = request.token
        proxy.forwarding.wait_began_ms = request.began_ms
        proxy.forwarding.has_shared_scripts = request.shared_reads == ONLY_SCRIPTS
        if not proxy.fast_path:
            proxy.set_reply_mode(ReplyMode.ON)
        if request.sender:
            request_id = RequestId(request.sender, request.session, request.number)
            proxy.forwarding.recording = Recording(request_id, commands, proxy.segments, request.shared_reads or 0)
            self._shard.plan_replies = self._plan_replies
        self._proxies.unanswered[proxy] = (sender, request)
        self._registry.outgoing[proxy] = None
        if request.is_internal:
            self._forwarding.add_internal(proxy, commands, packed)
        elif request.shared_reads is not None:
            self._shared_calls.execute(proxy, commands, request.shared_reads)
        elif request.has_multi:
            self._state.activate()
            may_execute = self._check.allows(proxy, commands, self._leadership.permit())
            if not (may_execute and self._dispatcher.dispatch_whole(proxy, commands, packed)):
                self._proxies.refuse(proxy)
        elif request.transaction:
            try:
                # The sender may have learned of a new feature level before this node.
                queued = [(_checked_forwarded(self._node.table.lookup_forwarded(argv)), argv) for argv in commands]
                self._admission.admit_queue([command for command, _ in queued], self._memory_quota)
            except CommandError as error:
                self._watches.unwatch(proxy)
                proxy.reply(errors.exec_aborted_by(error))
            else:
                if request.watch_records:
                    self._watches.adopt(proxy, request.watch_records)
                proxy.begin_multi(queued)
                self._slices.begin()
                self._dispatcher.route(proxy, [REQUEUED_EXEC], None, self._leadership.permit())
        else:
            self._slices.begin()
            self._dispatcher.route(proxy, commands, packed, self._leadership.permit())

    def _may_lose_elements(self, sender: NodeId, request: Request) -> bool:
        """Whether the request of an unresponsive peer could block, or is a write whose client may have given up."""
        return bool(request.token or (request.sender and self._unresponsive.is_stale(sender)))

    def _has_slots(self, request: Request) -> bool:
        """Whether to accept a request rather than return it whole, before any part has run. Unless its sender knows
        the shard's slots, it must name only keys that are here; SORT's patterns and keyless commands concern all."""
        if self._knows_slots(request):
            return True
        for argv in RequestParser(NO_LIMITS).feed(request.commands):
            try:
                command = self._node.table.lookup_forwarded(argv)
                slots = {key_slot(argv[position]) for position in command.key_positions(argv)}
            except CommandError:
                continue  # the command will be rejected
            if request.has_multi and not slots:
                continue  # MULTI or EXEC
            if "pubsub" in command.flags or MAY_WAIT in command.traits:
                continue  # any node publishes to any channel, and WAIT concerns the log
            may_name_any = not slots or (command.may_cross_slots is not None and command.may_cross_slots(argv))
            if may_name_any or not self._shard.accepts_slots(slots):
                return False
        return self._shard.accepts_slots({key_slot(record.db_key[1]) for record in request.watch_records})

    def _knows_slots(self, request: Request) -> bool:
        """Whether the sender of a request knows which slots this shard has, and none is about to leave."""
        ownership = self._shard.keyspace.ownership
        return not self._shard.closed and (ownership is None or ownership.is_routable_with(request.epoch))

    def is_outdated(self, proxy: Session) -> bool:
        """Whether a proxy session's outstanding request was routed with an outdated view of the shard's slots."""
        return proxy in self._proxies.unanswered and not self._knows_slots(self._proxies.unanswered[proxy][1])

    def on_inquiry(self, sender: NodeId, inquiry: Inquiry) -> Finding:
        """Stop a request, and report its outcome once no entry can change that any more."""
        shard = self._shard
        leader = self._shard.raft.leader
        request = inquiry.request
        self._state.activate()
        if leader is None or shard.raft.term < inquiry.term or shard.applied.index < leader.first_index:
            return Finding()
        if shard.raft.term == inquiry.term and not inquiry.transaction_id:
            self._fenced[request.sender] = max(request.number, self._fenced.get(request.sender, 0))
            if _serves(self._proxies.sessions.get((sender, request.session)), request):
                self._proxies.close(sender, request.session)
            for batch in shard.unapplied():
                if batch.is_abandoned or any(_serves(call, request) for call in recorded_calls(batch)):
                    return Finding()
        keyspace = shard.keyspace
        if inquiry.token in keyspace.replies.waits or shard.raft.is_halted:
            return Finding()
        if inquiry.transaction_id and keyspace.ledger.is_prepared(inquiry.transaction_id):
            return Finding()
        return Finding(keyspace.replies.find(request, (inquiry.term, inquiry.sent_after)), shard.applied.index)

    def on_interrupt(self, sender: NodeId, interrupt: Interrupt) -> None:
        """Unblock a proxy session's command if it is still blocked."""
        proxy = self._proxies.sessions.get((sender, interrupt.session))
        if (
            proxy is not None
            and proxy in self._proxies.unanswered
            and self._proxies.unanswered[proxy][1].number == interrupt.number
        ):
            if _is_paused(proxy):
                self._proxies.refuse(proxy)  # not blocked on keys yet, so the client's node ends it
            else:
                end_early(self._registry, proxy, by_error=interrupt.by_error)

    def on_link_opened(self, peer: NodeId) -> None:
        """Send the refusals for requests that arrived while there was no link to the peer."""
        for answer in self._unsent.pop(peer, ()):
            self._peers.send_answer(peer, answer)

    def on_link_lost(self, sender: NodeId) -> None:
        """Close all proxy sessions of a disconnected peer."""
        self._unsent.pop(sender, None)
        for node, number in [key for key in self._proxies.sessions if key[0] == sender]:
            self._proxies.close(node, number)

    def on_unresponsive(self, peer: NodeId) -> None:
        """Return a peer's writes that are blocked on keys or have not started. If it is alive, it sends them again."""
        for proxy, (sender, request) in list(self._proxies.unanswered.items()):
            if sender != peer or self._blocking.return_to_sender(proxy) or not self._has_unstarted_calls(proxy):
                continue
            if not self._registry.cut_short(proxy) and request.token:
                self._proxies.refuse(proxy)

    def _has_unstarted_calls(self, proxy: Session) -> bool:
        if proxy.blocked is None:
            return bool(proxy.backlog)
        return _is_paused(proxy) or self._forwarding.awaits_leader(proxy)

    def on_leadership_lost(self) -> None:
        """Close proxy sessions after losing leadership. Completed replies are still sent, as are the outcomes of writes
        and blocking commands once the log shows them. Unstarted requests are refused; for the rest, the sender notices
        the leader change."""
        self._fenced.clear()
        for sender, number in list(self._proxies.sessions):
            proxy = self._proxies.sessions[sender, number]
            asked = self._proxies.unanswered.get(proxy)
            if asked is not None and not self._blocking.follows(asked[1].token) and self._registry.cut_short(proxy):
                continue
            if asked is not None and (proxy.is_done() or proxy.segments or self._blocking.follows(asked[1].token)):
                continue
            # A proxy that still has its MULTI queue has not started EXEC.
            is_held = _is_paused(proxy) or proxy.multi is not None or self._forwarding.awaits_leader(proxy)
            if asked is not None and is_held and not proxy.out:
                self._peers.send_answer(sender, refusal(asked[1]))
            self._proxies.close(sender, number)


def _checked_forwarded(command: Command) -> Command:
    """Check that a command may run in a forwarded transaction. Older versions also forward session commands; most are
    harmless, but admin commands were meant for the sender. Raises CommandError."""
    if command.needs_leader or "admin" not in command.flags:
        return command
    raise CommandError(
        f"ERR '{command.name}' cannot run in a forwarded transaction; upgrade the node you are connected to"
    )


def recorded_calls(batch: Batch) -> dict[Session, list[Calls]]:
    """The calls of each proxy session that has a recording."""
    found: dict[Session, list[Calls]] = {}
    for item, run in enumerate(batch.items):
        start = 0
        for owner, count in run.recipients:
            if (type(owner) is Segment or type(owner) is WaitReceiver) and owner.session.forwarding.recording:
                found.setdefault(owner.session, []).append((owner, item, start, start + count))
            start += count
    return found


def plan_replies(table: CommandTable, batch: Batch) -> bytes:
    """The encoded reply plan of a batch; empty if it needs none."""
    if not (found := recorded_calls(batch)):
        return b""
    builder = PlanBuilder(batch)
    for session, calls in found.items():
        while calls:
            owner, item, start, end = calls.pop()
            if (end := builder.end_of_effects(item, start, end)) > start:
                calls.append((owner, item, start, end))
                _add_request(table, builder, batch, session, calls)
                break
    return builder.finish()


def _add_request(table: CommandTable, builder: PlanBuilder, batch: Batch, session: Session, calls: list[Calls]) -> None:
    recording = session.forwarding.recording
    assert recording is not None
    if recording.planned is not None and recording.planned[0].index is not None:
        recording.logged = recording.planned[1]
    builder.begin(recording.request, session.protocol, recording.logged)
    segments = [*recording.segments]
    previous = calls[0][0]
    at = segments.index(previous) if segments else 0
    if session.out and not (at or recording.logged) and (earlier := _maybe_short(session.out, recording)):
        builder.add_known(earlier, count_replies(earlier))
    elif at or session.out:
        _add_earlier(table, builder, session, recording, _uncovered(session, recording, segments[:at]))
    for owner, item, start, end in calls:
        while owner is not previous:  # the replies in between were immediate
            at += 1
            previous = segments[at]
            for reply in replies(b"".join(previous.parts)):
                builder.add_known(reply)
        builder.add_calls(item, start, end)
    recording.planned = batch, builder.end()


def _maybe_short(out: list[bytes], recording: Recording) -> bytes | None:
    """Join the replies that precede a request's first write, unless they are too long to be logged."""
    is_short = sum(map(len, out)) <= MAX_LOGGED_READ_BYTES * max(1, recording.shared_reads)
    return b"".join(out) if is_short else None


def _uncovered(session: Session, recording: Recording, segments: list[Segment]) -> list[bytes | None]:
    """The replies in a session's output and these segments that no entry covers; None for each pending one."""
    elements, count = recording.skipped
    found: list[bytes | None] = [*replies(b"".join(session.out[elements:]))]
    if count + len(found) <= recording.logged:
        recording.skipped = len(session.out), count + len(found)
    for segment in segments:
        if segment.batch is None:
            found += replies(b"".join(segment.parts))
            continue
        is_refused = segment.batch.index is None and bool(segment.batch.data or segment.batch.plan)
        for owner, item, start, end in recorded_calls(segment.batch).get(session, ()):
            command = segment.batch.items[item].command
            if owner is segment and isinstance(command, EffectReplay) and not is_refused:
                found += [maybe_encoded([reply], session.protocol) for reply in command.replies[start:end]]
            elif owner is segment:
                found += [None] * (end - start)
    return found[recording.logged - count :]


def _add_earlier(
    table: CommandTable, builder: PlanBuilder, session: Session, recording: Recording, found: list[bytes | None]
) -> None:
    """Add the replies that precede the batch. To keep their order, only the last reads can be executed again."""
    argvs = recording.commands[recording.logged : recording.logged + len(found)]
    known = len(found)
    for position in reversed(range(len(found))):
        command = command_of(table, argvs[position])
        if command is None or command.kind is not Kind.DATA_READ or command.is_scripting:
            break
        if (reply := found[position]) is None or len(reply) > MAX_LOGGED_READ_BYTES:
            known = position
    for reply in found[:known]:
        builder.add_known(reply)
    for argv in argvs[known:]:
        builder.add_repeated_read(argv, session.database)

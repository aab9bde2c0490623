"""Asks a shard's leader for the outcome of a request whose answer was lost (docs/design/exactly-once.md)."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

import msgspec

from redraft.ids import NO_NODE, GroupId, Index, NodeId, Term
from redraft.keyspace.reply_cache import Record, RequestId
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.state import NodeState, ShardState
from redraft.node.base.timers import Timers
from redraft.node.transport.liveness import Liveness
from redraft.node.transport.queries import PeerQueries, QueryKind

POLL_MS = 20


class Inquiry(msgspec.Struct, frozen=True, array_like=True):
    """Names a request. Once a leader has received this, no further part of the request starts there."""

    group: GroupId
    request: RequestId
    term: Term
    """The only term in which it could be accepted."""
    sent_after: int = 0
    """A log index that was applied before it was sent."""
    token: int = 0
    """The request's wait token, if it may block."""
    transaction_id: int = 0
    """The id of a committed transaction, if the request is a shard's part of one."""


class Finding(msgspec.Struct, frozen=True, array_like=True):
    """A leader's answer."""

    record: Record | None = None
    """None while the outcome may still change."""
    index: Index = Index(0)
    """The leader's applied index."""


OUTCOME = QueryKind("outcome", Inquiry, Finding)


@dataclass(slots=True)
class _Open:
    on_found: Callable[[Record, Index], None]
    left_ms: int
    asked: NodeId = NO_NODE
    """The node whose answer is outstanding."""


class OutcomeInquiries:
    """Repeats a node's inquiries until they are answered, and passes those of its peers to their shards."""

    def __init__(self, node: NodeState[ShardState], queries: PeerQueries, liveness: Liveness, timers: Timers) -> None:
        self._node = node
        self._queries = queries
        self._liveness = liveness
        self._timers = timers
        self._open: dict[Inquiry, _Open] = {}
        self._has_timer = False
        self.responders: dict[GroupId, Callable[[NodeId, Inquiry], Finding]] = {}
        queries.serve(OUTCOME, self._respond)

    def _respond(self, sender: NodeId, inquiry: Inquiry) -> Finding:
        return self.responders[inquiry.group](sender, inquiry) if inquiry.group in self.responders else Finding()

    def begin(self, inquiry: Inquiry, timeout_ms: int, on_found: Callable[[Record, Index], None]) -> None:
        """Call `on_found` later, with a record that has no replies if no leader has answered in time."""
        self._open[inquiry] = _Open(on_found, timeout_ms)
        self._schedule(0)

    def cancel(self, inquiry: Inquiry) -> None:
        """End an inquiry, if it is open."""
        self._open.pop(inquiry, None)

    def _schedule(self, delay_ms: int) -> None:
        if self._open and not self._has_timer:
            self._has_timer = True
            now_ns = self._node.clock.monotonic_ns()
            self._timers.at(now_ns + delay_ms * 1_000_000, partial(self._poll, self._node.running.now_ms()))

    def _poll(self, since_ms: int) -> None:
        """Neither a stall of this node nor one that the leader reports counts against the timeout."""
        node = self._node
        passed_ms = node.running.now_ms() - since_ms
        for inquiry, state in list(self._open.items()):
            shard_state = node.shards[shard_index_of(inquiry.group)]
            shard_state.activate()
            leader = shard_state.shard.raft.leader_id
            if not self._liveness.is_in_grace(leader):
                state.left_ms -= passed_ms
            if state.left_ms <= 0:
                self._finish(inquiry, Record(inquiry.request, replies=None), Index(0))
            elif leader not in (NO_NODE, state.asked):
                state.asked = leader
                self._queries.ask(OUTCOME, inquiry, [leader], partial(self._on_answers, inquiry, state))
        self._has_timer = False
        self._schedule(POLL_MS)

    def _on_answers(self, inquiry: Inquiry, state: _Open, answers: dict[NodeId, Finding]) -> None:
        state.asked = NO_NODE
        for finding in answers.values():
            if finding.record is not None:
                self._finish(inquiry, finding.record, finding.index)

    def _finish(self, inquiry: Inquiry, record: Record, index: Index) -> None:
        if (state := self._open.pop(inquiry, None)) is not None:
            state.on_found(record, index)

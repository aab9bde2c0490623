"""Delays a reply until the peers have handled the messages that its command sent them.

The client can then rely on the command's effect at any node. Links are ordered, so one empty query per peer suffices. A
peer that misses the timeout is skipped until it answers again, so a hung node does not slow down every command.

The client's later commands wait too, except for subscriptions: libraries send several without reading the replies, and
then publish on another connection.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import NoneType
from typing import Any

from redraft.common.clock import Clock
from redraft.ids import NodeId
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import HOLDS_LATER, NO_REPLY, Segment, Session
from redraft.node.transport.outbox import Outbox
from redraft.node.transport.queries import PeerQueries, QueryKind

BARRIER = QueryKind("barrier", NoneType, NoneType)
POLL_NS = 20_000_000
PROBE_TIMEOUT_MS = 60_000
"""The longest time for which an unresponsive peer is skipped."""


class PeerBarrier:
    """Holds clients for one round trip to all peers."""

    def __init__(self, registry: SessionRegistry, peers: Outbox, queries: PeerQueries, clock: Clock) -> None:
        self._clock = clock
        self._registry = registry
        self._peers = peers
        self._queries = queries
        self._unresponsive: set[NodeId] = set()
        queries.serve(BARRIER, lambda _sender, _question: None)

    def reply(self, session: Session, reply: Any, is_pending: Callable[[], bool] = lambda: False) -> Any:
        """Return what a handler outside a transaction must return to send `reply` after the round trip. The reply
        also waits while `is_pending`, which must have its own time limit."""
        awaited = self._responsive(self._peers.linked_to() + self._peers.gateways())
        if not (awaited or is_pending()) or session.is_internal:
            return reply
        gate = session.hold_replies(HOLDS_LATER)  # and any messages that arrive meanwhile
        session.reply(reply)
        session.add_unconfirmed(1)
        self.ask(BARRIER, None, awaited, partial(self._release, gate, is_pending))
        return NO_REPLY

    def ask[Q](self, kind: QueryKind[Q, None], question: Q, peers: list[NodeId], on_done: Callable[[], None]) -> None:
        """Query those of some peers that are responsive, and call `on_done` when they have answered or timed out."""
        awaited = self._responsive(peers)
        self._queries.ask(kind, question, awaited, partial(self._on_answers, on_done, awaited))

    def _responsive(self, peers: list[NodeId]) -> list[NodeId]:
        return [
            peer
            for peer in peers
            if self._queries.can_reach(peer) and peer not in self._unresponsive and peer not in self._peers.busy
        ]

    def _release(self, gate: Segment, is_pending: Callable[[], bool]) -> None:
        if is_pending():
            self._registry.timers.at(self._clock.monotonic_ns() + POLL_NS, partial(self._release, gate, is_pending))
            return
        gate.session.add_unconfirmed(-1)
        self._registry.release_replies(gate)

    def _on_answers(self, on_done: Callable[[], None], awaited: list[NodeId], answers: dict[NodeId, None]) -> None:
        on_done()
        for peer in awaited:
            if peer not in answers and peer not in self._unresponsive:
                self._probe(peer)

    def _probe(self, peer: NodeId) -> None:
        self._unresponsive.add(peer)
        self._queries.ask(BARRIER, None, [peer], lambda _: self._unresponsive.remove(peer), timeout_ms=PROBE_TIMEOUT_MS)

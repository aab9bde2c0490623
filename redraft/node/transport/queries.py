"""Typed queries and one-way messages between nodes, for features outside the replication path.

A component declares a `QueryKind` and serves it on every node. Messages are ordered per link and are lost with it, so a
query completes with the answers of the nodes that could be reached. A node declines kinds that it does not serve.
Nothing is sent to peers below feature level `PEER_QUERIES`, since an older version would never answer.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import msgspec

from redraft.ids import NodeId
from redraft.levels import PEER_QUERIES
from redraft.node.base.state import NodeState, ShardState
from redraft.node.base.timers import Timer, Timers
from redraft.node.transport.framing import FrameError
from redraft.node.transport.messages import ONE_WAY, Query, QueryMessage, QueryReply
from redraft.node.transport.outbox import Outbox

TIMEOUT_MS = 1000

_encode = msgspec.msgpack.Encoder().encode


class QueryKind[Q, A]:
    """A query's wire name and its msgspec types. The answer type of a one-way message is `NoneType`."""

    def __init__(self, name: str, question: type[Q], answer: type[A]) -> None:
        self.name = name
        self.questions = msgspec.msgpack.Decoder(question)
        self.answers = msgspec.msgpack.Decoder(answer)


@dataclass
class _Pending:
    kind: QueryKind[Any, Any]
    awaited: set[NodeId]
    on_done: Callable[[dict[NodeId, Any]], object]
    timer: Timer
    answers: dict[NodeId, Any] = field(default_factory=dict)


class PeerQueries:
    """Sends a node's queries and serves those of its peers."""

    def __init__(self, node: NodeState[ShardState], peers: Outbox, timers: Timers) -> None:
        self._node = node
        self._peers = peers
        self._timers = timers
        self._served: dict[str, tuple[QueryKind[Any, Any], Callable[[NodeId, Any, Callable[[Any], None]], object]]] = {}
        self._pending: dict[int, _Pending] = {}
        self._number = node.started_us  # a late answer to an earlier process must not match

    def serve[Q, A](self, kind: QueryKind[Q, A], handler: Callable[[NodeId, Q], A]) -> None:
        """Answer queries of a kind with `handler(sender, question)`."""
        self.serve_later(kind, lambda sender, question, respond: respond(handler(sender, question)))

    def serve_later[Q, A](
        self, kind: QueryKind[Q, A], handler: Callable[[NodeId, Q, Callable[[A], None]], object]
    ) -> None:
        """Pass queries of a kind to `handler(sender, question, respond)`, which may respond in a later tick."""
        assert kind.name not in self._served
        self._served[kind.name] = (kind, handler)

    def is_available(self) -> bool:
        """Whether the cluster's feature level allows queries between nodes."""
        return self._node.config.metadata.level >= PEER_QUERIES

    def can_reach(self, node: NodeId) -> bool:
        """Whether a query would be sent to a node."""
        return node == self._node.id or (self.is_available() and self._peers.can_answer(node))

    def ask[Q, A](
        self,
        kind: QueryKind[Q, A],
        question: Q,
        nodes: Iterable[NodeId],
        on_done: Callable[[dict[NodeId, A]], object],
        *,
        timeout_ms: int = TIMEOUT_MS,
    ) -> None:
        """Query some nodes, which may include this one. `on_done` is called once, with the answers in node order;
        before this method returns, if there is no peer to wait for."""
        reachable = sorted(set(filter(self.can_reach, nodes)))
        if not reachable:
            on_done({})
            return
        number = self._number + 1
        self._number = number
        timer = self._timers.after(self._node.running, timeout_ms, partial(self._finish, number))
        self._pending[number] = _Pending(kind, set(reachable), on_done, timer)
        self._send(reachable, Query(kind.name, number, _encode(question)))

    def tell[Q, A](self, kind: QueryKind[Q, A], message: Q, nodes: Iterable[NodeId]) -> None:
        """Send a message that needs no answer."""
        recipients = [node for node in nodes if node == self._node.id or self.is_available()]
        self._send(recipients, Query(kind.name, ONE_WAY, _encode(message)))

    def receive(self, sender: NodeId, message: QueryMessage) -> None:
        """Handle a query or a reply. Raises FrameError."""
        if isinstance(message, QueryReply):
            self._on_reply(sender, message)
        elif message.kind in self._served:
            kind, handler = self._served[message.kind]
            handler(sender, _decode(kind.questions, message.body), partial(self._respond, sender, message.number))
        elif message.number != ONE_WAY:
            self._send([sender], QueryReply(message.number, b""))

    def on_link_lost(self, peer: NodeId) -> None:
        """Stop waiting for a peer's answers."""
        for number in list(self._pending):
            self._on_reply(peer, QueryReply(number, b""))

    def _send(self, nodes: list[NodeId], message: QueryMessage) -> None:
        for node in nodes:
            if node != self._node.id:
                self._peers.send_query(node, message)
        if self._node.id in nodes:
            self.receive(self._node.id, message)

    def _respond(self, node: NodeId, number: int, answer: object) -> None:
        if number != ONE_WAY:
            self._send([node], QueryReply(number, _encode(answer)))

    def _on_reply(self, sender: NodeId, reply: QueryReply) -> None:
        pending = self._pending.get(reply.number)
        if pending is None or sender not in pending.awaited:
            return
        if reply.body:
            pending.answers[sender] = _decode(pending.kind.answers, reply.body)
        pending.awaited.remove(sender)
        if not pending.awaited:
            self._finish(reply.number)

    def _finish(self, number: int) -> None:
        pending = self._pending.pop(number)
        pending.timer.cancel()
        pending.on_done(dict(sorted(pending.answers.items())))


def _decode[A](decoder: msgspec.msgpack.Decoder[A], body: bytes) -> A:
    try:
        return decoder.decode(body)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise FrameError(f"malformed query: {error}") from error

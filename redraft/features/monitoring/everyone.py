"""Sends a query to every member and gateway of the cluster, from a node of either kind.

A member has links to all of them. A gateway has none to the other gateways, so one member asks those on its behalf.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from typing import Any

import msgspec

from redraft.ids import NodeId
from redraft.node.node import Node
from redraft.node.transport.queries import TIMEOUT_MS, QueryKind

GATEWAY_TIMEOUT_MS = 200
"""A vanished gateway must not hold up a report for long."""


class _RelayedQuery(msgspec.Struct, frozen=True, array_like=True):
    kind: str
    question: Any


_RELAY = QueryKind("ask-gateways", _RelayedQuery, dict[NodeId, msgspec.Raw])
"""Asks a member to query its other gateways, and to return their answers."""


def serve_relay(node: Node) -> None:
    """Let gateways query each other through this node."""
    node.network.queries.serve_later(_RELAY, partial(_relay, node))


def _relay(
    node: Node, sender: NodeId, query: _RelayedQuery, respond: Callable[[dict[NodeId, msgspec.Raw]], None]
) -> None:
    others = [gateway for gateway in node.peers.gateways() if gateway != sender]
    kind = QueryKind(query.kind, object, msgspec.Raw)
    node.network.queries.ask(kind, query.question, others, respond, timeout_ms=GATEWAY_TIMEOUT_MS)


@cache
def _relay_of(kind: QueryKind[Any, Any]) -> QueryKind[_RelayedQuery, Any]:
    """`_RELAY` as its sender sees it, who knows the type of the answers."""
    answers: Any = dict[NodeId, kind.answers.type]  # type: ignore[name-defined]
    return QueryKind(_RELAY.name, _RelayedQuery, answers)


def ask_other_gateways[Q, A](
    node: Node,
    kind: QueryKind[Q, A],
    question: Q,
    members: list[NodeId],
    on_done: Callable[[dict[NodeId, A]], object],
) -> None:
    """Pass the answers of all gateways but this node to `on_done`. A gateway asks through the first of `members`."""
    queries = node.network.queries
    if not node.is_gateway:
        queries.ask(kind, question, node.peers.gateways(), on_done, timeout_ms=GATEWAY_TIMEOUT_MS)
        return
    relayed = _RelayedQuery(kind.name, question)
    queries.ask(_relay_of(kind), relayed, members[:1], lambda answers: on_done(next(iter(answers.values()), {})))


def ask_everyone[Q, A](
    node: Node,
    kind: QueryKind[Q, A],
    question: Q,
    on_done: Callable[[dict[NodeId, A]], object],
    *,
    timeout_ms: int = TIMEOUT_MS,
) -> None:
    """Pass the answers of this node, the members and the gateways to `on_done`. The gateways are asked last, so that
    the member that relays the query is one that has just answered."""

    def on_members(of_members: dict[NodeId, A]) -> None:
        members = [member for member in of_members if member != node.id]
        ask_other_gateways(node, kind, question, members, lambda of_gateways: on_done(of_members | of_gateways))

    nodes = [node.id, *node.network.members.reachable()]
    node.network.queries.ask(kind, question, nodes, on_members, timeout_ms=timeout_ms)

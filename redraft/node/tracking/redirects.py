"""Delivers invalidations to another connection (REDIRECT), which may be at another node.

Messages between nodes can be lost, so a remote redirection is a lease that the tracking connection's node renews. If
the link breaks or the renewals go unanswered, that node closes the tracking connection. The target's node sends a null
invalidation when the link breaks, and again when the lease expires, by which time the other connection is closed.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import NoneType

from redraft.ids import NodeId
from redraft.node.base.state import ShardState
from redraft.node.core import NodeCore
from redraft.node.sessions.session import Session
from redraft.node.tracking.client import CachingClient
from redraft.node.tracking.freshness import INTERVAL_NS, MAX_LAG_NS
from redraft.node.tracking.messages import Keys, push, send_invalidation
from redraft.node.transport.queries import QueryKind
from redraft.resp.reply import Push

log = logging.getLogger("redraft.node")

LEASE_NS = MAX_LAG_NS + 2 * INTERVAL_NS

Pair = tuple[int, int]
"""The ids of a tracking connection and of its target."""

EXISTS = QueryKind("tracking.exists", int, bool)
RENEW = QueryKind("tracking.renew", list[Pair], list[int])
"""The answer lists the targets that do not exist."""
RELEASE = QueryKind("tracking.release", tuple[int, int], NoneType)
INVALIDATE = QueryKind("tracking.invalidate", tuple[int, Keys], NoneType)


class RedirectTargets:
    """Serves the local connections to which clients redirect."""

    def __init__(self, node: NodeCore[ShardState]) -> None:
        self._clock = node.clock
        self._registry = node.registry
        self._leases: dict[tuple[NodeId, Pair], int] = {}
        """The expiry time of each redirection from another node."""
        self._timer_runs = False
        node.network.queries.serve(EXISTS, lambda _, target: self.find(target) is not None)
        node.network.queries.serve(RENEW, self._renew)
        node.network.queries.serve(RELEASE, self._release)
        node.network.queries.serve(INVALIDATE, lambda _, message: self.send(*message))

    def find(self, target: int) -> Session | None:
        """The local client with an id. A peer's link is not a client."""
        session = self._registry.clients.get(target)
        return session if session is not None and session.link is None else None

    def send(self, target: int, keys: Keys) -> None:
        """Send an invalidation to a local client, if it exists."""
        if (session := self.find(target)) is not None:
            send_invalidation(self._registry, session, keys, is_redirected=True)

    def on_link_lost(self, peer: NodeId) -> None:
        """Invalidate everything at the targets of a peer's clients."""
        for target in sorted({target for node, (_, target) in self._leases if node == peer}):
            self.send(target, None)

    def _renew(self, sender: NodeId, pairs: list[Pair]) -> list[int]:
        for pair in pairs:
            self._leases[sender, pair] = self._clock.monotonic_ns() + LEASE_NS
        if not self._timer_runs:
            self._expire()
        return [target for _, target in pairs if self.find(target) is None]

    def _release(self, sender: NodeId, pair: Pair) -> None:
        self._leases.pop((sender, pair), None)

    def _expire(self) -> None:
        now_ns = self._clock.monotonic_ns()
        for target in sorted({pair[1] for (_, pair), until_ns in self._leases.items() if until_ns <= now_ns}):
            self.send(target, None)
        self._leases = {lease: until_ns for lease, until_ns in self._leases.items() if until_ns > now_ns}
        self._timer_runs = bool(self._leases)
        if self._timer_runs:
            self._registry.timers.at(min(self._leases.values()), self._expire)


@dataclass(slots=True)
class _Lease:
    node: NodeId
    pair: Pair
    renewed_ns: int
    has_target: bool = True


class Redirects:
    """Sends the invalidations of local clients that use REDIRECT."""

    def __init__(
        self, node: NodeCore[ShardState], targets: RedirectTargets, peer_of: Callable[[int], NodeId | None]
    ) -> None:
        """`peer_of` returns the other node that issued a client id, if any."""
        self._clock = node.clock
        self._registry = node.registry
        self._queries = node.network.queries
        self._targets = targets
        self._peer_of = peer_of
        self._leases: dict[CachingClient, _Lease] = {}
        self._sent = 0
        self.unconfirmed: dict[NodeId, int] = {}
        """The nodes that may have unsent invalidations from this one, each with the number of the last."""

    def exists(self, target: int) -> bool | None:
        """Whether a client exists and is reachable; None if `look_up` must decide."""
        if (node := self._peer_of(target)) is None:
            return self._targets.find(target) is not None
        return None if self._queries.can_reach(node) else False

    def look_up(self, target: int, on_done: Callable[[bool], None]) -> None:
        """Ask another node whether it has a client."""
        node = self._peer_of(target)
        assert node is not None
        self._queries.ask(EXISTS, target, [node], lambda answers: on_done(answers.get(node, False)))

    def add(self, client: CachingClient) -> None:
        """Start the lease of a client whose target is remote."""
        target = client.mode.redirect
        if target and (node := self._peer_of(target)) is not None:
            lease = self._leases[client] = _Lease(node, (client.session.id, target), self._clock.monotonic_ns())
            self._renew(node, [lease])

    def remove(self, client: CachingClient) -> None:
        """End a client's lease, if it has one."""
        if (lease := self._leases.pop(client, None)) is not None:
            self._queries.tell(RELEASE, lease.pair, [lease.node])

    def send(self, client: CachingClient, keys: Keys) -> None:
        """Send an invalidation to a client's target, or tell the client that the target is gone."""
        target, lease = client.mode.redirect, self._leases.get(client)
        if lease is not None and lease.has_target:
            self._queries.tell(INVALIDATE, (target, keys), [lease.node])
            self.unconfirmed[lease.node] = self._sent = self._sent + 1
        elif self._targets.find(target) is not None:
            self._targets.send(target, keys)
        else:
            self._report_broken(client)

    def confirm(self, sent: dict[NodeId, int]) -> None:
        """Record that an earlier copy of `unconfirmed` needs no more waiting."""
        self.unconfirmed = {node: last for node, last in self.unconfirmed.items() if last != sent.get(node)}

    def tick(self) -> None:
        """Renew the leases, and close the clients whose lease could not be renewed."""
        by_node: dict[NodeId, list[_Lease]] = {}
        for client, lease in list(self._leases.items()):
            if not lease.has_target:  # invalidations may have been sent since it closed
                self.remove(client)
                self._report_broken(client)
            elif self._clock.monotonic_ns() - lease.renewed_ns > MAX_LAG_NS:
                self._disconnect(client)
            else:
                by_node.setdefault(lease.node, []).append(lease)
        for node, leases in by_node.items():
            self._renew(node, leases)

    def on_link_lost(self, peer: NodeId) -> None:
        """Close the clients that redirect to a peer."""
        for client in [client for client, lease in self._leases.items() if lease.node == peer]:
            self._disconnect(client)

    def _renew(self, node: NodeId, leases: list[_Lease]) -> None:
        on_done = partial(self._on_renewed, leases, self._clock.monotonic_ns())
        self._queries.ask(RENEW, [each.pair for each in leases], [node], on_done, timeout_ms=MAX_LAG_NS // 1_000_000)

    @staticmethod
    def _on_renewed(leases: list[_Lease], asked_ns: int, answers: dict[NodeId, list[int]]) -> None:
        for missing in answers.values():
            for lease in leases:
                lease.renewed_ns, lease.has_target = asked_ns, lease.pair[1] not in missing

    def _report_broken(self, client: CachingClient) -> None:
        client.mode.is_redirect_broken = True
        if client.session.protocol > 2:
            push(self._registry, client.session, Push([b"tracking-redir-broken", client.mode.redirect]))

    def _disconnect(self, client: CachingClient) -> None:
        lease = self._leases.pop(client)  # not released, so that it expires at the target
        log.info("disconnecting client %s: its invalidations cannot reach node %d", client.session.address, lease.node)
        self._registry.disconnect(client.session)

"""Pub/Sub subscriptions and message delivery (Redis: pubsub.c).

Named channels, patterns and shard channels (a separate namespace) share one implementation, and differ only in the type
names of their push messages.

Delivery is at most once, to current subscribers only: messages bypass the log, and are lost if a client connection or
peer link breaks. The publishing node delivers to its own clients and sends to all peers over ordered links, so a
client's messages arrive everywhere in the order sent. Messages from scripts originate on a leader (see `pubsub_order`).

A message is encoded once per RESP version, and subscribers share the bytes. Sending dominates the cost, so each tick
sends to only a few hundred subscribers (`SessionRegistry.schedule_fanout`).

Invariant (`check`): `Session.subscriptions` is None or non-empty, and mirrors the subscribers of each channel.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterable
from functools import partial
from typing import TYPE_CHECKING

from redraft.commands.command import Command
from redraft.commands.traits import TO_SHARD_CHANNEL
from redraft.common.glob import Matcher, matcher
from redraft.node.base.events import Event
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.peer_counts import PeerCounts, Scope
from redraft.node.clients.pubsub_order import MessageOrder
from redraft.node.clients.pubsub_scope import PubSubScope
from redraft.node.clients.registry import SessionRegistry
from redraft.node.clients.subscriptions import KINDS, NAMED, PATTERN, SHARD, ChannelKind, Subscriptions
from redraft.node.transport.outbox import Outbox, Published
from redraft.node.transport.peer_sync import PeerSync
from redraft.node.transport.queries import PeerQueries
from redraft.resp.budget import ReplyBudget
from redraft.resp.encoder import encode
from redraft.resp.reply import Push

if TYPE_CHECKING:
    from redraft.node.clients.session import Session

log = logging.getLogger("redraft.node")


def kind_of(command: Command) -> ChannelKind:
    """The kind of channel that a command publishes to."""
    return SHARD if TO_SHARD_CHANNEL in command.traits else NAMED


class Channels:
    """A node's Pub/Sub channels and their subscribers."""

    def __init__(
        self,
        node: NodeState[ShardState],
        registry: SessionRegistry,
        peers: Outbox,
        replies: ReplyBudget,
        queries: PeerQueries,
        sync: PeerSync,
        scope: PubSubScope,
    ) -> None:
        self.scope = scope
        self._registry = registry
        self._peers = peers
        self._replies = replies
        self._subscribers: dict[ChannelKind, dict[bytes, dict[Session, None]]] = {kind: {} for kind in KINDS}
        """Subscribers by kind and channel, in subscription order."""
        self._matchers: dict[bytes, Matcher] = {}
        """The compiled matcher of each subscribed pattern."""
        self.order = MessageOrder(node, registry, peers, self._on_deliverable)
        self._remote = {
            kind: PeerCounts(kind.subscribed.decode(), queries, sync, partial(self._counts, kind, names))
            for kind, names in self._subscribers.items()
        }
        """The number of subscribers at the peers, by kind."""
        self._remote_matchers: dict[bytes, Matcher] = {}
        self._remote[PATTERN].added.subscribe(lambda name: self._remote_matchers.setdefault(name, matcher(name)))
        self._remote[PATTERN].removed.subscribe(self._remote_matchers.pop)
        self.subscription_changed: Event[[Session, ChannelKind, bytes, int]] = Event()
        """A session gained (1) or lost (-1) a subscription."""

    # Subscribing.

    def subscribe(self, session: Session, kind: ChannelKind, names: list[bytes]) -> list[Push]:
        """Subscribe a session to channels. Returns the confirmation for each."""
        subscriptions = session.subscriptions or Subscriptions()
        session.set_subscriptions(subscriptions)
        subscribers = self._subscribers[kind]
        confirmations = []
        for name in names:
            if name not in subscriptions.by_kind[kind]:
                self.subscription_changed.emit(session, kind, name, 1)
            subscriptions.by_kind[kind][name] = None
            subscribers.setdefault(name, {})[session] = None
            if kind is PATTERN and name not in self._matchers:
                self._matchers[name] = matcher(name)
            confirmations.append(Push([kind.subscribed, name, subscriptions.reported_count(kind)]))
        self._report(kind, names)
        return confirmations

    def unsubscribe(self, session: Session, kind: ChannelKind, names: list[bytes]) -> list[Push]:
        """Unsubscribe a session from these channels, or from all of the kind if none is named. Returns the
        confirmations."""
        subscriptions = session.subscriptions or Subscriptions()
        held = subscriptions.by_kind[kind]
        confirmations = []
        names = names or list(held)
        for name in names:
            if name in held:
                del held[name]
                self._remove(session, kind, name)
            confirmations.append(Push([kind.unsubscribed, name, subscriptions.reported_count(kind)]))
        self._report(kind, names)
        if not subscriptions:
            session.set_subscriptions(None)
        return confirmations or [Push([kind.unsubscribed, None, subscriptions.reported_count(kind)])]

    def forget(self, session: Session) -> None:
        """Remove all subscriptions of a session."""
        if session.subscriptions is not None:
            for kind, names in session.subscriptions.by_kind.items():
                for name in names:
                    self._remove(session, kind, name)
                self._report(kind, names)
            session.set_subscriptions(None)

    def _remove(self, session: Session, kind: ChannelKind, name: bytes) -> None:
        subscribers = self._subscribers[kind]
        del subscribers[name][session]
        if not subscribers[name]:
            del subscribers[name]
            if kind is PATTERN:
                del self._matchers[name]
        self.subscription_changed.emit(session, kind, name, -1)

    def _report(self, kind: ChannelKind, names: Iterable[bytes]) -> None:
        if self._peers.has_links():
            self._remote[kind].report(self._counts(kind, names))

    def _counts(self, kind: ChannelKind, names: Iterable[bytes]) -> dict[bytes, int]:
        return {name: len(self._subscribers[kind].get(name, ())) for name in names}

    # Publishing.

    def publish(self, kind: ChannelKind, channel: bytes, message: bytes, session: Session) -> int:
        """Deliver a message to the subscribers at every node. Returns the count of `count_receivers`."""
        is_proxied = session.id <= 0  # a script or proxy session
        published = self.order.stamp(channel, message, sharded=kind is SHARD, is_proxied=is_proxied)
        self._peers.publish(published)
        if self.order.hold_own(published):
            return self.count_receivers(kind, channel, session)
        count = self.publish_locally(kind, channel, message)
        if self._remote_matchers or channel in self._remote[kind].totals:
            count += self._count_remote_receivers(kind, channel, session)
        return count

    def _on_deliverable(self, published: Published) -> None:
        self.publish_locally(SHARD if published.sharded else NAMED, published.channel, published.message)

    def publish_locally(
        self, kind: ChannelKind, channel: bytes, message: bytes, excluded: Collection[Session] = ()
    ) -> int:
        """Deliver a message to local subscribers, and return the number of matching subscriptions. O(subscribers), plus
        O(patterns) for a named channel."""
        count = 0
        subscribers = self._subscribers[kind].get(channel)
        if subscribers is not None:
            self._deliver(subscribers, Push([kind.message, channel, message]), excluded)
            count = len(subscribers)
        if kind is NAMED:
            for pattern, matches in self._matchers.items():
                if matches(channel):
                    subscribers = self._subscribers[PATTERN][pattern]
                    # Each pattern needs its own copy of the message.
                    if self._replies.admits(next(iter(subscribers)), len(channel) + len(message)):
                        self._deliver(subscribers, Push([PATTERN.message, pattern, channel, message]), excluded)
                    else:
                        self._disconnect(subscribers)
                    count += len(subscribers)
        return count

    def _disconnect(self, subscribers: dict[Session, None]) -> None:
        """Close subscribers that would otherwise miss a message without noticing."""
        for session in subscribers:
            if not session.killed:
                log.warning(
                    "disconnecting client %s: its Pub/Sub messages do not fit in this node's memory", session.address
                )
                self._registry.disconnect(session)

    def _deliver(self, subscribers: dict[Session, None], message: Push, excluded: Collection[Session]) -> None:
        if excluded:
            subscribers = {session: None for session in subscribers if session not in excluded}
        encoded: dict[int, bytes] = {}
        for session in subscribers:
            data = encoded.get(session.protocol)
            if data is None:
                data = encoded[session.protocol] = encode(message, session.protocol)
            if session.held_messages is not None:
                session.held_messages.append(data)
            elif session.segments:
                session.answer_encoded(data)
            else:
                session.out.append(data)
        self._registry.schedule_fanout(subscribers)

    # Introspection.

    def names(self, kind: ChannelKind, scope: Scope = ()) -> list[bytes]:
        """The channels of a kind that have subscribers here or at the peers in `scope`."""
        return list(dict.fromkeys([*self._subscribers[kind], *self._remote[kind].names(scope)]))

    def subscribers(self, kind: ChannelKind, name: bytes, scope: Scope = ()) -> int:
        """The number of a channel's subscribers here and at the peers in `scope`."""
        return len(self._subscribers[kind].get(name, ())) + self._remote[kind].count(name, scope)

    def count_receivers(self, kind: ChannelKind, channel: bytes, session: Session | None = None) -> int:
        """How many subscriptions a message would reach, within the scope of a session or else of a script."""
        patterns = [name for name, matches in self._matchers.items() if kind is NAMED and matches(channel)]
        local = self.subscribers(kind, channel) + sum(self.subscribers(PATTERN, name) for name in patterns)
        return local + self._count_remote_receivers(kind, channel, session)

    def _count_remote_receivers(self, kind: ChannelKind, channel: bytes, session: Session | None) -> int:
        scope = self.scope.of_publish(session)
        count = self._remote[kind].count(channel, scope)
        if kind is NAMED:
            for pattern, matches in self._remote_matchers.items():
                if matches(channel):
                    count += self._remote[PATTERN].count(pattern, scope)
        return count

    def count(self, kind: ChannelKind) -> int:
        """The number of channels of a kind that have local subscribers."""
        return len(self._subscribers[kind])

    def check(self) -> None:
        """Assert the invariant."""
        self.order.check()
        for counts in self._remote.values():
            counts.check()
        assert self._matchers.keys() == self._subscribers[PATTERN].keys()
        for kind, channels in self._subscribers.items():
            for name, subscribers in channels.items():
                assert subscribers
                for session in subscribers:
                    assert session.subscriptions is not None
                    assert name in session.subscriptions.by_kind[kind]
        for session in self._registry.clients.values():
            if session.subscriptions is not None:
                assert session.subscriptions
                for kind, names in session.subscriptions.by_kind.items():
                    assert all(session in self._subscribers[kind][name] for name in names)

"""Pub/Sub subscriptions and message delivery (Redis: pubsub.c).

Named channels, patterns and shard channels (a separate namespace) share one implementation, and differ only in the type
names of their push messages.

Delivery is at most once, to current subscribers only: messages bypass the log, and are lost if a client connection or
peer link breaks. The publishing node delivers to its own clients and sends to all peers over ordered links, so a
client's messages arrive everywhere in the order sent. Messages from scripts originate on a leader (see `pubsub_order`).

A message is encoded once per RESP version, and subscribers share the bytes. Sending dominates the cost, so each tick
sends to only a few hundred subscribers (`Desk.send_soon`).

Invariant (`check`): `Session.subscriptions` is None or non-empty, and mirrors the subscribers of each channel.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from typing import TYPE_CHECKING

from redraft.commands.command import Command
from redraft.commands.traits import TO_SHARD_CHANNEL
from redraft.common.glob import Matcher, matcher
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.pubsub_order import MessageOrder
from redraft.node.clients.registry import Desk
from redraft.node.clients.subscriptions import KINDS, NAMED, PATTERN, SHARD, ChannelKind, Subscriptions
from redraft.node.transport.outbox import Peers, Published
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

    def __init__(self, node: NodeState[ShardState], desk: Desk, peers: Peers, replies: ReplyBudget) -> None:
        self._desk = desk
        self._peers = peers
        self._replies = replies
        self._listeners: dict[ChannelKind, dict[bytes, dict[Session, None]]] = {kind: {} for kind in KINDS}
        """Subscribers by kind and channel, in subscription order."""
        self._matchers: dict[bytes, Matcher] = {}
        """The compiled matcher of each subscribed pattern."""
        self.order = MessageOrder(node, desk, peers, self._on_turn)

    # Subscribing.

    def subscribe(self, session: Session, kind: ChannelKind, names: Iterable[bytes]) -> list[Push]:
        """Subscribe a session to channels. Returns the confirmation for each."""
        subscriptions = session.subscriptions or Subscriptions()
        session.set_subscriptions(subscriptions)
        listeners = self._listeners[kind]
        told = []
        for name in names:
            subscriptions.by_kind[kind][name] = None
            listeners.setdefault(name, {})[session] = None
            if kind is PATTERN and name not in self._matchers:
                self._matchers[name] = matcher(name)
            told.append(Push([kind.subscribed, name, subscriptions.told(kind)]))
        return told

    def unsubscribe(self, session: Session, kind: ChannelKind, names: list[bytes]) -> list[Push]:
        """Unsubscribe a session from these channels, or from all of the kind if none is named. Returns the
        confirmations."""
        subscriptions = session.subscriptions or Subscriptions()
        held = subscriptions.by_kind[kind]
        told = []
        for name in names or list(held):
            if name in held:
                del held[name]
                self._remove(session, kind, name)
            told.append(Push([kind.unsubscribed, name, subscriptions.told(kind)]))
        if not subscriptions:
            session.set_subscriptions(None)
        return told or [Push([kind.unsubscribed, None, subscriptions.told(kind)])]

    def forget(self, session: Session) -> None:
        """Remove all subscriptions of a session."""
        if session.subscriptions is not None:
            for kind, names in session.subscriptions.by_kind.items():
                for name in names:
                    self._remove(session, kind, name)
            session.set_subscriptions(None)

    def _remove(self, session: Session, kind: ChannelKind, name: bytes) -> None:
        listeners = self._listeners[kind]
        del listeners[name][session]
        if not listeners[name]:
            del listeners[name]
            if kind is PATTERN:
                del self._matchers[name]

    # Publishing.

    def publish(self, kind: ChannelKind, channel: bytes, message: bytes, *, by_proxy: bool) -> int:
        """Deliver a message to the subscribers at every node. Returns how many subscriptions at this node got it."""
        published = self.order.stamp(channel, message, sharded=kind is SHARD, by_proxy=by_proxy)
        self._peers.publish(published)
        if self.order.hold_own(published):
            return self.audience(kind, channel)
        return self.publish_here(kind, channel, message)

    def _on_turn(self, published: Published) -> None:
        self.publish_here(SHARD if published.sharded else NAMED, published.channel, published.message)

    def publish_here(self, kind: ChannelKind, channel: bytes, message: bytes) -> int:
        """Deliver a message to local subscribers, and return the number of matching subscriptions. O(subscribers), plus
        O(patterns) for a named channel."""
        count = 0
        listeners = self._listeners[kind].get(channel)
        if listeners is not None:
            self._deliver(listeners, Push([kind.message, channel, message]))
            count = len(listeners)
        if kind is NAMED:
            for pattern, matches in self._matchers.items():
                if matches(channel):
                    listeners = self._listeners[PATTERN][pattern]
                    # Each pattern needs its own copy of the message.
                    if self._replies.admits(next(iter(listeners)), len(channel) + len(message)):
                        self._deliver(listeners, Push([PATTERN.message, pattern, channel, message]))
                    else:
                        self._disconnect(listeners)
                    count += len(listeners)
        return count

    def _disconnect(self, listeners: dict[Session, None]) -> None:
        """Close subscribers that would otherwise miss a message without noticing."""
        for session in listeners:
            if not session.killed:
                log.warning(
                    "disconnecting client %s: its Pub/Sub messages do not fit in this node's memory", session.address
                )
                self._desk.hang_up(session)

    def _deliver(self, listeners: dict[Session, None], message: Push) -> None:
        encoded: dict[int, bytes] = {}
        for session in listeners:
            data = encoded.get(session.protocol)
            if data is None:
                data = encoded[session.protocol] = encode(message, session.protocol)
            if session.segments:
                session.answer_encoded(data)
            else:
                session.out.append(data)
        self._desk.send_soon(listeners)

    # Introspection.

    def names(self, kind: ChannelKind) -> list[bytes]:
        """The channels of a kind that have local subscribers."""
        return list(self._listeners[kind])

    def listeners(self, kind: ChannelKind, name: bytes) -> int:
        """The number of local subscribers of a channel."""
        return len(self._listeners[kind].get(name, ()))

    def audience(self, kind: ChannelKind, channel: bytes) -> int:
        """How many subscriptions of this node a message would reach."""
        patterns = [name for name, matches in self._matchers.items() if kind is NAMED and matches(channel)]
        return self.listeners(kind, channel) + sum(self.listeners(PATTERN, name) for name in patterns)

    def count(self, kind: ChannelKind) -> int:
        """The number of channels of a kind that have local subscribers."""
        return len(self._listeners[kind])

    def check(self) -> None:
        """Assert the invariant."""
        self.order.check()
        assert self._matchers.keys() == self._listeners[PATTERN].keys()
        for kind, channels in self._listeners.items():
            for name, listeners in channels.items():
                assert listeners
                for session in listeners:
                    assert session.subscriptions is not None
                    assert name in session.subscriptions.by_kind[kind]
        for session in self._desk.clients.values():
            if session.subscriptions is not None:
                assert session.subscriptions
                for kind, names in session.subscriptions.by_kind.items():
                    assert all(session in self._listeners[kind][name] for name in names)

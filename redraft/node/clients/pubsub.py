"""Channels: who listens to which, and what is published (Redis: pubsub.c).

Theory. There are three kinds: channels that a client subscribes to by name, patterns of such names, and shard channels,
whose names are separate from the others. One code serves them all; what differs is the words that clients are told.

A message is for those who listen at this moment, and is kept for nobody: it reaches each client once or, if its
connection or a link between nodes breaks, never. It does not pass through the log. The node that a client publishes at
gives it to its own clients and to every other node, over links that keep their order: so a client's messages arrive
everywhere in the order in which it sent them. Those of its scripts start at a leader (see `message_order`).

A message is encoded once for each protocol, not for each subscriber, and all of them hold the same bytes. Sending is
what takes time, so a tick sends to a few hundred subscribers only (`Desk.send_soon`).

Invariant (`check`): a session has subscriptions exactly while it listens to something, and is listed at each of those.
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
    """The channels of one node."""

    def __init__(self, node: NodeState[ShardState], desk: Desk, peers: Peers, replies: ReplyBudget) -> None:
        self._desk = desk
        self._peers = peers
        self._replies = replies
        self._listeners: dict[ChannelKind, dict[bytes, dict[Session, None]]] = {kind: {} for kind in KINDS}
        """The sessions that listen to each channel, by kind and channel, in order of arrival."""
        self._matchers: dict[bytes, Matcher] = {}
        """What tells whether a channel matches, for each pattern that somebody listens to."""
        self.order = MessageOrder(node, desk, peers, self._on_turn)

    # Listening.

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
        """A session listens to nothing any more."""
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
        """Deliver a message to this node's subscribers. Returns how many subscriptions got it. O(their number),
        and for a channel that is named O(patterns of all clients) besides."""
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
                log.warning("client %s is closed: its messages do not fit in this node's memory", session.address)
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

    # Looking.

    def names(self, kind: ChannelKind) -> list[bytes]:
        """The channels of a kind that somebody listens to here."""
        return list(self._listeners[kind])

    def listeners(self, kind: ChannelKind, name: bytes) -> int:
        """How many sessions listen to a channel here."""
        return len(self._listeners[kind].get(name, ()))

    def audience(self, kind: ChannelKind, channel: bytes) -> int:
        """How many subscriptions of this node a message would reach."""
        patterns = [name for name, matches in self._matchers.items() if kind is NAMED and matches(channel)]
        return self.listeners(kind, channel) + sum(self.listeners(PATTERN, name) for name in patterns)

    def count(self, kind: ChannelKind) -> int:
        """How many channels of a kind somebody listens to here."""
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

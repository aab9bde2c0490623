"""SLOWLOG entries for forwarded commands.

Only the executing node knows a command's duration, and only the origin node knows its client. So the leader reports
each slow command to the origin, which adds it to its own SLOWLOG and responds with the client's address and name for
the leader's entry. A node's own threshold applies to its clients, so nodes exchange their thresholds. Fast commands
cause no messages.

Entries that followers apply are not recorded, because they have no client there.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Sequence

from redraft.commands.command import Command
from redraft.ids import NodeId
from redraft.node.base.state import NodeState, ShardState
from redraft.node.clients.registry import Desk
from redraft.node.clients.session import Session
from redraft.node.stats.slowlog import SlowLog, client_of, shortened
from redraft.node.transport.outbox import Peers
from redraft.node.transport.slowlog_messages import NOT_SHOWN, SlowClient, SlowCommand, SlowFrom, SlowWord


class SlowElsewhere:
    """Exchanges SLOWLOG thresholds and entries with peers."""

    def __init__(
        self, node: NodeState[ShardState], desk: Desk, peers: Peers, slowlog: SlowLog, refresh: Callable[[], None]
    ) -> None:
        """`refresh` is called when `thresholds_ns` changes."""
        self._node = node
        self._desk = desk
        self._peers = peers
        self._slowlog = slowlog
        self._refresh = refresh
        self._slow_from: dict[NodeId, int] = {}
        """The SLOWLOG threshold of each other node, in microseconds."""
        self._slow_commands: list[tuple[Session | None, SlowCommand]] = []
        """Slow commands reported in the current frame and not yet added to SLOWLOG."""

        self._sharers: dict[int, defaultdict[tuple[bytes, ...], deque[Session]]] = {}
        """The senders of each command in the current frame's write batches, keyed by the batch's session id."""

    def thresholds_ns(self) -> list[int]:
        """The SLOWLOG thresholds of the other nodes."""
        return [slow_us * 1000 for slow_us in self._slow_from.values() if slow_us >= 0]

    def tell(self, peers: Sequence[NodeId]) -> None:
        """Send this node's SLOWLOG threshold to some nodes."""
        for peer in peers:
            self._peers.tell_slow(peer, SlowFrom(self._node.settings.slowlog_log_slower_than))

    def on_lost(self, peer: NodeId) -> None:
        """Drop the threshold of a disconnected peer."""
        if self._slow_from.pop(peer, None) is not None:
            self._refresh()

    def on_executed(self, guest: Session, words: list[bytes], took_us: int, number: int) -> None:
        """Report a slow forwarded command to its origin. `number` is the local SLOWLOG id, or NOT_SHOWN."""
        asker = None if guest.closed else guest.asker
        if asker is None:
            return
        peer, session = asker
        if number != NOT_SHOWN or 0 <= self._slow_from.get(peer, -1) <= took_us:
            self._peers.tell_slow(peer, SlowCommand(session, words, took_us, number))

    def on_word(self, sender: NodeId, word: SlowWord) -> None:
        """Handle a peer's threshold, slow command report or client details."""
        if isinstance(word, SlowFrom):
            self._slow_from[sender] = word.slower_than_us
            self._refresh()
        elif isinstance(word, SlowClient):
            self._slowlog.name(word.number, word.address, word.name)
        else:
            session = self._desk.clients.get(word.session) or self._desk.parts.get(word.session) or self._sharer(word)
            session = session and self.client_behind(session, word.words)
            if 0 <= self._node.settings.slowlog_log_slower_than <= word.duration_us:
                self._slow_commands.append((session, word))
            if session is not None and word.number != NOT_SHOWN:
                self._peers.tell_slow(sender, SlowClient(word.number, *client_of(session)))

    def _sharer(self, word: SlowCommand) -> Session | None:
        """The session that sent a command in a write batch. Senders of identical commands are returned in order."""
        carrier = word.session
        if carrier not in self._sharers:
            sharers = self._sharers[carrier] = defaultdict(deque)
            for session, argv in self._desk.batched_calls.get(carrier, list)():
                sharers[tuple(shortened(argv))].append(session)
        senders = self._sharers[carrier][tuple(word.words)]
        return senders.popleft() if senders else None

    def on_turn(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Add a transaction's forwarded command to SLOWLOG if it was slow, in order with the local commands."""
        for position, (client, word) in enumerate(self._slow_commands):
            if client is session and word.words == shortened(command.shown(argv)):
                self._enter(*self._slow_commands.pop(position))
                return

    def finish(self) -> None:
        """Add the remaining reported commands to SLOWLOG, once all responses in the frame are processed."""
        for told in self._slow_commands:
            self._enter(*told)
        self._slow_commands.clear()
        self._sharers.clear()

    def _enter(self, session: Session | None, word: SlowCommand) -> None:
        limit = self._node.settings.slowlog_max_len
        self._slowlog.add(self._node.now_ms, word.duration_us, word.words, session, limit)

    def client_behind(self, session: Session, words: list[bytes]) -> Session:
        """Return the client that sent a command, if `session` executes a batch for several; otherwise `session`."""
        calls = self._desk.batched_calls.get(session.id, list)()
        return next((sender for sender, argv in calls if shortened(argv) == words), session)

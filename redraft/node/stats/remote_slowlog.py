"""Slow commands that were passed on: what nodes tell each other of them.

Theory. Only the node that executes a command knows how long it took, and only the node that has the client knows who
sent it. So a leader tells the client's node of each slow command, and that node enters it in its own SLOWLOG and
answers who the client is, whose address and name the leader's SLOWLOG then shows. A node's own setting says what is
slow for its clients, so each node tells the others its threshold. Commands that are not slow cause no messages.

What this leaves out: the entries that followers apply, since no client has sent those to them.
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
    """What one node says and hears of slow commands."""

    def __init__(
        self, node: NodeState[ShardState], desk: Desk, peers: Peers, slowlog: SlowLog, refresh: Callable[[], None]
    ) -> None:
        """`refresh` looks at `thresholds_ns` anew."""
        self._node = node
        self._desk = desk
        self._peers = peers
        self._slowlog = slowlog
        self._refresh = refresh
        self._slow_from: dict[NodeId, int] = {}
        """The SLOWLOG threshold of each other node, in microseconds."""
        self._slow_commands: list[tuple[Session | None, SlowCommand]] = []
        """Commands of this node's clients that the frame at hand tells of, and that SLOWLOG does not have yet."""

        self._sharers: dict[int, defaultdict[tuple[bytes, ...], deque[Session]]] = {}
        """For each bundle in that frame, by its carrier: which sessions sent which command."""

    def thresholds_ns(self) -> list[int]:
        """The SLOWLOG thresholds of the other nodes."""
        return [slow_us * 1000 for slow_us in self._slow_from.values() if slow_us >= 0]

    def tell(self, peers: Sequence[NodeId]) -> None:
        """Send this node's SLOWLOG threshold to some nodes."""
        for peer in peers:
            self._peers.tell_slow(peer, SlowFrom(self._node.settings.slowlog_log_slower_than))

    def on_lost(self, peer: NodeId) -> None:
        """No more comes from a node."""
        if self._slow_from.pop(peer, None) is not None:
            self._refresh()

    def on_executed(self, guest: Session, words: list[bytes], took_us: int, number: int) -> None:
        """A guest's command was slow: tell its node. `number` is its entry in this node's SLOWLOG, or NOT_SHOWN."""
        asker = None if guest.closed else guest.asker
        if asker is None:
            return
        peer, session = asker
        if number != NOT_SHOWN or 0 <= self._slow_from.get(peer, -1) <= took_us:
            self._peers.tell_slow(peer, SlowCommand(session, words, took_us, number))

    def on_word(self, sender: NodeId, word: SlowWord) -> None:
        """Another node has sent its threshold, a slow command, or the client of one."""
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
        """The session that sent a command in a bundle. If several sent the same command, each is returned in turn."""
        carrier = word.session
        if carrier not in self._sharers:
            sharers = self._sharers[carrier] = defaultdict(deque)
            for session, argv in self._desk.batched_calls.get(carrier, list)():
                sharers[tuple(shortened(argv))].append(session)
        senders = self._sharers[carrier][tuple(word.words)]
        return senders.popleft() if senders else None

    def on_turn(self, session: Session, command: Command, argv: list[bytes]) -> None:
        """Enter a transaction's forwarded command in SLOWLOG, if it was slow, in order with those executed here."""
        for position, (client, word) in enumerate(self._slow_commands):
            if client is session and word.words == shortened(command.shown(argv)):
                self._enter(*self._slow_commands.pop(position))
                return

    def finish(self) -> None:
        """Enter what is left of a frame's words, once all answers in it are taken."""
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

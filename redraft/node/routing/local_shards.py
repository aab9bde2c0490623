"""For which shards one node answers a command that concerns all of them (DBSIZE, SCAN, FLUSHALL).

A node answers for all shards, whoever leads each, except to clients that ask each leader for its part (`redirect
moved`). Such clients go by a map of who leads what (CLUSTER SLOTS), which nobody tells them to look at again. Where it
is old, they may leave out a node that leads by now, and nobody would answer for its shards, as long as the client asks
for none of their keys. So a node answers also for the shards that a client may *believe* it to lead:

* all of them, for some seconds after another node led any: the client may have looked before that, and connected since;
* later those that the node led when the client connected, and no longer leads, until it has sent the client elsewhere
  once (MOVED): libraries look at the map then.

A client may thus be told a key twice, as in any SCAN. That is not possible for what must not be done or counted twice
(DBSIZE): there the connection is closed, and libraries look at the map when they have lost one. No other command is a
reason to close: libraries send all that a process wants over one connection, and the rest of it would fail with that.

Example. Node 1 starts again. A client looks at the map while nodes 2 and 3 lead all, and then node 1 leads again.
Without this a SCAN that the client makes at nodes 2 and 3 would lack a third of the keys.
"""

from __future__ import annotations

from redraft.commands.command import Command, Kind
from redraft.commands.traits import NOT_TWICE
from redraft.ids import NO_NODE
from redraft.node.base.slot_map import SlotMap
from redraft.node.base.state import NodeState
from redraft.node.clients.session import Session
from redraft.node.shards.context import Side

NEWS_MS = 10_000
"""For this long after a change of leader, new clients may still have a map with the former leader."""
BLOCK_SLOTS = 256


class OwnPart:
    """The part of one node. Times are of the monotonic clock; -1 stands for never."""

    def __init__(self, node: NodeState[Side], slot_map: SlotMap) -> None:
        self._node = node
        self._slot_map = slot_map
        self._owners = slot_map.owners
        self._moved_ms = -1
        """When slots were last found to be another shard's."""
        self._given_ms: dict[int, int] = {}
        """When the shard at a place has last got slots of one that this node leads, or has led."""

    def on_slots_moved(self) -> None:
        """Slots have moved to other shards."""
        now_ms, before, self._owners = self._node.steady_ms, self._owners, self._slot_map.owners
        self._moved_ms = now_ms
        for source, to in _changes(before, self._owners):
            if self._leads(source) or self._lost_ms(source) >= 0:
                self._given_ms[to] = now_ms

    def places(self, command: Command, session: Session) -> list[int]:
        """The places of the shards that the node answers for. Shards without a leader are included, and waited for,
        so that no shard is left out while it is handed over."""
        sides = self._node.sides
        is_operators = "admin" in command.flags  # an operator asks one node about the cluster (REDRAFT MOVES)
        if self._node.sides[0].redirect.applies_to(session) and not is_operators:
            led = [place for place in range(len(sides)) if self._leads(place)]
            if led and not (_may_be_twice(command) and self._node.steady_ms <= self._changed_ms() + NEWS_MS):
                unled = [place for place, side in enumerate(sides) if side.shard.raft.leader_id == NO_NODE]
                return led + unled + (self._believed(session) if _may_be_twice(command) else [])
        return list(range(len(sides)))

    def is_asked_by_old_map(self, session: Session, command: Command) -> bool:
        """Whether a client may go by an old map, and must be disconnected so that it fetches a new one."""
        if command.has_keys or command.kind is Kind.SESSION or session.is_guest or _may_be_twice(command):
            return False
        return len(self.places(command, session)) < len(self._node.sides) and bool(self._believed(session))

    def _leads(self, place: int) -> bool:
        return place < len(self._node.sides) and self._node.sides[place].shard.raft.leader is not None

    def _lost_ms(self, place: int) -> int:
        return self._node.sides[place].leadership.changes.lost_ms if place < len(self._node.sides) else -1

    def _believed(self, session: Session) -> list[int]:
        """The places of shards that others lead, while a client may take them, or slots that they have, for this
        node's."""
        return [
            place
            for place, side in enumerate(self._node.sides)
            if side.shard.raft.leader_id != NO_NODE
            and not self._leads(place)
            and self._may_believe(session, max(self._lost_ms(place), self._given_ms.get(place, -1)))
        ]

    def _may_believe(self, session: Session, until_ms: int) -> bool:
        """Whether a client may still believe something that stopped being true at the given time."""
        if until_ms < 0 or session.sent_away_ms >= until_ms:
            return False
        is_old_news = self._node.steady_ms > until_ms + NEWS_MS
        return session.connected_ms <= (until_ms + NEWS_MS if is_old_news else until_ms)

    def _changed_ms(self) -> int:
        return max(self._moved_ms, *[side.leadership.changes.another_ms for side in self._node.sides])


def _changes(before: list[int], after: list[int]) -> set[tuple[int, int]]:
    """From which places to which others slots have gone. Commands wait meanwhile, so blocks that are equal are passed
    over: to look at each slot would take a millisecond."""
    pairs: set[tuple[int, int]] = set()
    for start in range(0, len(before), BLOCK_SLOTS):
        old, new = before[start : start + BLOCK_SLOTS], after[start : start + BLOCK_SLOTS]
        if old != new:
            pairs.update(zip(old, new, strict=True))
    return {(source, to) for source, to in pairs if source != to}


def _may_be_twice(command: Command) -> bool:
    """Whether it does no harm that two nodes answer for a shard."""
    return NOT_TWICE not in command.traits and "response_policy:agg_sum" not in command.tips

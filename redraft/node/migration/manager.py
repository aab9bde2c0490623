"""Schedules the slot migrations whose source this node leads, one at a time per shard.

`task` implements the steps. This module starts and retries migrations, abandons them on a leader change, and
incrementally deletes the keys that finished ones leave behind.

Invariant: each migration has at most one task, and only on the source's leader.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING

from redraft.cluster.slot_moves import Moves, active
from redraft.commands.slot_moves import MORE, pack_slots
from redraft.ids import GroupId
from redraft.node.base.round_robin import Rota
from redraft.node.base.slot_map import SlotMap, place_of
from redraft.node.base.state import NodeState
from redraft.node.clients.registry import Desk
from redraft.node.migration.internal_client import Said, Steps, Talk, leads
from redraft.node.migration.pause_stats import LongPauses
from redraft.node.migration.payload_elision import PREPARED_KEYS, Abridging
from redraft.node.migration.task import FOR_GOOD, Carrier, Progress, is_sealed
from redraft.node.migration.throttle import FULL_HASTE, MovePace
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.shards.context import Side
from redraft.node.transport.outbox import Peers
from redraft.resp.encoder import encode

if TYPE_CHECKING:
    from redraft.keyspace.ownership import Ownership

log = logging.getLogger("redraft.cluster")

PAUSE_TICKS = 5
"""Raft ticks before a failed attempt is retried."""
STUCK_TICKS = 100
"""Raft ticks before a retry after a persistent error."""
QUIET_KEYS = 2048
"""Keys indexed by slot per step on a lightly loaded node, which runs a step in every tick."""
TURN_MS = 4
"""Time budget per tick for migrations."""


class Moving:
    """Runs the migrations whose source this node leads."""

    def __init__(
        self,
        node: NodeState[Side],
        abridging: Abridging,
        changes: ConfigChanges,
        desk: Desk,
        peers: Peers,
        slot_map: SlotMap,
    ) -> None:
        self._node = node
        self._abridging = abridging
        self._changes = changes
        self._desk = desk
        self._peers = peers
        self._slot_map = slot_map
        self._talks: dict[int, Talk] = {}
        """The running migrations, by move number."""
        self.progress: dict[int, Progress] = {}
        self.unprepared: set[GroupId] = set()
        """Shards whose slot index is still being built; their migrations cannot start yet."""
        self._rest: dict[int, int] = {}
        """Raft ticks until the next attempt of a move."""
        self._clearing: dict[GroupId, Talk] = {}
        self._pace = MovePace(node.settings)
        self._pauses = LongPauses()
        self._rota = Rota()
        self._stepped_ms = -1
        """The start of the last tick that worked on moves."""
        self.is_held_up = False
        """Whether migration work is ready but did not fit in this tick."""

    def step(self) -> None:
        """Continue the moves whose commands were answered. Where this node leads both shards, answers come at once; so
        work beyond `TURN_MS` waits for the next tick, which then follows immediately."""
        prepares = bool(self.unprepared) and self._pace.is_quiet()
        if not self._talks and not self._clearing and not prepares:
            self.is_held_up = False
            return
        node = self._node
        passed_ms = node.clock.monotonic_ns() // 1_000_000 - node.steady_ms
        self.is_held_up = self._stepped_ms == node.steady_ms and passed_ms >= TURN_MS
        if not self.is_held_up:
            self._stepped_ms = node.steady_ms
            if prepares:  # a busy node does this once per Raft tick
                self.unprepared = self._prepare(node.config.table.moves)
                self.is_held_up = bool(self.unprepared)
            hastes = [self.progress[number].haste for number in self._talks]
            has_turn = self._pace.take_turn(node.steady_ms, max([0, *[each for each in hastes if each < FULL_HASTE]]))
            for number, talk in list(self._talks.items()):
                if has_turn or self.progress[number].haste >= FULL_HASTE:
                    talk.step()
            for talk in list(self._clearing.values()) if has_turn and not node.config.table.recovery else ():
                talk.step()

    def tick(self) -> None:
        """Start ready migrations, and abandon those whose source has a new leader. Called on each Raft tick."""
        node = self._node
        table = node.config.table
        self._peers.abridge_by(self._abridging.abridge if table.moves else None)
        if table.recovery:
            return  # slot ownership is being recovered
        for number, talk in list(self._talks.items()):
            move = table.moves.get(number)
            if talk.is_over or move is None or not leads(node.sides[place_of(move.source)], talk.term):
                talk.close()
                del self._talks[number]
                is_stuck = number in self.progress and self.progress[number].is_stuck
                self._rest[number] = STUCK_TICKS if is_stuck else PAUSE_TICKS
        for number in [each for each in self.progress if each not in table.moves]:
            del self.progress[number]
            self._rest.pop(number, None)
        if table.moves or self._clearing:
            self._pauses.keep(table.moves)
            executors = [side.shard.executor for side in node.sides]
            self._pace.look(sum([each.commands + each.followed for each in executors]), node.steady_ms)
        unprepared = self.unprepared = self._prepare(table.moves)
        for number in active(table.moves) if table.moves else ():
            move = table.moves[number]
            if max(place_of(move.source), place_of(move.to)) >= len(node.sides):
                continue  # the shard is about to be created locally
            side = node.sides[place_of(move.source)]
            if unprepared & {move.source, move.to} and not (move.is_cancelled or is_sealed(side, number)):
                continue  # wait for the slot index, which a cancelled or sealed move does not need
            if side.shard.raft.leader is not None:
                side.stir()  # a shard must not quiesce during a migration
            pause_us = self._pauses.look(number, node.clock.monotonic_ns(), is_sealed=self._is_shut(side, number))
            most = PAUSE_TICKS if move.is_cancelled else STUCK_TICKS
            self._rest[number] = max(0, min(self._rest.get(number, 0), most) - 1)
            if number in self._talks or not side.governs or (self._rest[number] and not is_sealed(side, number)):
                continue
            progress = self.progress.get(number)
            if progress is None:
                progress = self.progress[number] = Progress(node.clock.monotonic_ns(), side.clocks.now_ms())
            progress.pause_us = max(progress.pause_us, pause_us)
            carrier = Carrier(
                self._node, self._abridging, self._changes, self._slot_map, number, move, progress, self._pace
            )
            self._talks[number] = Talk(self._node, self._desk, carrier.steps(), carrier.term)
        self._clear()
        self.step()

    def _is_shut(self, side: Side, number: int) -> bool:
        """Whether a migration's slots are frozen, according to the local replica of its source."""
        ownership = side.shard.keyspace.ownership
        leaving = None if ownership is None else ownership.leaving.get(number)
        return leaving is not None and not leaving.is_given and number not in self._slot_map.done

    def _prepare(self, moves: Moves) -> set[GroupId]:
        """Advance the slot index and key counts of migrating shards, in move order. Returns the unfinished shards."""
        groups = dict.fromkeys(group for move in moves.values() for group in (move.source, move.to))
        sides = [side for group in groups for side in self._node.sides[place_of(group) : place_of(group) + 1]]
        keys, unprepared = QUIET_KEYS if self._pace.is_quiet() else PREPARED_KEYS, set[GroupId]()
        for side in sides:
            keyspace, most = side.shard.keyspace, 0 if unprepared else keys
            if keyspace.prepare_slots(most) or keyspace.count_slots(most):
                unprepared.add(side.shard.group)
        return unprepared

    def _clear(self) -> None:
        """Start deleting the leftovers of finished migrations on the shards that this node leads."""
        for group in [group for group, talk in self._clearing.items() if talk.is_over]:
            del self._clearing[group]
        table = self._node.config.table
        for side in self._rota.take(self._node.sides, self._node.awake):
            ownership = side.shard.keyspace.ownership
            if ownership is None or side.shard.raft.leader is None or side.shard.group in self._clearing:
                continue
            numbers = (*ownership.leaving, *ownership.coming)
            over = [each for each in numbers if each <= table.last_move and each not in table.moves]
            if over:
                side.stir()
            if over and side.governs:
                steps = _clear_steps(side.shard.group, over[0], ownership)
                self._clearing[side.shard.group] = Talk(self._node, self._desk, steps, side.shard.raft.term)


def _clear_steps(group: GroupId, number: int, ownership: Ownership) -> Steps:
    if number in ownership.leaving:  # this tells a recovery that the keys are no longer complete
        slots = pack_slots(ownership.leaving[number].slots)
        yield Said(group, [b"REDRAFT", b"DECLINE", b"%d" % number, b"%d" % FOR_GOOD, slots, b""])
    answer = encode(MORE, 2)
    while answer == encode(MORE, 2):
        answer = yield Said(group, [b"REDRAFT", b"CLEAR", b"%d" % number])

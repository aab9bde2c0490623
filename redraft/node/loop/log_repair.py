"""What a node does when it finds its log store damaged while it runs.

The store finds that out when it reads an entry (for a follower that lags, to apply it, for REDRAFT CHANGES), or when
RocksDB refuses a write because it has met a damaged block. It goes on with a copy of what can be read, which stands
beside it (`storage.log_store`), and tells here what the copy lacks. The node says so, and closes each gap:

* An entry that is applied is not needed: its effect is in memory. So the group's log begins behind it from now on, as
  if it had been cut there, and a follower that lacks it gets a snapshot. A flush brings its effect into the image, and
  only then is the log cut on disk.
* An entry that is not applied yet is dropped, with all behind it. The node may have acknowledged it, and a majority may
  count on it: so the node has *forgotten* (`raft.amnesia`), and that is durable before the log is cut. It gives no
  vote and does not count until a leader has brought it what it lacks. A node that is the only voter of the group has
  nobody to get it from: it stops, and its files stay as they are.

The copy takes the place of the damaged store when no gap is left. Then the node has others lead where they can.

Invariant: from the moment that the damage is found until then, the node takes nothing for durable. To Raft the repair
is one slow fsync. So whenever the power fails, a start finds either the damaged store, and the node has promised
nothing beyond it, or a whole one.

What this leaves out: the config group, whose whole log is in memory (`storage.group_log`).
"""

from __future__ import annotations

import logging
from collections.abc import Mapping

from redraft.errors import DamagedDataError
from redraft.ids import FIRST_SHARD_GROUP, GroupId, Index
from redraft.node.base.integrity import LOG, Integrity
from redraft.node.base.state import NodeState
from redraft.node.clients.registry import Desk
from redraft.node.peers.amnesia import Memory
from redraft.node.shards.context import Side
from redraft.node.shards.ready_loop import Persist
from redraft.raft.log import Gap
from redraft.raft.messages import AppendReply, Position
from redraft.shard.shard import AppliedPoint

log = logging.getLogger("redraft.node")


class LogRepair:
    """The repair of one node's log store."""

    def __init__(self, node: NodeState[Side], desk: Desk, memory: Memory, integrity: Integrity) -> None:
        self._integrity = integrity
        self._node = node
        self._desk = desk
        self._memory = memory
        self.began_ns = 0
        """When damage was found last."""
        self._is_replaced = True
        """Whether a start would find all that the store has synced."""
        self._reason = ""
        self._unreadable: dict[GroupId, Index] = {}
        """The groups that have yet to drop entries, each with the first one that cannot be read."""
        self._have_dropped: set[GroupId] = set()
        self._held: list[Persist] = []

    def on_damaged(self, reason: str, gaps: Mapping[GroupId, Gap]) -> dict[GroupId, Position]:
        """The log store is damaged, and its copy has `gaps`. For each group that lacks applied entries, return the
        entry behind which its log begins from now on.

        The store calls this from within Raft, so nothing here calls Raft: the next tick does.
        """
        node = self._node
        self._node.is_repairing_log, self._is_replaced, self._reason = True, False, reason
        self.began_ns = node.clock.monotonic_ns()
        self._integrity.on_corrupt(LOG)
        starts: dict[GroupId, Position] = {}
        for group, gap in gaps.items():
            side = self._side(group)
            applied = side.shard.applied
            if gap.first <= applied.index:
                starts[group] = _start_behind(gap, applied)
                side.flusher.cover_gap(starts[group].index)
            if gap.last > applied.index:
                self._unreadable[group] = Index(max(gap.first, applied.index + 1))
        cut = "".join(f"; that of shard {group} begins after entry {start.index}" for group, start in starts.items())
        log.error(
            "the log of this node is damaged: %s; another node shall lead, and the log is made anew%s", reason, cut
        )
        self._desk.timers.at(node.clock.monotonic_ns(), self.close_gaps)
        return starts

    def on_replaced(self) -> None:
        """The copy is whole, and has taken the place of the damaged store."""
        self._is_replaced = True
        self._integrity.on_replaced(LOG)

    def _side(self, group: GroupId) -> Side:
        return self._node.sides[group - FIRST_SHARD_GROUP]

    def close_gaps(self) -> None:
        """Drop the unapplied entries that cannot be read, and have the flushes begin that cover the applied ones.
        Raises StorageError, and DamagedDataError where no other node has those entries."""
        for side in self._node.sides:
            side.stir()
        while self._unreadable:
            group = min(self._unreadable)
            self._drop_entries(self._side(group), self._unreadable.pop(group))

    def _drop_entries(self, side: Side, unreadable: Index) -> None:
        group, raft, applied = side.shard.group, side.shard.raft, side.shard.applied.index
        had, was_alone = Position(raft.term, raft.last_index), raft.is_alone
        # Raft may have handed out entries just before the damage was found, and these are applied by now.
        first = Index(max(unreadable, applied + 1))
        first = min(first, raft.drop_entries(first))
        if was_alone or raft.is_alone:
            raise DamagedDataError(
                f"entry {unreadable} of shard {group} cannot be read, this node has not applied it, and it knows of no"
                f" other voter that has it: {self._reason}"
            )
        log.error(
            "this node drops the entries of shard %d from %d on, since it cannot read all of them. It gives no vote,"
            " and does not count, until it has heard all others and caught up", group, first,
        )  # fmt: skip
        self._memory.on_entries_dropped(group, had)
        self._have_dropped.add(group)
        side.flusher.drop_log(first)
        if unreadable <= applied:
            side.flusher.cover_gap(applied)
        side.leadership.follow()

    def hold(self, persists: list[Persist]) -> None:
        """Keep back Readies that were written: a start may not find them before the repair has ended."""
        self._held += persists

    def has_gaps(self) -> bool:
        """Whether entries are still to be dropped, or to be covered by a flush."""
        return bool(self._unreadable) or any(side.flusher.gap_end for side in self._node.sides)

    def may_end(self) -> bool:
        """Whether the store is replaced, and no flush of the repair uses an image that a snapshot is to replace."""
        if not self._is_replaced or self._unreadable:
            return False
        return not any(side.shard.raft.installs and side.flusher.uses_image() for side in self._node.sides)

    def end(self) -> list[Persist]:
        """End the repair, and have other nodes lead. Return the Readies that were kept back."""
        held = [_without_acknowledgements(each) if each.group in self._have_dropped else each for each in self._held]
        self._node.is_repairing_log, self._held, self._have_dropped = False, [], set()
        self._desk.timers.at(self._node.clock.monotonic_ns(), self._give_up)
        return held

    def _give_up(self) -> None:
        for side in self._node.sides:
            side.stir()
            side.leadership.give_up()


def _start_behind(gap: Gap, applied: AppliedPoint) -> Position:
    """The first entry behind the applied part of a gap, or the last applied one: its term is known."""
    if gap.last >= applied.index:
        return Position(applied.term, applied.index)
    return Position(gap.next_term, Index(gap.last + 1))


def _without_acknowledgements(persist: Persist) -> Persist:
    """A Ready of a group that has dropped entries since: what it would tell the leader is true no more."""
    messages = [each for each in persist.ready.messages if not isinstance(each, AppendReply)]
    return persist._replace(ready=persist.ready._replace(messages=messages))

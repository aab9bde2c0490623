"""What a node does when it finds its log store damaged while it runs.

The store finds that out when it reads an entry (for a follower that lags, to apply it, for REDRAFT CHANGES), or when
RocksDB refuses a write because it has met a damaged block. It writes itself anew there and then (`storage.log_store`),
and asks here whether the node can do without the entries that it could not read.

* An entry that is applied is not needed: its effect is in memory. So the group's log begins behind it from now on, as
  if it had been cut there, and a follower that lacks it gets a snapshot. A flush brings its effect into the image, and
  only then is the log cut on disk. A start before that finds the gap and refuses, as it would have refused the damage.
* An entry that is not applied yet may have been acknowledged, and a majority may count on it. The node stops, and its
  files stay as they are.

A node that goes on says so, and has other nodes lead where they can: they have what it has lost.

What this leaves out: the config group, whose whole log is in memory (`storage.group_log`).
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Protocol

from redraft.errors import DamagedDataError
from redraft.ids import FIRST_SHARD_GROUP, GroupId, Index
from redraft.raft.log import Gap
from redraft.raft.messages import Position

if TYPE_CHECKING:
    from redraft.clock import Clock
    from redraft.node.desk import Desk
    from redraft.node.flusher import Flusher
    from redraft.node.leadership import Leadership
    from redraft.shard.shard import Shard

log = logging.getLogger("redraft.node")


class Side(Protocol):
    """What this module needs from a node's side of a shard."""

    flusher: Flusher
    leadership: Leadership
    shard: Shard

    def stir(self) -> None: ...


class Host(Protocol):
    """What this module needs from the node."""

    clock: Clock
    desk: Desk

    @property
    def sides(self) -> Sequence[Side]: ...


def on_log_damaged(node: Host, reason: str, gaps: Mapping[GroupId, Gap]) -> dict[GroupId, Position]:
    """The log store is damaged, and its copy has `gaps`. Returns the entry behind which each of their logs begins from
    now on. Raises DamagedDataError where the node cannot go on.

    The store calls this from within Raft, so nothing here calls Raft.
    """
    sides = {group: node.sides[group - FIRST_SHARD_GROUP] for group in gaps}
    starts = {group: _start_behind(gaps[group], side.shard, reason) for group, side in sides.items()}
    lost = "".join(f"; that of shard {group} begins after entry {start.index}" for group, start in starts.items())
    log.error("the log of this node is damaged: %s; another node shall lead, and the log is made anew%s", reason, lost)
    for group, side in sides.items():
        side.flusher.cover_gap(starts[group].index)
    node.desk.timers.at(node.clock.monotonic_ns(), partial(_give_up, node))
    return starts


def _start_behind(gap: Gap, shard: Shard, reason: str) -> Position:
    """The first applied entry from the end of a gap on whose term is known. Raises DamagedDataError."""
    applied = shard.applied
    if gap.last > applied.index:
        raise DamagedDataError(
            f"entry {gap.last} of shard {shard.group} cannot be read, and this node has applied only those up to"
            f" {applied.index}: {reason}"
        )
    if gap.last == applied.index:
        return Position(applied.term, applied.index)
    return Position(gap.next_term, Index(gap.last + 1))


def _give_up(node: Host) -> None:
    for side in node.sides:
        side.stir()
        side.leadership.give_up()

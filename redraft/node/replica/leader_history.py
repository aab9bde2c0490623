"""A shard's recent leader changes and their reasons, for logging and inspection.

Every node learns whether an election was a planned transfer. The other reasons reflect only its own observations.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from redraft.ids import NO_NODE, NodeId, Term

MAX_CHANGES = 10
"""The number of leader changes kept per shard."""
FIRST = "no previous leader known"


class LeaderChange(NamedTuple):
    """One leader change."""

    time_ms: int
    """When this node observed the change, on the replicated clock."""
    leader: NodeId
    term: Term
    reason: str
    """Why the leader changed."""


class LeaderHistory:
    """One shard's recent leader changes."""

    def __init__(self) -> None:
        self.recent: deque[LeaderChange] = deque(maxlen=MAX_CHANGES)
        self.count = 0
        """The total number of leader changes that this node has observed."""
        self.changed_ms = -1
        """The monotonic time at which a different node, or the first, last became leader; -1 if never."""
        self.lost_ms = -1
        """The monotonic time at which this node last lost leadership; -1 if never."""
        self._reason = FIRST

    def on_ended(self, steady_ms: int, leader: NodeId, *, here: bool, silent_ms: int | None, timeout_ms: int) -> None:
        """Record why a leader was lost. `silent_ms` is the time since its last message, or None at a node without a
        replica, which gets no heartbeats. `timeout_ms` is the election timeout."""
        if here:
            self.lost_ms = steady_ms
            self._reason = f"node {leader} lost its quorum"
        elif silent_ms is None:
            self._reason = f"node {leader} failed or lost its quorum"
        elif silent_ms >= timeout_ms:
            self._reason = f"node {leader} was silent for {silent_ms} ms"
        else:
            self._reason = f"node {leader} stepped down or lost its quorum"

    def on_begun(self, time_ms: int, steady_ms: int, leader: NodeId, term: Term, *, is_transfer: bool) -> str:
        """Record that a node has become leader. Returns the reason."""
        self.count += 1
        if is_transfer:  # this node may have missed the previous term
            before = self.recent[-1].leader if self.recent and self.recent[-1].term == term - 1 else NO_NODE
            self._reason = f"node {before} transferred leadership" if before else "leadership was transferred"
        if not self.recent or self.recent[-1].leader != leader:
            self.changed_ms = steady_ms
        self.recent.append(LeaderChange(time_ms, leader, term, self._reason))
        return self._reason

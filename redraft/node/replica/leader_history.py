"""A shard's recent leaders and why they changed, for the log and for later inspection.

A reason is only what this node could see. If another node led and was heard until the end, only that node's own log
says whether it handed over or lost its majority.
"""

from __future__ import annotations

from collections import deque
from typing import NamedTuple

from redraft.ids import NodeId, Term

MOST_KEPT = 10
"""Changes that a node remembers of each shard."""
FIRST = "no other was known"


class LeadChange(NamedTuple):
    """A node began to lead."""

    time_ms: int
    """When this node heard of it, by the state's time."""
    leader: NodeId
    term: Term
    reason: str
    """Why the leader changed."""


class LeadChanges:
    """The last changes of one shard's leader."""

    def __init__(self) -> None:
        self.kept: deque[LeadChange] = deque(maxlen=MOST_KEPT)
        self.count = 0
        """How often a node has begun to lead, as far as this one has heard."""
        self.another_ms = -1
        """The monotonic time at which a different node, or the first, last became leader; -1 if never."""
        self.lost_ms = -1
        """When this node itself has last ceased to lead, on the monotonic clock; -1 if never."""
        self._reason = FIRST

    def on_ended(
        self, steady_ms: int, leader: NodeId, *, here: bool, handed_over: bool, silent_ms: int, patience_ms: int
    ) -> None:
        """A node no longer leads. `silent_ms` is how long nothing had come from it; after `patience_ms` members look
        for another leader."""
        if here:
            self.lost_ms = steady_ms
            self._reason = f"node {leader} handed it over" if handed_over else f"a majority did not hear node {leader}"
        elif silent_ms >= patience_ms:
            self._reason = f"node {leader} was silent for {silent_ms} ms"
        else:
            self._reason = f"node {leader} gave it up, or others did not hear it"

    def on_begun(self, time_ms: int, steady_ms: int, leader: NodeId, term: Term) -> str:
        """Record that a node has become leader. Returns the reason."""
        self.count += 1
        if not self.kept or self.kept[-1].leader != leader:
            self.another_ms = steady_ms
        self.kept.append(LeadChange(time_ms, leader, term, self._reason))
        return self._reason

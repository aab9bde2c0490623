"""Per-follower replication state and flow control, modeled on etcd's Progress.

* PROBE: the match index is unknown; one message is sent at a time until one is accepted.
* REPLICATE: messages are pipelined up to the in-flight window (thesis section 10.2.1).
* SNAPSHOT: the follower needs compacted entries; replication pauses until it has a snapshot.

Invariants: `match` < `next`; the window is empty except in REPLICATE.
"""

from __future__ import annotations

import enum
from collections import deque

from redraft.ids import Index
from redraft.raft.config import RaftConfig
from redraft.raft.messages import NOT_REPORTED, SnapshotMeta


class ProgressState(enum.Enum):
    """How a leader sends entries to a follower."""

    PROBE = "probe"
    """Send one message at a time until the match index is known."""
    REPLICATE = "replicate"
    """Pipeline messages up to the in-flight window."""
    SNAPSHOT = "snapshot"
    """Send no entries until the follower has its snapshot."""


# A global is faster to look up than an enum member.
PROBE, REPLICATE, SNAPSHOT = ProgressState.PROBE, ProgressState.REPLICATE, ProgressState.SNAPSHOT


class Progress:
    """The leader's replication state for one follower or learner."""

    __slots__ = (
        "_inflight",
        "_inflight_bytes",
        "active",
        "awaiting",
        "commit_sent",
        "drift_ms",
        "match",
        "needs_commit",
        "needs_commit_of",
        "next",
        "promise_ms",
        "promised_until_ms",
        "repair_index",
        "round",
        "snapshot",
        "state",
    )  # fmt: skip

    def __init__(self, next_index: Index) -> None:
        self.match = Index(0)
        """Last index that is durable on the follower and matches the leader's log."""
        self.next = next_index
        """Index of the next entry to send."""
        self.state = PROBE
        self.awaiting = False
        """Whether a probe is awaiting its reply."""
        self.active = True
        """Whether the follower was heard from since the last quorum check."""
        self.round = 0
        """The latest heartbeat round the follower acknowledged."""
        self.promise_ms, self.drift_ms = NOT_REPORTED, 0
        """Vote promise duration and drift allowance reported with that round."""
        self.promised_until_ms = -1
        """Expiry of the follower's vote promise by the leader's clock; -1 if none is known."""
        self.repair_index = Index(0)
        """The follower's last `HeartbeatReply.repair_index`. Replication continues during its repair."""
        self.commit_sent = Index(0)
        """The last commit index sent to the follower."""
        self.needs_commit = True
        """The follower's last `AppendReply.needs_commit`."""
        self.needs_commit_of = Index(0)
        """The last index when it last asked for the commit index. Its replies up to there may predate that need."""
        self.snapshot: SnapshotMeta | None = None
        """In SNAPSHOT, the snapshot the follower was told to install."""
        self._inflight: deque[tuple[Index, int]] = deque()
        self._inflight_bytes = 0

    def probe(self) -> None:
        """Enter PROBE. An ongoing probe keeps its position: without a match index, a new one would start at the first
        entry, which is probably compacted."""
        if self.state is PROBE:
            self.awaiting = False
            return
        self.next = Index(max(self.match, self.snapshot.index if self.snapshot else 0) + 1)
        self._enter(PROBE)

    def wait_for_snapshot(self) -> None:
        """Pause replication until the follower has a snapshot: the entries that it needs were compacted."""
        self._enter(SNAPSHOT)

    def needs_snapshot(self) -> bool:
        """Whether the driver has yet to deliver a snapshot."""
        return self.snapshot is None and (self.state is SNAPSHOT or self.repair_index > 0)

    def _enter(self, state: ProgressState) -> None:
        self.state = state
        self.awaiting = False
        self.snapshot = None
        self._inflight.clear()
        self._inflight_bytes = 0

    def paused(self, config: RaftConfig) -> bool:
        """Whether flow control blocks sending entries."""
        if self.state is REPLICATE:
            return (
                len(self._inflight) >= config.max_inflight_appends or self._inflight_bytes >= config.max_inflight_bytes
            )
        return self.awaiting or self.state is SNAPSHOT

    def in_flight(self) -> int:
        """Return the number of unacknowledged Appends with entries."""
        return len(self._inflight)

    def on_sent(self, last: Index, size_bytes: int) -> None:
        """Entries up to `last` were sent."""
        if self.state is REPLICATE:
            self._inflight.append((last, size_bytes))
            self._inflight_bytes += size_bytes
            self.next = Index(last + 1)
        else:
            self.awaiting = True

    def on_accepted(self, index: Index) -> bool:
        """Record an acknowledgement up to `index`. Return whether the match index advanced."""
        if has_advanced := index > self.match:
            self.match = index
        if index >= self.next:
            self.next = Index(index + 1)
        while self._inflight and self._inflight[0][0] <= index:
            self._inflight_bytes -= self._inflight.popleft()[1]
        if self.state is PROBE:
            self._enter(REPLICATE)
            self.next = Index(self.match + 1)
        elif self.state is SNAPSHOT and self.snapshot and self.match >= self.snapshot.index:
            self._enter(PROBE)
            self.next = Index(self.match + 1)
        return has_advanced

    def on_rejected(self, index: Index, hint: Index) -> bool:
        """Record a rejection at `index` and retry after `hint`. Return False if the reply is stale."""
        if self.state is SNAPSHOT:
            return False
        if self.state is REPLICATE:
            if index <= self.match:
                return False
            self.probe()
            return True
        if index != self.next - 1:
            return False
        if index <= self.match:
            # The follower lost acknowledged entries, or the reply is late. Either way the match index is unknown.
            self.match = Index(0)
        self.next = Index(max(min(index, hint + 1), self.match + 1))
        self.awaiting = False
        return True

    def check(self) -> None:
        """Assert the invariants."""
        assert self.match < self.next
        assert self._inflight_bytes == sum(size for _, size in self._inflight)
        assert self.state is REPLICATE or not self._inflight

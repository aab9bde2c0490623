"""Limits and orders outgoing snapshots.

A transfer costs a thread, a checkpoint and a connection, and blocks log compaction. A returning node may need hundreds.
A node therefore sends at most `MOST_AT_ONCE` at a time, and one per peer: a slow peer holds only one permit, and no
node receives more transfers than it has peers. Each peer's queue is FIFO, and peers are served round robin.

A peer keeps its permit while it loads the snapshot, for up to `snapshots.ANSWER_SECONDS`. If it hangs, only its own
snapshots wait, which would go to the same process and disk anyway. Others wait only if `MOST_AT_ONCE` peers hang. A
dead peer's permit is released when the connection fails (`net/stream.py`).

A queued snapshot holds no resources, since the checkpoint is taken when it starts. Raft has no timeout for it: the
leader sends only heartbeats and repeats the request after each response. A snapshot that is no longer needed when its
turn comes is dropped.

Invariant: at most one snapshot per shard and peer is queued or in flight.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Awaitable, Callable

import trio

from redraft.ids import GroupId, NodeId
from redraft.node.shards.context import Side
from redraft.node.transport.outbox import Peers
from redraft.raft.progress import ProgressState

MOST_AT_ONCE = 4
"""Maximum concurrent transfers, the same as for flushes: each reads a whole image in a thread and contends for the
GIL."""
INSTALL_SECONDS = 1.0
"""Time allowed for installing a delivered snapshot. Meanwhile it is not resent, and the log after it is retained."""
AGAIN_SECONDS = 0.5
"""Delay before a failure is reported to Raft, which then retries."""


class SnapshotQueue:
    """A node's queue of outgoing snapshots."""

    def __init__(
        self, peers: Peers, bring: Callable[[Side, NodeId], Awaitable[bool]], wake: Callable[[], None]
    ) -> None:
        """`bring` sends a shard's snapshot to a peer and returns whether it arrived. `wake` schedules a tick."""
        self._peers = peers
        self._bring = bring
        self._wake = wake
        self._taken: set[tuple[GroupId, NodeId]] = set()
        """The snapshots that are queued or in flight."""
        self._turn_at: defaultdict[NodeId, trio.Lock] = defaultdict(trio.Lock)
        self._places = trio.Semaphore(MOST_AT_ONCE)

    async def send(self, side: Side, peer: NodeId) -> None:
        """Queue and send a shard's snapshot to a peer, reporting a failure to Raft."""
        wanted = (side.shard.group, peer)
        if wanted in self._taken:
            return  # Raft repeats its request; the pending snapshot satisfies it
        self._taken.add(wanted)
        try:
            async with self._turn_at[peer], self._places:
                if not _is_wanted(side, peer):
                    return
                has_arrived = self._peers.linked(peer) and await self._bring(side, peer)
            await trio.sleep(INSTALL_SECONDS if has_arrived else AGAIN_SECONDS)
            if not has_arrived:
                side.on_snapshot_failed(peer)
        finally:
            self._taken.discard(wanted)
            side.flusher.needed_behind.pop(peer, None)
            side.sending_snapshots.pop(peer, None)
            self._wake()


def _is_wanted(side: Side, peer: NodeId) -> bool:
    """Whether this node still leads the shard and the peer still needs a snapshot."""
    leader = side.shard.raft.leader
    progress = None if leader is None else leader.followers.get(peer)
    return progress is not None and progress.state is ProgressState.SNAPSHOT and progress.snapshot is None

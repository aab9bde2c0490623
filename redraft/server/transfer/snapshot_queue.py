"""Which of the snapshots that Raft wants a node sends now, and which wait.

Theory. A snapshot on its way costs a thread, an open copy of the image, a connection, and the log behind it, which
cannot be let go. A node that comes back may lack hundreds of shards. So a node sends `MOST_AT_ONCE` snapshots at a
time, and one to each other node. A slow node thus holds one place only, and no node receives more snapshots at a time
than there are other nodes. Each node's snapshots wait in the order in which they were wanted, and the nodes take turns.

A node keeps its turn while it reads a snapshot that has arrived, for `snapshots.ANSWER_SECONDS` at most. If it hangs
meanwhile, its other snapshots wait, but they would go to the same process and the same disk. Those of other nodes wait
only if `MOST_AT_ONCE` nodes hang at once. A node that dies gives its turn back when the connection ends (`stream`).

A snapshot that waits holds nothing: the image is copied when its turn has come. Raft has no timeout for it. The leader
sends that follower heartbeats and no entries, and asks for the snapshot again with each answer. So a snapshot is
dropped if Raft does not want it any more when its turn comes.

Invariant: at most one snapshot of a shard for a node waits or is on its way.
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
"""As many as shards flush at a time. Each reads a whole image in a thread, and threads share the interpreter."""
INSTALL_SECONDS = 1.0
"""For so long after a snapshot has arrived, no other is sent in its place, and the log behind it is kept."""
AGAIN_SECONDS = 0.5
"""From a snapshot that has failed until Raft hears of it, and asks for the next."""


class SnapshotQueue:
    """The snapshots that one node is to send."""

    def __init__(
        self, peers: Peers, bring: Callable[[Side, NodeId], Awaitable[bool]], wake: Callable[[], None]
    ) -> None:
        """`bring` sends a snapshot of a side's shard to a node, and returns whether it has arrived. `wake` has the node
        tick."""
        self._peers = peers
        self._bring = bring
        self._wake = wake
        self._taken: set[tuple[GroupId, NodeId]] = set()
        """The snapshots that wait or are on their way."""
        self._turn_at: defaultdict[NodeId, trio.Lock] = defaultdict(trio.Lock)
        self._places = trio.Semaphore(MOST_AT_ONCE)

    async def send(self, side: Side, peer: NodeId) -> None:
        """Send a node a snapshot of a side's shard when its turn has come. Raft hears of it if that fails."""
        wanted = (side.shard.group, peer)
        if wanted in self._taken:
            return  # Raft asks again and again, and the first snapshot serves it as well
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
    """Whether this node leads a shard, and waits for a snapshot to be brought to a member."""
    leader = side.shard.raft.leader
    progress = None if leader is None else leader.followers.get(peer)
    return progress is not None and progress.state is ProgressState.SNAPSHOT and progress.snapshot is None

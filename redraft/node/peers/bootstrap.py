"""Founding a cluster by a list: a founder takes part only once every other node of the list has recorded its
incarnation.

A node whose directory is new has promised nothing, and one whose directory was emptied has forgotten what it promised;
by themselves they look alike. The others can tell: each keeps the incarnation of every node that it has met, durably,
and refuses another one (`members`). So a founder stands still, with no vote and no acknowledgement, until all others
of the list know it by its incarnation: they have let it in once, or have dialled it and finished the handshake, which
records it too. Were two of three founders emptied and started by their old command, they would else elect one of them,
and acknowledge; now they wait for the third, which refuses them.

So it is enough that one of each two reaches the other. And a node that takes part has been met by all: should it be
gone for good, nobody waits for it.

Once all have let it in, the founder records that durably, and never waits for them again. If it has lost that
record, it does not wait for those who were removed since: the node that tells of their removal has the config table,
and would have refused another incarnation.

What is left out: a list all of whose nodes were emptied founds anew, unless a later member is heard (`server.startup.member_probe`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

from redraft.ids import NodeId

log = logging.getLogger("redraft.cluster")


class Founding:
    """What one node still waits for before it takes part in its cluster."""

    def __init__(self) -> None:
        self.awaited: set[NodeId] = set()
        """The nodes that have not let this one in yet, nor made a link to it."""
        self._on_founded: Callable[[], None] = lambda: None

    @property
    def under_way(self) -> bool:
        """Whether this node has no part in the cluster yet."""
        return bool(self.awaited)

    def begin(self, others: Iterable[NodeId], on_founded: Callable[[], None]) -> None:
        """Wait for others; when all have let this node in, `on_founded` makes that durable. Raises StorageError."""
        self.awaited, self._on_founded = set(others), on_founded
        if self.awaited:
            log.info("the cluster is founded when all of its nodes have met; to be met yet: %s", self._shown())
        else:
            on_founded()

    def on_let_in(self, peer: NodeId) -> None:
        """A node knows this one from now on by its incarnation, and by no other. Raises StorageError."""
        self._stop_waiting(peer, "has been met")

    def on_gone(self, nodes: Iterable[NodeId]) -> None:
        """A node that has accepted this one says that some were removed from the cluster. Raises StorageError."""
        for node in nodes:
            self._stop_waiting(node, "was removed from the cluster")

    def _stop_waiting(self, peer: NodeId, why: str) -> None:
        if peer not in self.awaited:
            return
        if self.awaited == {peer}:
            self._on_founded()
        self.awaited.discard(peer)
        if self.awaited:
            log.info("node %d %s; to be met yet: %s", peer, why, self._shown())
        else:
            log.info("all nodes of the new cluster have met: it is founded")

    def _shown(self) -> str:
        return ", ".join(map(str, sorted(self.awaited)))

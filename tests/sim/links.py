"""A process's outbound peer links and snapshot transfers; the simulated `server.loop.peer_dialer`.

Handshakes, frames and replies use the production encoding.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from redraft.errors import CorruptDataError
from redraft.ids import GroupId, NodeId
from redraft.node.transport.framing import framed
from sim.dials import PeerDial, host_of
from sim.disk import Image
from sim.events import MS, SECOND
from sim.snapshots import SnapshotDial

if TYPE_CHECKING:
    from sim.machine import Machine

FIRST_PAUSE_NS = 50 * MS
LAST_PAUSE_NS = SECOND


class Link(PeerDial):
    """An outbound link for frames."""

    def __init__(self, keeper: LinkKeeper, peer: NodeId, to: int) -> None:
        self._keeper = keeper
        super().__init__(keeper.machine, peer, to)

    def open(self) -> None:
        self._keeper.opened(self)

    def failed(self, reason: str) -> None:
        self._keeper.on_lost(self, reason)


class LinkKeeper:
    """Maintains a process's outbound links, redials broken ones and sends snapshots."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.links: dict[NodeId, Link] = {}
        self.addresses: dict[NodeId, str] = {}
        """Peer addresses."""
        self._pauses: dict[NodeId, int] = {}
        self._seen: tuple[Any, ...] = (None,)

    def poll(self) -> None:
        """Reconcile the links with the current membership."""
        node = self.machine.node
        # A peer's announced address applies only while it has an inbound link.
        heard = (*node.network.members.announced_addresses.items(), *node.network.inbound.linked_from())
        seen = (node.config.metadata, *(raft.conf for _, raft in self.machine.rafts()))
        if self._seen[1:] == seen and self._seen[0] == heard:
            return
        self._seen = (heard, *seen)
        wanted = node.network.members.peer_addresses()
        for peer in [peer for peer, address in self.addresses.items() if wanted.get(peer) != address]:
            del self.addresses[peer]
            link = self.links.pop(peer, None)
            if link is not None:
                link.close()
                if link.opened:
                    node.on_link_lost(peer)
        for peer, address in wanted.items():
            if peer not in self.addresses:
                self.addresses[peer] = address
                self._pauses[peer] = FIRST_PAUSE_NS
                self._dial(peer)

    def _dial(self, peer: NodeId) -> None:
        if peer in self.addresses and peer not in self.links:
            self.links[peer] = Link(self, peer, host_of(self.addresses[peer]))

    def opened(self, link: Link) -> None:
        """Handle a completed handshake."""
        self._pauses[link.peer] = FIRST_PAUSE_NS
        self.machine.node.on_link_opened(link.peer)
        self.machine.cluster.note_event(self.machine, f"has a link to node {link.peer}")

    def on_lost(self, link: Link, reason: str) -> None:
        """Handle a broken link or failed dial."""
        if self.links.get(link.peer) is not link or not self.machine.up:
            return
        del self.links[link.peer]
        pause_ns = 0
        if link.opened:
            self.machine.node.on_link_lost(link.peer)
            self.machine.cluster.note_event(self.machine, f"lost the link to node {link.peer}")
        else:
            pause_ns = int(self._pauses[link.peer] * self.machine.random.uniform(0.5, 1.0))
            self._pauses[link.peer] = min(2 * self._pauses[link.peer], LAST_PAUSE_NS)
        self.machine.later(pause_ns, lambda: self._dial(link.peer))

    def send(self, peer: NodeId, frame: bytes) -> None:
        """Send a frame if the link is open."""
        link = self.links.get(peer)
        if link is not None and link.opened:
            link.send(framed(frame))

    def send_snapshot(self, group: GroupId, peer: NodeId, done: Callable[[], None]) -> None:
        """Send a shard snapshot to a peer for installation."""
        machine = self.machine
        shard_ctx = machine.shard_ctx(group)

        def take() -> None:
            image = machine.disk.images[group]
            if image.point is None:
                machine.later(SECOND // 2, lambda: fail("the image is empty"))
                return
            if image.is_discarded:  # it was deposed after the request
                fail("the image was discarded")
                return
            try:
                machine.storages[group].verify_checkpoint()
            except CorruptDataError as error:
                machine.cluster.before(machine)
                shard_ctx.flusher.repair.on_corrupt(error)
                machine.cluster.changed(machine)
                fail(str(error))
                return
            shard_ctx.flusher.snapshot_pins[peer] = image.meta().index
            SnapshotDial(machine, peer, host_of(machine.node.network.members.address(peer)), image, brought, fail)

        def brought(image: Image) -> None:
            shard_ctx.on_snapshot_delivered(peer, image.meta())
            machine.later(SECOND, end)

        def fail(reason: str) -> None:
            machine.cluster.note_event(machine, f"the snapshot for node {peer} did not arrive: {reason}")
            machine.later(SECOND // 2, give_up)

        def give_up() -> None:
            shard_ctx.on_snapshot_failed(peer)
            end()

        def end() -> None:
            shard_ctx.flusher.snapshot_pins.pop(peer, None)
            done()

        machine.later(machine.random.randint(*machine.speeds.job_ns), take)

"""An in-process cluster of `World` nodes, with links that tests can cut.

Each node has its own clock, clients and an in-memory log that survives a kill. Frames arrive in order on the receiver's
next tick. `tick_all` ticks every node once.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from itertools import permutations
from unittest import mock

from redraft.ids import NodeId
from redraft.node.transport.outbox import decode_frame
from redraft.raft.member import RaftNode
from redraft.raft.messages import ConfState, SnapshotMeta
from support.world import Client, World

RAFT_TICK_MS = 50


def send_commit_to_all(raft: RaftNode) -> None:
    """Have a leader send the commit index that it is holding back from any follower."""
    if raft.leader is not None:
        raft.leader.set_lazy_commit(is_lazy=False)
        raft.leader.broadcast_commit()
        if raft.has_ready():
            raft.on_input()


class Fleet:
    """Nodes 1 to `size`. If `outgoing` is given, they start in a joint configuration with those voters."""

    def __init__(
        self, size: int = 3, outgoing: tuple[int, ...] = (), world: type[World] = World, **settings: object
    ) -> None:
        conf = ConfState(voters=tuple(NodeId(n) for n in range(1, size + 1)), outgoing=tuple(map(NodeId, outgoing)))
        self._start = SnapshotMeta(conf=conf)
        self.worlds: dict[NodeId, World] = {}
        for node in conf.voters:
            self.worlds[node] = world(seed=node, node_id=node, start=SnapshotMeta(conf=conf), **settings)
        self.cuts: set[tuple[NodeId, NodeId]] = set()
        """(sender, receiver) pairs whose link is cut."""
        self.down: set[NodeId] = set()
        self.frames: list[tuple[NodeId, NodeId, bytes]] = []
        for sender in self.worlds:
            self._introduce(sender)
            self._link_all(sender)

    def __getitem__(self, node: int) -> World:
        return self.worlds[NodeId(node)]

    def _introduce(self, node: NodeId) -> None:
        """Give a node the addresses of all nodes."""
        members = self.worlds[node].node.network.members
        members.configured = {each: f"10.0.0.{each}:7000" for each in self.worlds}
        members.own_address = members.configured[node]

    def _link_all(self, sender: NodeId) -> None:
        for to in self.worlds:
            if to != sender and to not in self.down and (sender, to) not in self.cuts:
                self.worlds[sender].node.on_link_opened(to)

    def add(self, node: NodeId) -> None:
        """Start a joining node with one shard and links to all nodes."""
        self.worlds[node] = World(seed=node, node_id=node, start=self._start)
        self.down.add(node)
        self.start(node)

    # Rounds.

    def tick_all(self) -> None:
        """Deliver pending frames, tick every node and collect the new frames."""
        frames, self.frames = self.frames, []
        for sender, to, data in frames:
            if to not in self.down and (sender, to) not in self.cuts:
                self.worlds[to].node.timing.ticker.wake()
                self.worlds[to].node.peer_input.receive_frame(sender, decode_frame(data))
        for node, world in self.worlds.items():
            if node in self.down:
                continue
            world.tick()
            for to, data in world.frames:
                self.frames.append((node, to, data))
            world.frames.clear()
            self._carry_snapshots(world)

    def _carry_snapshots(self, world: World) -> None:
        """Deliver the snapshots that a node has to send."""
        for shard_ctx in world.node.shards:
            while shard_ctx.snapshot_requests:
                to, group = shard_ctx.snapshot_requests.pop(), shard_ctx.shard.group
                if to in self.down or (world.id, to) in self.cuts:
                    shard_ctx.on_snapshot_failed(to)
                    continue
                meta = self.worlds[to].storages[group].prepare(world.storages[group])
                self.worlds[to].node.shards[shard_ctx.shard_index].prepared_snapshot = meta.index
                shard_ctx.on_snapshot_delivered(to, meta)

    def settle(self) -> None:
        """Tick until no messages remain and all followers know the commit index."""
        self._come_to_rest()
        nodes = [world.node for node, world in self.worlds.items() if node not in self.down]
        count = None if any(node.report_barrier.waiting for node in nodes) else 1
        rafts = [each.shard.raft for node in nodes for each in node.shards[:count]]
        for raft in rafts:
            send_commit_to_all(raft)
        if any(node.scheduler.groups for node in nodes):
            self._come_to_rest()

    def _come_to_rest(self) -> None:
        for _ in range(1000):
            self.tick_all()
            if not self.frames and not any(
                world.wants_tick() for node, world in self.worlds.items() if node not in self.down
            ):
                return
        raise AssertionError("the nodes never come to rest")

    def pass_time(self, milliseconds: int, *, paused: tuple[int, ...] = ()) -> None:
        """Advance all clocks, running Raft ticks on the nodes that are not paused."""
        for _ in range(milliseconds // RAFT_TICK_MS):
            for node, world in self.worlds.items():
                world.clock.ns += RAFT_TICK_MS * 1_000_000
                if node not in self.down and node not in paused:
                    world.node.raft_tick()
            self.settle()

    def quiesce_after(self, ticks: int) -> None:
        """Change how long a shard must be idle to quiesce."""
        for world in self.worlds.values():
            world.node.timing.quiescence.idle_threshold_ticks = ticks
            for shard_ctx in world.node.shards:
                shard_ctx.resume_ticking()

    def elect(self, node: int = 1) -> None:
        """Make a node the leader of both groups."""
        self[node].node.config.raft.campaign()
        self[node].node.shards[0].shard.raft.campaign()
        self.settle()
        self.pass_time(RAFT_TICK_MS)
        assert self[node].node.shards[0].is_effective_leader()

    # Faults.

    def cut(self, *nodes: int) -> None:
        """Partition `nodes` from the rest."""
        group = {NodeId(node) for node in nodes}
        for sender in self.worlds:
            for to in self.worlds:
                if (sender in group) != (to in group):
                    self._break(sender, to)

    def cut_between(self, one: int, other: int) -> None:
        """Cut the link between two nodes only."""
        self._break(NodeId(one), NodeId(other))
        self._break(NodeId(other), NodeId(one))

    def _break(self, sender: NodeId, to: NodeId) -> None:
        self.cuts.add((sender, to))
        self.worlds[sender].node.on_link_lost(to)
        self.worlds[to].node.on_link_lost(sender, is_inbound=True)

    def heal_between(self, one: int, other: int) -> None:
        """Restore the links between two live nodes."""
        for sender, to in permutations((NodeId(one), NodeId(other))):
            self.cuts.remove((sender, to))
            self.worlds[sender].node.on_link_opened(to)

    def heal(self) -> None:
        """Restore all links."""
        cuts, self.cuts = self.cuts, set()
        for sender, to in sorted(cuts):
            if sender not in self.down and to not in self.down:
                self.worlds[sender].node.on_link_opened(to)

    def kill(self, node: int) -> None:
        """Kill a node."""
        gone = NodeId(node)
        self.down.add(gone)
        self.frames = [frame for frame in self.frames if gone not in frame[:2]]
        for other, world in self.worlds.items():
            if other not in self.down:
                world.node.on_link_lost(gone)
                world.node.on_link_lost(gone, is_inbound=True)

    def start(self, node: int) -> None:
        """Restart a node from its disk."""
        back = NodeId(node)
        self.down.discard(back)
        self.worlds[back].restart()
        self._introduce(back)
        self._link_all(back)
        for other, world in self.worlds.items():
            if other not in self.down and other != back and (other, back) not in self.cuts:
                world.node.on_link_opened(back)

    def leader(self) -> int:
        """The leader that holds a lease, or will acquire one on demand."""
        running = [world for node, world in self.worlds.items() if node not in self.down]
        serving = [world.id for world in running if world.node.shards[0].is_effective_leader()]
        assert len(serving) == 1, f"serving: {serving}"
        return serving[0]


def say(fleet: Fleet, client: Client, *lines: str) -> list[object]:
    """Send command lines, run until idle, and return the replies."""
    client.ask(*lines)
    fleet.settle()
    return client.replies()


@contextmanager
def deaf(raft: RaftNode) -> Iterator[None]:
    """Drop the messages to one Raft instance, without affecting the node's other traffic."""
    raft.on_input()
    with (
        mock.patch.object(raft, "step", return_value=None),
        mock.patch.object(raft, "accept_coalesced", return_value=False),
    ):
        yield

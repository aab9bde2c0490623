"""Assembles `Node.timing`, and advances the clocks of the Raft groups."""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter

from redraft.node.base.state import NodeState
from redraft.node.clients.registry import SessionRegistry
from redraft.node.loop.quiescence import Quiescence
from redraft.node.loop.raft_timing import RaftTiming
from redraft.node.loop.ticker import RaftTicker
from redraft.node.peers.components import NetworkComponents
from redraft.node.shards.context import ShardContext

_RAFT = attrgetter("shard.raft")


class TimingComponents:
    """Decides when Raft ticks happen and which groups get them."""

    def __init__(
        self,
        node: NodeState[ShardContext],
        registry: SessionRegistry,
        network: NetworkComponents,
        raft_tick: Callable[[], None],
    ) -> None:
        self._node = node
        self._network = network
        self.timeouts = RaftTiming(node.settings, node.config.raft)
        self.quiescence = Quiescence(
            node,
            registry,
            network.fencing,
            network.bootstrap,
            network.liveness,
            network.clock_offsets,
        )
        self.ticker = RaftTicker(node, network.liveness, raft_tick, self.quiescence, self._skip_ticks)
        node.group_waking.subscribe(self.ticker.wake)
        node.config.raft.on_wake_needed = self.quiescence.config.activate

    def tick_groups(self) -> None:
        """Quiesce idle groups, advance the clocks of the others, and select the shards whose periodic work is due."""
        node = self._node
        now_ms = node.monotonic_ms()
        if self.quiescence.tick():
            node.awake = [each for each in node.awake if not (each.shard_index and each.is_quiesced)]
        self.quiescence.wake_needed()
        node.ticked, is_minor = self.quiescence.select_for_maintenance(node.awake), self.ticker.is_minor
        if not is_minor:
            self._network.clock_offsets.tick()
            self.timeouts.tick(node.awake)
            for shard_ctx in node.ticked:
                shard_ctx.clocks.tick()
                shard_ctx.leadership.check_wall_clock()
        if not (self._network.bootstrap.in_progress or node.disk.stalled_ms):  # neither may campaign
            for raft in (node.config.raft, *map(_RAFT, node.awake)):
                raft.tick(now_ms, may_skip_heartbeat=is_minor)
                if raft.has_ready():
                    raft.on_input()
        for shard_ctx in node.ticked:
            shard_ctx.leadership.refresh()
            shard_ctx.timeouts.tick()
            if shard_ctx.shard.queued:  # Raft may accept them again
                shard_ctx.request_drive()
        self._network.fencing.tick(is_minor=is_minor)
        self._network.liveness.tick()

    def _skip_ticks(self, ticks: int) -> None:
        """Count Raft ticks that were skipped while idle (`ticker`)."""
        self.quiescence.skip_ticks(ticks)
        self._network.fencing.skip_ticks(ticks)
        for raft in (self._node.config.raft, *(shard_ctx.shard.raft for shard_ctx in self._node.awake)):
            raft.skip_ticks(ticks)

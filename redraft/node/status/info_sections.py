"""The sections of INFO that Redis does not have: `raft`, `shards`, `storage`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Protocol

from redraft.cluster.descriptions import slots_in_words

if TYPE_CHECKING:
    from redraft.cluster.metadata_group import ConfigGroup
    from redraft.config.settings import Settings
    from redraft.node.base.process_info import ProcessFacts
    from redraft.node.base.slot_map import SlotMap
    from redraft.node.loop.peer_input import Incoming
    from redraft.node.migration.payload_elision import Abridging
    from redraft.node.peers.amnesia import Memory
    from redraft.node.peers.clock_offsets import WallClocks
    from redraft.node.replica.flusher import Flusher
    from redraft.node.replica.shard_clock import Clocks
    from redraft.shard.shard import Shard


class Side(Protocol):
    """A node's side of a shard."""

    rests: bool
    shard: Shard


class Host(Protocol):
    """What this module needs from the node."""

    abridging: Abridging
    clocks: Clocks
    config: ConfigGroup
    flusher: Flusher
    incoming: Incoming
    memory: Memory
    process: ProcessFacts
    settings: Settings
    shard: Shard
    slot_map: SlotMap
    wall_clocks: WallClocks

    @property
    def awake(self) -> Sequence[Side]: ...

    @property
    def sides(self) -> Sequence[Side]: ...


def raft(node: Host) -> dict[str, Any]:
    """This node's part in the group of the first shard, and its clocks."""
    status = node.shard.raft.status()
    return {
        "raft_role": status.role.value,
        "raft_node_id": status.id,
        "raft_leader_id": status.leader,
        "raft_term": status.term,
        "raft_commit_index": status.commit_index,
        "raft_applied_index": status.applied_index,
        "raft_last_index": status.last_index,
        "raft_stable_index": status.stable_index,
        "raft_pulses": len(node.incoming.pulses_from()),
        "raft_forgetful": int(node.memory.is_forgetful(status.id)),
        "cluster_feature_level": node.config.table.level,
        "clock_offset_ms": node.wall_clocks.offset_ms,
        "clock_is_wrong": int(node.wall_clocks.is_wrong),
        "state_clock_offset_ms": node.clocks.state_offset_ms,
    }


def shards(node: Host) -> dict[str, Any]:
    """The shards that this node has."""
    lines: dict[str, Any] = {"shards": len(node.sides), "shards_at_rest": sum([side.rests for side in node.sides])}
    table = node.config.table
    lines["slot_moves"] = len(table.moves)
    lines["slot_move_last_pause_usec"] = table.last_pause_us()
    lines["slot_move_longest_pause_usec"] = max(table.pauses_us(), default=0)
    lines["slot_move_spared_bytes"] = node.abridging.spared_bytes
    lines["slot_move_misses"] = node.abridging.misses
    for side, slots in zip(node.sides, node.slot_map.ranges(), strict=True):
        statistics = side.shard.statistics()
        fields = ",".join(f"{name}={value}" for name, value in statistics.items() if name != "group")
        lines[f"shard{statistics['group']}"] = f"slots={slots_in_words(slots).replace(',', '+')},{fields}"
    return lines


def storage(node: Host) -> dict[str, Any]:
    """The log and the image on disk."""
    return {
        "appendfsync": node.settings.appendfsync,
        **node.process.storage_statistics(),
        "flushes": node.flusher.flushes,
        "flush_phase": node.flusher.phase.value,
        "flush_last_ms": node.flusher.last_duration_ms,
    }

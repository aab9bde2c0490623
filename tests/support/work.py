"""Counts the Python calls and bytecodes that in-process nodes execute, in virtual time."""

from __future__ import annotations

import sys
from collections import Counter
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import redraft
from redraft.ids import FIRST_SHARD_GROUP
from support.fleet import Fleet
from support.shards import ShardedWorld, know_each_other
from support.world import World

SOURCE = str(Path(redraft.__file__).parent)


def balanced_fleet(nodes: int, shards: int) -> Fleet:
    """A cluster whose shards have their preferred leaders."""
    fleet = Fleet(nodes, world=type("World", (ShardedWorld,), {"shards": shards}))
    fleet.elect()
    know_each_other(fleet)
    for group, home in fleet[1].node.placement.leader_balancer.preferred_leaders().items():
        shard_ctx = fleet[home].node.shards[group - FIRST_SHARD_GROUP]
        shard_ctx.shard.raft.campaign()
        shard_ctx.activate()
    fleet.settle()
    return fleet


def run(fleet: Fleet, milliseconds: int = 0) -> None:
    """Let time pass, and then tick only the nodes that a server would wake, until none is left."""
    for world in fleet.worlds.values():
        world.clock.ns += milliseconds * 1_000_000
    while awake := {node for node in fleet.worlds if _is_due(fleet, node)}:
        fleet.down = fleet.worlds.keys() - awake
        fleet.tick_all()
        fleet.down = set()


def _is_due(fleet: Fleet, node: int) -> bool:
    world, trace = fleet[node], sys.gettrace()
    if is_raft_tick := world.clock.ns >= world.node.timing.ticker.next_ns:
        world.node.timing.ticker.tick()
    sys.settrace(None)
    has_timer = (world.node.registry.timers.next_ns() or 1 << 62) <= world.clock.ns
    is_due = is_raft_tick or has_timer or world.wants_tick() or any(to == node for _, to, _ in fleet.frames)
    sys.settrace(trace)
    return is_due


@contextmanager
def counting(packages: tuple[str, ...] = ("",)):
    """Yield a counter of the trace events "call" and "opcode" in redraft's source, or in some of its packages."""
    counts, before, prefixes = Counter(), sys.gettrace(), tuple(f"{SOURCE}/{each}" for each in packages)

    def count(frame, event, _):
        if event == "call":
            if not frame.f_code.co_filename.startswith(prefixes):
                return None
            frame.f_trace, frame.f_trace_opcodes, frame.f_trace_lines = count, True, False
        counts[event] += 1
        return count

    with mock.patch.object(World, "_check"):
        sys.settrace(count)
        try:
            yield counts
        finally:
            sys.settrace(before)

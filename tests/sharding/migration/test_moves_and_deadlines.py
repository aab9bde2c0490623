"""Slot migration preserves the lifetime of keys with a TTL."""

from __future__ import annotations

import pytest

from redraft.cluster.slot_moves import MoveSlots
from redraft.commands import slot_moves
from redraft.commands.context import Context
from redraft.ids import GroupId
from redraft.keyspace.keyspace import Keyspace
from redraft.slots import key_slot
from redraft.values import codec
from support.fleet import Fleet, say
from support.shards import finish_moves, fleet_of_four

KEYS = [key for key in (f"key-{number}" for number in range(100)) if key_slot(key.encode()) // 4096 == 1][:3]


@pytest.fixture
def fleet() -> Fleet:
    """Three nodes and four shards; the first leads the first shard, the second all others."""
    return fleet_of_four()


def begin_move(fleet: Fleet) -> None:
    """Start migrating all slots of the second shard to the first, and run until keys are in flight."""
    fleet[3].node.network.proposals.propose(MoveSlots(((4096, 8191),), GroupId(1)), lambda _: None)
    fleet.settle()
    source = fleet[2].node
    source.raft_tick()
    for _ in range(20):
        if not source.migration.manager.progress[1].keys:
            fleet.tick_all()
    assert source.migration.manager.progress[1].keys


def test_a_slow_chunk_does_not_shift_expiry_times(fleet: Fleet) -> None:
    client = fleet[3].connect()
    deadline_ms = fleet[1].node.shards[0].state_ms + 60_000
    assert say(fleet, client, *[f"SET {key} v PXAT {deadline_ms}" for key in KEYS]) == [b"OK"] * len(KEYS)
    begin_move(fleet)
    for world in fleet.worlds.values():
        world.clock.ns += 3_000_000_000
    finish_moves(fleet)
    assert say(fleet, client, *[f"PEXPIRETIME {key}" for key in KEYS]) == [deadline_ms] * len(KEYS)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("ahead_ms", [-5000, 5000])
def test_a_ttl_is_preserved_between_shards_with_different_clocks(fleet: Fleet, ahead_ms: int) -> None:
    client, clocks = fleet[3].connect(), fleet[1].node.shards[0].clocks
    for world in fleet.worlds.values():
        shard_ctx = world.node.shards[1 if ahead_ms < 0 else 0]
        now_ns = world.node.clock.monotonic_ns()
        shard_ctx.clocks.state.set(clocks.now_ns(now_ns) + abs(ahead_ms) * 1_000_000, now_ns)
    assert say(fleet, client, *[f"SET {key} v PX 60000" for key in KEYS]) == [b"OK"] * len(KEYS)
    begin_move(fleet)
    finish_moves(fleet)
    for left_ms in say(fleet, client, *[f"PTTL {key}" for key in KEYS]):
        assert isinstance(left_ms, int)
        assert 58_000 < left_ms <= 60_000


def test_the_maximum_expiry_time_is_clamped_on_a_shard_whose_clock_is_ahead() -> None:
    """A later time does not fit in a record, and would crash every replica at its next flush."""
    context, last_ms = Context(Keyspace()), 2**63 - 1
    slot_moves.receive(context, [b"REDRAFT", b"RECEIVE", b"1", b"1", b"0-16383", b""])
    slot_moves.bring(
        context, [b"REDRAFT", b"BRING", b"1", b"1", b"0", b"5000", b"0", b"k", codec.encode(b"v", last_ms)]
    )
    assert context.keyspace.databases[0].deadline(b"k") == last_ms

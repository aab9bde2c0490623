"""Slot migration preserves the lifetime of hash fields."""

from __future__ import annotations

import pytest
from sharding.migration.test_moves_and_deadlines import KEYS, begin_move

from redraft.commands.context import Context
from redraft.commands.field_expiry import remove_expired_fields
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.ownership import Ownership
from redraft.sharding.migration import chunks
from redraft.values.expiring_hash import ExpiringHash
from redraft.values.hash import Hash
from support.fleet import Fleet, say
from support.shards import finish_moves, fleet_of_four

KEY = KEYS[0]
SIZES = pytest.mark.parametrize("count", [1, 100], ids=["packed", "in portions"])


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> Fleet:
    monkeypatch.setattr(chunks, "CHUNK_BYTES", 4000)
    fleet = fleet_of_four()
    for world in fleet.worlds.values():
        say(fleet, world.connect(), "CONFIG SET active-expire no")
    return fleet


def skew_destination(fleet: Fleet, ahead_ms: int) -> None:
    for world in fleet.worlds.values():
        clocks, now_ns = world.node.shards[1 if ahead_ms < 0 else 0].clocks, world.node.clock.monotonic_ns()
        clocks.state.set(clocks.now_ns(now_ns) + abs(ahead_ms) * 1_000_000, now_ns)


def add_fields(fleet: Fleet, prefix: str, count: int, ttl_ms: int) -> None:
    pairs = " ".join(f"{prefix}{number} v" for number in range(count))
    assert say(fleet, fleet[2].connect(), f"HSETEX {KEY} PX {ttl_ms} FIELDS {count} {pairs}") == [1]


@pytest.mark.slow(quick_cases=1)
@SIZES
@pytest.mark.parametrize("ahead_ms", [-30_000, 30_000])
def test_ttls_are_preserved_between_shards_with_different_clocks(fleet: Fleet, ahead_ms: int, count: int) -> None:
    skew_destination(fleet, ahead_ms)
    add_fields(fleet, "f", 2 * count, 60_000)
    begin_move(fleet)
    finish_moves(fleet)
    [ttls] = say(fleet, fleet[3].connect(), f"HPTTL {KEY} FIELDS 2 f0 f{2 * count - 1}")
    assert ttls == pytest.approx([59_000] * 2, abs=1000)
    fleet[1].node.shards[0].shard.keyspace.check()


@pytest.mark.slow(quick_cases=1)
@SIZES
def test_expired_fields_do_not_return_at_a_destination_whose_clock_is_behind(fleet: Fleet, count: int) -> None:
    skew_destination(fleet, -900)
    add_fields(fleet, "early", count, 1)
    add_fields(fleet, "late", count, 60_000)
    fleet.pass_time(100)
    begin_move(fleet)
    fleet.pass_time(300)
    assert fleet[1].node.shards[0].shard.keyspace.ownership.owns(4096)
    assert say(fleet, fleet[1].connect(), f"HLEN {KEY}") == [count]


def test_later_portions_survive_the_expiry_of_the_first(fleet: Fleet) -> None:
    skew_destination(fleet, 900)
    add_fields(fleet, "early", 100, 800)
    add_fields(fleet, "late", 100, 60_000)
    say(fleet, fleet[2].connect(), f"EXPIRE {KEY} 100")
    begin_move(fleet)
    finish_moves(fleet)
    assert say(fleet, fleet[3].connect(), f"HLEN {KEY}", f"TTL {KEY}") == [100, pytest.approx(98, abs=2)]


def test_active_expiry_leaves_a_hash_unchanged_while_its_slot_is_sealed() -> None:
    context, slots = Context(Keyspace()), ((0, 16383),)
    context.begin(10, 0)
    context.db.put(b"k", ExpiringHash.of(Hash([b"a", b"b"], [b"1", b"2"]), [5, 0]))
    sealed = Ownership(slots).seal(1, slots)
    for ownership, removed in ((sealed, 0), (sealed.unseal(1), 1)):
        context.keyspace.ownership = ownership
        remove_expired_fields(context, 100)
        assert context.db.expired_fields == removed

"""Migrations blocked by the destination's memory quota, or by a key too large for a log entry.

They report the cause, affect no client, and end when cancelled or when memory is available.
"""

from __future__ import annotations

from typing import Any

import pytest
from msgspec import structs

from redraft.cluster.slot_moves import CancelMove, MoveSlots
from redraft.ids import GroupId
from redraft.keyspace.keyspace import Keyspace
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import fleet_of_four

KEYS = [key for key in (f"key-{number}" for number in range(400)) if key_slot(key.encode()) // 4096 == 1]


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> Fleet:
    """Three nodes and four shards; the first leads the first shard, the second all others."""
    monkeypatch.setattr("redraft.sharding.migration.chunks.CHUNK_KEYS", 10)
    monkeypatch.setattr("redraft.sharding.migration.chunks.CHUNK_BYTES", 4000)
    monkeypatch.setattr("redraft.sharding.migration.chunks.QUIET_FACTOR", 1)
    return fleet_of_four()


def begin_move(fleet: Fleet) -> dict[str, Any]:
    """Start migrating all slots of the second shard to the first, and return the status after a while."""
    fleet[3].node.network.proposals.propose(MoveSlots(((4096, 8191),), GroupId(1)), lambda _: None)
    fleet.pass_time(20 * RAFT_TICK_MS)
    (((*words,),),) = say(fleet, fleet[3].connect(), "REDRAFT MOVES")
    return {name.decode(): value for name, value in zip(words[::2], words[1::2], strict=True)}


def keys_here(fleet: Fleet) -> int:
    """Return the first shard's key count, including hidden keys."""
    return fleet[1].node.shards[0].shard.keyspace.databases[0].size


@pytest.mark.slow
def test_keys_stay_at_the_source_while_the_destination_is_out_of_memory(fleet: Fleet) -> None:
    client, leader = fleet[3].connect(), fleet[1].node
    assert say(fleet, client, *[f"SET {key} {'v' * 500}" for key in KEYS]) == [b"OK"] * len(KEYS)
    say(fleet, fleet[1].connect(), "CONFIG SET maxmemory 100000")  # the keys take 65,000 bytes in each shard
    reported = begin_move(fleet)
    assert reported["state"] == b"is stuck"
    assert b"'maxmemory'" in reported["problem"]
    assert reported["attempts"] == 1
    assert keys_here(fleet) == 0
    assert say(fleet, client, f"SET {KEYS[0]} new", "SET a v") == [b"OK", b"OK"]
    say(fleet, fleet[1].connect(), "CONFIG SET maxmemory 0")
    fleet.pass_time(120 * RAFT_TICK_MS)
    assert not leader.config.metadata.moves
    assert keys_here(fleet) >= len(KEYS)
    assert say(fleet, client, f"GET {KEYS[0]}") == [b"new"]


@pytest.mark.slow
def test_a_migration_proceeds_if_the_destination_can_evict(fleet: Fleet) -> None:
    client, leader = fleet[3].connect(), fleet[1].node
    assert say(fleet, client, *[f"SET {key} {'v' * 500}" for key in KEYS]) == [b"OK"] * len(KEYS)
    assert say(fleet, client, "SET a v") == [b"OK"]
    # The keys take 65,000 bytes, twice that during the migration.
    say(fleet, fleet[1].connect(), "CONFIG SET maxmemory 100000 maxmemory-policy allkeys-lru")
    begin_move(fleet)
    assert not leader.config.metadata.moves


def test_an_oversized_key_is_reported_and_the_migration_can_be_cancelled(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "redraft.sharding.migration.internal_client.MAX_UNANSWERED", 1
    )  # chunks in the same entry are rejected together
    client, raft = fleet[3].connect(), fleet[1].node.shards[0].shard.raft
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS[:30]], f"SET {KEYS[30]} {'v' * 5000}")[-1] == b"OK"
    assert raft.leader is not None
    raft.leader._config = structs.replace(raft.leader._config, max_entry_bytes=4000)
    reported = begin_move(fleet)
    assert reported["state"] == b"is stuck"
    assert KEYS[30].encode() in reported["problem"]
    assert b"too large" in reported["problem"]
    fleet[3].node.network.proposals.propose(CancelMove(1), lambda _: None)
    fleet.pass_time(20 * RAFT_TICK_MS)
    assert not fleet[1].node.config.metadata.moves
    assert keys_here(fleet) == 0
    assert say(fleet, client, f"STRLEN {KEYS[30]}") == [5000]


@pytest.mark.slow
def test_a_migration_reports_why_its_keys_were_rejected(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    client = fleet[3].connect()
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS[:30]])[-1] == b"OK"
    with monkeypatch.context() as patched:
        patched.setattr(Keyspace, "by_label", lambda self: {b"no number": self.databases[0]})
        reported = begin_move(fleet)
    assert reported["state"] == b"is stuck"
    assert b"ERR" in reported["problem"]
    fleet.pass_time(120 * RAFT_TICK_MS)
    assert not fleet[1].node.config.metadata.moves
    assert say(fleet, client, f"GET {KEYS[0]}") == [b"v"]

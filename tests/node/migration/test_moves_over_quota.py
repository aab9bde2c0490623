"""Moves that cannot be carried out: the other shard has no memory for the keys, or a key is too large for an entry.

They say so, harm nobody, and end when they are cancelled or there is room.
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
    monkeypatch.setattr("redraft.node.migration.chunks.PART_KEYS", 10)
    monkeypatch.setattr("redraft.node.migration.chunks.PART_BYTES", 4000)
    monkeypatch.setattr("redraft.node.migration.chunks.QUIET_FACTOR", 1)
    return fleet_of_four()


def begin_move(fleet: Fleet) -> dict[str, Any]:
    """Have all slots of the second shard moved to the first; how far that is after a while."""
    fleet[3].node.changes.ask(MoveSlots(((4096, 8191),), GroupId(1)), lambda _: None)
    fleet.pass_time(20 * RAFT_TICK_MS)
    (((*words,),),) = say(fleet, fleet[3].connect(), "REDRAFT MOVES")
    return {name.decode(): value for name, value in zip(words[::2], words[1::2], strict=True)}


def keys_here(fleet: Fleet) -> int:
    """How many keys the first shard has, hidden ones too."""
    return fleet[1].node.sides[0].shard.keyspace.databases[0].size


def test_keys_stay_where_they_are_while_the_other_shard_has_no_memory_for_them(fleet: Fleet) -> None:
    client, leader = fleet[3].connect(), fleet[1].node
    assert say(fleet, client, *[f"SET {key} {'v' * 500}" for key in KEYS]) == [b"OK"] * len(KEYS)
    leader.settings.maxmemory = 100_000  # the keys take 65,000, and are here twice while they move
    told = begin_move(fleet)
    assert told["state"] == b"is stuck"
    assert b"'maxmemory'" in told["problem"]
    assert told["attempts"] == 1
    assert keys_here(fleet) == 0
    assert say(fleet, client, f"SET {KEYS[0]} new", "SET a v") == [b"OK", b"OK"]
    leader.settings.maxmemory = 0
    fleet.pass_time(120 * RAFT_TICK_MS)
    assert not leader.config.table.moves
    assert keys_here(fleet) >= len(KEYS)
    assert say(fleet, client, f"GET {KEYS[0]}") == [b"new"]


def test_keys_come_where_others_can_be_evicted(fleet: Fleet) -> None:
    client, leader = fleet[3].connect(), fleet[1].node
    assert say(fleet, client, *[f"SET {key} {'v' * 500}" for key in KEYS]) == [b"OK"] * len(KEYS)
    assert say(fleet, client, "SET a v") == [b"OK"]
    leader.settings.maxmemory = 100_000  # the keys take 65,000, and are here twice while they move
    leader.settings.maxmemory_policy = "allkeys-lru"
    leader.sides[0].evictor.follow_policy()
    begin_move(fleet)
    assert not leader.config.table.moves


def test_a_key_that_is_too_large_is_named_and_the_move_can_be_cancelled(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "redraft.node.migration.internal_client.MOST_UNANSWERED", 1
    )  # parts that share an entry are refused with it
    client, raft = fleet[3].connect(), fleet[1].node.sides[0].shard.raft
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS[:30]], f"SET {KEYS[30]} {'v' * 5000}")[-1] == b"OK"
    assert raft.leader is not None
    raft.leader._config = structs.replace(raft.leader._config, max_entry_bytes=4000)
    told = begin_move(fleet)
    assert told["state"] == b"is stuck"
    assert KEYS[30].encode() in told["problem"]
    assert b"too large" in told["problem"]
    fleet[3].node.changes.ask(CancelMove(1), lambda _: None)
    fleet.pass_time(20 * RAFT_TICK_MS)
    assert not fleet[1].node.config.table.moves
    assert keys_here(fleet) == 0
    assert say(fleet, client, f"STRLEN {KEYS[30]}") == [5000]


def test_a_move_whose_keys_are_refused_for_any_reason_says_which(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    client = fleet[3].connect()
    assert say(fleet, client, *[f"SET {key} v" for key in KEYS[:30]])[-1] == b"OK"
    with monkeypatch.context() as patched:
        patched.setattr(Keyspace, "by_word", lambda self: {b"no number": self.databases[0]})
        told = begin_move(fleet)
    assert told["state"] == b"is stuck"
    assert b"ERR" in told["problem"]
    fleet.pass_time(120 * RAFT_TICK_MS)
    assert not fleet[1].node.config.table.moves
    assert say(fleet, client, f"GET {KEYS[0]}") == [b"v"]

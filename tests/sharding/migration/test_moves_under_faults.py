"""Slot migration with badly timed leader changes and stale metadata."""

from __future__ import annotations

import hiredis
import pytest

from redraft.cluster.slot_moves import CancelMove, MoveSlots
from redraft.ids import GroupId
from redraft.keyspace import library
from redraft.slots import key_slot, ranges_of
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.shards import finish_moves, fleet_of_four


@pytest.fixture
def fleet() -> Fleet:
    """Three nodes and four shards; the first leads the first shard, the second all others."""
    return fleet_of_four()


def key_of_second_shard() -> str:
    return next(key for key in (f"key-{number}" for number in range(100)) if key_slot(key.encode()) // 4096 == 1)


def ask_to_move(fleet: Fleet, key: str, to: int) -> None:
    fleet[3].node.network.proposals.propose(MoveSlots(ranges_of({key_slot(key.encode())}), GroupId(to)), lambda _: None)
    fleet.settle()


def test_a_leadership_transfer_during_a_migration_loses_no_write(fleet: Fleet) -> None:
    key, client = key_of_second_shard(), fleet[3].connect()
    assert say(fleet, client, f"SET {key} 0") == [b"OK"]
    ask_to_move(fleet, key, 1)
    source, transferee = fleet[2].node, fleet[3].node
    source.raft_tick()
    while not source.migration.manager.progress[1].keys:
        fleet.tick_all()
    source.shards[1].leadership.transfer_leadership(source.shards[1].shard.raft, transferee.id)
    source.shards[1].activate()
    for _ in range(30):
        client.ask(f"INCR {key}")
        fleet.tick_all()
        if not transferee.shards[1].holds_lease:
            for node in (1, 3):
                fleet[node].clock.ns += 1_000_000
                fleet[node].node.raft_tick()
    finish_moves(fleet)
    assert client.replies() == list(range(1, 31))
    assert say(fleet, client, f"GET {key}") == [b"30"]


def test_stale_reads_see_the_writes_of_their_own_connection(fleet: Fleet) -> None:
    key = key_of_second_shard()
    client = fleet[3].connect()
    assert say(fleet, client, "READONLY", f"SET {key} v") == [b"OK", b"OK"]
    ask_to_move(fleet, key, 1)
    fleet.cut_between(1, 3)  # the third node misses the first shard's entries
    fleet[2].node.raft_tick()
    for _ in range(60):
        client.ask(f"GET {key}")
        fleet.tick_all()
    assert set(client.replies()) <= {b"v"}
    fleet.heal()
    finish_moves(fleet)
    assert set(client.replies()) <= {b"v"}


def test_an_idempotent_write_is_applied_once_whenever_its_slot_migrates(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("redraft.sharding.migration.chunks.CHUNK_KEYS", 1)
    key, client = key_of_second_shard(), fleet[3].connect()
    assert say(fleet, client, *[f"SET {{{key}}}{n} v" for n in range(5)]) == [b"OK"] * 5
    ask_to_move(fleet, key, 1)
    fleet[2].node.raft_tick()
    named = [f"REDRAFT ONCE name-{number} INCR {key}" for number in range(40)]
    for line in named:
        client.ask(line)
        fleet.tick_all()
    finish_moves(fleet)
    assert client.replies() == list(range(1, 41))
    assert say(fleet, client, *named) == list(range(1, 41))


@pytest.mark.slow
def test_a_library_is_loaded_once_while_slots_move(fleet: Fleet) -> None:
    client = fleet[1].connect()
    ask_to_move(fleet, key_of_second_shard(), 1)
    fleet[2].node.raft_tick()
    for number in range(40):
        code = f"#!lua name=lib{number}\nredis.register_function('f{number}', function() return 1 end)"
        client.send(hiredis.pack_command(("FUNCTION", "LOAD", code)))
        fleet.tick_all()
    finish_moves(fleet)
    assert client.replies() == [f"lib{number}".encode() for number in range(40)]


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_source_that_lost_its_seal_gives_up_slots_that_the_destination_owns(fleet: Fleet, is_cancelled: bool) -> None:
    """As after `redraft recover` on a node where one shard's log lagged the other's."""
    key, client = key_of_second_shard(), fleet[1].connect()
    assert say(fleet, client, f"SET {key} old") == [b"OK"]
    slot, leader = key_slot(key.encode()), fleet[1].node
    received = [b"RECEIVE", b"1", b"1", b"%d-%d" % (slot, slot), b"0-4095"]
    owned = [b"OWN", b"1", b"1", b"0", b"%d" % leader.now_ms, library.encode(library.EMPTY)]
    for argv in ([b"REDRAFT", *received], [b"REDRAFT", *owned]):
        leader.shards[0].shard.add_write(None, leader.table.lookup_logged(argv), argv, 0)
        leader.shards[0].activate()
    fleet.settle()
    ask_to_move(fleet, key, 1)
    if is_cancelled:
        leader.network.proposals.propose(CancelMove(1), lambda _: None)
    finish_moves(fleet)
    (ended,) = leader.config.metadata.ended
    assert ended.end.is_done
    assert say(fleet, client, f"GET {key}", f"SET {key} new", f"GET {key}", "DBSIZE") == [None, b"OK", b"new", 1]


def test_script_writes_to_undeclared_keys_are_not_lost(fleet: Fleet) -> None:
    key = next(key for key in (f"key-{number}" for number in range(100)) if key_slot(key.encode()) < 4096)
    client = fleet[1].connect()
    ask_to_move(fleet, key, 2)
    fleet[1].node.raft_tick()
    for number in range(60):
        client.send(hiredis.pack_command(("EVAL", "return redis.call('SET', ARGV[1], ARGV[2])", 0, key, number)))
        fleet.tick_all()
    finish_moves(fleet)
    done = [number for number, reply in enumerate(client.replies()) if reply == b"OK"]
    assert len(done) == 60
    assert say(fleet, client, f"GET {key}") == [b"%d" % done[-1]]


@pytest.mark.slow
def test_a_transaction_is_discarded_if_its_slot_stays_frozen_too_long(fleet: Fleet) -> None:
    key, client, other = key_of_second_shard(), fleet[2].connect(), fleet[2].connect()
    assert say(fleet, client, "MULTI", f"SET {key} 1") == [b"OK", b"QUEUED"]
    assert say(fleet, other, "MULTI") == [b"OK"]
    fleet[2].node.shards[1].shard.closed = frozenset({key_slot(key.encode())})
    fleet[2].node.routing.refresh()
    assert say(fleet, client, "EXEC", "PING") + say(fleet, other, f"SET {key} 2", "PING", "EXEC", "PING") == []
    fleet.pass_time(6000)
    is_moving, pong = client.replies()
    assert str(is_moving).startswith("CLUSTERDOWN ")
    assert pong == b"PONG"
    is_moving, queued, aborted, pong = other.replies()
    assert "CLUSTERDOWN" in str(is_moving)
    assert queued == b"QUEUED"
    assert "EXECABORT" in str(aborted)
    assert pong == b"PONG"


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", ["INCR {key}", "MULTI|INCR {key}|EXEC", "MGET {key} other"])
def test_a_timeout_on_a_frozen_slot_disconnects_a_client_in_close_mode(fleet: Fleet, line: str) -> None:
    key, client = key_of_second_shard(), fleet[2].connect()
    assert say(fleet, client, "CLIENT ON-UNKNOWN-OUTCOME close") == [b"OK"]
    fleet[2].node.shards[1].shard.closed = frozenset({key_slot(key.encode())})
    fleet[2].node.routing.refresh()
    say(fleet, client, *line.format(key=key).split("|"))
    fleet.pass_time(6000)
    assert client.closed


def test_a_transaction_that_cannot_be_forwarded_stays_open_during_a_migration(fleet: Fleet) -> None:
    """Its slot begins to move while its node cannot reach the leader."""
    key, client, node = key_of_second_shard(), fleet[1].connect(), fleet[1].node
    fleet.cut_between(1, 2)
    assert say(fleet, client, "MULTI", f"SET {key} 1", "EXEC") == [b"OK", b"QUEUED"]
    assert node.shards[1].forwarder.held
    node.shards[1].shard.closed = frozenset({key_slot(key.encode())})
    node.routing.refresh()
    fleet.tick_all()
    assert not node.shards[1].forwarder.held
    node.check()


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("is_cut", "message"), [(False, "is on its way to another shard"), (True, "no leader was found")]
)
def test_a_timeout_on_frozen_slots_reports_the_cause(fleet: Fleet, is_cut: bool, message: str) -> None:
    key, client = key_of_second_shard(), fleet[1].connect()
    ask_to_move(fleet, key, 3)
    fleet[2].node.raft_tick()
    while not fleet[1].node.slot_map.is_any_frozen():
        fleet.tick_all()
    fleet.kill(2)  # it leads both shards
    if is_cut:
        fleet.kill(3)
        fleet.pass_time(2000)
    client.ask(f"GET {key}")
    for _ in range(200):
        for node in (1,) if is_cut else (1, 3):
            fleet[node].clock.ns += 50_000_000
        fleet[1].node.raft_tick()
        fleet.tick_all()
    [error] = client.replies()
    assert str(error).startswith("CLUSTERDOWN")
    assert message in str(error)


def test_a_leader_with_stale_metadata_rejects_writes_to_slots_that_migrated_again(fleet: Fleet) -> None:
    """Node 2 migrates a slot to shard 1 and then loses contact with the metadata group. By the time it leads shard 1,
    shard 3 owns the slot."""
    key, behind = key_of_second_shard(), fleet[2].node
    ask_to_move(fleet, key, 1)
    assert behind.config.metadata.moves
    with deaf(behind.config.raft):
        finish_moves(fleet)
        ask_to_move(fleet, key, 3)
        finish_moves(fleet)
        first = fleet[1].node.shards[0]
        first.leadership.transfer_leadership(first.shard.raft, behind.id)
        first.activate()
        fleet.pass_time(2 * RAFT_TICK_MS)
        assert behind.shards[0].holds_lease
        client = fleet[2].connect()
        client.ask(f"SET {key} v")
        fleet.settle()
    fleet.pass_time(10 * RAFT_TICK_MS)
    assert client.replies() == [b"OK"]
    assert say(fleet, fleet[3].connect(), f"GET {key}") == [b"v"]

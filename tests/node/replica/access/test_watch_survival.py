"""A watch outlives its leader, its link and its slot's owner, and still notices every change."""

from __future__ import annotations

import pytest

from redraft.cluster.slot_moves import MoveSlots
from redraft.ids import GroupId
from redraft.levels import WATCH_RECORDS
from redraft.node.replica.access import key_history
from redraft.slots import key_slot, ranges_of
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import PartiallyReplicatedWorld, finish_moves, fleet_of_four, know_each_other
from support.world import Client

KEY, NEAR, OTHER = [key for key in map("k{}".format, range(40)) if key_slot(key.encode()) < 4096][:3]
FAR = next(key for key in map("k{}".format, range(40)) if key_slot(key.encode()) >= 3 * 4096)


@pytest.fixture
def fleet() -> Fleet:
    return fleet_of_four()


def run(fleet: Fleet, lines: str, node: int = 3) -> Client:
    client = fleet[node].connect()
    replies = say(fleet, client, *filter(None, lines.split(",")))
    assert not any(isinstance(each, Exception) for each in replies)
    return client


def commits(fleet: Fleet, client: Client, written: str = NEAR) -> bool:
    client.ask("MULTI", f"SET {written} v", "EXEC")
    fleet.pass_time(2 * RAFT_TICK_MS)
    *_, reply = client.replies()
    assert reply in (None, [b"OK"])
    return reply is not None


def transfer(fleet: Fleet, to: int = 2) -> None:
    run(fleet, f"REDRAFT TRANSFER-SHARD 1 {to}")
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert fleet.leader() == to


def fail_over(fleet: Fleet) -> None:
    fleet.cut(1)
    fleet.pass_time(3000)
    fleet.heal()
    fleet.pass_time(500)
    assert fleet.leader() != 1


def lose_link(fleet: Fleet) -> None:
    fleet.cut(3)
    fleet.heal()
    fleet.pass_time(2 * RAFT_TICK_MS)


def begin_move(fleet: Fleet, key: str = KEY, to: int = 2) -> None:
    fleet[1].node.network.proposals.propose(MoveSlots(ranges_of({key_slot(key.encode())}), GroupId(to)), lambda _: None)


def move(fleet: Fleet, key: str = KEY, to: int = 2) -> None:
    begin_move(fleet, key, to)
    finish_moves(fleet)
    assert fleet[3].node.slot_map.owners[key_slot(key.encode())] == to - 1


def move_other(fleet: Fleet) -> None:
    move(fleet, OTHER)


@pytest.mark.slow
@pytest.mark.parametrize("changed", ["never", "before", "after"])
@pytest.mark.parametrize("event", [transfer, fail_over, lose_link, move_other, move])
def test_exec_commits_unless_a_key_has_changed(fleet, event, changed):
    run(fleet, f"SET {KEY} v")
    clients = [
        (run(fleet, f"WATCH {watched}", node), again, f"{{{written}}}.out")
        for node in (1, 2, 3)
        for watched in (KEY, f"{KEY} {FAR}")
        for again in ("PING", f"WATCH {KEY} {NEAR}")
        for written in (KEY, FAR)
    ]
    run(fleet, f"SET {KEY if changed == 'before' else OTHER} v")
    event(fleet)
    run(fleet, f"SET {KEY if changed == 'after' else OTHER} v")
    for client, again, written in clients:
        assert say(fleet, client, again)
        assert commits(fleet, client, written) == (changed == "never")
    assert not any(each.watches.watchers for world in fleet.worlds.values() for each in world.node.shards)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("event", [transfer, move])
@pytest.mark.parametrize(
    ("setup", "change", "is_intact"),
    [
        ("", f"SET {KEY} v,DEL {KEY}", False),
        (f"SET {KEY} v PX 2000", "", False),
        (f"SET {KEY} v PX 60000", "", True),
        (f"HSET {KEY} a 1 b 2,HPEXPIRE {KEY} 2000 FIELDS 1 a", "", False),
        (f"SET {KEY} v", "FLUSHDB", False),
        (f"SET {KEY} v", "SwapDB 0 1,swapdb 0 1", False),
        (f"SET {KEY} v", f"SELECT 1,SET {KEY} v,FLUSHDB", True),
        (f"SET {KEY} v", f"SET {OTHER} {KEY},COPY {KEY} {OTHER} REPLACE", True),
        (f"SET {KEY} v", f"MSET {KEY} v {FAR} v", False),
        (f"SET {KEY} v", f"EVAL redis.call('SET',KEYS[1],'v') 1 {KEY}", False),
        (f"RPUSH {KEY} a,BLMOVE {OTHER} {KEY} LEFT LEFT 0", f"RPUSH {OTHER} b", False),
    ],
)
def test_every_kind_of_change_counts(fleet, event, setup, change, is_intact):
    run(fleet, setup)
    client = run(fleet, f"WATCH {KEY}")
    if change.startswith("EVAL"):
        assert say(fleet, fleet[1].connect(), change) == [None]
    else:
        run(fleet, change)
    event(fleet)
    fleet.pass_time(2100)
    assert commits(fleet, client) == is_intact


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("is_changed", [False, True])
def test_an_exec_that_a_deposed_leader_has_accepted_is_checked_again(fleet, is_changed):
    clients = [run(fleet, f"WATCH {KEY},MULTI,INCR {{{KEY}}}{at}", node) for at, node in enumerate((1, 1, 3))]
    clients[0].ask("EXEC")
    clients[1].ask("EXEC", f"INCR {NEAR}", "PING")
    clients[2].ask("EXEC")
    fleet.cut(1)
    fleet.pass_time(3000, paused=(1,))
    run(fleet, f"SET {KEY} v,DEL {KEY}" if is_changed else "PING")
    fleet.heal()
    fleet.pass_time(1000)
    reply = None if is_changed else [1]
    assert [each.replies() for each in clients] == [[reply], [reply, 1, b"PONG"], [[1]]]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("ticks", range(1, 8))
def test_a_link_may_break_at_any_step(fleet, ticks):
    intact, broken = fleet[3].connect(), fleet[3].connect()
    intact.ask(f"WATCH {KEY}", "MULTI", f"INCR {KEY}", "EXEC")
    broken.ask(f"WATCH {NEAR}", f"INCR {NEAR}", "MULTI", f"INCR {NEAR}", "EXEC")
    for _ in range(ticks):
        fleet.tick_all()
    fleet.frames = [each for each in fleet.frames if 3 not in each[:2]]
    lose_link(fleet)
    assert intact.replies() == [b"OK", b"OK", b"QUEUED", [1]]
    assert broken.replies() == [b"OK", 1, b"OK", b"QUEUED", None]


def test_an_unapplied_write_at_the_new_leader_counts(fleet):
    client = run(fleet, f"WATCH {KEY}", 2)
    transfer(fleet)
    fleet[2].connect().ask(f"SET {KEY} v")
    assert not commits(fleet, client)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("last", [1, 3])
def test_a_change_in_an_intermediate_shard_counts(fleet, last):
    clients = [run(fleet, f"WATCH {KEY}", node) for node in (1, 3)]
    move(fleet)
    run(fleet, f"SET {KEY} v,DEL {KEY}")
    move(fleet, to=last)
    assert not any(commits(fleet, each) for each in clients)


@pytest.mark.parametrize(("limit", "value"), [("MAX_ENTRIES", 1), ("MAX_BYTES", 10)])
def test_only_an_unobserved_watch_is_limited_by_the_length_of_the_log(fleet, monkeypatch, limit, value):
    monkeypatch.setattr(key_history, limit, value)
    observed, unobserved = (run(fleet, f"WATCH {KEY}", node) for node in (2, 3))
    lose_link(fleet)
    move_other(fleet)
    assert commits(fleet, observed)
    assert not commits(fleet, unobserved)


@pytest.mark.slow
def test_a_watch_that_began_during_an_upgrade_ends_with_its_leader(fleet):
    for world in fleet.worlds.values():
        world.node.table.log_level = WATCH_RECORDS - 1
    kept, lost = ([run(fleet, f"WATCH {KEY}", node) for node in (1, 2, 3)] for _ in range(2))
    assert all(commits(fleet, each) for each in kept)
    transfer(fleet)
    assert not any(commits(fleet, each) for each in lost)


def test_a_node_without_the_shard_keeps_its_watches():
    fleet = Fleet(world=PartiallyReplicatedWorld)
    fleet.elect()
    know_each_other(fleet)
    fleet.pass_time(3000)
    outside, replica = sorted((2, 3), key=lambda node: fleet[node].node.shards[0].shard.has_data)
    intact, broken = (run(fleet, f"WATCH {key}", outside) for key in (KEY, OTHER))
    run(fleet, f"SET {OTHER} v,DEL {OTHER}")
    transfer(fleet, replica)
    assert commits(fleet, intact)
    assert not commits(fleet, broken)

"""A node that holds both shards of a migration fills its log from local data instead of receiving the keys."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from redraft.cluster.slot_moves import MoveSlots
from redraft.commands import slot_moves
from redraft.ids import FIRST_SHARD_GROUP, GroupId, Index, NodeId
from redraft.keyspace.cache import paging
from redraft.node.transport.framing import FrameError
from redraft.node.transport.outbox import Frame, Request
from redraft.raft.messages import Entry
from redraft.sharding.migration import chunks, payload_elision, task
from redraft.slots import key_slot
from redraft.values import codec
from redraft.values.paged.header import maybe_paged
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import OneShardWorld, PartiallyReplicatedWorld, finish_moves, fleet_of_four, know_each_other

KEYS = [key for key in (f"key-{number}" for number in range(200)) if key_slot(key.encode()) // 4096 == 1]
"""Keys of the second of four shards."""
SLOTS = ((4096, 8191),)
TEXT = "a-value-that-nobody-sends"


@pytest.fixture(autouse=True)
def _small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks, "CHUNK_KEYS", 1)
    monkeypatch.setattr(chunks, "CHUNK_BYTES", 2000)


def listen(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, on_round: Callable[[], None] = lambda: None
) -> dict[int, int]:
    """Start counting how often the text is sent to each node."""
    sent, tick_all = dict.fromkeys(map(int, fleet.worlds), 0), fleet.tick_all

    def count() -> None:
        on_round()
        tick_all()
        for _, to, data in fleet.frames:
            sent[to] += data.count(TEXT.encode())

    monkeypatch.setattr(fleet, "tick_all", count)
    return sent


def filled(fleet: Fleet) -> Fleet:
    assert say(fleet, fleet[3].connect(), *[f"SET {key} {TEXT}" for key in KEYS]) == [b"OK"] * len(KEYS)
    fleet.pass_time(RAFT_TICK_MS)
    return fleet


def move(fleet: Fleet, to: int = 1) -> None:
    fleet[3].node.network.proposals.propose(MoveSlots(SLOTS, GroupId(to)), lambda _: None)


def log_of(fleet: Fleet, node: int, group: int = 1) -> list[Entry]:
    log = fleet[node].storages[GroupId(group)].log
    return log.entries(log.first_index(), Index(log.last_index() + 1), 1 << 30)


def expect_moved_at_once(fleet: Fleet) -> None:
    """Assert that the first attempt delivered all keys to every replica of the first shard."""
    assert fleet[1].node.config.metadata.ended[-1].end.attempts == 1
    assert log_of(fleet, 1) == log_of(fleet, 2) == log_of(fleet, 3)
    for world in fleet.worlds.values():
        assert [world.node.shards[0].shard.keyspace.databases[0].peek(key.encode()) for key in KEYS] == [
            TEXT.encode()
        ] * len(KEYS)


@pytest.mark.slow
def test_neither_a_split_nor_a_merge_sends_a_value_of_any_kind(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet(world=OneShardWorld)
    fleet.elect()
    know_each_other(fleet)
    client, many = fleet[2].connect(), " ".join(f"{number} {TEXT}{number}" for number in range(80))
    built = [f"SET {{a}}plain {TEXT}", f"SET {{a}}lasts {TEXT} EX 1000", f"SET {{a}}long {TEXT * 300}"]
    built += [f"HSET {{a}}hash {many}", f"ZADD {{a}}zset {many}", f"RPUSH {{a}}list {many}", f"SADD {{a}}set {TEXT}"]
    built += [f"XADD {{a}}stream 1-1 {many}", "REDRAFT ONCE name GETSET {a}plain " + TEXT]
    say(fleet, client, *built)
    seen = ["MGET {a}plain {a}lasts {a}long", "HGETALL {a}hash", "ZRANGE {a}zset 0 -1", "LRANGE {a}list 0 -1"]
    seen += [
        "SMEMBERS {a}set",
        "XRANGE {a}stream - +",
        "PEXPIRETIME {a}lasts",
        "REDRAFT ONCE name GETSET {a}plain " + TEXT,
    ]
    before = say(fleet, client, *seen)
    sent = listen(fleet, monkeypatch)
    for order, place in (("REDRAFT SPLIT 1", 1), ("REDRAFT MERGE 1 2", 0)):
        sent.update(dict.fromkeys(sent, 0))
        say(fleet, client, order)
        finish_moves(fleet)
        assert sent == {1: 0, 2: 0, 3: 0}
        assert [world.node.shards[place].shard.keyspace.databases[0].size for world in fleet.worlds.values()] == [8] * 3
        assert say(fleet, client, *seen) == before


def test_two_local_shards_share_the_memory_of_migrating_strings() -> None:
    fleet, key = filled(fleet_of_four()), KEYS[0].encode()
    before = [world.node.shards[1].shard.keyspace.databases[0].peek(key) for world in fleet.worlds.values()]
    move(fleet)
    finish_moves(fleet)
    for world, value in zip(fleet.worlds.values(), before, strict=True):
        assert world.node.shards[0].shard.keyspace.databases[0].peek(key) is value


@pytest.mark.slow
def test_a_restart_does_not_depend_on_deleted_source_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = filled(fleet_of_four())
    sent = listen(fleet, monkeypatch)
    move(fleet)
    finish_moves(fleet)
    assert sent == {1: 0, 2: 0, 3: 0}
    source = fleet[3].node.shards[1]
    source.flusher.run_to_end()
    assert not source.shard.keyspace.databases[0].size
    fleet.kill(3)
    fleet.start(3)
    fleet.pass_time(5 * RAFT_TICK_MS)
    expect_moved_at_once(fleet)


def test_a_follower_with_different_keys_gets_the_payload_before_the_next_heartbeat(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    fleet = filled(fleet_of_four())
    fleet[3].node.shards[1].shard.keyspace.databases[0].put(KEYS[7].encode(), b"of another moment")
    sent = listen(fleet, monkeypatch)
    move(fleet)
    while not fleet[3].node.migration.payload_elision.misses:
        fleet.pass_time(RAFT_TICK_MS)
    assert log_of(fleet, 3) == log_of(fleet, 1)
    finish_moves(fleet)
    expect_moved_at_once(fleet)
    assert sent[1] == sent[2] == 0 < sent[3] < len(KEYS)


def test_keys_that_the_destination_leader_cannot_rebuild_are_sent_afterwards(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = filled(fleet_of_four())
    fleet[1].node.shards[1].shard.keyspace.databases[0].delete(KEYS[7].encode())
    sent = listen(fleet, monkeypatch)
    move(fleet)
    finish_moves(fleet)
    expect_moved_at_once(fleet)
    assert 0 < sent[1] <= chunks.QUIET_FACTOR


def test_elision_stops_for_a_leader_that_has_none_of_the_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks, "QUIET_FACTOR", 1)
    fleet = filled(fleet_of_four())
    fleet[1].node.shards[1].shard.keyspace.flush_all()
    move(fleet)
    finish_moves(fleet)
    expect_moved_at_once(fleet)
    assert task.MAX_MISSES <= fleet[1].node.migration.payload_elision.misses < len(KEYS) // 3


def test_a_large_value_with_one_missed_chunk_arrives_intact() -> None:
    fleet, key = fleet_of_four(), KEYS[0]
    say(fleet, fleet[3].connect(), f"SET {key} {TEXT * 600}")
    fleet.pass_time(RAFT_TICK_MS)
    other = bytearray(TEXT.encode() * 600)
    other[3000] = 0
    fleet[1].node.shards[1].shard.keyspace.databases[0].put(key.encode(), other)
    move(fleet)
    finish_moves(fleet)
    assert b"slot_move_misses:1\r\n" in fleet[1].connect()("INFO", "shards")
    assert say(fleet, fleet[1].connect(), f"GET {key}") == [TEXT.encode() * 600]


def test_the_portions_of_a_restarted_value_never_extend_its_earlier_copy(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet, key = fleet_of_four(), KEYS[0].encode()
    monkeypatch.setattr(chunks, "CHUNK_KEYS", 20)
    members = [f"member{number:03}" for number in range(600)]
    say(fleet, fleet[3].connect(), f"SADD {KEYS[0]} {' '.join(members)}")
    fleet.pass_time(RAFT_TICK_MS)
    at_source_leader = fleet[2].node.shards[1].shard.keyspace.databases[0]
    build, rebuild, add = task.MigrationTask._send_bulk, payload_elision._rebuild_bulk, slot_moves.add_portion
    starts, repeated = [], []

    def page_midway(self, recipe, found):
        starts.append(recipe.start)
        if len(starts) == 12:
            paged = maybe_paged(at_source_leader.stored(key), at_source_leader.cold_store.pages.store)
            paging.replace(at_source_leader, key, paged)
        return build(self, recipe, found)

    def miss_the_restart(source, recipe):
        return None if len(starts) > 12 and not recipe.start else rebuild(source, recipe)

    def note_repeated_members(database, name, record, now_ms):
        repeated.extend(database.get(name, 0).common(codec.decode(record)[0].members))
        return add(database, name, record, now_ms)

    monkeypatch.setattr(task.MigrationTask, "_send_bulk", page_midway)
    monkeypatch.setattr(payload_elision, "_rebuild_bulk", miss_the_restart)
    monkeypatch.setattr(slot_moves, "add_portion", note_repeated_members)
    move(fleet)
    finish_moves(fleet)
    assert (starts.count(0), repeated) == (2, [])
    assert sorted(*say(fleet, fleet[1].connect(), f"SMEMBERS {KEYS[0]}")) == [*map(str.encode, members)]


@pytest.mark.slow
def test_only_a_node_that_does_not_hold_the_source_is_sent_the_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = Fleet(world=PartiallyReplicatedWorld)
    fleet.pass_time(40 * RAFT_TICK_MS)
    know_each_other(fleet)
    filled(fleet)
    shards = fleet[1].node.config.metadata.shards
    (stranger,) = {*shards[GroupId(1)].replicas} - {*shards[GroupId(2)].replicas}
    sent = listen(fleet, monkeypatch)
    move(fleet)
    finish_moves(fleet)
    assert sent == {node: len(KEYS) if node == stranger else 0 for node in (1, 2, 3)}
    assert not any(world.node.migration.payload_elision.misses for world in fleet.worlds.values())
    assert say(fleet, fleet[3].connect(), f"MGET {' '.join(KEYS)}") == [[TEXT.encode()] * len(KEYS)]


def test_client_writes_to_the_destination_do_not_prevent_elision(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = filled(fleet_of_four())
    client, carrying, congested = fleet[1].connect(), fleet[2].node.migration.manager.progress, []

    def write() -> None:
        if any(each.phase == task.COPIES for each in carrying.values()):
            client.ask("INCR {b}counter")

    def end_batch() -> None:
        end()
        congested.append(fleet[1].node.congested())

    end = fleet[1].node.shards[0].shard.end_batch
    monkeypatch.setattr(fleet[1].node.shards[0].shard, "end_batch", end_batch)
    sent = listen(fleet, monkeypatch, write)
    move(fleet)
    finish_moves(fleet)
    expect_moved_at_once(fleet)
    assert len(client.replies()) > 5
    assert sent == {1: 0, 2: 0, 3: 0}
    assert {*congested} == {False}


def test_a_key_changed_before_the_copy_reaches_it_is_sent_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(chunks, "QUIET_FACTOR", 1)
    fleet = filled(fleet_of_four())
    client, carrying = fleet[2].connect(), fleet[2].node.migration.manager.progress
    unchanged = [max(KEYS, key=lambda key: key_slot(key.encode()))]

    def write() -> None:
        fleet[2].node.shards[1].shard.raft.broadcast_commit()  # or the others would miss the key
        if unchanged and any(each.keys for each in carrying.values()):
            client.ask(f"SETRANGE {unchanged.pop()} 0 a")

    listen(fleet, monkeypatch, write)
    move(fleet)
    finish_moves(fleet)
    assert client.replies() == [len(TEXT)]
    assert fleet[1].node.config.metadata.ended[-1].end.keys == len(KEYS)


def test_an_idle_node_deletes_migrated_keys_without_waiting_for_raft_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.commands.slot_moves.CLEARED_KEYS", 1)
    fleet = filled(fleet_of_four())
    move(fleet)
    finish_moves(fleet)
    assert len(KEYS) > 40  # at one key a Raft tick, most would be left
    assert [world.node.shards[1].shard.keyspace.databases[0].size for world in fleet.worlds.values()] == [0] * 3


def test_a_malformed_origin_closes_the_link() -> None:
    fleet = fleet_of_four()
    command = b"*8\r\n$7\r\nREDRAFT\r\n$4\r\nBULK\r\n" + b"$1\r\n1\r\n" * 4 + b"$4\r\nnone\r\n"
    request = Request(9, 1, 0, 2, command, group=FIRST_SHARD_GROUP, is_internal=True)
    with pytest.raises(FrameError, match="origin"):
        fleet[1].node.peer_input.receive_frame(NodeId(2), Frame(requests=[request], is_elided=True))


@pytest.mark.slow
def test_underestimated_values_do_not_produce_an_oversized_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """A collection's size is estimated from a sample of its members."""
    monkeypatch.setattr(chunks, "CHUNK_KEYS", 250)
    monkeypatch.setattr(chunks, "CHUNK_BYTES", 20_000)
    fleet, long_bytes = fleet_of_four(), 50_000
    fields = " ".join(f"f{number} {'x' * long_bytes if number == 1 else 'y'}" for number in range(40))
    say(fleet, fleet[2].connect(), *[f"HSET {key} {fields}" for key in KEYS[:12]])
    move(fleet)
    finish_moves(fleet)
    assert say(fleet, fleet[1].connect(), *[f"HSTRLEN {key} f1" for key in KEYS[:12]]) == [long_bytes] * 12
    longest = max(len(each.data) for each in log_of(fleet, 1))
    assert long_bytes < longest < chunks.QUIET_FACTOR * chunks.CHUNK_BYTES + long_bytes


@pytest.mark.slow
def test_elision_works_on_a_node_that_loaded_the_source_from_its_image(monkeypatch: pytest.MonkeyPatch) -> None:
    """Values built incrementally take more memory than the same values loaded from disk."""
    monkeypatch.setattr(chunks, "CHUNK_KEYS", 250)
    fleet = fleet_of_four()
    say(fleet, fleet[2].connect(), *[f"SADD {key} m{number}" for key in KEYS for number in range(10)])
    fleet.pass_time(RAFT_TICK_MS)
    fleet[3].node.shards[1].flusher.run_to_end()
    fleet.kill(3)
    fleet.start(3)
    fleet.pass_time(5 * RAFT_TICK_MS)
    move(fleet)
    finish_moves(fleet)
    assert [world.node.migration.payload_elision.misses for world in fleet.worlds.values()] == [0] * 3
    assert say(fleet, fleet[1].connect(), *[f"SCARD {key}" for key in KEYS]) == [10] * len(KEYS)

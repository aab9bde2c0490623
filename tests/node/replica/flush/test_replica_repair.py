"""An unreadable cold value is repaired from another replica, or else fails only the commands that need it."""

from __future__ import annotations

from typing import Any

import pytest

from redraft.error_codes import REPLICA_CORRUPT, VALUE_LOST
from redraft.errors import CorruptDataError, DiskFullError
from redraft.keyspace.cache.replacement import unload
from redraft.node.base.wait_limit import MIN_LEADER_WAIT_MS
from redraft.raft.log import Gap
from redraft.values.btree.cache import NO_LIMIT
from redraft.values.btree.page import BRANCH_MARK
from redraft.values.btree.store import PAGE_PREFIX
from support.cross_shard import A, B, run, sharded_fleet, start
from support.fleet import Fleet, say
from support.world import World

SWALLOWS = "pcall(function() redis.pcall('GET', KEYS[1]) end) return redis.call('SET', KEYS[2], 'wrong')"


def corrupt(world: World, key: bytes = b"bad") -> dict[bytes, bytes]:
    """Make all values cold and remove one key's record. Returns what was removed."""
    removed = {}
    for shard_ctx in world.node.shards:
        shard_ctx.flusher.request()
        shard_ctx.activate()
        world.finish()
        database = shard_ctx.shard.keyspace.databases[0]
        for each in list(database.keys_from(b"")):
            assert database.is_flushed(each)
            unload(database, each)
        database.cache.changed[database] = None
        database.cache.request_trim()
        records = world.storages[shard_ctx.shard.group].records
        removed |= {name: records.pop(name) for name in list(records) if name.endswith(key)}
    assert removed
    return removed


def losses(replies: list[Any]) -> list[Any]:
    return ["lost" if VALUE_LOST.matches(str(each)) else each for each in replies]


def lone_node(**settings: Any) -> World:
    world = World(**settings)
    world.connect().pipeline("SET bad 1", "SET a 1", "SET b 1")
    corrupt(world)
    return world


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("shards", [1, 4])
@pytest.mark.parametrize(
    "line",
    [
        "GET bad", "MGET a b bad", "INCR bad", "SETRANGE bad 9 x", "RENAME bad a", "RENAME bad b", "COPY bad a REPLACE",
        "BITOP OR a b bad", "LCS a bad", "DUMP bad", "GETEX bad", "PFADD bad", "BLPOP bad 0", "MOVE bad 1",
        "SET bad 2 GET", "REDRAFT ONCE name INCR bad",
    ],
)  # fmt: skip
def test_a_command_that_needs_a_lost_value_fails_and_changes_nothing(line: str, shards: int) -> None:
    world = lone_node(initial_shards=shards)
    for _ in range(2):
        replies = world.connect().pipeline(line, "GET a", "GET b", "EXISTS bad", "GET bad")
        assert losses(replies) == ["lost", b"1", b"1", 1, "lost"]
        world.finish()
        world.restart()


def woken_readers(layout: str, version: str, options: str, content: bytes) -> tuple[Fleet, list[Any]]:
    """Wake the readers of three groups, while the leader's image lacks the leaves with some content."""
    fleet = sharded_fleet(layout, paged_value_size=1, page_size=64, stream_node_max_entries=1, redis_version=version)
    world, shard_ctx = fleet[1], fleet[1].node.shards[0]
    run(fleet, *[f"XADD {A} {each} {'field' if each == 1 else 'f'} v" for each in range(1, 30)])
    run(fleet, *[f"XGROUP CREATE {key} group{each} $ MKSTREAM" for key in (A, B) for each in range(6)])
    run(fleet, f"XGROUP SETID {A} group3 0", f"XREADGROUP GROUP group3 owner STREAMS {A} >")
    readers = []
    for group in (1, 3, 5):
        readers.append(start(fleet, f"XREADGROUP GROUP group{group} c BLOCK 0 {options}"))
        fleet.pass_time(500)
    shard_ctx.flusher.request()
    shard_ctx.activate()
    world.finish()
    world.node.memory.value_cache.pages.unload(NO_LIMIT)
    records = world.storages[shard_ctx.shard.group].records
    for name, page in list(records.items()):
        if name.startswith(PAGE_PREFIX) and content in page and not page.startswith(BRANCH_MARK):
            del records[name]
    start(fleet, f"XADD {A} 99 f v", node=2)
    fleet.pass_time(500 if layout == "one node" else MIN_LEADER_WAIT_MS + 2000)
    return fleet, [reply for each in readers for reply in each.replies()]


DELIVERY = [[A.encode(), [[b"99-0", [b"f", b"v"]]]]]


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("version", ["7.0.15", "auto"])
@pytest.mark.parametrize(
    ("options", "content", "expected"),
    [
        (f"STREAMS {A} >", b"group3", [DELIVERY, "lost", "lost"]),
        (f"STREAMS {A} >", b"owner", [DELIVERY, "lost", "lost"]),
        (f"STREAMS {A} {B} > >", b"group3", [DELIVERY] * 3),  # only the commit needs the row
        (f"CLAIM 900000 STREAMS {A} {B} > >", b"field", ["lost"] * 3),
    ],
)
def test_blocked_readers_are_answered_if_their_wake_up_meets_a_lost_page(
    version: str, options: str, content: bytes, expected: list[Any]
) -> None:
    fleet, replies = woken_readers("one node", version, options, content)
    assert losses(replies) == expected
    assert losses(run(fleet, f"XLEN {A}", f"XLEN {B}")) == ["lost", 0]


@pytest.mark.slow
@pytest.mark.parametrize("content", [b"group3", b"owner"], ids=["row", "pending-entries"])
def test_the_other_replicas_complete_a_wake_up_that_halts_the_leader(content: bytes) -> None:
    fleet, (first, *others) = woken_readers("replicated", "auto", f"STREAMS {A} >", content)
    assert (first, [str(each).split()[0] for each in others]) == (DELIVERY, ["UNKNOWN"] * 2)
    summaries = run(fleet, *[f"XPENDING {A} group{each}" for each in (1, 3, 5)], node=2)
    assert [each[0] for each in summaries] == [1, 30, 1]


def test_a_script_that_renames_a_value_with_a_lost_page_does_not_lose_the_target() -> None:
    fleet = sharded_fleet("one node", paged_value_size=5000, page_size=512, value_cache_size=1)
    world = fleet[1]
    run(fleet, "SET {k}target intact", "RPUSH {k}bad " + " ".join(f"member{each}" for each in range(500)))
    for _ in range(2):
        fleet.pass_time(1000)
        world.finish()
    for storage in world.storages.values():
        for name in [name for name, record in storage.records.items() if b"member499" in record]:
            assert name.startswith(PAGE_PREFIX)
            del storage.records[name]
    script = "redis.call('RENAME', KEYS[1], KEYS[2]) return redis.call('RPOP', KEYS[2])"
    assert losses(run(fleet, f'EVAL "{script}" 2 {{k}}bad {{k}}target')) == ["lost"]
    assert world.node.storage.integrity.lost_values == 1
    for _ in range(2):
        assert losses(world.connect().pipeline("GET {k}target", "LLEN {k}bad")) == [b"intact", "lost"]
        world.finish()
        world.restart()


@pytest.mark.slow
def test_other_calls_of_a_run_succeed_and_replay_alike() -> None:
    world = lone_node()
    for count in (2, 3):
        assert losses(world.connect().pipeline("INCR a", "INCR bad", "INCR b")) == [count, "lost", count]
        world.finish()
        world.restart()
        assert losses(world.connect().pipeline("GET a", "GET bad")) == [b"%d" % count, "lost"]


@pytest.mark.slow
@pytest.mark.parametrize(("line", "value"), [("SET bad 5", b"5"), ("DEL bad", None), ("FLUSHALL", None)])
def test_overwriting_or_deleting_heals_a_key(line: str, value: bytes | None) -> None:
    world = lone_node()
    assert losses(world.connect().pipeline("GET bad", line, "GET bad"))[::2] == ["lost", value]
    world.finish()
    world.restart()
    assert world.connect()("GET", "bad") == value


@pytest.mark.parametrize("shards", [1, 4])
def test_pcall_cannot_catch_a_lost_value(shards: int) -> None:
    client = lone_node(initial_shards=shards).connect()
    for key in ("a", "b"):
        assert losses([client("EVAL", SWALLOWS, 2, "bad", key), client("GET", key)]) == ["lost", b"1"]


def test_a_flush_keeps_the_type_and_deadline_of_a_lost_value() -> None:
    world = World()
    world.connect()("RPUSH", "bad", "x")
    corrupt(world)
    world.connect().pipeline("PEXPIREAT bad 9000000000000", "SAVE")
    world.finish()
    assert world.node.storage.integrity.lost_values == world.node.storage.integrity.repaired == 1
    world.restart()
    assert losses(world.connect().pipeline("LLEN bad", "PEXPIRETIME bad")) == ["lost", 9000000000000]
    assert world.node.shards[0].shard.keyspace.databases[0].type_name(b"bad", 0) == b"list"


def test_a_value_stays_lost_if_its_record_becomes_readable_again() -> None:
    world = World()
    client = world.connect()
    client("SET", "bad", 1)
    removed = corrupt(world)
    client.ask("GET bad")
    world.tick()
    next(iter(world.storages.values())).records.update(removed)
    assert losses(world.connect().pipeline(*["GET bad"] * 8)) == ["lost"] * 8
    world.finish()
    world.restart()
    assert losses([*client.replies(), world.connect()("GET", "bad")]) == ["lost", "lost"]


def test_values_read_during_a_rebuild_are_unloaded_again() -> None:
    world = lone_node()
    client = world.connect()
    client.pipeline("CONFIG SET value-cache-size 1", "GET bad")
    world.settle()
    assert client.pipeline("GET a", "INCR b") == [b"1", 2]
    world.settle()
    assert world.node.shards[0].flusher.repair.needs_rebuild
    assert world.node.shards[0].shard.keyspace.databases[0].footprint.cold_values == 2
    world.finish()
    assert client("MGET", "a", "b") == [b"1", b"2"]


def test_a_write_between_two_attempts_at_a_rebuild_is_kept(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise DiskFullError("the disk is full")

    world = lone_node()
    client, flusher = world.connect(), world.node.shards[0].flusher
    client("GET bad")
    world.settle()
    monkeypatch.setattr(flusher.writer, "finish", fail)
    world.finish()
    assert flusher.failures == 1
    assert client("INCR a") == 2
    assert flusher.writer is None
    for _ in range(100):
        if flusher.writer is None:
            world.advance(100)
            world.node.timing.ticker.tick()
            world.settle()
    assert flusher.writer is not None
    assert client("GET a") == b"2"


def cluster(corrupt_node: int, size: int = 3) -> Fleet:
    fleet = Fleet(size)
    fleet.elect(1)
    say(fleet, fleet[1].connect(), "MSET bad 1 a 1 b 1")
    corrupt(fleet[corrupt_node])
    return fleet


def assert_repaired(fleet: Fleet, node: int, values: list[bytes]) -> None:
    for _ in range(3):
        fleet.pass_time(300)
        for world in fleet.worlds.values():
            world.finish()
    assert fleet[node].node.storage.integrity.repaired == 1
    for world in fleet.worlds.values():
        shard = world.node.shards[0].shard
        assert shard.has_data
        assert [shard.keyspace.databases[0].peek(key) for key in (b"a", b"bad", b"b")] == values


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("node", [1, 2])
def test_a_partly_applied_entry_is_neither_served_nor_flushed(node: int, size: int) -> None:
    fleet = cluster(node, size)
    shard_ctx = fleet[node].node.shards[0]
    flushed, first_index = shard_ctx.shard.flushed, shard_ctx.shard.raft.first_index
    fleet._carry_snapshots = lambda world: None
    say(fleet, fleet[1].connect(), "MULTI", "INCR a", "INCR bad", "INCR b", "EXEC")
    shard_ctx.flusher.request()
    fleet.pass_time(200)
    assert fleet.leader() != node
    assert say(fleet, fleet[node].connect(), "READONLY", "MGET a bad b", "INCR a")[1:] == [[b"2"] * 3, 3]
    fleet[node].finish()
    assert shard_ctx.shard.flushed == flushed
    del fleet._carry_snapshots
    assert_repaired(fleet, node, [b"3", b"2", b"2"])
    assert shard_ctx.shard.raft.first_index == first_index


@pytest.mark.parametrize("node", [1, 2])
def test_a_failed_read_can_be_retried_at_once(node: int) -> None:
    fleet = cluster(node)
    client = fleet[node].connect()
    assert REPLICA_CORRUPT.matches(str(say(fleet, client, "GET bad")[0]))
    assert say(fleet, client, "GET bad") == [b"1"]
    assert_repaired(fleet, node, [b"1"] * 3)


def test_a_script_on_a_corrupt_leader_logs_nothing() -> None:
    fleet = cluster(1)
    client = fleet[1].connect()
    client.send(f"EVAL \"redis.call('INCR', 'b') {SWALLOWS}\" 2 bad a\r\n".encode())
    fleet.pass_time(300)
    assert REPLICA_CORRUPT.matches(str(client.replies()))
    assert_repaired(fleet, 1, [b"1"] * 3)


@pytest.mark.parametrize("node", [2, 3], ids=["leader", "follower"])
def test_corruption_at_the_coordinator_refuses_a_whole_transaction(node: int) -> None:
    lines = ["MULTI", f"EVAL redis.call([[incr]],KEYS[1]) 1 {A}", f"INCR {B}", "EXEC"]
    fleet = sharded_fleet()
    run(fleet, f"MSET {A} 1 {B} 1")
    fleet.pass_time(300)
    corrupt(fleet[node], B.encode())
    client = start(fleet, *lines, node=node)
    fleet.pass_time(3000)
    assert REPLICA_CORRUPT.matches(str(client.replies()[-1]))
    assert run(fleet, f"MGET {A} {B}") == [[b"1", b"1"]]


@pytest.mark.slow
def test_a_halted_replica_passes_on_entries_that_only_it_has() -> None:
    fleet = cluster(2)
    fleet.kill(3)
    assert say(fleet, fleet[1].connect(), "INCR bad") == [2]
    fleet.kill(1)
    assert fleet[2].node.shards[0].shard.raft.is_halted
    fleet.start(3)
    fleet.pass_time(6000)
    assert fleet.leader() == 3
    assert_repaired(fleet, 2, [b"1", b"2", b"1"])


def halted_follower() -> World:
    fleet = Fleet()
    fleet.elect()
    client, shard = fleet[1].connect(), fleet[2].node.shards[0].shard
    say(fleet, client, "SET bad 1")
    fleet.pass_time(200)
    corrupt(fleet[2])
    client.ask("INCR bad")
    for _ in range(20):
        if shard.raft.is_halted:
            break
        client.ask("SET other 1")
        fleet.tick_all()
    assert shard.raft.is_halted
    return fleet[2]


def test_a_halted_replica_stops_the_node_if_its_applied_entries_are_corrupt_too() -> None:
    world = halted_follower()
    shard = world.node.shards[0].shard
    world.node.log_repair.on_corruption("injected", {shard.group: Gap(shard.applied.index, shard.applied.index)})
    with pytest.raises(CorruptDataError, match="both the image and the log"):
        world.tick()


def test_a_halted_replica_can_drop_the_entry_that_it_did_not_finish() -> None:
    shard = halted_follower().node.shards[0].shard
    unfinished = shard.applied.index + 1
    assert shard.raft.drop_entries(unfinished) == unfinished
    assert shard.raft.last_index == shard.applied.index

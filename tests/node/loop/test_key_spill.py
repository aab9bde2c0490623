"""Keys leave memory and return without a change to any reply."""

from unittest import mock

import pytest

from redraft.errors import CorruptDataError
from redraft.ids import SLOT_COUNT
from redraft.keyspace.keyspace import KeyIndexState
from redraft.keyspace.scan_index import CRC_BITS
from redraft.keyspace.spill.rows import ROWS_PREFIX, position_entry
from redraft.levels import KEY_INDEX
from redraft.node.loop import key_spill
from redraft.node.replica.memory.eviction_candidates import EvictionCandidates
from redraft.sharding.migration import task
from redraft.sharding.migration.chunks import QUIET_FACTOR
from redraft.slots import key_slot
from support.fleet import say
from support.shards import run_with_jobs
from support.spilling import (
    FAR_MS,
    KEYS,
    fill,
    keyspace_of,
    lift_key_limit,
    limit_keys,
    pass_time,
    scan_all,
    spill_all,
    spilled_fleet,
    spilled_keys,
)
from support.world import START_MS, World


@pytest.fixture
def world():
    world = World()
    fill(world.connect())
    spill_all(world)
    assert spilled_keys(world.node) == KEYS
    return world


def test_a_small_node_has_no_key_index():
    world = World()
    fill(world.connect())
    world.node.flush()
    pass_time(world, 1000)
    assert world.image.point.keyspace.key_index is None
    assert not any(key.startswith(ROWS_PREFIX) for key in world.image.records)


def test_reads_of_spilled_keys_have_the_usual_replies_and_leave_them_on_disk(world):
    client = world.connect()
    names = sorted(b"k%d" % number for number in range(KEYS))
    assert client.pipeline("DBSIZE", "TYPE k1", "PEXPIRETIME k1", "EXISTS k1 k2 none", "GET k3", "GET none") == [
        KEYS, b"string", FAR_MS + 1, 2, b"v3", None,
    ]  # fmt: skip
    spill_all(world)
    assert client("KEYS", "*") == sorted(scan_all(client)) == sorted(scan_all(client, "TYPE", "string")) == names
    assert client("SCAN", 0, "MATCH", "k29?") == [b"0", [b"k29%d" % digit for digit in range(10)]]
    assert len({client("RANDOMKEY") for _ in range(50)} & {*names}) > 30
    assert f"db0:keys={KEYS},expires={KEYS},".encode() in client("INFO", "keyspace")
    assert f"key_cache_spilled_keys:{KEYS}\r".encode() in client("INFO", "memory")
    client("CONFIG", "SET", "scan-order", "key")
    assert scan_all(client) == names
    assert spilled_keys(world.node) == KEYS


def test_the_keys_in_use_stay_in_memory_while_new_ones_pass_through():
    world = World(flush_log_bytes=16_384)  # in scale with the cache, or unflushed values would fill all of it
    hot = [f"k{number}" for number in range(0, KEYS, 10)]
    client = world.connect()
    fill(client)
    limit_keys(world.node, 600_000)
    cache, misses = world.node.memory.value_cache, []
    for batch in range(60):
        client("MGET", *hot)
        misses.append(cache.misses)
        fill(client, 100, f"new{batch}:")
        pass_time(world, 100)
    database, totals = keyspace_of(world).databases[0], cache.keys
    assert database.spilled > 4000
    assert totals.resident_bytes <= totals.limit_bytes
    assert all(database.resident(key.encode()) == b"v" + key[1:].encode() for key in hot)
    assert misses[-1] <= 2 * len(hot), "uses are not tracked before the cache is full, and a second miss keeps a value"
    assert misses[-1] == misses[-10]
    assert sum(database.resident(b"k%d" % number) is not None for number in range(KEYS)) < 2 * len(hot)


@pytest.mark.slow
def test_reading_each_spilled_hash_once_does_not_displace_those_in_use():
    world, hot, others = World(), range(200), range(200, 6000)
    client = world.connect()
    client.pipeline(*[f"HSET h{number} f v" for number in (*hot, *others)])
    limit_keys(world.node, 450_000)
    for _ in range(30):
        client.pipeline(*[f"HGET h{number} f" for number in hot])
        pass_time(world, 100)
    database = keyspace_of(world).databases[0]
    assert database.spilled > len(others) // 2
    for first in others[::100]:
        assert client.pipeline(*[f"HGET h{number} f" for number in range(first, first + 100)]) == [b"v"] * 100
        pass_time(world, 100)
    assert sum(database.resident(b"h%d" % number) is not None for number in hot) > 0.9 * len(hot)


@pytest.mark.slow
def test_the_reads_of_a_command_do_not_grow_with_the_spilled_keys():
    lines = [
        "GET k1", "GET none", "SET new 1", "SET k2 1", "DEL k3", "TTL k4", "PERSIST k5", "RENAME k6 moved", "DBSIZE",
        "INFO keyspace", "SCAN 0", "SCAN 0 TYPE string", "SCAN 0 MATCH {tag}*", "KEYS {tag}*", "RANDOMKEY",
        "MEMORY USAGE k7", "MEMORY STATS", "SWAPDB 1 2", "FLUSHDB",
    ]  # fmt: skip
    costs = []
    for keys in (2500, 25_000):
        world = World()
        client = world.connect()
        fill(client, keys)
        fill(client, 5, "{tag}")
        spill_all(world)
        assert spilled_keys(world.node) == keys + 5
        store, image, read = keyspace_of(world).cold_store, world.image, []
        store.source = lambda key, image=image, read=read: read.append(key) or image.read(key)
        store.batch_source = lambda keys, store=store: list(map(store.source, keys))
        store.range_source = lambda *bounds, image=image, read=read: (
            read.extend(rows := image.list_keys(*bounds)) or rows
        )
        costs.append([])
        for line in lines:
            assert not isinstance(client(line), Exception), line
            costs[-1].append(len(read))
            read.clear()
    assert {line: (small, large) for line, small, large in zip(lines, *costs, strict=True) if large > small + 64} == {}


def test_a_deleted_key_stays_deleted_before_and_after_a_flush_and_a_restart(world):
    client = world.connect()
    assert client.pipeline("DEL k1", "RENAME k2 moved", "PEXPIRE k3 1") == [1, b"OK", 1]
    for step in (lambda: world.advance(5), lambda: spill_all(world), world.restart):
        step()
        assert world.connect().pipeline("MGET k1 k2 k3 moved", "KEYS k[123]") == [[None, None, None, b"v2"], []]
    assert world.connect()("DBSIZE") == KEYS - 2


def test_a_deleted_key_stays_deleted_while_its_flush_runs(world):
    client = world.connect()
    assert client("DEL k1") == 1
    world.node.shards[0].flusher.request()
    world.settle()
    assert world.node.shards[0].flusher.in_progress
    assert client.pipeline("GET k1", "SET k1 new NX", "DBSIZE") == [None, b"OK", KEYS]


def test_flushdb_and_swapdb_take_spilled_keys_along(world):
    client = world.connect()
    assert client.pipeline("SWAPDB 0 1", "GET k1", "SELECT 1", "GET k1", "DBSIZE") == [b"OK", None, b"OK", b"v1", KEYS]
    assert client.pipeline("FLUSHDB", "GET k2", "DBSIZE") == [b"OK", None, 0]
    world.node.flush()
    world.finish()
    assert world.image.records == {}


@pytest.mark.parametrize("change", ["SET k1 other", "DEL k1", "PERSIST k1"])
def test_a_watch_of_a_spilled_key_sees_changes_but_not_spilling(world, change):
    client = world.connect()
    client.pipeline("WATCH k1", "GET k1", "GET k1")
    spill_all(world)
    assert client.pipeline("MULTI", "GET k1", "EXEC")[-1] == [b"v1"]
    client("WATCH", "k1")
    world.connect().pipeline(change)
    spill_all(world)
    assert client.pipeline("MULTI", "GET k1", "EXEC")[-1] is None


def test_spilled_keys_with_one_deadline_expire_in_order_in_bounded_steps_with_their_events():
    world, keys = World(notify_keyspace_events="Ex"), 3000
    fill(world.connect(), keys)
    spill_all(world)
    listener = world.connect()
    listener("SUBSCRIBE", "__keyevent@0__:expired")
    database = keyspace_of(world).databases[0]
    world.clock.ns = 2 * (FAR_MS - START_MS) * 1_000_000
    with mock.patch.object(database.cold_store, "range_source", wraps=world.image.list_keys) as list_keys:
        pass_time(world, 3000)
    expected = sorted((number % 3, b"k%d" % number) for number in range(keys))
    assert [message[2] for message in listener.replies()] == [key for _, key in expected]
    assert world.connect()("DBSIZE") == 0
    assert max(call.args[2] for call in list_keys.call_args_list) < keys


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "allkeys-random", "volatile-lru", "volatile-ttl"])
@pytest.mark.parametrize("name", ["k", "{tag}"])
def test_spilled_keys_count_against_maxmemory_and_are_evicted(policy, name):
    world = World(maxmemory_policy=policy)
    client = world.connect()
    fill(client, name=name)
    resident_bytes = keyspace_of(world).memory_bytes()
    spill_all(world)
    assert 0.7 < keyspace_of(world).memory_bytes() / resident_bytes < 1.3
    client("CONFIG", "SET", "maxmemory", keyspace_of(world).memory_bytes() // 3)
    client("SET", "last", "1")
    pass_time(world, 1000)
    assert KEYS // 5 < client("DBSIZE") < KEYS // 2


def test_the_counted_size_does_not_drift_as_values_spill_and_return():
    world = World()
    client = world.connect()
    fill(client, 1)
    client.pipeline(*[f"SADD set m{number}" for number in range(300)], "XADD stream 1-1 f v", "SET s a", "APPEND s bcd")
    sizes = []
    for _ in range(3):
        spill_all(world)
        assert spilled_keys(world.node) == 4
        sizes.append(keyspace_of(world).databases[0].footprint.held_bytes)
        assert client.pipeline("SCARD set", "XLEN stream", "STRLEN s") == [300, 1, 4]
    assert sizes[0] == sizes[1] == sizes[2]


def test_paged_values_field_ttls_and_time_series_stay_in_memory_also_after_a_restart():
    world = World(paged_value_size=1000)
    client = world.connect()
    fill(client)
    client.pipeline(
        f"SET paged {'x' * 5000}", "HSET hash f v", "HEXPIRE hash 1000 FIELDS 1 f", "TS.CREATE ts LABELS a b"
    )
    spill_all(world)
    for _ in range(2):
        assert sorted(keyspace_of(world).databases[0].order.keys_from(b"")) == [b"hash", b"paged", b"ts"]
        world.restart()
    assert world.connect().pipeline("STRLEN paged", "TS.QUERYINDEX a=b", "DBSIZE") == [5000, [b"ts"], KEYS + 3]


def test_keys_return_in_the_background_and_then_no_command_reads_the_disk(world):
    lift_key_limit(world.node)
    pass_time(world, 300)
    assert spilled_keys(world.node) == 0
    store = keyspace_of(world).cold_store
    store.source = store.batch_source = store.range_source = mock.Mock(side_effect=AssertionError)
    assert world.connect().pipeline("SET new 1", "SET k1 2", "DEL k2 none", "TTL none", "DBSIZE") == [
        b"OK", b"OK", 1, -2, KEYS,
    ]  # fmt: skip


def test_indexing_waits_for_the_feature_level():
    world = World()
    with mock.patch.object(key_spill, "KEY_INDEX", KEY_INDEX + 1):
        fill(world.connect())
        spill_all(world)
    assert keyspace_of(world).key_index_state is KeyIndexState.NONE
    assert spilled_keys(world.node) == 0


def test_indexing_continues_after_a_crash_behind_any_flush(monkeypatch):
    monkeypatch.setattr(key_spill, "OLD_KEYS_PER_FLUSH", 100)
    world, keys, crashes = World(), 1500, 0
    fill(world.connect(), keys)
    while keyspace_of(world).key_index_state is not KeyIndexState.COMPLETE:
        limit_keys(world.node)
        world.connect().pipeline(f"DEL k{crashes}", f"PERSIST k{keys - 1 - crashes}", f"SET new{crashes} 1")
        world.settle()
        world.run_jobs()  # which checks the rows
        world.restart()
        crashes += 1
    assert 3 < crashes < 20
    assert spilled_keys(world.node) == keys
    assert len(scan_all(world.connect(), "COUNT", 100)) == keys


def test_a_check_for_any_of_many_spilled_keys_reads_one(world):
    keyspace = keyspace_of(world)
    store = keyspace.cold_store
    keyspace.databases[0].spill.keys.forget()
    read = mock.Mock(wraps=store.source)
    with mock.patch.multiple(store, source=read, batch_source=lambda names: [*map(read, names)]):
        assert keyspace.has_any({(0, b"k%d" % number) for number in range(KEYS)})
    assert read.call_count == 1


def test_a_single_node_stops_instead_of_taking_an_unreadable_key_for_missing(world):
    store = keyspace_of(world).cold_store
    store.source = store.batch_source = mock.Mock(side_effect=CorruptDataError("wrong checksum"))
    with pytest.raises(CorruptDataError, match="keys that are only in its corrupt image: wrong checksum"):
        world.connect()("EXISTS", "k1")


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "line",
    ["EXISTS k1", "GET k1", "DEL k1", "SCAN 0", "RANDOMKEY", "WATCH k1", "EVAL return(redis.call('get','k1')) 0"],
)
def test_a_replica_that_cannot_read_its_keys_is_repaired_from_another(line):
    fleet = spilled_fleet()
    digest = say(fleet, fleet[3].connect(), "DEBUG DIGEST-VALUE k2")
    image = fleet[1].image
    damaged = image.records

    def read(*_):
        raise CorruptDataError("wrong checksum")

    store = keyspace_of(fleet[1]).cold_store
    with mock.patch.multiple(store, source=read, batch_source=read, range_source=read):
        replies = say(fleet, fleet[1].connect(), line)
        is_forwarded = line == "DEL k1" and replies == [1]
        assert is_forwarded or all(isinstance(reply, Exception) for reply in replies), replies
        assert fleet[1].node.shards[0].shard.raft.is_halted
    run_with_jobs(fleet, 6000)
    assert image.records is not damaged
    assert say(fleet, fleet[1].connect(), "DEBUG DIGEST-VALUE k2") == digest


@pytest.mark.slow
def test_a_follower_that_cannot_look_up_an_awaited_key_takes_it_for_reserved():
    fleet = spilled_fleet()
    say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1")
    run_with_jobs(fleet, 6000)
    assert say(fleet, fleet[1].connect(), "BLPOP a b 0") == []
    run_with_jobs(fleet, 1000)
    follower = next(each for node in (1, 2) for each in fleet[node].node.shards if each.shard.raft.leader is None)
    waiter_keys, store = follower.locks.waiter_keys, follower.shard.keyspace.cold_store
    assert waiter_keys.awaited()
    assert not waiter_keys.reserved()

    follower.shard.keyspace.databases[0].spill.keys.forget()
    store.source = store.batch_source = mock.Mock(side_effect=CorruptDataError("wrong checksum"))
    assert waiter_keys.reserved() == waiter_keys.awaited()
    assert follower.shard.raft.is_halted


def test_replicas_with_different_keys_in_memory_agree_after_a_split():
    fleet = spilled_fleet()
    say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1")
    run_with_jobs(fleet, 6000)
    sizes = {
        tuple(each.shard.keyspace.databases[0].size for each in world.node.shards) for world in fleet.worlds.values()
    }
    assert len(sizes) == 1
    assert sum(*sizes) == KEYS > max(*sizes)
    assert len({say(fleet, world.connect(), "DEBUG DIGEST")[0] for world in fleet.worlds.values()}) == 1
    assert say(fleet, fleet[1].connect(), "MGET k1 k2", "DBSIZE") == [[b"v1", b"v2"], KEYS]


def test_a_split_during_a_mass_expiry_seals_its_slots_after_the_backlog(monkeypatch):
    monkeypatch.setattr(task, "FEW_EXPIRED", 50)
    monkeypatch.setattr("redraft.node.replica.access.expiry.MIN_KEYS", 1)
    monkeypatch.setattr("redraft.node.replica.access.expiry.MAX_KEYS", 1)
    fleet = spilled_fleet()
    backlogs, cut_over = [], task.MigrationTask._cut_over

    async def counting(migration):
        backlogs.append(keyspace_of(fleet[1]).databases[0].size)
        await cut_over(migration)

    monkeypatch.setattr(task.MigrationTask, "_cut_over", counting)
    say(fleet, fleet[1].connect(), *[f"PEXPIRE k{number} 1" for number in range(KEYS)], "REDRAFT SPLIT 1")
    run_with_jobs(fleet, 60_000)
    assert len(backlogs) == 1
    assert backlogs[0] <= 50


@pytest.mark.slow
def test_a_split_reads_changed_keys_that_have_spilled_again_one_chunk_at_a_time(monkeypatch):
    keys, chunk_keys = 1000, 20
    monkeypatch.setattr("redraft.sharding.migration.chunks.CHUNK_KEYS", chunk_keys)
    monkeypatch.setattr(task, "PREFETCHED_CHANGES", chunk_keys)
    fleet = spilled_fleet(keys)
    keyspace, reads = keyspace_of(fleet[1]), []
    store, source = keyspace.cold_store, keyspace.cold_store.source
    copy_changes, bring = task.MigrationTask._copy_changes, task.MigrationTask._bring

    def read(name):
        reads[-1] += 1
        return source(name)

    async def after_overwrites(migration):
        for number in range(keys):
            migration.on_write(keyspace.databases[0], b"k%d" % number, True)
        keyspace.databases[0].spill.keys.forget()
        reads.append(0)
        with mock.patch.multiple(store, source=read, batch_source=lambda names: [*map(read, names)]):
            await copy_changes(migration)

    async def counting(migration, chunk):
        reads.append(0)
        await bring(migration, chunk)

    monkeypatch.setattr(task.MigrationTask, "_copy_changes", after_overwrites)
    monkeypatch.setattr(task.MigrationTask, "_bring", counting)
    say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1")
    run_with_jobs(fleet, 10_000)
    assert not fleet[1].node.config.metadata.moves
    assert sum(reads) > keys // 3
    assert max(reads) <= (QUIET_FACTOR + 1) * chunk_keys


def test_a_split_does_not_wait_for_a_backlog_of_expired_keys_that_stays(monkeypatch):
    monkeypatch.setattr(task, "FEW_EXPIRED", 50)
    fleet = spilled_fleet()
    client = fleet[1].connect()
    say(fleet, client, "CONFIG SET active-expire no", *[f"PEXPIRE k{number} 1" for number in range(KEYS)])
    say(fleet, client, "REDRAFT SPLIT 1")
    for _ in range(200):
        say(fleet, client, "SET lock 1 PX 20")
        run_with_jobs(fleet, 100)
    assert len(fleet[1].node.shards) == 2
    assert not fleet[1].node.config.metadata.moves


def test_expiring_spilled_keys_starts_a_flush_by_the_size_of_their_names():
    world, name = World(memory_capacity=64_000_000), "k" * 1000
    fill(world.connect(), 2000, name)
    spill_all(world)
    assert world.node.memory.value_cache.keys.max_dirty_keys == 1000
    world.advance(FAR_MS + 3 - START_MS)
    world.settle()
    assert keyspace_of(world).databases[0].size < 1000
    assert world.node.shards[0].flusher.in_progress


def test_writes_wait_while_the_changed_keys_are_too_many_for_the_next_flush():
    world = World(memory_capacity=8_000_000)
    client = world.connect()
    fill(client)
    spill_all(world)
    max_keys = world.node.memory.value_cache.keys.max_dirty_keys
    batches = 0
    while batches < 100 and client.pipeline(*[f"SET new{batches}:{number} v" for number in range(100)]):
        batches += 1
        world.node.raft_tick()
        world.settle()
    assert max_keys < 100 * batches < 4 * max_keys
    assert world.connect()("GET new0:0") == b"v"
    world.finish()
    assert client.replies() == [b"OK"] * 100


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-random"])
def test_eviction_skips_the_spilled_keys_of_migrating_slots(monkeypatch, policy):
    world, keys, migrating = World(maxmemory_policy=policy), 3000, frozenset(range(1000, SLOT_COUNT))
    client = world.connect()
    fill(client, keys)
    spill_all(world)
    database = keyspace_of(world).databases[0]
    database.spill.orders.sampled_to = position_entry(min(migrating) << CRC_BITS)
    monkeypatch.setattr(EvictionCandidates, "duplicate_slots", lambda _: migrating)
    client.ask(f"CONFIG SET maxmemory {keyspace_of(world).memory_bytes() * 99 // 100}")
    pass_time(world, 200)
    assert keyspace_of(world).memory_bytes() <= world.node.settings.maxmemory
    evicted = [key for key in (b"k%d" % number for number in range(keys)) if key not in database]
    assert evicted
    assert migrating.isdisjoint(map(key_slot, evicted))

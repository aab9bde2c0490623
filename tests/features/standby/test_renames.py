"""A standby applies renames and copies between its shards, in portions if their values are large."""

from __future__ import annotations

from random import Random
from unittest import mock

import pytest

from redraft.commands import staged_values
from redraft.commands.replication import DIVERGED, TOO_MUCH_TO_MOVE
from redraft.commands.unfinished import finished
from redraft.features.standby import register, renames
from redraft.features.standby.stream import effect_log
from redraft.keyspace.cache import paging
from redraft.keyspace.replication import Needs, Role
from redraft.node.base.coroutines import Task, sleep
from redraft.shard import interceptors
from redraft.values.btree.paged import Paged
from support.cross_shard import A, B, C, D
from support.effects import apply, contents_of, drain, finish, record, state_of
from support.shards import FourShardWorld
from support.world import World

GROWTH = {
    "string": "APPEND {key} {n}",
    "list": "RPUSH {key} {n}",
    "set": "SADD {key} m{n}",
    "hash": "HSETEX {key} EX 9999 FIELDS 1 f{n} v",
    "sorted set": "ZADD {key} {n} m{n}",
    "stream": "XADD {key} * f {n}; XGROUP CREATE {key} g{n} 0; XREADGROUP GROUP g{n} c COUNT 2 STREAMS {key} >",
}
OTHERS = (
    *["RENAME {key} {other}"] * 6, *["COPY {key} {other} DB {db} REPLACE"] * 2, "move {key} {db}", "SWAPDB 0 1",
    "SELECT {db}", "DEL {key} {other}", "MSET {key} {n} {other} {n}", "EXPIRE {key} 9999", "LPOP {key} 99",
    "SUNIONSTORE {key} {other}", "REDRAFT ONCE {key} PERSIST {key}",
)  # fmt: skip


@pytest.fixture
def staged(monkeypatch):
    """Every value is large."""
    for name, limit in (("STAGED_BYTES", 0), ("PORTION_MEMBERS", 7), ("PORTION_BYTES", 500)):
        monkeypatch.setattr(staged_values, name, limit)


def standby(*effects, **settings):
    world = FourShardWorld(**settings)
    assert not apply(world, *effects, role=Role.STANDBY)
    return world


def grow(client, kind, key, numbers):
    for n in numbers:
        client.pipeline(*GROWTH[kind].format(key=key, n=n).split("; "))


@pytest.mark.slow
@pytest.mark.parametrize("is_staged", [False, True])
@pytest.mark.parametrize("kind", GROWTH)
def test_any_batch_leaves_the_standby_equal_to_its_source(kind, is_staged, request, monkeypatch):
    monkeypatch.setattr(interceptors, "LARGE_VALUE_BYTES", 0)  # a COPY is then its own effect
    monkeypatch.setattr(effect_log, "MAX_UNFINISHED", 0)
    if is_staged:
        request.getfixturevalue("staged")
    random, source, copy = Random(kind), World(), standby()
    recorded, client, keys = record(source), source.connect(), [A, B, C, f"{{{A}}}2"]
    for batch in range(12):
        for step in range(12):
            key, other = random.sample(keys, 2)
            if random.random() < 0.4:
                grow(client, kind, key, range(first := 1000 * batch + 10 * step, first + random.randint(1, 9)))
            else:
                client(random.choice(OTHERS).format(key=key, other=other, n=step, db=random.randrange(2)))
        client("FLUSHDB" if batch == 8 else "PING")
        source.advance(20)
        assert not apply(copy, drain(recorded))
        assert (state_of(copy), copy.node.standby.status.state.staging) == (state_of(source), 0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", [each for each in GROWTH if each != "string"])
def test_a_value_may_become_paged_between_two_portions(kind, staged):
    source, copy = World(), standby()
    recorded, client = record(source), source.connect()
    grow(client, kind, A, range(150))
    client("SREM" if kind == "set" else "HDEL", A, "m3", "f3", "m70", "f70")
    assert not apply(copy, drain(recorded))
    client(f"RENAME {A} {B}")
    reads, original, key = [], register.decode_part, A.encode()
    database = copy.node.shards[0].shard.keyspace.databases[0]
    database.footprint.pages.page_bytes = 64

    def page_after_the_second(data):
        reads.append(isinstance(database.stored(key), Paged))
        if len(reads) == 2:
            database.footprint.pages.paged_value_bytes = 1
            paging._convert(database, key, database.peek(key))
        return original(data)

    with mock.patch.object(register, "decode_part", page_after_the_second):
        assert not apply(copy, drain(recorded))
    assert {*reads} == {False, True}
    assert state_of(copy) == state_of(source)


def test_clients_see_one_atomic_rename_and_nothing_of_its_portions(staged):
    world = standby(*[f"RPUSH {A} {n}" for n in range(50)], f"SET {B} old", notify_keyspace_events="EA")
    subscriber, client, seen, original = world.connect(), world.connect(), set(), register.decode_part
    subscriber("PSUBSCRIBE __keyevent*")

    def look(data):
        seen.add(tuple(map(str, [each.shard.keyspace.visible_databases()[0].size for each in world.node.shards])))
        return original(data)

    with mock.patch.object(register, "decode_part", look):
        assert not apply(world, f"RPUSH {A} last", f"RENAME {A} {B}")
    events = sorted(each[2].rpartition(b":")[2] + b" " + each[3] for each in subscriber.replies())
    assert events == [f"rename_from {A}".encode(), f"rename_to {B}".encode(), f"rpush {A}".encode()]
    assert (len(seen), client.pipeline(f"EXISTS {A}", f"LLEN {B}", f"LINDEX {B} -1")) == (1, [0, 51, b"last"])


def test_a_promotion_between_two_portions_drops_them(staged):
    world = standby(*[f"RPUSH {A} {n}" for n in range(500)])
    before, promotions, original = state_of(world), [], register.decode_part

    def promote(data):
        promotions[:] = promotions or [Task(world.node, world.node.standby.requests.promote())]
        return original(data)

    service, rename = world.node.standby, interceptors.pack_calls([f"RENAME {A} {B}".encode().split()])
    with mock.patch.object(register, "decode_part", promote):
        writing = Task(world.node, service.register.write(service.status.state, rename))
        for _ in range(20):
            world.advance(100)
    assert (writing.result.text, service.status.state.role) == (register.OUTDATED, Role.PRIMARY)
    assert state_of(world) == before


@pytest.mark.slow
@pytest.mark.parametrize("is_rewritten", [False, True])
def test_the_followers_of_a_standby_get_a_paged_value_in_steps_and_no_hidden_key(staged, is_rewritten, monkeypatch):
    monkeypatch.setattr(interceptors, "LARGE_VALUE_BYTES", 0)
    world = standby(*[f"SADD {D} m{n}" for n in range(300)], paged_value_size=1000, page_size=128)
    follower, recorded, pages = standby(), record(world), world.node.shards[0].shard.keyspace.cold_store.pages
    unfinished, original = [], register.decode_part

    def page_staged_value(data):
        if (database := world.node.shards[0].shard.keyspace.databases.get(16)) and database.size:
            database.footprint.resized[A.encode()] = None
            paging.convert_resized(database)
        return original(data)

    with (
        mock.patch.object(effect_log, "in_steps", lambda node, steps: unfinished.append(steps) or pause(node)),
        mock.patch.object(register, "decode_part", page_staged_value),
    ):
        assert not apply(world, f"RENAME {D} {A}")
    assert pages.pins
    assert not apply(world, f"SREM {A} m1")
    pages.rewrites += is_rewritten
    finished(*unfinished)
    assert (pages.pins, bool(recorded[0].needs & Needs.FULL_COPY)) == ({}, is_rewritten)
    if not is_rewritten:
        assert not apply(follower, drain(recorded))
        assert contents_of(follower).keys() == {(b"0", A.encode())}
        assert state_of(follower) == state_of(world)


async def pause(node):
    await sleep(node, 60_000)


@pytest.mark.slow
def test_only_the_first_portion_must_fit_within_maxmemory(staged):
    world = standby(*[f"RPUSH {A} {n:0400}" for n in range(300)])
    used_bytes = sum(each.shard.keyspace.memory_bytes() for each in world.node.shards)
    world.connect()(f"CONFIG SET maxmemory {used_bytes * 5 // 4}")
    assert not apply(world, f"RENAME {A} {B}")
    assert not apply(world, f"COPY {B} {A} DB 0 REPLACE")
    world.advance(500)
    assert apply(world, f"COPY {B} {C} DB 0 REPLACE").startswith("OOM")
    assert contents_of(world).keys() == {(b"0", A.encode()), (b"0", B.encode())}


def test_a_streams_pending_entries_move_in_portions_too(staged):
    source, copy = World(), standby()
    recorded, client = record(source), source.connect()
    client.pipeline(*[f"XADD {A} IDMP p{n % 3} i{n} * f v" for n in range(200)], f"XGROUP CREATE {A} idle 0")
    client.pipeline(f"XGROUP CREATE {A} g 0", *[f"XREADGROUP GROUP g c{n} COUNT 50 STREAMS {A} >" for n in range(5)])
    client(f"XTRIM {A} MAXLEN 0")
    assert not apply(copy, drain(recorded))
    client(f"RENAME {A} {B}")
    with mock.patch.object(register, "decode_part", wraps=register.decode_part) as decode:
        assert not apply(copy, drain(recorded))
    assert (decode.call_count, state_of(copy)) == (1 + 200 // 7, state_of(source))


def test_repeated_moves_of_one_value_count_toward_the_limit(staged, monkeypatch):
    monkeypatch.setattr(renames, "MAX_VALUE_BYTES", 1500)
    world = standby(f"SET {A} {'x' * 1000}")
    assert apply(world, *[f"RENAME {A} {B}", f"RENAME {B} {A}"] * 2) == TOO_MUCH_TO_MOVE
    assert not apply(world, f"RENAME {A} {B}", f"RENAME {B} {A}")


@pytest.mark.parametrize("is_staged", [False, True])
def test_the_rename_of_a_key_that_is_gone_is_a_divergence(is_staged, request):
    if is_staged:
        request.getfixturevalue("staged")
    world = standby(f"RPUSH {A} x")
    assert apply(world, f"LPOP {A}", f"RENAME {A} {B}").startswith(DIVERGED)
    assert finish(world, world.node.standby.register.read()).state.needs_copy

"""Vector sets in nodes and clusters: admission, events, time slices, shards and migration."""

from __future__ import annotations

import subprocess
import sys
import tracemalloc

import hiredis
import pytest

from oracle.routes import LAYOUTS, cluster
from redraft.datatypes.all import TABLE
from redraft.datatypes.vectorset import scan, vector_set
from redraft.datatypes.vectorset.commands import writes
from redraft.datatypes.vectorset.filters import parse_filter
from redraft.datatypes.vectorset.vector_set import attributes_item
from redraft.errors import CommandError
from redraft.node.sessions import incremental
from redraft.rdb import payload
from redraft.slots import key_slot
from redraft.values.btree.paged import Paged
from support.fleet import Fleet
from support.pages import TINY_PAGES
from support.shards import (
    FourShardWorld,
    ShardedWorld,
    finish_moves,
    fleet_of_two_shards,
    know_each_other,
    shard_index_of,
)
from support.world import Client, World

SEARCH = "VSIM k VALUES 2 1 0 COUNT 3 FILTER .n>0"
NEAREST = [b"e1", b"e2", b"e3"]


@pytest.fixture
def short_slices(monkeypatch):
    """Each tick scans four vectors."""
    monkeypatch.setattr(vector_set, "BLOCK_BYTES", 64)
    monkeypatch.setattr(scan, "STEP_BYTES", 1)
    monkeypatch.setattr(incremental, "SLICE_NS", 0)


def additions(key: str = "k", count: int = 100) -> list[str]:
    """The nearest elements come last."""
    return [f'VADD {key} VALUES 2 9 {n} e{n} NOQUANT SETATTR {{"n":{n}}}' for n in reversed(range(count))]


def save(world: World) -> None:
    world.node.memory.value_cache.begin_converting()
    world.connect().ask("SET other 1", "SAVE")
    world.finish()


def searching(**settings: object) -> tuple[World, Client]:
    """A node, and a client whose search has begun."""
    world = World(**settings)
    client = world.connect()
    save(world)
    client.pipeline(*additions())
    save(world)
    world.node.memory.value_cache.pages.unload(1 << 30)
    assert isinstance(world.node.first_shard.shard.keyspace.database(0).stored(b"k"), Paged) == bool(settings)
    client.ask(SEARCH, "PING")
    while client.session.blocked is None:
        world.tick()
    return world, client


@pytest.mark.parametrize("settings", [{}, TINY_PAGES], ids=["plain", "paged"])
@pytest.mark.parametrize("write", ["VREM k e1", "VSETATTR k e2 {}", "DEL k", "FLUSHALL"])
def test_a_search_lets_other_clients_write_and_sees_none_of_their_changes(short_slices, settings, write):
    world, client = searching(**settings)
    paused = world.node.clients.incremental.unfinished.pop()
    other = world.connect()
    assert other(write)
    save(world)  # deletes the replaced pages, unless they are pinned
    assert client.replies() == []
    world.node.clients.incremental.unfinished.append(paused)
    world.node.clients.incremental._schedule()
    world.settle()
    assert client.replies() == [NEAREST, b"PONG"]
    assert not world.node.first_shard.shard.keyspace.cold_store.pages.pins


def test_a_search_ends_with_its_client(short_slices):
    world, client = searching(**TINY_PAGES)
    pages = world.node.first_shard.shard.keyspace.cold_store.pages
    assert pages.pins
    client.hang_up()
    assert not pages.pins


def test_a_search_fails_if_its_pages_are_given_up(short_slices):
    world, client = searching(**TINY_PAGES)
    world.node.first_shard.shard.keyspace.cold_store.pages.rewrites += 1
    world.settle()
    assert str(client.replies()[0]).startswith("TRYAGAIN")


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_long_search_keeps_its_place_among_the_commands_of_its_client(short_slices, layout):
    fleet, node = cluster(layout)
    client = fleet[node].connect()
    client.ask(*additions(), SEARCH, "VREM k e1", SEARCH, "MULTI", "VREM k e2", SEARCH, "EXEC")
    client.send(hiredis.pack_command(("EVAL", "return redis.call(unpack(ARGV))", 1, "k", *SEARCH.split())))
    fleet.settle()
    later, last = [b"e2", b"e3", b"e4"], [b"e3", b"e4", b"e5"]
    assert client.replies()[100:] == [NEAREST, 1, later, b"OK", b"QUEUED", b"QUEUED", [1, last], last]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("fault", ["transfer", "kill"])
def test_a_forwarded_search_is_answered_although_its_leader_changes(short_slices, fault):
    fleet = Fleet(4, world=type("World", (ShardedWorld,), {"shards": 1, "copies": 3}))
    fleet.elect()
    know_each_other(fleet)
    (outsider,) = [world for world in fleet.worlds.values() if not world.node.first_shard.shard.has_data]
    client = outsider.connect()
    client.ask(*additions(count=400))
    fleet.settle()
    client.replies()
    client.ask("VREM k e1", SEARCH, "VCARD k")
    while not fleet[1].node.clients.incremental.unfinished:
        fleet.tick_all()
    if fault == "kill":
        fleet.kill(1)
    else:
        fleet[1].connect().ask("FAILOVER")
    fleet.pass_time(5000)
    assert fleet.leader() != 1
    assert client.replies() == [1, [b"e2", b"e3", b"e4"], 399]


@pytest.mark.parametrize(
    ("words", "error"),
    [
        (("VALUES", 1 << 40, 1, "a"), "invalid vector"),
        (("FP32", b"abcd" * 65_537, "a"), "invalid vector"),
        (("REDUCE", 5000, "FP32", b"abcd" * 5000, "a"), "at most"),
    ],
    ids=["count", "blob", "matrix"],
)
def test_absurd_dimensions_are_refused_without_a_log_entry(words, error):
    world = World()
    client = world.connect()
    client("SET text 1")
    applied = world.node.first_shard.shard.applied.index
    assert error in str(client("VADD", "k", *words))
    assert not any(b"VADD" in entry.data for entry in world.log.entries(applied, world.log.last_index() + 1, 1 << 30))


def test_each_change_has_an_event():
    world = World(notify_keyspace_events="Kdg")
    listener = world.connect()
    listener("SUBSCRIBE __keyspace@0__:k")
    world.connect().pipeline("VADD k VALUES 1 1 a", "VSETATTR k b 1", "VSETATTR k a 1", "VREM k b", "VREM k a")
    assert [message[2] for message in listener.replies()] == [b"vadd", b"vsetattr", b"vrem", b"del"]


def test_the_module_is_listed_and_vlinks_is_refused_by_name():
    client = World().connect()
    assert b"vectorset" in [module[1] for module in client("MODULE LIST")]
    assert "unsupported: redraft's vector sets have no graph" in str(client("VLINKS k a"))
    assert b"vsim" in client("ACL CAT read")
    assert b"vadd" in client("ACL CAT write")


@pytest.mark.parametrize("settings", [{}, TINY_PAGES], ids=["plain", "paged"])
def test_sets_are_copied_and_renamed_across_shards(settings):
    world = FourShardWorld(**settings)
    client = world.connect()
    assert len({shard_index_of(key, world) for key in (b"k", b"a", b"b")}) == 3
    client.pipeline(*additions())
    dumped = client("DUMP k")
    assert client.pipeline("COPY k a", "RENAME k b", "DUMP a", "DUMP b") == [1, b"OK", dumped, dumped]
    replies = client.pipeline("MULTI", "VREM a e1", "VSIM b ELE e1 COUNT 1", "VCARD a", "EXEC")
    assert replies[-1] == [1, [b"e1"], 99]


@pytest.mark.slow
@pytest.mark.parametrize("page_size", [None, 256])
def test_a_set_migrates_while_it_is_written(page_size):
    fleet = fleet_of_two_shards()
    client = fleet[1].connect()

    def call(*lines):
        client.ask(*lines)
        fleet.settle()
        return client.replies()

    if page_size:
        call(f"CONFIG SET paged-value-size 1 page-size {page_size}")
    call(*additions("a", 2000), *additions("{b}twin", 2000))
    slot = key_slot(b"a")
    assert call(f"REDRAFT MOVE {slot} 1") == [[1]]
    for number in range(20):
        for key in "a", "{b}twin":
            client.ask(f"VREM {key} e{number}", f"VADD {key} VALUES 2 1 {number} new{number} NOQUANT")
        fleet.tick_all()
    finish_moves(fleet)
    assert client.replies() == [1] * 80
    first, second = call("DUMP a", "DUMP {b}twin")
    assert first == second
    assert all(b"a" in world.node.shards[0].shard.keyspace.database(0) for world in fleet.worlds.values())


@pytest.mark.slow
def test_numpy_is_not_imported_before_a_vector_is_used():
    program = "import sys, redraft.server.app, redraft.assembly.commands; assert 'numpy' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True)


def test_long_attributes_are_filtered_in_several_steps():
    selector, items = scan.Selector(parse_filter(b"-1 in .a")), [attributes_item(b'{"a":[%b0]}' % (b"1," * 2000))] * 40
    assert len(list(scan._mask(selector, items))) >= 10


def test_a_long_filter_takes_little_memory_or_is_refused():
    tracemalloc.start()
    try:
        parse_filter(b'.n == "%b"' % (b"x" * 200_000))
        assert tracemalloc.get_traced_memory()[1] < 20 << 20
    finally:
        tracemalloc.stop()
    with pytest.raises(CommandError, match="too large"):
        parse_filter(b'.n == "%b"' % (b"x" * (1 << 20)))


@pytest.mark.parametrize("is_sealed", [True, False])
def test_an_invalid_load_is_not_logged(monkeypatch, is_sealed):
    world = World()
    client, raft = world.connect(), world.node.first_shard.shard.raft
    client.pipeline(*additions(count=3))
    data, logged = client("DUMP k"), raft.last_index
    monkeypatch.setattr(writes, "MAX_LOADED_ELEMENTS", 2 if is_sealed else 3)
    assert isinstance(client("VLOAD", "other", data if is_sealed else data[:-8] + b"checksum"), Exception)
    assert raft.last_index == logged


def test_a_compressed_name_does_not_hide_the_size_of_a_payload():
    world = World()
    client = world.connect()
    client.pipeline(*additions(count=500), f"VADD k VALUES 2 9 9 {'a' * 30} NOQUANT")
    body = client("DUMP k")[: -payload.FOOTER_BYTES].replace(b"\x1e" + b"a" * 30, b"\xc3\x05\x1e\x00a\xe0\x14\x00")
    argv = [b"RESTORE", b"other", b"0", payload.seal(body)]
    assert TABLE.lookup(argv).growth.bytes_for(world.node.first_shard.shard.executor.read_context, argv) > len(body)
    assert client(*argv) == b"OK"

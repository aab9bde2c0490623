"""A restart uses the saved search indexes, and a node that must rebuild them keeps no search waiting."""

from __future__ import annotations

import shlex
from contextlib import contextmanager
from itertools import starmap
from random import Random
from unittest import mock

import numpy
import pytest
from msgspec import structs

from redraft.features.monitoring.readiness import indexing_problem, why_not_ready
from redraft.features.search.engine.index import encoding
from redraft.features.search.engine.index.contents import Index
from redraft.node.lifecycle import flush_at_stop
from redraft.storage.derived_files import DiskDerivedFiles
from redraft.storage.space.disk import Disk
from support.search import CATALOG, Caller, search_fleet
from support.search_samples import INDEXES, any_query, any_write, pages_of, small_sizes
from support.world import World, indexer_of

COUNT = 100


@pytest.fixture(autouse=True)
def sizes():
    with small_sizes(**{"runtime.saved_indexes.MIN_DOCUMENTS": 2}):
        yield


def call(world, *lines):
    client = world.connect()
    return [client(*shlex.split(each)) for each in lines][-1]


def matches(world, word="red"):
    return call(world, f"FT.SEARCH i {word} LIMIT 0 0")[0]


def flush(world):
    world.node.shards[0].flusher.request()
    world.finish()


def indexes(world):
    return [*world.node.shards[0].shard.keyspace.indexes.contents.values()]


def restart(world):
    """Returns how many keys are indexed again."""
    world.restart()
    world.finish()
    return sum(each.reindexed for each in indexes(world))


@pytest.fixture
def world():
    """An idle node that has built an index."""
    (world := World()).connect().pipeline(*[f"HSET {each} t red other 1" for each in range(COUNT)])
    call(world, "FT.CREATE i SCHEMA t TEXT")
    world.finish()
    return world


def test_a_restart_reads_only_the_keys_that_have_changed(world):
    call(world, "HSET 1 t blue", "DEL 2", "HSET new t blue")
    assert (restart(world), matches(world), matches(world, "blue")) == (3, COUNT - 2, 2)
    flush_at_stop(world.node)
    assert (restart(world), matches(world), matches(world, "blue")) == (0, COUNT - 2, 2)


@pytest.mark.slow
def test_results_survive_a_crash_between_any_two_jobs():
    random, world, reference = Random(1), World(), World().connect()
    for each in (reference, world.connect()):
        each.pipeline(*INDEXES)
    for _ in range(25):
        for flushes in (True, False):
            world.node.shards[0].flusher.request() if flushes else None
            writes = [any_write(random) for _ in range(random.randrange(1, 15))]
            assert [*starmap(world.connect(), writes)] == [*starmap(reference, writes)]
        while world.jobs and random.random() < 0.85:
            (job := world.jobs.pop(random.randrange(len(world.jobs)))).run()
            job.done()
            world.settle()
        world.restart()
        world.settle()
        client = world.connect()
        for query in [any_query(random) for _ in range(3)]:
            assert pages_of(client, query, client(*query)) == pages_of(reference, query, reference(*query))


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("suffix", [".state", ".segment"])
@pytest.mark.parametrize("damage", [None, lambda data: b"", lambda data: data[:50] + b"?" + data[51:]])
def test_a_missing_or_corrupt_file_is_rebuilt_and_saved_again(world, suffix, damage, caplog):
    files = world.image.index_files.contents
    data = files.pop(name := next(each for each in files if each.endswith(suffix)))
    files |= {name: damage(data)} if damage else {}
    assert restart(world) in ([COUNT] if suffix == ".state" else range(1, COUNT))
    assert "rebuilding" in caplog.text
    assert name not in world.image.index_files.names()
    assert (restart(world), matches(world)) == (0, COUNT)


def test_the_files_of_another_version_or_image_are_not_used(world):
    older = dict(world.image.index_files.contents)
    call(world, "DEL 1")
    flush(world)
    world.image.index_files.contents = older
    assert (restart(world), matches(world)) == (COUNT - 1, COUNT - 1)
    world.image.point = structs.replace(world.image.point, stamp="")
    assert restart(world) == COUNT - 1
    with mock.patch.object(encoding, "version", return_value=b"other"):
        assert restart(world) == COUNT - 1


@pytest.mark.slow
def test_a_replayed_swap_discards_the_saved_index(world):
    call(world, "SELECT 1", "HSET 1 t blue", "SWAPDB 0 1")
    assert (restart(world), matches(world), matches(world, "blue")) == (1, 0, 1)


def test_fields_still_expire_in_a_restored_index(world):
    call(world, "DEBUG SET-ACTIVE-EXPIRE 0", "HEXPIRE 1 1 FIELDS 1 t", "HEXPIRE 2 100 FIELDS 1 t")
    world.clock.ns += 2 * 10**9
    assert matches(world) == COUNT - 1
    flush_at_stop(world.node)
    assert (restart(world), matches(world)) == (1, COUNT - 1)
    world.clock.ns += 100 * 10**9
    assert matches(world) == COUNT - 2


@pytest.mark.parametrize("line", ["FT.DROPINDEX i", "FLUSHALL", None])
def test_files_go_with_their_index_or_when_space_is_short(world, line):
    call(world, line) if line else world.node.disk.became_short.emit()
    world.finish()
    assert world.image.index_files.names() == []


def test_a_failed_save_leaves_the_flush_alone_and_is_repeated(world, caplog):
    call(world, "DEL 1")
    with mock.patch.object(world.image.index_files, "write", side_effect=OSError("broken")):
        flush(world)
    assert world.image.point.applied == world.node.shards[0].shard.applied
    assert "cannot save the search indexes" in caplog.text
    world.clock.ns += 61 * 10**9
    world.finish()
    assert restart(world) == 0


def test_files_are_written_in_small_pieces_and_only_to_spare_space(tmp_path):
    files = DiskDerivedFiles(tmp_path / "indexes", disk := Disk(tmp_path))
    value = numpy.arange(900_000).reshape(3, -1).T, [b"x" * 2000] * 3000
    assert max(map(len, encoding.encode(value))) < 1.2 * encoding.PIECE_BYTES
    files.write("a", encoding.encode(value))
    disk.floor_bytes = disk.room_bytes() // 4
    with pytest.raises(OSError, match="no space to spare"):
        files.write("a", [b"other"])
    numbers, strings = encoding.decode(files.read("a"))
    assert ((numbers == value[0]).all(), strings, files.names()) == (True, value[1], ["a"])
    files.retain([])
    assert files.names() == []


@contextmanager
def slow_builds(world):
    """The node's indexes make no progress."""

    def runs(index):
        return all(index.database is not each.shard.keyspace.databases[0] for each in world.node.shards)

    has_work, catch_up = Index.has_work.fget, Index.catch_up
    with mock.patch.multiple(
        Index,
        has_work=property(lambda index: runs(index) and has_work(index)),
        catch_up=lambda index, *args: runs(index) and catch_up(index, *args),
    ):
        yield
    for each in world.node.shards:
        indexer_of(each).schedule()


@pytest.mark.slow
@pytest.mark.parametrize("was_down", [False, True])
def test_a_rebuilding_node_is_not_ready_does_not_lead_and_searches_at_the_leader(was_down):
    fleet = search_fleet("one shard")
    fleet.kill(3) if was_down else None
    Caller(fleet, 1)(*CATALOG)
    fleet.kill(3)
    with slow_builds(fleet[3]):
        fleet.start(3)
        fleet.pass_time(500)
        assert why_not_ready(fleet[3].node) == "shard 1 is rebuilding its search indexes"
        assert b"indexing-problem" in (caller := Caller(fleet, 3))("REDRAFT STATUS")
        assert caller.ids("hat") == "4"
        assert caller("MULTI", "HSET item:6 name hat", "FT.SEARCH shop hat LIMIT 0 0", "EXEC") == [1, [2]]
        for name in ("EVAL", "EVAL_RO"):
            assert caller((name, "return redis.call('FT.SEARCH', 'shop', 'hat')[1]", 0)) == 2
        fleet[1].node.shards[0].activate()
        fleet[1].node.shards[0].leadership.resign()
        fleet.pass_time(500)
        assert fleet.leader() == 2
    fleet.settle()
    assert not why_not_ready(fleet[3].node)
    assert not fleet[1].node.network.index_builds.peers(1)


def test_a_later_index_leaves_a_node_ready():
    (fleet := search_fleet("one shard")).kill(3)
    fleet.start(3)
    fleet.pass_time(500)
    with slow_builds(fleet[3]):
        Caller(fleet, 1)(*CATALOG)
        assert not indexes(fleet[3])[0].is_built
        assert why_not_ready(fleet[3].node) == indexing_problem(fleet[3].node) == ""


@pytest.mark.slow
def test_an_index_without_memory_leaves_a_node_ready_and_uses_the_leader():
    Caller(fleet := search_fleet("one shard"), 1)(*CATALOG, *[f"HSET item:x{each} name x" for each in range(600)])
    flush(fleet[3])
    fleet[3].storages[1].index_files.retain([])
    fleet.kill(3)
    with slow_builds(fleet[3]):
        fleet.start(3)
        indexer_of(fleet[3].node.shards[0])._lacks_memory = lambda: True
    fleet.pass_time(500)
    assert indexes(fleet[3])[0].lacks_memory
    assert not why_not_ready(fleet[3].node)
    assert Caller(fleet, 3).ids("hat") == "4"

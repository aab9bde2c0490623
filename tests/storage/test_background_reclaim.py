"""A node with plenty of disk space frees that of deleted data by itself, and otherwise leaves its files alone."""

from __future__ import annotations

from contextlib import closing, nullcontext, suppress
from hashlib import sha256
from random import Random
from unittest import mock

import pytest
import trio
import trio.testing
from rocksdict import ReadOptions

from redraft.levels import NEWEST
from redraft.server.persistence.reclaimer import Reclaimer
from redraft.storage.image import Image
from redraft.storage.image_records import FORMAT, ImageMeta
from redraft.storage.reclaim import may_have_tombstone_runs, remove_tombstone_runs
from redraft.storage.rocks import is_incomplete
from redraft.storage.space import garbage, tombstones
from redraft.storage.space.garbage import QUIET_CHECKS, GarbageEstimate
from redraft.storage.space.tables import list_tables

KEYS = [b"key:%d" % number for number in range(200)]
VALUE_BYTES = 4000
MB = 1 << 20


@pytest.fixture(autouse=True)
def _small_images(monkeypatch):
    monkeypatch.setattr(garbage, "MIN_GARBAGE_BYTES", 50_000)
    monkeypatch.setattr("redraft.server.persistence.shard_storage.MIN_GARBAGE_BYTES", 50_000)


class Background:
    """Runs a node's reclaimer in virtual time."""

    def __init__(self, node):
        self.node, self._now = node, 0.0
        self._reclaimer = Reclaimer(node.node, node.image.disk, node.store, node.storages)
        shard_ctx = node.node.shards[0]
        shard_ctx.flushed.subscribe(lambda: self._reclaimer.on_flushed(shard_ctx))

    def run(self, seconds):
        async def pause(pause_seconds):
            await trio.sleep(pause_seconds)
            if trio.current_time() > self._now:
                raise TimeoutError

        def wake():
            self.node.tick()
            while self.node.node.shards[0].flusher.active():
                self.node.tick()

        clock = trio.testing.MockClock(autojump_threshold=0)
        clock.jump(self._now)
        self._now += seconds
        with suppress(TimeoutError):
            trio.run(self._reclaimer.run, pause, wake, clock=clock)


def execute(node, commands):
    node.execute(*commands)
    replies = []
    while len(replies) < len(commands):
        replies += node.tick()
    assert not any(isinstance(each, str) for each in replies)
    node.node.raft_tick()
    node.tick()


def files(node):
    return {path.name: path.stat().st_size for path in node.image.path.glob("*.sst")}


def strings(random):
    return [[b"SET", key, random.randbytes(VALUE_BYTES)] for key in KEYS]


def compressible(random):
    return [[b"SET", key, random.randbytes(VALUE_BYTES // 4) * 40] for key in KEYS]


def fields(random):
    return [[b"HSET", b"hash", key, random.randbytes(VALUE_BYTES)] for key in KEYS]


CHANGES = {
    "DEL": (strings, [[b"DEL", *KEYS[20:]]]),
    "expiry": (strings, [[b"PEXPIREAT", key, b"1"] for key in KEYS[20:]]),
    "FLUSHDB": (strings, [[b"FLUSHDB"], [b"SET", b"key", b"value"]]),
    "shrunken values": (strings, [[b"SET", key, b"small"] for key in KEYS[20:]]),
    "compressed values": (compressible, [[b"DEL", *KEYS[40:]]]),
    "paged value": (fields, [[b"HDEL", b"hash", *KEYS[20:]]]),
}


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("restart", ["", "before the flush", "after the flush"])
@pytest.mark.parametrize("name", CHANGES)
def test_the_space_of_deleted_data_returns_and_the_node_is_then_idle(open_node, name, restart):
    fill, change = CHANGES[name]
    background = Background(node := open_node(paged_value_size=50_000))
    while node.node.config.metadata.level < NEWEST:
        node.node.raft_tick()
        node.tick()
    execute(node, fill(Random(0)))
    node.flush()
    if fill is compressible:  # only a compaction that merges files compresses them
        execute(node, fill(Random(1)))
        node.flush()
        list(node.storage.reclaim())
    assert bool(node.shard.keyspace.databases[0].footprint.paged) == (fill is fields)
    full = files(node)
    background.run(60)
    assert files(node) == full

    execute(node, change)
    if restart == "after the flush":
        node.flush()
    digest = node.call(b"DEBUG", b"DIGEST")
    if restart:
        node.close()
        background = Background(node := open_node(node.path, paged_value_size=50_000))
    background.run(30)
    assert sum(files(node).values()) < sum(full.values()) / 3
    assert node.call(b"DEBUG", b"DIGEST") == digest

    with mock.patch.object(node.storage, "reclaim") as reclaim, mock.patch.object(node.storage, "writer") as writer:
        background.run(600)
    assert not reclaim.called
    assert not writer.called


def test_a_flush_does_not_wait_for_a_background_compaction(open_node):
    background = Background(node := open_node())
    execute(node, strings(Random(0)))
    node.flush()
    execute(node, [[b"DEL", *KEYS[20:]]])
    hold, flushed = node.image.hold, []

    def hold_and_flush_within_compaction():
        database, pin = hold()

        def compact_range(first, last):
            assert not node.storage._changing.locked()
            with mock.patch.object(node.image, "hold", hold):
                node.call(b"SET", b"late", b"value")
                node.flush()
            flushed.append(node.shard.flushed)
            database.compact_range(first, last)

        return mock.Mock(wraps=database, compact_range=compact_range), pin

    with mock.patch.object(node.image, "hold", hold_and_flush_within_compaction):
        background.run(30)
    assert flushed == [node.shard.applied.index]
    assert sum(files(node).values()) < 30 * VALUE_BYTES


@pytest.fixture
def _short_runs(monkeypatch):
    limits = {"MIN_TOMBSTONES": 1000, "MIN_IMAGE_BYTES": 50_000, "SEEK_STRIDE_BLOCKS": 1, "SEEK_TOMBSTONES": 100}
    for name, value in limits.items():
        monkeypatch.setattr(tombstones, name, value)


def has_run_of_tombstones(image, length=1000):
    options = ReadOptions()
    options.set_max_skippable_internal_keys(length)
    database, pin = image.hold()
    with pin:
        iterator = database.iter(options)
        iterator.seek_to_first()
        while iterator.valid():
            iterator.next()
        try:
            iterator.status()
        except Exception as error:
            if is_incomplete(error):
                return True
            raise
    return False


def fill_and_delete(node, deleted):
    """Delete some of 15,000 adjacent keys, which are too small a share of the image to count as much garbage."""
    keys = [b"{tag}%05d" % number for number in range(15_000)]
    execute(node, [[b"SET", key, Random(key).randbytes(5 * VALUE_BYTES)] for key in KEYS])
    execute(node, [[b"MSET", *(word for key in keys for word in (key, b"value"))]])
    node.flush()
    Background(node).run(10)
    execute(node, [[b"DEL", *keys[deleted]]])
    node.flush()


@pytest.mark.usefixtures("_short_runs")
@pytest.mark.parametrize("restarts", [False, True])
def test_a_long_run_of_tombstones_is_compacted_although_it_takes_little_space(open_node, restarts):
    fill_and_delete(node := open_node(), slice(2000, 5000))
    digest = node.call(b"DEBUG", b"DIGEST")
    assert has_run_of_tombstones(node.image)
    if restarts:
        node.close()
        node = open_node(node.path)
    background = Background(node)
    with mock.patch.object(node.storage, "reclaim") as reclaim:
        background.run(10)
    assert not reclaim.called
    assert not has_run_of_tombstones(node.image)
    assert node.call(b"DEBUG", b"DIGEST") == digest

    with mock.patch.object(tombstones, "find_runs") as find_runs:
        background.run(600)
    assert not find_runs.called


@pytest.mark.usefixtures("_short_runs")
def test_tombstones_between_live_keys_start_no_compaction(open_node):
    fill_and_delete(node := open_node(), slice(0, 6000, 2))
    before = files(node)
    with mock.patch.object(tombstones, "find_runs", wraps=tombstones.find_runs) as find_runs:
        Background(node).run(10)
    assert find_runs.call_count == 1
    assert files(node) == before
    assert not node.image.compactions.is_active


@pytest.mark.usefixtures("_short_runs")
def test_two_runs_of_tombstones_with_a_live_file_between_them_are_compacted_separately(tmp_path):
    def keys(letters):
        return [b"%c%05d" % (letter, number) for letter in letters for number in range(4000)]

    with closing(Image(tmp_path / "image")) as image:
        database, pin = image.hold()
        with pin:
            for letter in (b"a", b"m", b"z"):  # one file for each, in the bottom level
                writer = image.new_file("flush-test.sst")
                for key in keys(letter):
                    writer[key] = b"value"
                writer.finish()
                image.ingest(["flush-test.sst"], {})
            flush = image.writer()
            for key in keys(b"az"):
                flush.delete(key)
            flush.finish(ImageMeta(FORMAT, 1, b""))
            runs = tombstones.find_runs(database, image.path, list_tables(database))
            assert [(first[:1], last[:1]) for first, last in runs] == [(b"a", b"a"), (b"z", b"z")]
            with mock.patch.object(image, "hold", return_value=(spy := mock.Mock(wraps=database), nullcontext())):
                list(remove_tombstone_runs(image))
            assert [call.args for call in spy.compact_range.call_args_list] == runs


@pytest.mark.usefixtures("_short_runs")
def test_an_interrupted_compaction_of_a_run_of_tombstones_is_resumed(open_node):
    fill_and_delete(node := open_node(), slice(2000, 5000))
    background = Background(node)
    with mock.patch.object(node.storage, "has_checkpoints", side_effect=lambda: node.image.new_tombstones == 0):
        background.run(10)
    assert has_run_of_tombstones(node.image)
    background.run(10)
    assert not has_run_of_tombstones(node.image)


def numbered(letters):
    """Adjacent keys, 1500 for each letter. Each ends in a hash, so that few keys fill many blocks."""
    return [b"%c%05d%s" % (letter, n, sha256(b"%d" % n).digest()) for letter in letters for n in range(1500)]


def add_runs(image, letters, deleted):
    """Add a file of keys for each of `letters`, and flush the deletion of those of `deleted`."""
    image.open_for_writing()
    for letter in letters:
        writer = image.new_file("flush-test.sst")
        for key in numbered([letter]):
            writer[key] = b"value"
        writer.finish()
        image.ingest(["flush-test.sst"], {})
    flush = image.writer()
    for key in numbered(deleted):
        flush.delete(key)
    flush.finish(image.meta() or ImageMeta(FORMAT, 1, b""))


@pytest.fixture
def image(tmp_path, _short_runs):
    with closing(Image(tmp_path / "image")) as image:
        yield image


@pytest.fixture
def node_with_run(open_node, _short_runs, monkeypatch):
    """A node whose image has a run of tombstones outside its databases, and never counts as having much garbage."""
    monkeypatch.setattr(garbage, "MIN_GARBAGE_BYTES", 100 * MB)
    node = open_node()
    node.call(b"SET", b"key", b"value")
    node.flush()
    add_runs(node.image, b"am", deleted=b"a")
    assert has_run_of_tombstones(node.image)
    return node


def without_room(image):
    return mock.patch.object(image.disk, "room_bytes", return_value=0)


def test_a_run_of_tombstones_that_does_not_fit_on_the_disk_waits_for_room(node_with_run):
    image, background = node_with_run.image, Background(node_with_run)
    with mock.patch.object(tombstones, "find_runs", wraps=tombstones.find_runs) as find_runs:
        with without_room(image):
            background.run(20)
        assert find_runs.call_count == 1
        assert has_run_of_tombstones(image)

        image.update_compactions()  # as `Reclaimer.watch` does
        background.run(20)
        assert find_runs.call_count == 2
        assert not has_run_of_tombstones(image)


def test_a_run_of_tombstones_that_did_not_fit_is_retried_although_a_later_one_did(image):
    add_runs(image, b"amz", deleted=b"az")
    steps = remove_tombstone_runs(image)
    next(steps)  # the search
    with without_room(image):
        next(steps)
    list(steps)
    assert may_have_tombstone_runs(image)

    list(remove_tombstone_runs(image))
    assert not has_run_of_tombstones(image)
    assert not may_have_tombstone_runs(image)


def test_an_image_that_is_closed_between_steps_does_not_stay_marked_as_compacting(node_with_run):
    """A node with many shards closes images at any time. The mark would keep `follow_compactions` polling."""
    image, tick = node_with_run.image, node_with_run.tick

    def close_and_tick():
        if image._is_writable:
            assert image.close_if_unused()
        return tick()

    with mock.patch.object(node_with_run, "tick", close_and_tick):
        Background(node_with_run).run(2)
    assert not image.compactions.is_active
    assert not has_run_of_tombstones(image)


@pytest.mark.parametrize("missing_seeks", [0, 1])
def test_the_seeks_in_several_files_add_up_to_one_run_of_tombstones(image, monkeypatch, missing_seeks):
    add_runs(image, b"abcz", deleted=b"b")
    add_runs(image, b"", deleted=b"c")
    is_in_run, given_up = tombstones._is_in_run, []

    def record(database, options, key):
        if has_given_up := is_in_run(database, options, key):
            given_up.append(key)
        return has_given_up

    database, pin = image.hold()
    with pin:
        with mock.patch.object(tombstones, "_is_in_run", record):
            tombstones.find_runs(database, image.path, list_tables(database))
        monkeypatch.setattr(tombstones, "RUN_SEEKS", len(given_up) + missing_seeks)
        runs = tombstones.find_runs(database, image.path, list_tables(database))
    assert given_up[0] == numbered(b"b")[0]
    assert given_up[-1] > numbered(b"c")[-3 * tombstones.SEEK_TOMBSTONES]
    assert runs == ([] if missing_seeks else [(given_up[0], given_up[-1])])


def test_a_run_of_tombstones_over_several_files_is_compacted_in_steps_that_admit_flushes(image, monkeypatch):
    monkeypatch.setattr("redraft.storage.reclaim.COMPACTION_FILES", 0)  # one file for each step
    add_runs(image, b"abcdz", deleted=b"bcd")
    revived, deleted = numbered(b"d")[700], numbered(b"z")[700]
    spy, compactions = mock.Mock(wraps=image._db), []
    with mock.patch.object(image, "_db", spy):
        for _ in remove_tombstone_runs(image):
            compactions.append(spy.compact_range.call_count)
            if compactions[-1] == 1:
                flush = image.writer()
                flush.put(revived, b"again")
                flush.delete(deleted)
                flush.finish(image.meta())
    assert compactions == [0, 1, 2, 3]
    ranges = [call.args for call in spy.compact_range.call_args_list]
    assert [first[:1] + last[:1] for first, last in ranges] == [b"bb", b"bc", b"cd"]
    assert not has_run_of_tombstones(image, length=100)
    assert image.keys_between(b"a", b"{", 10_000) == sorted({*numbered(b"az"), revived} - {deleted})
    assert not may_have_tombstone_runs(image)


def test_the_log_frees_the_entries_that_it_has_dropped(open_node, monkeypatch):
    monkeypatch.setattr("redraft.server.persistence.reclaimer.MIN_LOG_GARBAGE_BYTES", 0)
    background = Background(node := open_node(log_retain_entries=0))
    for command in strings(Random(0)):
        node.call(*command)
    node.store.flush_memtables()
    node.flush()
    background.run(30)
    assert sum(path.stat().st_size for path in node.store.path.glob("*.sst")) < 5 * VALUE_BYTES


@pytest.mark.parametrize("step_mb", [1, 10, 100])
def test_deleting_everything_rewrites_a_small_multiple_of_it(step_mb):
    estimate, image_bytes, rewritten_bytes = GarbageEstimate(), 1000 * MB, 0
    for live_bytes in [*range(1000 * MB, 0, -step_mb * MB), 0, 0]:
        if estimate.is_due(live_bytes, image_bytes):
            image_bytes, rewritten_bytes = live_bytes, rewritten_bytes + live_bytes
            estimate.on_reclaimed(image_bytes)
    assert image_bytes == 0
    assert rewritten_bytes <= 3000 * MB


def test_overwritten_records_get_one_pass_after_the_flushes_end_even_if_it_frees_nothing():
    estimate = GarbageEstimate()
    for _ in range(20):
        estimate.on_stored(100 * MB)
        assert not estimate.is_due(100 * MB, 300 * MB)
    assert [estimate.is_due(100 * MB, 300 * MB) for _ in range(QUIET_CHECKS)][-2:] == [False, True]
    estimate.on_reclaimed(300 * MB)
    assert not estimate.is_due(100 * MB, 300 * MB)

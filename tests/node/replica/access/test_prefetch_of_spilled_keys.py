"""A slow disk delays only the clients and the background work that need spilled keys."""

from unittest import mock

import pytest

from redraft.keyspace.cold.read_ahead import CACHED_NS
from redraft.node.replica.access import prefetcher
from redraft.node.replica.memory.eviction_candidates import EVICTIONS_PER_SAMPLE
from support import key_index
from support.fleet import RAFT_TICK_MS, say
from support.shards import run_with_jobs
from support.spilling import (
    FAR_MS,
    KEYS,
    fill,
    keyspace_of,
    lift_key_limit,
    pass_time,
    spill_all,
    spilled_fleet,
    spilled_keys,
)
from support.world import START_MS, World

NAMES = sorted(b"k%d" % number for number in range(KEYS))


class SlowDisk:
    """Lists the reads of a node's first shard for which the event loop would wait, since no job has made them."""

    def __init__(self, world, monkeypatch):
        self.waits, self.read_aheads = [], []
        self._records, self._is_in_job = set(), False
        self._image = image = world.image
        world.node.memory.prefetcher.latency.forced = True
        store = keyspace_of(world).cold_store
        store.source, store.batch_source, store.range_source = self._read, self._read_all, self._list_keys
        monkeypatch.setattr(key_index, "READ_AHEAD_ROWS", KEYS)
        monkeypatch.setattr(image, "read_ahead", self._read_ahead)
        run = prefetcher._Read.run

        def run_in_job(read):
            with mock.patch.object(self, "_is_in_job", new=True):
                run(read)

        monkeypatch.setattr(prefetcher._Read, "run", run_in_job)

    def _read(self, key):
        if not self._is_in_job and key not in self._records:
            self.waits.append(key)
        self._records.add(key)
        return self._image.read(key)

    def _read_all(self, keys):
        return list(map(self._read, keys))

    def _read_ahead(self, start, end):
        self.read_aheads.append((start, end))
        return key_index.read_ahead(self._image.records, start, end)

    def _list_keys(self, start, end, count):
        if not any(first <= start and end <= last for first, last in self.read_aheads):
            self.waits.append((start, end))
        return self._image.list_keys(start, end, count)


@pytest.fixture
def world():
    world = World()
    fill(world.connect())
    spill_all(world)
    assert spilled_keys(world.node) == KEYS
    return world


@pytest.fixture
def disk(world, monkeypatch):
    return SlowDisk(world, monkeypatch)


def reply_after_jobs(world, client, line):
    client.ask(line)
    world.finish()
    (reply,) = client.replies()
    return reply


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("SET k1 x", b"OK"),
        ("SET new x", b"OK"),
        ("DEL k1", 1),
        ("PEXPIRETIME k1", FAR_MS + 1),
        ("GET k1", b"v1"),
        ("KEYS k29?", NAMES[NAMES.index(b"k290") :][:10]),
        ("SCAN 0 MATCH k29?", [b"0", NAMES[NAMES.index(b"k290") :][:10]]),
        ("SCAN 0 MATCH k29? TYPE list", [b"0", []]),
        ("SCAN 0 MATCH *k7 COUNT 1000", [b"0", [b"k7"]]),
        ("SCAN 0 MATCH *k7 COUNT 1000 TYPE string", [b"0", [b"k7"]]),
        ("CLUSTERSCAN 0 MATCH *k7 COUNT 1000", [b"0", [b"k7"]]),
    ],
)
def test_only_the_client_that_needs_spilled_keys_waits(world, disk, line, expected):
    client, other = world.connect(), world.connect()
    reply_after_jobs(world, other, "SET hot 1")
    client.ask(line)
    world.settle()
    assert client.replies() == []
    other.ask("GET hot")
    world.settle()
    assert other.replies() == [b"1"]
    world.finish()
    assert client.replies() == [expected]
    assert disk.waits == []


@pytest.mark.parametrize("order", ["slot", "key"])
@pytest.mark.parametrize("options", ["", "TYPE string", "MATCH k*"])
def test_a_scan_reads_ahead_once_for_each_window_of_rows(world, disk, monkeypatch, order, options):
    monkeypatch.setattr(key_index, "READ_AHEAD_ROWS", KEYS // 3)
    monkeypatch.setattr("redraft.commands.key_scans.SCAN_BUDGET_KEYS", 20)
    client, found, cursor = world.connect(), [], None
    reply_after_jobs(world, client, f"CONFIG SET scan-order {order}")
    while cursor != b"0":
        cursor, keys = reply_after_jobs(world, client, f"SCAN {int(cursor or 0)} {options}")
        found += keys
    assert sorted(found) == NAMES
    assert disk.waits == []
    assert 3 <= len(disk.read_aheads) <= 4


def test_rows_are_read_ahead_again_once_the_page_cache_may_have_dropped_them(world, disk):
    client = world.connect()
    for passed_ns, read_aheads in ((0, 1), (0, 1), (CACHED_NS, 2)):
        world.clock.ns += passed_ns
        reply_after_jobs(world, client, "SCAN 0")
        assert len(disk.read_aheads) == read_aheads


@pytest.mark.parametrize("line", ["SCAN", "SCAN x", "SCAN 0 COUNT 0", "SCAN 0 MATCH", "CLUSTERSCAN x", "KEYS"])
def test_a_malformed_listing_gets_its_error(world, disk, line):
    assert isinstance(reply_after_jobs(world, world.connect(), line), Exception)


def test_a_scan_prefetches_the_deadlines_of_keys_that_may_have_expired(world, disk):
    client = world.connect()
    reply_after_jobs(world, client, "CONFIG SET active-expire no")
    world.clock.ns = (FAR_MS + 1 - START_MS) * 1_000_000
    _, keys = reply_after_jobs(world, client, "SCAN 0 COUNT 1000")
    assert len(keys) == KEYS // 3
    assert disk.waits == []


def test_expiry_waits_for_its_rows_and_records(world, disk):
    world.clock.ns = (FAR_MS - START_MS - 2000) * 1_000_000
    pass_time(world, 4000)
    assert keyspace_of(world).databases[0].size == 0
    assert disk.waits == []


def test_a_follower_waits_for_the_rows_and_records_of_an_expiry_cycle(monkeypatch):
    fleet = spilled_fleet()
    disk = SlowDisk(fleet[2], monkeypatch)
    for world in fleet.worlds.values():
        world.clock.ns += (FAR_MS - START_MS) * 1_000_000
    run_with_jobs(fleet, 3000)
    assert keyspace_of(fleet[2]).databases[0].size == 0
    assert disk.waits == []


def test_a_split_waits_for_the_keys_that_it_copies_and_deletes(monkeypatch):
    fleet = spilled_fleet()
    disks = [SlowDisk(fleet[node], monkeypatch) for node in (1, 2)]
    say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1")
    run_with_jobs(fleet, 6000)
    assert all(0 < keyspace_of(world).databases[0].size < KEYS for world in fleet.worlds.values())
    assert [disk.waits for disk in disks] == [[], []]


@pytest.mark.parametrize("lines", [["KEYS k29?"], ["MULTI", "SCAN 0 MATCH k29?", "EXEC"]])
def test_a_listing_of_several_shards_waits_for_their_rows(monkeypatch, lines):
    fleet = spilled_fleet()
    client = fleet[1].connect()
    say(fleet, client, "REDRAFT SPLIT 1")
    run_with_jobs(fleet, 6000)
    disk = SlowDisk(fleet[1], monkeypatch)
    for line in lines:
        client.ask(line)
    run_with_jobs(fleet, 500)
    assert all(f"k29{digit}" in str(replies) for replies in [client.replies()] for digit in range(10))
    assert disk.read_aheads
    assert disk.waits == []


def test_the_warm_up_waits_for_its_rows_and_records(world, disk):
    lift_key_limit(world.node)
    pass_time(world, 1000)
    assert spilled_keys(world.node) == 0
    assert disk.waits == []


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru", "volatile-ttl"])
def test_steady_eviction_finds_its_candidates_read_ahead(monkeypatch, policy):
    world, keys = World(maxmemory_policy=policy), 3000
    client = world.connect()
    fill(client, keys)
    spill_all(world)
    disk = SlowDisk(world, monkeypatch)
    monkeypatch.setattr(key_index, "READ_AHEAD_ROWS", keys)
    memory_bytes = keyspace_of(world).memory_bytes()
    for thousandths in range(999, 870, -5):
        reply_after_jobs(world, client, f"CONFIG SET maxmemory {memory_bytes * thousandths // 1000}")
        pass_time(world, 100)
        if thousandths == 999:
            disk.waits.clear()
    evicted = keys - keyspace_of(world).databases[0].size
    assert evicted > keys // 10
    assert len(disk.waits) <= EVICTIONS_PER_SAMPLE * world.node.settings.maxmemory_samples  # the first sample


def test_a_scan_fails_instead_of_reading_a_disk_that_hangs(world, disk):
    client = world.connect()
    client.ask("SCAN 0 TYPE string")
    world.settle()
    world.node.memory.prefetcher.set_disk_hung(is_hung=True)
    world.settle()
    assert [isinstance(reply, Exception) for reply in client.replies()] == [True]
    assert disk.waits == []


def test_expiry_waits_for_a_disk_that_hangs_and_continues_afterwards(world, disk):
    reply_after_jobs(world, world.connect(), "CONFIG SET node-stall-timeout 1000")
    world.clock.ns = (FAR_MS - START_MS - 2000) * 1_000_000
    for _ in range(5000 // RAFT_TICK_MS):  # no job ends
        world.node.raft_tick()
        world.advance(RAFT_TICK_MS)
    assert world.node.memory.prefetcher.is_disk_hung
    assert keyspace_of(world).databases[0].size == KEYS
    pass_time(world, 4000)
    assert keyspace_of(world).databases[0].size == 0
    assert disk.waits == []


@pytest.mark.slow
def test_eviction_with_large_samples_reads_ahead_more_often(monkeypatch):
    world, keys = World(maxmemory_policy="allkeys-lru", maxmemory_samples=64), 6000
    client = world.connect()
    fill(client, keys)
    spill_all(world)
    disk = SlowDisk(world, monkeypatch)
    monkeypatch.setattr(key_index, "READ_AHEAD_ROWS", keys)
    memory_bytes = keyspace_of(world).memory_bytes()
    for thousandths in range(999, 970, -1):
        reply_after_jobs(world, client, f"CONFIG SET maxmemory {memory_bytes * thousandths // 1000}")
        pass_time(world, 100)
        if thousandths == 999:
            disk.waits.clear()
    evicted = keys - keyspace_of(world).databases[0].size
    assert evicted > 200
    assert len(disk.waits) < evicted // 2

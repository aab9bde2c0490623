"""The scan index, compared with a set sorted by scan position."""

from __future__ import annotations

import random
from collections.abc import Iterable

import pytest

from redraft.ids import SLOT_COUNT
from redraft.keyspace import scan_index
from redraft.keyspace.database import Database
from redraft.keyspace.lazy_free import LazyFreeQueue
from redraft.keyspace.scan_index import CRC_BITS, POSITIONS, ScanIndex, scan_position
from redraft.slots import key_slot
from support.tries import tries


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use tiny buckets and frequent sweeps, to exercise splitting and cleanup."""
    monkeypatch.setattr(scan_index, "SINGLE_BUCKET_KEYS", 40)
    monkeypatch.setattr(scan_index, "MAX_BUCKET_KEYS", 12)
    monkeypatch.setattr(scan_index, "DELETIONS_PER_SWEEP", 10)
    monkeypatch.setattr(scan_index, "SWEPT_KEYS", 30)


def walk(places: ScanIndex, count: int) -> list[bytes]:
    """Return all keys in scan order."""
    found, place = places.keys_from(0, count)
    while place:
        more, place = places.keys_from(place, count)
        found += more
    return found


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(4)))
@pytest.mark.usefixtures("small_limits")
def test_a_scan_returns_existing_keys_in_position_order(seed: int) -> None:
    rng = random.Random(seed)
    tags = [b"", b"{a}", b"{b}"][: 1 + seed % 3]
    universe = [rng.choice(tags) + b"%d" % number for number in range(400)]
    live: set[bytes] = set()
    places = ScanIndex(lambda keys: [key for key in keys if key in live])
    for _ in range(300):
        if rng.random() < 0.5:
            new = [key for key in rng.sample(universe, rng.randrange(30)) if key not in live]
            live.update(new)
            places.add_all(new)
        else:
            for key in rng.sample(sorted(live), min(len(live), rng.randrange(30))):
                live.remove(key)
                places.discard(len(live))
        if rng.random() < 0.2:
            place = rng.choice([0, scan_position(rng.choice(universe))])
            count = rng.randrange(1, 50)
            found, following = places.keys_from(place, count)
            expected = sorted(key for key in live if scan_position(key) >= place)
            expected.sort(key=scan_position)
            assert [key for key in found if key in live] == [key for key in expected if key in found]
            assert all(scan_position(key) < following or not following for key in found)
            assert set(expected) - set(found) == {
                key for key in expected if following and scan_position(key) >= following
            }
        if rng.random() < 0.1:
            slot = key_slot(rng.choice(universe))
            last = rng.choice([slot, rng.randrange(slot, SLOT_COUNT)])
            found = [key for _, keys in places.keys_between(slot << CRC_BITS, last + 1 << CRC_BITS) for key in keys]
            assert sorted(found) == sorted(key for key in live if slot <= key_slot(key) <= last)
            assert found == sorted(found, key=scan_position)
        if rng.random() < 0.1:
            places.check(live)
    places.check(live)
    assert [key for key in walk(places, 7) if key in live] == sorted(sorted(live), key=scan_position)


def test_keys_at_one_position_are_returned_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan_index, "PAGE_ALIGNMENT", 1)
    monkeypatch.setattr(scan_index, "positions_of", lambda keys: [1 + key[0] % 4 for key in keys])
    places = ScanIndex(list)
    places.add_all([b"%c" % byte for byte in range(100)])
    assert places.keys_from(0, 1) == ([b"%c" % byte for byte in range(96, -1, -4)], 2)
    assert [len(places.keys_from(place, count)[0]) for place, count in ((0, 26), (2, 25), (4, 1))] == [50, 25, 25]


def test_a_scan_ends_even_if_keys_arrive_faster_than_they_are_indexed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan_index, "INDEXED_PER_CALL", 100)
    database = Database(0)
    throughout = {b"first:%d" % number for number in range(3000)}
    for key in throughout:
        database.put(key, b"")
    seen: set[bytes] = set()
    place = calls = 0
    while place or not calls:
        keys, place = database.keys_by_position(place, 500)
        seen.update(keys)
        calls += 1
        for number in range(1000):
            database.put(b"%d:%d" % (calls, number), b"")
    assert throughout <= seen
    assert 4 < calls < 40


@pytest.mark.usefixtures("small_limits")
def test_deleted_keys_are_purged_without_a_scan() -> None:
    database = Database(0)
    for number in range(20_000):
        database.put(b"%d" % number, b"")
        if number >= 100:
            database.delete(b"%d" % (number - 100))
    database.check()
    assert len(database.positions) < 20_000 / 10


@pytest.mark.usefixtures("small_limits")
def test_the_index_of_a_discarded_database_is_freed_incrementally() -> None:
    lazy_free = LazyFreeQueue()
    places = ScanIndex(list)
    places.add_all([b"{a}%d" % number for number in range(1000)])
    places.index_pending(2000)
    places.add_all([b"%d" % number for number in range(1000)])
    lazy_free.retire_database([], places)
    lazy_free.free_some(500)
    assert 1000 < len(places) < 2000
    lazy_free.free_some(10_000)
    assert len(places) == len(lazy_free) == 0


def test_slot_keys_are_indexed_incrementally() -> None:
    keys = [b"%d" % number for number in range(20_000)]
    places = ScanIndex(lambda keys: list(keys))
    for first in range(0, len(keys), 1000):
        places.add_all(keys[first : first + 1000])
    rounds = 1
    while places.prepare(4000):
        rounds += 1
    assert rounds == 5
    places.add_all([b"new-%d" % number for number in range(1000)])
    assert not places.prepare(1)


def test_a_sorted_bucket_is_rescanned_only_after_a_deletion() -> None:
    """A migration reads each bucket several times, and a bucket may have thousands of keys."""
    keys, looked_at = {b"%d" % number for number in range(500)}, []

    def held(some: Iterable[bytes]) -> list[bytes]:
        looked_at.append(some)
        return [key for key in some if key in keys]

    def found() -> set[bytes]:
        return {key for _, some in places.keys_between(0, POSITIONS) for key in some}

    places = ScanIndex(held)
    places.add_all([*keys])
    assert found() == found() == keys
    assert len(looked_at) == 1
    keys.remove(b"7")
    places.discard(len(keys))
    assert found() == keys


def test_overfull_buckets_are_split_one_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.keyspace.scan_index.MAX_BUCKET_KEYS", 100)
    places = ScanIndex(list)
    places.prepare(0)
    for number in range(130):
        before = places.count_buckets()
        places.add_all([b"{%d}%d" % (tag, number) for tag in range(20)])
        assert number < 100 or places.count_buckets() - before <= 1024
    assert places.count_buckets() == 4096 + 20 * 1024

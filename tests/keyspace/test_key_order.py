"""Tests the ordered key index against a set that is sorted on demand."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from redraft.keyspace import key_order
from redraft.keyspace.key_order import KeyOrder

STEPS = 600


@pytest.fixture(params=["few", "many"])
def limits(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Use tiny sorted runs, to exercise closing, merging, deletion, compaction and overflow."""
    run_keys, small, merged, runs = {"few": (4, 1, 8, 2), "many": (16, 3, 3, 50)}[request.param]
    monkeypatch.setattr(key_order, "RUN_KEYS", run_keys)
    monkeypatch.setattr(key_order, "SMALL_RUN_KEYS", small)
    monkeypatch.setattr(key_order, "RUNS_MERGED", merged)
    monkeypatch.setattr(key_order, "MAX_RUNS", runs)


def spread(order: KeyOrder) -> tuple[int, int, int, int]:
    """Return the numbers of keys that are merged, in runs, unsorted and deleted."""
    return len(order._merged), sum(map(len, order.runs)), len(order._fresh), len(order._tombstones)


def with_keys_everywhere() -> tuple[KeyOrder, set[bytes]]:
    """Return an index and its keys, with merged, in-run and unsorted keys and a few deletions from each."""
    order = KeyOrder(b"%03d" % number for number in range(0, 300, 3))
    keys = {b"%03d" % number for number in range(0, 300, 3)}
    for number in [*range(1, 300, 3), *range(2, 300, 3), 300, 301]:
        order.add(b"%03d" % number)
        keys.add(b"%03d" % number)
    for number in range(0, 300, 7):
        order.discard(b"%03d" % number)
        keys.discard(b"%03d" % number)
    assert all(spread(order)), "a key of every kind"
    order.check()
    return order, keys


@pytest.mark.slow(quick_cases=21)
@pytest.mark.parametrize("seed", range(25))
@pytest.mark.usefixtures("limits")
def test_key_order_behaves_like_a_sorted_set(seed: int) -> None:
    rng = random.Random(seed)
    universe = [bytes(rng.choices(b"ab\x00\xff", k=rng.randrange(5))) for _ in range(300)]
    first = set(rng.sample(universe, 20))
    order = KeyOrder(sorted(first))
    keys = set(first)
    asked = rng.choice([0.02, 0.2])
    for _ in range(STEPS):
        if rng.random() < asked:
            start, after = rng.choice(universe), rng.random() < 0.5
            expected = sorted(key for key in keys if key > start or (key == start and not after))
            assert list(order.keys_from(start, after=after)) == expected
            end = rng.choice([None, rng.choice(universe)])
            odd = [key for key in sorted(keys) if key >= start and (end is None or key < end) and len(key) % 2]
            assert order.matching(start, end, lambda key: len(key) % 2) == odd
        elif rng.random() < asked:
            order.index_pending(rng.randrange(12))
        elif rng.random() < asked and keys:
            assert order.random(rng) in keys
        elif rng.random() < 0.05:
            order.discard_all(some := rng.sample(sorted(keys), min(len(keys), 6)))
            keys.difference_update(some)
        else:
            key = rng.choice(universe)
            if key in keys:
                keys.remove(key)
                order.discard(key)
            else:
                keys.add(key)
                order.add(key)
        assert len(order) == len(keys)
        order.check()
    assert list(order.keys_from(b"")) == sorted(keys)


@pytest.mark.usefixtures("limits")
def test_maintenance_converges_to_one_sorted_list() -> None:
    order, keys = with_keys_everywhere()
    rounds = 0
    while order.runs:
        order.index_pending(5)
        order.check()
        assert list(order._merged) == sorted(set(order._merged))
        rounds += 1
        assert rounds < 300, "each round settles some"
    merged, in_runs, fresh, tombstones = spread(order)
    assert (merged + fresh, in_runs, tombstones) == (len(keys), 0, 0)
    order.index_pending(5)
    assert list(order.keys_from(b"")) == sorted(keys)


def test_maintenance_stays_near_its_budget() -> None:
    order = KeyOrder()
    for number in range(key_order.RUN_KEYS):
        order.add(b"%d" % number)
    order.index_pending(100)
    assert spread(order) == (100, key_order.RUN_KEYS - 100, 0, 0)


@pytest.mark.usefixtures("limits")
def test_the_run_count_stays_near_the_limit() -> None:
    order = KeyOrder()
    for number in range(1000):
        order.add(b"%d" % (number * 7919 % 1000))
        assert len(order.runs) <= key_order.MAX_RUNS + key_order.RUNS_MERGED
        order.check()
    assert len(order) == 1000


@pytest.mark.usefixtures("limits")
def test_a_key_recreated_while_still_in_a_run_appears_once() -> None:
    order, keys = with_keys_everywhere()
    tombstones = sorted(order._tombstones)
    for key in tombstones:
        order.add(key)
        order.check()
    assert not order._tombstones
    assert list(order.keys_from(b"")) == sorted(keys | set(tombstones))


@pytest.mark.usefixtures("limits")
def test_random_keys_are_uniform_and_never_deleted_ones() -> None:
    order, keys = with_keys_everywhere()
    rng = random.Random(1)
    draws = 40 * len(keys)
    counts = dict.fromkeys(keys, 0)
    for _ in range(draws):
        counts[order.random(rng)] += 1
    mean, squares = 40, sum((count - 40) ** 2 for count in counts.values())
    assert 0.7 < squares / mean / len(keys) < 1.3, "chi squared per degree of freedom is near 1"


@pytest.mark.usefixtures("limits")
def test_sampling_an_empty_index_raises_despite_tombstones() -> None:
    order, keys = with_keys_everywhere()
    for key in sorted(keys):
        order.discard(key)
    assert len(order) == 0
    with pytest.raises(IndexError):
        order.random(random.Random(0))
    assert list(order.keys_from(b"")) == []
    with pytest.raises(IndexError):
        KeyOrder().random(random.Random(0))


def released(order: KeyOrder, keys: int) -> Iterator[int]:
    """Return the result of each `release` call until everything is freed."""
    while len(order):
        yield order.release(keys)
        order.check()


@pytest.mark.parametrize("step", [1, 7, 10_000])
@pytest.mark.usefixtures("limits")
def test_a_discarded_set_is_freed_incrementally(step: int) -> None:
    order, _ = with_keys_everywhere()
    merged, in_runs, fresh, _ = spread(order)
    notify = list(released(order, step))
    assert sum(notify) == merged + in_runs + fresh, "deleted keys that still stand in a run are let go of too"
    assert all(count > 0 for count in notify)
    assert spread(order) == (0, 0, 0, 0)


def test_a_mostly_deleted_set_is_freed_like_any_other(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_order, "DELETIONS_PER_PURGE", 1 << 20)
    order = KeyOrder()
    for number in range(key_order.RUN_KEYS):
        order.add(b"%d" % number)
    for number in range(key_order.RUN_KEYS - 10):
        order.discard(b"%d" % number)
    assert sum(released(order, 100)) == key_order.RUN_KEYS


def test_loaded_keys_are_sorted_on_demand_or_in_idle_time() -> None:
    keys = [b"%05d" % (number * 7 % 30_000) for number in range(30_000)]
    scanned, matched, ranged, idle = orders = [KeyOrder(keys, is_sorted=False) for _ in range(4)]
    for order in orders:
        order.discard(b"00007")
        order.add(b"00007x")
    expected = sorted({*keys, b"00007x"} - {b"00007"})
    assert list(scanned.keys_from(b"")) == expected
    assert matched.matching(b"0", b"0001", bool) == expected[:10]
    assert [ranged.maybe_range(b"0", b"0001", 100) for _ in range(2)] == [None, expected[:10]]
    idle.check()
    while idle.runs:
        idle.index_pending(1000)
    assert list(idle.keys_from(b"")) == expected


def test_surplus_runs_are_merged_in_small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_order, "MAX_RUNS", 2)
    order = KeyOrder()
    for number in range(8 * key_order.RUN_KEYS):
        merged = len(order._merged)
        order.add(b"%d" % number)
        assert len(order._merged) - merged <= 2 * key_order.STEP_KEYS
    assert len(order.runs) <= 3
    order.check()


@pytest.mark.parametrize("loaded", [0, 1, 1999, 2000, 5001])
@pytest.mark.parametrize("step", [1, 32, 5000])
def test_runs_are_merged_in_bulk_into_a_valid_sorted_list(loaded: int, step: int) -> None:
    source = random.Random(loaded)
    keys = [source.randbytes(8) for _ in range(loaded + 4096)]
    order = KeyOrder(sorted(keys[:loaded]))
    for key in keys[loaded:]:
        order.add(key)
    while order.runs:
        order.index_pending(step)
        assert order._merged[len(order._merged) // 2] in order._merged  # builds the positional index
    order._merged._check()
    assert list(order.keys_from(b"")) == sorted(keys)

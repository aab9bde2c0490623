"""LRU and LFU marks are exact per key, compact, and dropped with their keys."""

from __future__ import annotations

import tracemalloc
from random import Random

import pytest

from redraft.keyspace.database import Database
from redraft.keyspace.usage import INITIAL_FREQUENCY, SPARE_KEYS, DatabaseUsage, Frequency


def _keys(count: int) -> list[bytes]:
    return [b"key:%05d" % number for number in range(count)]


def _usage(count: int, frequency: Frequency | None = None) -> DatabaseUsage:
    database = Database(0)
    for key in _keys(count):
        database.put(key, b"v")
    return DatabaseUsage(database, frequency, 100)


def test_each_key_ranks_by_its_last_use_or_by_the_start_of_tracking() -> None:
    uses, random, keys = _usage(3000), Random(0), _keys(3000)
    expected = dict.fromkeys(keys, 100)
    for now_ms in range(200, 250):
        used = random.sample(keys, 100)
        uses.note(used, now_ms, is_read=now_ms % 2 == 0)
        expected |= dict.fromkeys(used, now_ms)
    assert uses.orders(keys, 1000) == list(expected.values())
    uses.check()


def test_a_recreated_key_starts_with_a_new_counter() -> None:
    uses, [key] = _usage(1, Frequency(Random(0), 0, 0)), _keys(1)
    uses.note([key] * 3, 100, is_read=True)
    assert uses.order(key, 100) == INITIAL_FREQUENCY + 3
    uses.database.delete(key)
    uses.note([key], 100)
    uses.database.put(key, b"v")
    uses.note([key], 100)
    assert uses.order(key, 100) == INITIAL_FREQUENCY


def test_marks_hold_no_objects_of_their_own() -> None:
    uses = _usage(5000, Frequency(Random(0), 10, 1))
    tracemalloc.start()
    try:
        uses.note(_keys(5000), 1 << 40)
        assert tracemalloc.get_traced_memory()[0] < 50 * 5000
    finally:
        tracemalloc.stop()


def test_a_cache_that_is_never_idle_keeps_few_entries_for_deleted_keys() -> None:
    uses, keys = _usage(2000), _keys(30_000)
    for old, new in zip(keys, keys[2000:], strict=False):
        uses.database.delete(old)
        uses.database.put(new, b"v")
        uses.note([new], 200)
    assert uses.marked < 2600 + SPARE_KEYS
    assert sum(map(len, uses.database.order.runs)) < 4000
    assert uses.orders(keys[-2000:], 300) == [200] * 2000
    uses.database.check()


def test_draws_are_uniform_over_the_existing_keys() -> None:
    uses, keys = _usage(4000), _keys(4000)
    uses.database.order.index_pending(1024)
    for key in keys[::8]:
        uses.database.delete(key)
    drawn = uses.draw(Random(0), 4000)
    assert all(key in uses.database for key in drawn)
    assert [sum(int(key[4:]) // 1000 == part for key in drawn) for part in range(4)] == pytest.approx([1000] * 4, 0.1)
    assert _usage(0).draw(Random(0), 5) == []

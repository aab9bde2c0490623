"""Access times are exact in a small database, and never too early in a large one."""

from __future__ import annotations

from random import Random

import pytest

from redraft.keyspace.access_sketch import EPOCH_MS, MIN_CELLS, AccessSketch
from redraft.keyspace.database import Database
from redraft.keyspace.idle_budget import ACCESSES_PER_WINDOW, REPORTS_PER_WINDOW
from redraft.keyspace.idle_times import EXACT_KEYS, IdleTimes


def filled(count: int) -> tuple[IdleTimes, Database, list[bytes]]:
    """A database whose keys were written at 10 s. The time is 100 s."""
    idle, database, keys = IdleTimes(0), Database(1), [b"%d" % number for number in range(count)]
    database.replace_all(keys, keys)
    idle.advance(10_000, [database])
    idle[database].touch_all(keys, False)
    idle.advance(100_000, [database])
    return idle, database, keys


def test_merged_epochs_understate_an_age_by_at_most_a_fifth() -> None:
    sketch, random, times = AccessSketch(0), Random(1), {}
    now_ms = 0
    for step, cell in enumerate(random.sample(range(MIN_CELLS), 2000)):
        now_ms += max(EPOCH_MS, int(1.01 ** (2000 - step)))  # 1.4 years in all
        sketch.begin_epoch(now_ms)
        sketch.reserve(step * 20)
        key_hash = cell + MIN_CELLS * random.randrange(64)
        sketch.cells[key_hash % len(sketch.cells)] = sketch.code
        times[key_hash] = now_ms
    for key_hash, time_ms in times.items():
        assert 0 <= sketch.time_ms(key_hash) - time_ms <= (now_ms - time_ms) / 5


def test_misses_do_not_affect_a_small_database() -> None:
    idle, database, keys = filled(EXACT_KEYS)
    idle[database].touch_all([b"missing:%d" % number for number in range(20_000)], True)
    idle.advance(200_000, [database])
    assert {*map(idle[database].time_ms, keys)} == {10_000}
    assert idle[database].time_ms(b"missing:1") == 0


def test_a_large_database_separates_used_keys_from_most_others() -> None:
    idle, database, keys = filled(16_000)
    idle[database].touch_all(keys[:1600], True)
    times = list(map(idle[database].time_ms, keys))
    assert {*times[:1600]} == {100_000}
    assert times.count(10_000) > 0.95 * 14_400
    for key in keys[100:-100]:
        database.delete(key)
    idle.advance(200_000, [database])
    assert list(map(idle[database].time_ms, keys[:100] + keys[-100:])) == times[:100] + times[-100:]


@pytest.mark.parametrize("count", [2, 2 * EXACT_KEYS])
def test_a_backdated_time_holds_until_the_next_access(count: int) -> None:
    idle, database, keys = filled(count)
    idle[database].touch(keys[0], True)
    idle.advance(100_001, [database])
    idle[database].backdate(keys[0], -5000)
    assert idle[database].time_ms(keys[0]) == -5000
    idle[database].touch(keys[0], True)
    assert idle[database].time_ms(keys[0]) == 100_001


def test_reported_reads_are_limited_per_second() -> None:
    idle, database, keys = filled(REPORTS_PER_WINDOW + 1)
    idle.reports_reads = True
    for now_ms, expected in (100_000, keys[:-1]), (100_500, []), (101_000, keys[:-1]):
        idle.advance(now_ms, [database])
        idle[database].touch_all(keys, True)
        assert idle.take_reads(database) == expected


def test_recording_stops_while_the_access_rate_exceeds_the_budget() -> None:
    idle, database, keys = filled(2)
    assert IdleTimes(0, idle.budget).admit(Database(2), ACCESSES_PER_WINDOW, False)
    for now_ms, is_recorded in (100_500, False), (101_000, False), (102_000, True):
        idle.advance(now_ms, [database])
        assert bool(idle.admit(database, 1, False)) == is_recorded
    assert idle[database].time_ms(keys[0]) == 101_000
    assert not idle.has_skipped_reads


@pytest.mark.parametrize("count", [2, 2 * EXACT_KEYS])
def test_a_key_can_be_backdated_after_a_reset(count: int) -> None:
    idle, database, keys = filled(count)
    idle.reset()
    idle[database].backdate(keys[0], 5)
    assert list(map(idle[database].time_ms, keys[:2])) == [5, 100_000]

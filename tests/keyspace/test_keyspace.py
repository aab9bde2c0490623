"""Keyspace operations: flushing and swapping databases, loading records, and lazy free."""

from __future__ import annotations

from sys import getrefcount, getsizeof
from typing import Any

import pytest

from redraft.errors import CorruptDataError
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.keyspace.lazy_free import LARGE_MEMBERS
from redraft.values import codec
from support.databases import by_number
from support.observer import Observer


def keyspace_of(*databases: dict[bytes, bytes]) -> Keyspace:
    keyspace = Keyspace(len(databases))
    for number, values in enumerate(databases):
        for key, value in values.items():
            keyspace.database(number).put(key, value)
    return keyspace


def keys(keyspace: Keyspace) -> list[list[bytes]]:
    return [list(database.keys_from(b"")) for database in by_number(keyspace)]


def record(generation: int, key: bytes, value: bytes, deadline_ms: int | None = None) -> tuple[bytes, bytes]:
    return generation.to_bytes(4, "big") + key, codec.encode(value, deadline_ms)


def bury_all(keyspace: Keyspace, members: int) -> int:
    """Return the number of `free_some` calls needed to free everything."""
    for rounds in range(10_000):
        if not keyspace.statistics()["graveyard"]:
            return rounds
        keyspace.free_some(members)
    raise AssertionError("the graveyard is never empty")


# Whole databases.


def test_flushing_a_database_empties_that_one_only() -> None:
    keyspace = keyspace_of({b"a": b"1"}, {b"b": b"2"}, {b"c": b"3"})
    keyspace.flush_database(1)
    assert keys(keyspace) == [[b"a"], [], [b"c"]]
    keyspace.check()


def test_flushing_all_empties_every_database() -> None:
    keyspace = keyspace_of({b"a": b"1"}, {}, {b"c": b"3"})
    keyspace.flush_all()
    assert keys(keyspace) == [[], [], []]
    assert keyspace.statistics()["keys"] == 0
    keyspace.check()


def test_an_emptied_database_gets_a_generation_that_was_never_used() -> None:
    keyspace = keyspace_of({b"a": b"1"}, {b"b": b"2"})
    used = set(keyspace.meta().generations)
    for round_ in range(5):
        keyspace.flush_database(round_ % 2)
        new = keyspace.meta().generations[round_ % 2]
        assert new not in used
        used.add(new)
        keyspace.database(round_ % 2).put(b"a", b"again")
    keyspace.check()


def test_flushing_a_database_that_was_always_empty_changes_nothing() -> None:
    keyspace = Keyspace(2)
    before = keyspace.meta()
    keyspace.flush_all()
    assert keyspace.meta() == before


def test_flushdb_of_an_empty_database_keeps_its_generation_regardless_of_dirty_state(image: Any) -> None:
    """Whether the last deletion has reached the image is replica-local state."""
    keyspace, other = keyspace_of({b"a": b"1"}, {}), keyspace_of({b"a": b"1"}, {})
    for each in (keyspace, other):
        each.databases[0].delete(b"a")
    assert other.begin_flush(image).step(1 << 20)
    for each in (keyspace, other):
        each.flush_all()
        assert each.meta().generations == [0, 1]
    assert keyspace.databases[0].dirty == {b"a"}, "what the image may still have of it is still to be removed"
    assert keyspace.meta() == other.meta()


def test_an_emptied_database_takes_keys_and_deadlines_like_a_new_one() -> None:
    keyspace = keyspace_of({b"a": b"1"})
    keyspace.databases[0].set_deadline(b"a", 10)
    keyspace.flush_database(0)
    keyspace.databases[0].put(b"a", b"2")
    assert keyspace.databases[0].deadline(b"a") is None
    assert keyspace.databases[0].delete_expired(now_ms=10, limit=10) == 0
    keyspace.check()


def test_swapped_databases_have_exchanged_their_keys() -> None:
    keyspace = keyspace_of({b"a": b"1"}, {b"b": b"2"}, {})
    keyspace.swap(0, 1)
    assert keys(keyspace) == [[b"b"], [b"a"], []]
    keyspace.swap(1, 2)
    assert keys(keyspace) == [[b"b"], [], [b"a"]]
    keyspace.swap(2, 2)
    assert keys(keyspace) == [[b"b"], [], [b"a"]]
    keyspace.check()


def test_an_observer_is_notified_of_an_emptied_or_swapped_database() -> None:
    keyspace = keyspace_of({b"a": b"", b"b": b""}, {b"c": b""})
    observer = Observer()
    keyspace.observe(observer)
    keyspace.swap(0, 1)
    keyspace.flush_database(1)
    assert observer.heard == [0, 1, 1]


def test_an_observer_stays_attached_to_an_emptied_database() -> None:
    keyspace = keyspace_of({b"a": b""})
    observer = Observer()
    keyspace.observe(observer)
    keyspace.flush_database(0)
    keyspace.databases[0].put(b"new", b"")
    assert observer.heard == [0, b"new"]
    keyspace.stop_observing(observer)
    keyspace.databases[0].put(b"newer", b"")
    assert observer.heard == [0, b"new"]


# Loading.


def test_records_load_into_the_database_with_their_generation() -> None:
    meta = KeyspaceMeta(generations=[5, 2], next_generation=6, limit=2)
    records = [record(2, b"a", b"1"), record(2, b"b", b"2", 77), record(5, b"", b"empty key"), record(5, b"a", b"")]
    keyspace = Keyspace.load(meta, records)
    assert keys(keyspace) == [[b"", b"a"], [b"a", b"b"]]
    assert keyspace.database(1).get(b"b", now_ms=76) == b"2"
    assert keyspace.database(1).get(b"b", now_ms=77) is None
    assert keyspace.meta() == meta
    keyspace.check()


def test_nothing_that_was_loaded_is_dirty() -> None:
    keyspace = Keyspace.load(KeyspaceMeta([0], 1, 1), [record(0, b"a", b"1"), record(0, b"b", b"2", 77)])
    assert keyspace.dirty_keys() == 0
    keyspace.databases[0].put(b"a", b"2")
    assert keyspace.dirty_keys() == 1


def test_loaded_keys_expire() -> None:
    keyspace = Keyspace.load(KeyspaceMeta([0], 1, 1), [record(0, b"a", b"1", 5), record(0, b"b", b"2", 3)])
    assert keyspace.databases[0].delete_expired(now_ms=4, limit=10) == 1
    assert keys(keyspace) == [[b"a"]]


def test_records_of_unused_generations_are_skipped() -> None:
    records = [record(0, b"old", b""), record(1, b"a", b""), record(2, b"b", b"")]
    keyspace = Keyspace.load(KeyspaceMeta([1], 3, 1), records)
    assert keys(keyspace) == [[b"a"]]


def test_a_duplicate_generation_is_corruption() -> None:
    with pytest.raises(CorruptDataError, match="same generation"):
        Keyspace.load(KeyspaceMeta([0, 1, 0], 2, 3), [])


def test_an_undecodable_record_is_corruption() -> None:
    with pytest.raises(CorruptDataError, match="unknown type 126"):
        Keyspace.load(KeyspaceMeta([0], 1, 1), [(b"\0\0\0\0key", b"\x7epayload")])


def test_an_empty_record_is_corruption() -> None:
    with pytest.raises(CorruptDataError, match="empty"):
        Keyspace.load(KeyspaceMeta([0], 1, 1), [(b"\0\0\0\0key", b"")])


def test_loading_reports_progress_periodically() -> None:
    notify: list[int] = []
    records = [record(0, b"%03d" % number, b"") for number in range(25)]
    Keyspace.load(KeyspaceMeta([0], 1, 1), records, notify.append, progress_keys=10)
    assert notify == [10, 20, 25]


def test_a_loaded_keyspace_never_reuses_a_generation() -> None:
    keyspace = keyspace_of({b"a": b"1"}, {})
    keyspace.flush_database(0)
    again = Keyspace.load(keyspace.meta(), [])
    again.databases[0].put(b"b", b"")
    again.flush_database(0)
    assert again.meta().generations[0] not in [0, 1, *keyspace.meta().generations]


# Freeing.


def test_an_emptied_database_is_freed_incrementally() -> None:
    keyspace = keyspace_of({b"%d" % number: b"" for number in range(1000)})
    keyspace.flush_database(0)
    keyspace.databases[0].put(b"new", b"1")
    rounds = bury_all(keyspace, members=100)
    assert 20 <= rounds <= 24, "the values, then the set of dirty keys"
    assert keys(keyspace) == [[b"new"]]


def test_a_reference_to_an_emptied_database_retains_no_memory() -> None:
    keyspace = keyspace_of({b"%d" % number: b"" for number in range(1000)})
    old = keyspace.databases[0]
    keyspace.flush_database(0)
    bury_all(keyspace, members=100)
    assert sum(map(getsizeof, (old.dirty, old.dirty_strings, *old.segments))) < 10_000


def test_a_large_collection_is_freed_incrementally_and_a_small_one_immediately(bag_type: Any) -> None:
    keyspace = Keyspace(1)
    keyspace.lazy_free.retire(bag_type([b""] * LARGE_MEMBERS))
    keyspace.lazy_free.retire(b"x" * (LARGE_MEMBERS + 1))
    assert keyspace.statistics()["graveyard"] == 0
    large = bag_type([b""] * (LARGE_MEMBERS + 1))
    keyspace.lazy_free.retire(large)
    keyspace.free_some(1000)
    assert len(large) == LARGE_MEMBERS - 999
    assert 10 <= bury_all(keyspace, members=1000) <= 12
    assert len(large) == 0


def test_a_large_collection_in_an_emptied_database_is_freed_incrementally(bag_type: Any) -> None:
    keyspace = Keyspace(1)
    large = bag_type([b""] * (LARGE_MEMBERS + 1))
    keyspace.databases[0].put(b"large", large)
    keyspace.databases[0].set_deadline(b"large", 10)
    keyspace.flush_all()
    assert 10 <= bury_all(keyspace, members=1000) <= 12
    assert len(large) == 0


def test_a_database_that_is_emptied_during_a_flush_is_freed_once_it_was_written(image: Any) -> None:
    keyspace = keyspace_of({b"%d" % number: b"v" for number in range(1000)})
    old = keyspace.databases[0]
    flush = keyspace.begin_flush(image)
    keyspace.flush_all()
    keyspace.free_some(10_000)
    assert sum(map(len, old.segments)) == 1000
    assert flush.step(10_000)
    keyspace.free_some(100)
    assert 9 <= bury_all(keyspace, members=100) <= 11
    assert sum(map(len, old.segments)) == 0
    assert len(image.file) == 1000


def test_lazy_free_with_an_empty_queue_does_nothing() -> None:
    keyspace = keyspace_of({b"a": b"1"})
    keyspace.free_some(1000)
    assert keys(keyspace) == [[b"a"]]


# Counting.


def test_statistics_count_keys_deadlines_and_dirty_keys_of_all_databases() -> None:
    keyspace = keyspace_of({b"a": b"1", b"b": b"2"}, {b"c": b"3"})
    keyspace.database(1).set_deadline(b"c", 10)
    keyspace.databases[0].delete(b"b")
    statistics = keyspace.statistics()
    assert {name: statistics[name] for name in ("keys", "expires", "dirty_keys", "graveyard")} == {
        "keys": 2, "expires": 1, "dirty_keys": 3, "graveyard": 0,
    }  # fmt: skip


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (set(), False),
        ({(0, b"b"), (1, b"a"), (7, b"a")}, False),
        ({(0, b"a")}, True),
        ({(1, b"expired")}, True),
        ({(1, b"b"), *((0, b"absent%d" % number) for number in range(100))}, True),
    ],
)
def test_a_keyspace_has_any_of_some_keys_if_one_exists_even_if_expired(
    names: set[tuple[int, bytes]], expected: bool
) -> None:
    keyspace = keyspace_of({b"a": b"1"}, {b"b": b"2", b"expired": b"3"})
    keyspace.database(1).set_deadline(b"expired", 1)
    assert keyspace.has_any(names) is expected


def test_an_empty_keyspace_adopts_generations_except_those_it_dropped() -> None:
    keyspace = Keyspace(3)
    keyspace.adopt_generations([1, 0, 7, 8])
    assert keyspace.generations == [1, 0, 7]
    keyspace.adopt_generations([2, 9, 5])
    assert keyspace.generations == [1, 9, 7]
    keyspace.database(2).put(b"key", b"")
    keyspace.adopt_generations([20, 21, 22])
    assert keyspace.generations == [1, 9, 7]
    keyspace.flush_all()
    assert keyspace.generations == [1, 9, 10]
    keyspace.check()


def test_a_deleted_string_is_freed_before_the_next_flush() -> None:
    database, value = keyspace_of({b"k": b""}).databases[0], bytes(range(100))
    references = getrefcount(value)
    database.replace_all([b"k"], [value])
    database.delete(b"k")
    assert getrefcount(value) == references

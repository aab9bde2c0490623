"""Databases are created lazily on first use, with no visible difference."""

from __future__ import annotations

from typing import Any

from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.keyspace.waiters import Waiter
from support.observer import Observer


def flush_all(keyspace: Keyspace, image: Any) -> None:
    assert keyspace.begin_flush(image).step(1000)
    image.finish()


def test_a_keyspace_creates_only_used_databases_and_keeps_them_ordered() -> None:
    keyspace = Keyspace()
    keyspace.set_limit(1000)
    keyspace.flush_database(7)
    keyspace.flush_all()
    keyspace.statistics()
    assert list(keyspace.databases) == [0]
    assert keyspace.database(999) is keyspace.maybe_database(999)
    assert keyspace.database(3).generation == 3
    assert [keyspace.maybe_database(number) for number in (-1, 1000)] == [None, None]
    assert list(keyspace.databases) == [0, 3, 999]
    keyspace.check()


def test_generations_do_not_depend_on_which_databases_exist() -> None:
    sparing, reading = Keyspace(4), Keyspace(4)
    for number in (3, 1, 2):
        reading.database(number)
    for keyspace in (sparing, reading):
        keyspace.database(2).put(b"k", b"v")
        keyspace.database(1).put(b"k", b"v")
        keyspace.set_limit(6)
        keyspace.swap(2, 5)
        keyspace.flush_all()
        keyspace.check()
        assert (keyspace.meta().generations, keyspace.meta().next_generation) == ([0, 6, 5, 3, 4, 7], 8)


def test_iteration_survives_the_creation_of_a_database() -> None:
    keyspace = Keyspace()
    keyspace.database(5)
    walk = iter(keyspace.databases)
    assert next(walk) == 0
    keyspace.database(2)
    assert list(walk) == [5]


def test_a_database_created_during_a_flush_is_only_in_the_next_image(image: Any, contents: Any) -> None:
    keyspace = Keyspace(3)
    keyspace.database(2).replace_all([b"a", b"b"], [b"1", b"2"])
    then, meta, flush = contents(keyspace), keyspace.meta(), keyspace.begin_flush(image)
    assert not flush.step(1)
    keyspace.database(1).put(b"late", b"3")
    keyspace.swap(1, 2)
    assert flush.step(1000)
    image.finish()
    loaded = Keyspace.load(meta, image.items())
    assert (contents(loaded), list(loaded.databases)) == (then, [0, 2])
    flush_all(keyspace, image)
    assert contents(Keyspace.load(keyspace.meta(), image.items())) == contents(keyspace)


def test_a_lazily_created_database_gets_its_generation_from_the_image(image: Any) -> None:
    keyspace = Keyspace(3)
    keyspace.database(1).put(b"k", b"v")
    keyspace.flush_database(1)
    flush_all(keyspace, image)
    loaded = Keyspace.load(keyspace.meta(), image.items())
    assert (list(loaded.databases), loaded.meta()) == ([0], keyspace.meta())
    assert loaded.database(1).generation == 3


def test_observers_and_waiters_cover_databases_created_later() -> None:
    keyspace, observer = Keyspace(), Observer()
    keyspace.observe(observer)
    keyspace.add_waiter(Waiter(1, 9, [b"k"], [b"BLPOP", b"k", b"0"], b"list", 0))
    keyspace.database(9).put(b"k", b"v")
    assert (observer.heard, list(keyspace.waiters.take_touched())) == ([b"k"], [(9, b"k")])


def test_speculation_sees_and_then_discards_a_database_that_it_creates() -> None:
    keyspace, observer = Keyspace(), Observer()
    keyspace.observe(observer)
    trial = KeyspaceUndoLog(keyspace)
    keyspace.database(4).put(b"k", b"v")
    assert (trial.touches, trial.is_reshaped) == (1, False)
    trial.undo()
    assert [trial.has_touched(place) for place in ((4, b"k"), (4, b"other"), (5, b"k"))] == [True, False, False]
    assert (list(keyspace.databases), observer.heard) == ([0], [])
    keyspace.database(4).put(b"real", b"v")
    assert (keyspace.database(4).dirty, observer.heard) == ({b"real"}, [b"real"])
    assert not trial.has_touched((4, b"real"))


def test_speculation_undoes_a_swap_with_a_database_that_it_created() -> None:
    keyspace = Keyspace()
    keyspace.database(0).put(b"k", b"v")
    meta, walk, first = keyspace.meta(), iter(keyspace.databases.values()), keyspace.database(0)
    trial = KeyspaceUndoLog(keyspace)
    keyspace.flush_database(0)
    keyspace.swap(0, 4)
    keyspace.database(0).put(b"tried", b"v")
    assert trial.is_reshaped
    trial.undo()
    assert (keyspace.meta(), keyspace.databases, list(walk)) == (meta, {0: first}, [first])
    assert list(first.keys_from(b"")) == [b"k"]
    keyspace.check()

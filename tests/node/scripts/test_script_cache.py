"""Distinct scripts take constant work each, and bounded memory in all."""

from __future__ import annotations

import tracemalloc

import pytest

from redraft.keyspace.library import Library, LibrarySnapshot, sha1
from support.world import Client, World


def test_adding_a_script_does_not_copy_the_others() -> None:
    library = Library(LibrarySnapshot({str(number): b"return" for number in range(15_000)}))
    tracemalloc.start()
    try:
        library.overlay().add_script(b"return 1")
        library.add_script(b"return 1")
        assert tracemalloc.get_traced_memory()[1] < 50_000
    finally:
        tracemalloc.stop()


def test_the_least_recently_added_script_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.keyspace.library.MAX_SCRIPT_BYTES", 3)
    library = Library()
    for source in b"a", b"b", b"c", b"a", b"d":
        library.add_script(source)
    snapshot = library.snapshot()
    library.add_script(b"too large")
    assert list(snapshot.scripts.values()) == [b"c", b"a", b"d"]
    assert list(library.scripts.values()) == [b"too large"]


def test_an_overlay_leaves_its_library_unchanged() -> None:
    before = LibrarySnapshot({sha1(b"a"): b"a"}, 1, {"f": b"code"})
    library = Library(before)
    overlay = library.overlay()
    overlay.add_script(b"b")
    assert list(overlay.scripts.values()) == [b"a", b"b"]
    overlay.flush_scripts()
    overlay.remove_functions("f")
    assert (overlay.snapshot(), library.snapshot()) == (LibrarySnapshot(flushes=2), before)


def test_one_off_scripts_are_bounded_and_reused_ones_survive_a_restart(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.node.scripts.site.MANY_SCRIPTS", 3)
    monkeypatch.setattr("redraft.node.scripts.script_cache.MAX_SEEN_SCRIPTS", 4)
    world, sources = World(), [b"return %d" % number for number in range(10)]
    client, names = world.connect(), [sha1(source) for source in sources]
    assert [client("EVAL", source, 0) for source in sources] == list(range(10))
    assert client("SCRIPT", "EXISTS", *names) == [1, 1, 1, 0, 0, 0, 1, 1, 1, 1]
    client("SCRIPT", "LOAD", sources[4])
    assert (client("EVALSHA", names[7], 0), client("EVAL", sources[9], 0)) == (7, 9)
    world.restart()
    assert world.connect()("SCRIPT", "EXISTS", *names) == [1, 1, 1, 0, 1, 0, 0, 1, 0, 1]


def test_compiled_scripts_are_bounded_in_bytes(world: World, client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("redraft.node.scripts.sources.MAX_SCRIPT_BYTES", 500_000)
    for number in range(40):
        assert client("EVAL_RO", f"return #'{number:0100000}'", 0) == 100_000
    assert world.node.shards[0].scripts.memory_bytes() < 3_000_000


@pytest.mark.parametrize("changes_overlay", [False, True])
@pytest.mark.parametrize(
    "change", [("add_script", b"b"), ("pin_script", b"b"), ("flush_scripts",), ("add_functions", "f", b"c"), ("clear",)]
)
def test_an_overlay_is_reused_only_while_it_matches_its_library(change: tuple, changes_overlay: bool) -> None:
    library = Library(LibrarySnapshot({sha1(b"a"): b"a"}))
    first = library.overlay()
    assert library.overlay() is first
    getattr(first if changes_overlay else library, change[0])(*change[1:])
    second = library.overlay()
    assert dict(second.scripts) == dict(library.scripts)
    assert (second.functions, second.flushes) == (library.functions, library.flushes)

"""No repair restores an entry that a later leader replaced."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from redraft.cli.main import main
from redraft.ids import FIRST_SHARD_GROUP as SHARD
from redraft.raft.messages import BARRIER, Entry, EntryKind, HardState
from redraft.storage.log_records import encode_entry, entry_key
from redraft.storage.log_store import GroupUpdate, LogStore
from redraft.storage.overwritten import find_overwritten
from redraft.storage.salvage import open_log

LOST = b"lost" * 25_000
"""Spans several blocks, so that corrupting its middle affects no other write."""


def crash_and_lose_write(directory: Path, copy: Path) -> Path:
    shutil.copytree(directory, copy)
    (file,) = [each for each in copy.rglob("*.log") if LOST[:100] in each.read_bytes()]
    data = bytearray(file.read_bytes())
    data[data.index(LOST[:100]) + len(LOST) // 2] ^= 1
    file.write_bytes(data)
    return copy


def entries(term: Any, *indexes: Any, data: bytes = b"") -> list[Entry]:
    return [Entry(index, term, EntryKind.NORMAL, data) for index in indexes]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("is_in_table", [False, True])
@pytest.mark.parametrize("rejected", [1, 4])
def test_offline_repair_does_not_execute_overwritten_writes(
    open_node: Callable[..., Any], tmp_path: Path, rejected: int, is_in_table: bool
) -> None:
    node = open_node()
    store, log = node.store, node.store.group(SHARD)
    node.call(b"SET", b"before", b"1")
    last, term = log.last_index(), log.hard_state.term
    template = log.held()[-1].data
    old = entries(term, *range(last + 1, last + 1 + rejected), data=template.replace(b"before", b"zombie"))
    store.write([GroupUpdate(SHARD, HardState(term, commit=last), old)])
    if is_in_table:
        store.flush_memtables()
    store.write([GroupUpdate(SHARD, HardState(term + 1, commit=last), entries(term + 1, last + 1, data=LOST))])
    new = entries(term + 1, last + 2, data=template.replace(b"before", b"latest"))
    store.write([GroupUpdate(SHARD, HardState(term + 1, commit=last + 2), new)])
    store.sync()
    crashed = crash_and_lose_write(node.path, tmp_path / "crashed")
    assert main(["repair", str(crashed), "--yes"]) == 0
    assert open_node(crashed).call(b"MGET", b"before", b"zombie", b"latest") == [b"1", None, b"1"]


@pytest.mark.parametrize(
    ("replicated", "term", "expected"), [({SHARD}, 2, {2, 3}), ({SHARD}, 1, set()), ((), 2, set())]
)
def test_uncommitted_entries_before_a_gap_are_dropped_only_if_a_peer_may_have_led(
    tmp_path: Path, replicated: Any, term: int, expected: set[int]
) -> None:
    with closing(LogStore(tmp_path / "log")) as store:
        store.write([GroupUpdate(SHARD, HardState(1, commit=1), entries(1, 1, 2, 3))])
        store.write([GroupUpdate(SHARD, None, entries(term, 4, data=LOST))])
        store.write([GroupUpdate(SHARD, HardState(term, commit=5), entries(term, 5))])
        store.sync()
        crashed = crash_and_lose_write(store.path, tmp_path / "crashed")
    with open_log(crashed, tmp_path / "scratch")[0] as log:
        assert find_overwritten(crashed, log, {}, replicated) == {SHARD: expected}


@pytest.mark.parametrize(
    ("kind", "data", "expected"),
    [(EntryKind.NORMAL, b"", {1, 2, 4}), (EntryKind.NOOP, BARRIER, {1, 2, 4}), (EntryKind.NOOP, b"", {4})],
    ids=["write", "barrier", "term start"],
)
def test_entries_that_a_missing_table_had_overwritten_are_discarded(
    tmp_path: Path, kind: EntryKind, data: bytes, expected: set[int]
) -> None:
    with closing(LogStore(tmp_path / "log")) as store:
        lost = entries(2 if 1 in expected else 1, 1, 2)
        for batch in (entries(1, 1, 2, 3, 4), lost, [Entry(3, 2, kind, data)]):
            store.write([GroupUpdate(SHARD, None, batch)])
            store.flush_memtables()
    sorted(store.path.glob("*.sst"))[1].unlink()
    for file in store.path.glob("*.log"):
        file.unlink()
    with open_log(store.path, tmp_path / "scratch")[0] as log:
        assert find_overwritten(store.path, log, {}, {SHARD}) == {SHARD: expected}


@pytest.mark.parametrize(("data", "expected"), [(BARRIER, {2, 3}), (b"", set())], ids=["barrier", "term start"])
def test_a_barrier_after_a_gap_shows_that_its_term_began_earlier(
    tmp_path: Path, data: bytes, expected: set[int]
) -> None:
    with closing(LogStore(tmp_path / "log")) as store:
        store.write([GroupUpdate(SHARD, HardState(1, commit=1), entries(1, 1, 2, 3))])
        lost = entries(2, 3, data=LOST) if expected else entries(1, 4, data=LOST)
        store.write([GroupUpdate(SHARD, None, lost)])
        store.write([GroupUpdate(SHARD, HardState(2, commit=4), [Entry(4, 2, EntryKind.NOOP, data)])])
        store.sync()
        crashed = crash_and_lose_write(store.path, tmp_path / "crashed")
    with open_log(crashed, tmp_path / "scratch")[0] as log:
        assert find_overwritten(crashed, log, {}, ()) == {SHARD: expected}


def test_a_running_node_neither_serves_nor_copies_an_overwritten_entry(open_node: Callable[..., Any]) -> None:
    open_node().close()
    node = open_node()
    node.call(b"SET", b"key", b"current")
    entry = node.store.group(SHARD).held()[-1]
    old = structs.replace(entry, term=entry.term - 1, data=entry.data.replace(b"current", b"refused"))
    key = entry_key(SHARD, entry.index)
    node.store._db[key] = encode_entry(key, old)
    node.store.clear_cache()
    assert node.call(b"REDRAFT", b"CHANGES", b"1", b"FROM", b"%d" % entry.index).startswith("GONE")
    node.flush()
    node.close()
    assert open_node().call(b"GET", b"key") == b"current"

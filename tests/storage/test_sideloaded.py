"""Large entries are sideloaded to separate files, which are verified like the log and deleted with their entries."""

from __future__ import annotations

import errno
import random
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

from redraft.cli.main import main
from redraft.errors import CorruptDataError, DiskFullError, StorageError
from redraft.ids import GroupId, Index, Term
from redraft.raft.messages import ConfState, Entry, SnapshotMeta
from redraft.storage import log_store, sideloaded
from redraft.storage.log_reader import LAST_NUMBER, Hole, LogReader
from redraft.storage.log_store import GroupUpdate, LogStore
from redraft.storage.sideloaded import SideloadedFiles, numbers_in, path_of

ONE, TWO = GroupId(1), GroupId(2)
LARGE = 1000


@pytest.fixture(autouse=True)
def _two_entries_a_file(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_store, "SIDELOADED_BYTES", LARGE - 1)
    monkeypatch.setattr(sideloaded, "FILE_BYTES", 2 * LARGE)


def entry(index: int, size: int = LARGE, term: int = 1) -> Entry:
    return Entry(Index(index), Term(term), data=random.Random(index + 100 * term).randbytes(size))


def write(store: LogStore, *entries: Entry, group: GroupId = ONE) -> None:
    for each in entries:
        store.write([GroupUpdate(group, None, [each])], may_wait=True)


def read(store: LogStore, group: GroupId = ONE) -> list[Entry]:
    log = store.group(group)
    return store.read(group, log.first_index(), Index(log.last_index() + 1), 1 << 30)


def tidy(store: LogStore, path: Path) -> list[int]:
    """The files that are left."""
    if (remove := store.take_cleanup_job()) is not None:
        remove()
    return sorted(numbers_in(path))


def flip(file: Path) -> None:
    data = bytearray(file.read_bytes())
    data[-LARGE // 2] ^= 1
    file.write_bytes(data)


DAMAGES: dict[str, Callable[[Path], object]] = {
    "flipped": flip,
    "cut": lambda file: file.write_bytes(file.read_bytes()[:-1]),
    "gone": Path.unlink,
    "another": lambda file: file.write_bytes(path_of(file.parent, 1).read_bytes()),
}


def test_large_entries_are_written_once_and_read_back_among_the_others(tmp_path: Path) -> None:
    written = [entry(1, 10), entry(2), entry(3), entry(4, LARGE - 1), entry(5)]
    with closing(LogStore(tmp_path)) as store:
        write(store, *written)
        written[2:] = [entry(3, term=2)]
        write(store, written[2])
        assert read(store) == written
    assert [file.name for file in tmp_path.iterdir() if written[1].data in file.read_bytes()] == ["entries-000001"]
    with closing(LogStore(tmp_path)) as store:
        write(store, entry(4, term=2))
        assert read(store) == [*written, entry(4, term=2)]


def test_one_write_syncs_one_file_however_many_groups_have_large_entries(tmp_path: Path) -> None:
    with closing(LogStore(tmp_path)) as store:
        store.write([GroupUpdate(ONE, None, [entry(1)]), GroupUpdate(TWO, None, [entry(1, term=2)])], may_wait=True)
        assert (read(store), read(store, TWO), numbers_in(tmp_path)) == ([entry(1)], [entry(1, term=2)], [1])


def test_nothing_is_sideloaded_for_a_caller_that_cannot_wait(tmp_path: Path) -> None:
    with closing(LogStore(tmp_path)) as store:
        store.write([GroupUpdate(ONE, None, [entry(1)])])
    assert not numbers_in(tmp_path)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_file_is_deleted_with_its_last_entry_and_no_other_group_pins_it(tmp_path: Path, *, restarts: bool) -> None:
    store = LogStore(tmp_path)
    write(store, entry(1), entry(2), entry(3))
    write(store, entry(1), group=TWO)
    write(store, entry(4))
    if restarts:
        store.close()
        store = LogStore(tmp_path)
    with closing(store):
        for index, left in ((1, [1, 2, 3]), (2, [2, 3]), (3, [2, 3])):
            store.compact(ONE, Index(index), ConfState())
            assert tidy(store, tmp_path) == left
        assert (read(store), read(store, TWO)) == ([entry(4)], [entry(1)])
        store.restore(TWO, SnapshotMeta())
        assert tidy(store, tmp_path) == [2]
        store.compact(ONE, Index(4), ConfState())
        assert tidy(store, tmp_path) == []
        write(store, entry(5))
        assert read(store) == [entry(5)]


def test_no_power_cut_brings_back_an_entry_whose_file_is_gone(harness: Any, tmp_path: Path) -> None:
    path = tmp_path / "data"
    with closing(LogStore(path / "log")) as store:
        disk = harness.Disk(path, store, None, random.Random(1))
        write(store, entry(1), entry(2), entry(3))
        store.sync()
        store.compact(ONE, Index(2), ConfState())
        assert tidy(store, path / "log") == [2]
        for cut in range(8):
            with closing(LogStore(disk.cut_power(tmp_path / str(cut)) / "log")) as left:
                assert read(left) == [entry(3)]


@pytest.mark.parametrize("damage", DAMAGES)
def test_startup_refuses_a_corrupt_file_and_a_reader_skips_its_entry(tmp_path: Path, damage: str) -> None:
    with closing(LogStore(tmp_path)) as store:
        write(store, entry(1), entry(2), entry(3), entry(4, 10))
    DAMAGES[damage](path_of(tmp_path, 2))
    with pytest.raises(CorruptDataError, match=r"group 1's entry 3 is corrupt .*entries-000002"):
        LogStore(tmp_path)
    with LogReader(tmp_path) as reader:
        found = [*reader.entries(reader.groups()[0], Index(1), Index(LAST_NUMBER))]
    assert [each[:2] if isinstance(each, Hole) else each for each in found] == [
        entry(1), entry(2), (3, 3), entry(4, 10),
    ]  # fmt: skip


def test_a_log_with_only_sideloaded_files_is_not_treated_as_new(tmp_path: Path) -> None:
    path_of(tmp_path, 1).write_bytes(entry(1).data)
    with pytest.raises(CorruptDataError, match="no CURRENT file"):
        LogStore(tmp_path)


def test_a_full_disk_stops_all_writes_and_leaves_the_log_intact(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with closing(LogStore(tmp_path)) as store:
        write(store, entry(1))
        monkeypatch.setattr("redraft.storage.sideloaded.os.fdatasync", fail)
        with pytest.raises(DiskFullError):
            write(store, entry(2))
        with pytest.raises(StorageError, match="accepts no more writes"):
            write(store, entry(2, 10))
    with closing(LogStore(tmp_path)) as store:
        assert read(store) == [entry(1)]


def large_values(node: Any) -> dict[bytes, bytes]:
    values = {b"key%d" % number: entry(number).data for number in range(6)}
    for key, value in values.items():
        node.call(b"SET", key, value)
    return values


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_running_node_survives_a_corrupt_file(open_node: Callable[..., Any], damage: str) -> None:
    node = open_node()
    values = large_values(node)
    node.store.clear_cache()
    DAMAGES[damage](path_of(node.path / "log", 2))
    assert node.call(b"REDRAFT", b"CHANGES", b"1", b"FROM", b"1").startswith("GONE ")
    while node.node.is_repairing_log:
        node.tick()
    values[b"later"] = entry(9).data
    node.call(b"SET", b"later", values[b"later"])
    assert tidy(node.store, node.path / "log") == [4]
    node.close()
    assert open_node().call(b"MGET", *values) == [*values.values()]


def test_a_repair_keeps_all_but_the_corrupt_entry(open_node: Callable[..., Any]) -> None:
    node = open_node()
    values = large_values(node)
    node.close()
    flip(path_of(node.path / "log", 2))
    main(["repair", str(node.path), "--yes"])
    assert open_node().call(b"MGET", *values) == [None if key == b"key3" else values[key] for key in values]


def test_a_failed_write_gives_its_space_back(tmp_path, monkeypatch):
    def fail(_):
        raise OSError(errno.ENOSPC, "No space left on device")

    files = SideloadedFiles(tmp_path)
    files.add(1, [Entry(index=1, term=1, data=b"kept")], 1 << 20)
    monkeypatch.setattr("redraft.storage.sideloaded.os.fdatasync", fail)
    with pytest.raises(OSError, match="No space"):
        files.add(1, [Entry(index=2, term=1, data=bytes(100_000))], 1 << 20)
    assert [each.read_bytes() for each in tmp_path.iterdir()] == [b"kept"]

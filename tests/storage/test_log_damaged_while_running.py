"""A log store that turns out to be damaged while its node runs: it is made anew, and the image covers what is lost."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import pytest

from redraft.errors import DamagedDataError, StorageError
from redraft.ids import CONFIG_GROUP, FIRST_SHARD_GROUP, Index
from redraft.node.composition import flush_at_stop
from redraft.node.stopping import ShutdownRequest
from redraft.raft.messages import Entry, EntryKind
from redraft.storage import log_copy, log_store
from redraft.storage.log_reader import Hole, LogReader
from redraft.storage.log_store import GroupUpdate, LogStore

VALUES = {b"key%02d" % number: Random(number).randbytes(5000) for number in range(12)}
"""Each fills a block of its own, and stands in it as it is."""
MIDDLE, LAST = VALUES[b"key05"], VALUES[b"key11"]


@pytest.fixture
def node(open_node: Callable[..., Any], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch) -> Any:
    """A node that was started again, whose keys are in a sorted file of the log and in memory only."""
    caplog.set_level(logging.WARNING, "redraft")
    monkeypatch.setattr(log_store, "WRITE_BUFFER_BYTES", 256 << 10)
    first = open_node()
    first.close()
    node = open_node()
    for key, value in VALUES.items():
        node.call(b"SET", key, value)
    node.store.write_out()
    node.store.empty_memory()
    return node


def flip(log: Path, value: bytes | None) -> None:
    """Flip a bit of the block that has a value; None: of the first block of each file."""
    for path in log.glob("*.sst"):
        at = 20 if value is None else path.read_bytes().find(value[2000:2020])
        if at >= 0:
            with path.open("r+b") as file:
                byte = file.read()[at]
                file.seek(at)
                file.write(bytes([byte ^ 4]))


def read_all(node: Any) -> object:
    """Read the whole log, and let no tick pass."""
    node.execute([b"REDRAFT", b"CHANGES", b"1", b"FROM", b"1"], [b"REDRAFT", b"CHANGES", b"1", b"FROM", b"-"])
    return node._take_replies()


def come_to_rest(node: Any) -> None:
    node.tick()
    while node.node.flusher.active():
        node.tick()


def assert_whole(node: Any, open_node: Callable[..., Any], caplog: pytest.LogCaptureFixture) -> Any:
    """Returns the node, started again."""
    said = [record for record in caplog.records if "the log of this node" in record.message]
    assert [record.levelname for record in said] == ["ERROR", "WARNING"]
    assert "is damaged: " in said[0].message
    assert [path.name for path in node.path.glob("log*")] == ["log"]
    node.store.check()
    term, tables = node.shard.raft.term, node.node.config.tables
    node.close()
    again = open_node()
    assert again.call(b"MGET", *VALUES) == [*VALUES.values()]
    assert again.shard.raft.term == term + 1
    assert again.node.config.tables[: len(tables)] == tables
    return again


def test_a_reader_is_told_that_damaged_entries_are_gone_and_gets_those_behind_them(
    node: Any, open_node: Callable[..., Any], caplog: pytest.LogCaptureFixture
) -> None:
    flip(node.path / "log", MIDDLE)
    gone, rest = read_all(node)
    assert gone.startswith("GONE ")
    assert [commands[0][2] for _, _, commands in rest] == [*VALUES][7:]
    come_to_rest(node)
    assert_whole(node, open_node, caplog)


def test_a_write_that_rocksdb_refuses_goes_to_the_new_log(
    node: Any, open_node: Callable[..., Any], caplog: pytest.LogCaptureFixture
) -> None:
    flip(node.path / "log", LAST)
    node.store.write([GroupUpdate(FIRST_SHARD_GROUP, node.store.group(FIRST_SHARD_GROUP).hard_state, [])])
    node.store._db.compact_range(None, None)
    assert node.call(b"INCR", b"count") == 1
    come_to_rest(node)
    assert assert_whole(node, open_node, caplog).call(b"GET", b"count") == b"1"


def test_the_log_of_the_config_group_comes_from_memory(
    node: Any, open_node: Callable[..., Any], caplog: pytest.LogCaptureFixture
) -> None:
    flip(node.path / "log", None)
    read_all(node)
    come_to_rest(node)
    assert node.store.group(CONFIG_GROUP).first_index() == 1
    assert_whole(node, open_node, caplog)


def test_a_node_that_is_stopped_without_saving_closes_the_gap_first(
    node: Any, open_node: Callable[..., Any], caplog: pytest.LogCaptureFixture
) -> None:
    flip(node.path / "log", MIDDLE)
    read_all(node)
    node.node.shutdown_requested = ShutdownRequest(flush=False, session=None)
    flush_at_stop(node.node)
    assert_whole(node, open_node, caplog)


def readable(log: Path) -> list[Entry]:
    with LogReader(log) as reader:
        found = reader.entries(reader.groups()[-1], Index(1), Index(1000))
        return [entry for entry in found if not isinstance(entry, Hole)]


def test_nothing_is_deleted_until_the_image_has_what_is_lost(node: Any) -> None:
    """A power cut before that leaves a log that is refused, as the damaged one is, and has all that that has."""
    flip(node.path / "log", MIDDLE)
    before = readable(node.path / "log")
    read_all(node)
    assert readable(node.path / "log") == readable(node.path / "log.aside-1") == before
    with pytest.raises(DamagedDataError, match="lacks the entries"):
        LogStore(node.path / "log")


def test_an_entry_that_is_not_applied_stops_the_node_and_its_files_stay(node: Any) -> None:
    applied, value = node.shard.applied, Random(99).randbytes(5000)
    entry = Entry(Index(applied.index + 1), applied.term, EntryKind.NORMAL, value)
    node.store.write([GroupUpdate(FIRST_SHARD_GROUP, None, [entry])])
    node.store.write_out()
    node.store.empty_memory()
    flip(node.path / "log", value)
    with pytest.raises(DamagedDataError, match=f"entry {entry.index} of shard 1 cannot be read, and this node has"):
        node.store.group(FIRST_SHARD_GROUP).entries(entry.index, entry.index + 1, 1)
    with pytest.raises(StorageError, match="takes nothing any more"):
        node.store.sync()
    node.close()
    assert [path.name for path in node.path.glob("log*")] == ["log"]
    flip_back = bytes(byte ^ 4 * (place == 2000) for place, byte in enumerate(value))
    flip(node.path / "log", flip_back)
    assert readable(node.path / "log")[-1] == entry


def test_the_term_of_the_last_applied_entry_is_known_though_the_entry_is_damaged(node: Any) -> None:
    log, applied = node.store.group(FIRST_SHARD_GROUP), node.shard.applied
    log._runs.clear()  # as for entries that an earlier process has written
    flip(node.path / "log", LAST)
    assert log.term(applied.index) == applied.term
    assert log.first_index() == applied.index + 1


class PowerCut(BaseException):
    """Nothing of what runs may go on."""


@pytest.mark.parametrize("step", ["_read_through", "exchange", "_maybe_delete_copies"])
def test_a_power_cut_while_the_copy_takes_the_place_of_the_log(
    step: str, node: Any, open_node: Callable[..., Any], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The store was refused for nothing that is on the disk, so the old one is as good as the new one."""

    def cut(*arguments: object) -> None:
        shutil.copytree(node.path, tmp_path / "left")
        raise PowerCut

    with monkeypatch.context() as patch:
        patch.setattr(next(each for each in (log_copy, log_store, LogStore) if hasattr(each, step)), step, cut)
        with pytest.raises(PowerCut):
            node.store._renew("a block had a wrong checksum when it was read")
    assert open_node(tmp_path / "left").call(b"MGET", *VALUES) == [*VALUES.values()]
    assert [path.name for path in (tmp_path / "left").glob("log*")] == ["log"]


def test_a_disk_that_damages_the_copy_too_stops_the_node(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    write = log_copy._write

    def write_badly(*arguments: Any) -> None:
        write(*arguments)
        flip(node.path / "log.aside-1", LAST)

    monkeypatch.setattr(log_copy, "_write", write_badly)
    flip(node.path / "log", MIDDLE)
    with pytest.raises(DamagedDataError, match="writing the log anew"):
        read_all(node)
    assert [path.name for path in node.path.glob("log*")] == ["log"]

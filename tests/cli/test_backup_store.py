"""The directory of backups: entries behind each other whatever is cut off, and nothing removed that is needed."""

from __future__ import annotations

import errno
import os
import zlib
from pathlib import Path

import pytest

from redraft.cli.backup import store as stores
from redraft.cli.backup.store import Backup, Last, LogWriter, ShardCopy, Store
from redraft.errors import DamagedDataError, UserError
from redraft.ids import Index, Term
from redraft.raft.messages import Entry
from redraft.server.snapshot_files import File
from redraft.shard.entry import encode


def entries(first: int, last: int) -> list[Entry]:
    return [Entry(Index(index), Term(1)) for index in range(first, last + 1)]


def file_of(name: str, data: bytes) -> File:
    return File(name, len(data), zlib.crc32(data))


def backup_of(store: Store, name: str, index: int, *datas: bytes, history: int = 0) -> Backup:
    files = [file_of(f"{place}.sst", data) for place, data in enumerate(datas)]
    for file, data in zip(files, datas, strict=True):
        if not store.has(1, file):
            store.add(1, file, [data])
    config = file_of("config", b"")
    store.add(0, config, [])
    backup = Backup(1, name, 0, "", "c", [ShardCopy(1, index, 1, 0, files, history=history)], config)
    store.finish(backup)
    return backup


def test_a_record_that_was_cut_off_is_written_again(tmp_path: Path) -> None:
    store = Store(tmp_path)
    writer = LogWriter(store, 1)
    writer.begin_at(Index(5))
    writer.add(entries(5, 7))
    writer.add(entries(8, 9))
    (segment,) = store.segments(1)
    segment.write_bytes(segment.read_bytes()[:-1])
    assert [entry.index for entry in store.entries(1, 6)] == [6, 7]
    again = LogWriter(store, 1)
    assert again.next == 8
    again.add(entries(8, 12))
    assert [entry.index for entry in store.entries(1, 5)] == list(range(5, 13))
    assert list(store.damage_of_log()) == []


def test_a_segment_that_ends_in_zeros_is_one_that_was_cut_off(tmp_path: Path) -> None:
    """As some file systems leave it when the power fails."""
    store = Store(tmp_path)
    writer = LogWriter(store, 1)
    writer.begin_at(Index(1))
    writer.add(entries(1, 3))
    (segment,) = store.segments(1)
    segment.write_bytes(segment.read_bytes() + bytes(100))
    assert [entry.index for entry in store.entries(1, 1)] == [1, 2, 3]
    assert list(store.damage_of_log()) == []
    assert LogWriter(store, 1).next == 4


@pytest.mark.parametrize("head", [bytes(8), b"\x40"])
@pytest.mark.parametrize("last", [5, 100])
def test_a_damaged_length_before_whole_records_is_not_taken_for_the_end(tmp_path: Path, head: bytes, last: int) -> None:
    store = Store(tmp_path)
    backup = backup_of(store, "1", 0)
    writer = LogWriter(store, 1)
    writer.begin_at(Index(1))
    writer.add(entries(1, 2))
    (segment,) = store.segments(1)
    end = segment.stat().st_size
    writer.add(entries(3, 4))
    writer.add(entries(5, last))
    data = segment.read_bytes()
    segment.write_bytes(data[:end] + head + data[end + len(head) :])
    assert [shard for shard, _ in store.damage_of_log()] == [1]
    assert store.is_cut(backup)


def test_a_writer_that_meets_damage_says_so_and_keeps_what_stands_behind_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    store = Store(tmp_path)
    segment, _ = segment_that_ends_with(store, b"value")
    damaged = b"\xff" + segment.read_bytes()[1:]
    segment.write_bytes(damaged)
    writer = LogWriter(store, 1)
    (kept,) = segment.parent.glob("*.damaged-*")
    assert kept.read_bytes() == damaged
    assert str(kept) in capsys.readouterr().err
    writer.add(entries(1, 5))
    assert (list(store.entries(1, 1)), list(store.damage_of_log())) == (entries(1, 5), [])


def segment_that_ends_with(store: Store, value: bytes) -> tuple[Path, int]:
    """A segment whose second and last record has a client's value, and where that record begins."""
    writer = LogWriter(store, 1)
    writer.begin_at(Index(1))
    writer.add(entries(1, 2))
    (segment,) = store.segments(1)
    end = segment.stat().st_size
    writer.add([Entry(Index(3), Term(1), data=value), *entries(4, 5)])
    return segment, end


@pytest.mark.parametrize("zeros", [0, 20, 50])
def test_a_record_in_a_clients_value_does_not_make_damage_of_a_cut(tmp_path: Path, zeros: int) -> None:
    other, _ = segment_that_ends_with(Store(tmp_path / "other", makes=True), b"")
    store = Store(tmp_path / "store", makes=True)
    backup = backup_of(store, "1", 0)
    segment, _ = segment_that_ends_with(store, other.read_bytes() + b"x" * 100)
    segment.write_bytes(segment.read_bytes()[:-50] + bytes(zeros))
    assert list(store.damage_of_log()) == []
    assert not store.is_cut(backup)


def test_a_value_full_of_heads_does_not_make_the_search_for_records_quadratic(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = Store(tmp_path)
    value = ((20_000).to_bytes(4, "big") + b"crc!\x91\x94") * 4000
    segment, end = segment_that_ends_with(store, value)
    data = segment.read_bytes()
    segment.write_bytes(data[:end] + bytes(8) + data[end + 8 :])
    sizes: list[int] = []
    crc32 = zlib.crc32

    def counted(piece: bytes) -> int:
        sizes.append(len(piece))
        return crc32(piece)

    monkeypatch.setattr(zlib, "crc32", counted)
    list(store.damage_of_log())
    assert sum(sizes) < 100 * len(data)


@pytest.mark.parametrize("how", ["gap", "damage"])
def test_all_shards_can_be_restored_until_the_first_log_is_cut(tmp_path: Path, how: str) -> None:
    store = Store(tmp_path)
    copies = [ShardCopy(shard, 0, 1, 0, []) for shard in (1, 2)]
    whole, backup = (Backup(1, "a", 0, "", "c", shards, file_of("config", b"")) for shards in (copies[1:], copies))
    for shard in (1, 2):
        writer = LogWriter(store, shard)
        writer.begin_at(Index(1))
        for index in range(1, 7):
            if (how, shard, index) == ("gap", 1, 4):
                writer.begin_at(Index(5))
            writer.add([Entry(writer.next, Term(1), data=encode(index * 1000, 0, []))])
    segment = store.segments(1)[0]
    if how == "damage":
        data = bytearray(segment.read_bytes())
        data[len(data) * 7 // 12] ^= 1  # in the fourth of six records that are alike
        segment.write_bytes(data)
    assert [shard for shard, _ in store.damage_of_log()] == [1] * (how == "damage")
    assert (store.is_cut(whole), store.restorable_until_ms(whole)) == (False, 6000)
    assert (store.is_cut(backup), store.restorable_until_ms(backup)) == (True, 3000)


def test_entries_end_at_a_gap(tmp_path: Path) -> None:
    store = Store(tmp_path)
    writer = LogWriter(store, 1)
    writer.begin_at(Index(1))
    writer.add(entries(1, 3))
    writer.begin_at(Index(7))
    writer.add(entries(7, 8))
    assert [entry.index for entry in store.entries(1, 2)] == [2, 3]
    assert [entry.index for entry in store.entries(1, 7)] == [7, 8]


def test_what_no_backup_needs_is_removed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stores, "SEGMENT_BYTES", 1)
    store = Store(tmp_path)
    old, new = backup_of(store, "1", 3, b"shared", b"old"), backup_of(store, "2", 5, b"shared", b"new")
    writer = LogWriter(store, 1)
    writer.begin_at(Index(4))
    for index in range(4, 9):
        writer.add(entries(index, index))
    store.remove([old])
    assert [backup.name for backup in store.backups()] == ["2"]
    assert all(store.is_whole(shard, file) for shard, file in new.all_files())
    assert len(list(tmp_path.glob("files/1/*"))) == 2
    assert [int(path.name) for path in store.segments(1)] == [6, 7, 8]


def test_each_history_of_a_shard_has_a_log_of_its_own(tmp_path: Path) -> None:
    """The second one goes on behind entry 4, where the first one has others."""
    store = Store(tmp_path)
    old = backup_of(store, "1", 3)
    before = LogWriter(store, 1)
    before.begin_at(Index(4))
    before.add(entries(4, 9))
    assert not store.is_cut(old)
    new = backup_of(store, "2", 4, history=1)
    after = LogWriter(store, 1, 1)
    after.begin_at(Index(5))
    after.add([Entry(Index(5), Term(2))])
    assert (store.end(old.shards[0]), store.end(new.shards[0])) == (
        Last.of(entries(9, 9)[0]),
        Last.of(Entry(Index(5), Term(2))),
    )
    assert [each.index for each in store.entries(1, 4)] == [4, 5, 6, 7, 8, 9]
    assert [(each.index, each.term) for each in store.entries(1, 5, 1)] == [(5, 2)]
    assert (store.is_cut(old), store.is_cut(new)) == (True, False)
    store.remove([old])
    assert (store.segments(1), len(store.segments(1, 1))) == ([], 1)


def test_a_file_that_arrives_otherwise_is_not_there(tmp_path: Path) -> None:
    store = Store(tmp_path)
    with pytest.raises(DamagedDataError, match="has not arrived as it was sent"):
        store.add(1, file_of("a.sst", b"abc"), [b"ab", b"d"])
    assert not store.has(1, file_of("a.sst", b"abc"))


def test_a_full_disk_is_told_of_and_leaves_no_half_of_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store(tmp_path)
    writer = LogWriter(store, 1)
    writer.begin_at(Index(1))

    def refuse(_: int) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    monkeypatch.setattr(os, "fsync", refuse)
    with pytest.raises(UserError, match="No space left"):
        store.add(1, file_of("1.sst", b"data"), [b"data"])
    assert list(tmp_path.glob("files/1/*")) == []
    with pytest.raises(UserError, match="No space left"):
        writer.add(entries(1, 2))


def test_one_follows_at_a_time_and_one_takes_a_backup(tmp_path: Path) -> None:
    store = Store(tmp_path)
    with store.lock("follow", waits=False), store.lock("take", waits=True):
        with pytest.raises(UserError, match="another process"), Store(tmp_path).lock("follow", waits=False):
            pass
        with pytest.raises(UserError, match="another process"), Store(tmp_path).lock("take", waits=False):
            pass
    with store.lock("follow", waits=False):
        pass


def test_files_of_others_beside_the_logs_are_left_alone(tmp_path: Path) -> None:
    store = Store(tmp_path)
    backup_of(store, "a", 0)
    writer = LogWriter(store, 1)
    writer.begin_at(Index(1))
    writer.add(entries(1, 3))
    (segment,) = store.segments(1)
    others = [tmp_path / "log" / ".DS_Store", segment.with_suffix(".bak")]
    for path in others:
        path.write_bytes(b"no record")
    store.keep(1)
    assert list(store.damage_of_log()) == []
    assert LogWriter(store, 1).next == 4
    assert all(path.read_bytes() == b"no record" for path in others)

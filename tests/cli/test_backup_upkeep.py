"""A process that follows the logs shares its directory with backups that other processes take."""

from __future__ import annotations

import time
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec import structs

from redraft.cli.backup import upkeep
from redraft.cli.backup.store import Backup, InUseError, ShardCopy, Store
from redraft.cli.backup.take import Taker
from redraft.server.snapshot_files import File


def test_new_shards_are_added_to_a_backup_that_is_still_there(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Meanwhile `redraft backup --keep 1` has taken another one, and removed the files of the first."""
    store = Store(tmp_path)
    first = Backup(1, "a", 1, "", "c", [ShardCopy(1, 1, 1, 0, [])], File("config", 0, 0))
    second = structs.replace(first, name="b", taken_ms=2)
    store.finish(first)
    extended = []

    def catch_up(_: Backup) -> int:
        store.finish(second)
        store.keep(1)
        return 0

    def with_new_shards(backup: Backup) -> Backup:
        extended.append(backup)
        with store.lock("take", waits=False):
            pytest.fail("another process might remove the backup's files meanwhile")

    taker = Mock(newest=store.find, with_new_shards=with_new_shards)
    monkeypatch.setattr(upkeep, "Follower", lambda *_: Mock(catch_up=catch_up, is_of_all=lambda _: False))
    with pytest.raises(InUseError):
        upkeep.Upkeep(store, taker, Mock(), keep=0).follow(float("inf"))
    assert extended == [second]


def test_a_backup_is_the_newest_though_the_clock_was_set_back(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = Store(tmp_path)
    taker = Taker(Mock(), store, 0)
    for number, seconds in enumerate((2_000_000_000, 1_000_000_000)):
        monkeypatch.setattr(time, "time_ns", Mock(return_value=seconds * 10**9))
        taker._finish(Backup(1, "", number, "", "c", [ShardCopy(1, 1, 1, 0, [])], File("config", 0, 0)))
    store.keep(1)
    assert [backup.taken_ms for backup in store.backups()] == [1]

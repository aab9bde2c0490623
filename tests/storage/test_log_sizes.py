"""The log store measures its entries for retention."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from redraft.raft.messages import ConfState, Entry, EntryKind, SnapshotMeta
from redraft.storage.log_sizes import RESOLUTION_BYTES, LogSizes
from redraft.storage.log_store import GroupUpdate, LogStore


def test_small_entries_are_measured_within_the_resolution() -> None:
    sizes = LogSizes()
    for index in range(1, 1001):
        sizes.append(index, 100)
    sizes.compact(250)
    assert abs(sizes.between(0, 900) - 65_000) < RESOLUTION_BYTES


def test_sizes_follow_overwrites_compaction_restarts_and_snapshots(tmp_path: Path) -> None:
    with closing(LogStore(tmp_path)) as store:
        for index, term, size in ((1, 1, 5000), (2, 1, 300_000), (3, 1, 9000), (4, 1, 9000), (3, 2, 7000)):
            store.write([GroupUpdate(1, None, [Entry(index, term, EntryKind.NORMAL, bytes(size))])], may_wait=True)
        store.compact(1, 1, ConfState())
        assert store.group(1).sizes.between(0, 9) == 307_000
    with closing(LogStore(tmp_path)) as store:
        assert store.group(1).sizes.between(0, 9) == 307_000
        store.restore(1, SnapshotMeta(5, 2))
        assert store.group(1).sizes.between(0, 9) == 0

"""A bucket's segments are fetched in parallel, within a memory limit."""

from __future__ import annotations

import threading
from contextlib import closing

import pytest

from redraft.cli.backup.objects import MissingError
from redraft.cli.backup.read_ahead import AHEAD_BYTES, ReadAhead
from redraft.cli.backup.records import Position
from redraft.cli.backup.segments import MERGED_OBJECTS, LogId, LogWriter, read_log
from redraft.cli.backup.store import Store
from redraft.ids import Index, Term
from redraft.raft.messages import Entry
from support.backup_fakes import MemoryObjects

LOG = LogId("cluster", "0" * 16, 1)


@pytest.fixture
def bucket() -> MemoryObjects:
    objects = MemoryObjects(is_local=False)
    objects.parallel_reads = 4
    return objects


def archive(bucket: MemoryObjects, count: int) -> list[Entry]:
    entries = [Entry(term=Term(1), index=Index(index), data=b"x") for index in range(1, count + 1)]
    writer = LogWriter(Store(bucket), LOG, Position())
    for entry in entries:
        writer.add([entry])
    return entries


def test_segments_are_fetched_together_and_replayed_in_order(bucket: MemoryObjects) -> None:
    entries, together = archive(bucket, 12), threading.Barrier(4, timeout=30)
    bucket.interfere = lambda key: key in bucket.data and together.wait()
    assert [*read_log(Store(bucket), LOG, Position(), Position.of(entries[-1]))] == entries


def test_merged_segments_and_those_after_the_end_are_not_fetched(bucket: MemoryObjects) -> None:
    entries, fetched = archive(bucket, 2 * MERGED_OBJECTS + 5)[:-4], list[str]()
    bucket.interfere = fetched.append
    assert [*read_log(Store(bucket), LOG, Position(), Position.of(entries[-1]))] == entries
    assert sum(key in bucket.data for key in fetched) == 3


def test_the_bytes_read_ahead_are_limited(bucket: MemoryObjects) -> None:
    bucket.data = dict.fromkeys("abcd", b"")
    fetched: list[str] = []
    bucket.interfere = fetched.append
    with closing(ReadAhead(Store(bucket))) as reader:
        reader.read("a", [(key, AHEAD_BYTES // 2) for key in "bcd"])
        reader.read("b", [])
    assert sorted(fetched) == ["a", "b", "c"]


def test_an_error_is_raised_only_when_its_object_is_needed(bucket: MemoryObjects) -> None:
    bucket.data = {"a": b"1"}
    with closing(ReadAhead(Store(bucket))) as reader:
        assert reader.read("a", [("skipped", 1), ("needed", 1)]) == b"1"
        with pytest.raises(MissingError, match="needed"):
            reader.read("needed", [])

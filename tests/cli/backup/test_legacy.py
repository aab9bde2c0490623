"""Archives in formats 1 and 2 still restore, and damage to them is detected where the format allows."""

from __future__ import annotations

import json
import zlib
from unittest.mock import Mock

import pytest

from redraft.cli.backup.records import frame, time_of
from redraft.cli.backup.store import Store
from redraft.errors import UserError
from support.backup_fakes import Archiver, FakeCluster, MemoryObjects, restored, verified

SEGMENT = f"log/1/{1:020d}"


def old_archive(*last_write: bytes, history: int = 0) -> tuple[FakeCluster, Store]:
    """A backup of two empty shards, followed by one record for each entry."""
    cluster, store = FakeCluster(2), Store(MemoryObjects(is_local=True))
    for shard in (1, 2) * 3:
        cluster.write(shard)
    cluster.write(1, *last_write)
    extra = {"history": history} if history else {}
    shards = [{"shard": shard, "index": 0, "term": 0, "time_ms": 0, "files": [], **extra} for shard in cluster.logs]
    manifest = {
        "format": 2 if history else 1, "name": "19700101T000001Z", "taken_ms": 1000, "version": "0.1.0",
        "cluster": "cluster", "shards": shards, "config": ["config", 0, 0],
    }  # fmt: skip
    store.write("19700101T000001Z.json", json.dumps(manifest).encode())
    store.write("files/0/config-00000000", b"")
    for shard, log in cluster.logs.items():
        folder = f"{shard}.{history}" if history else shard
        store.write(f"log/{folder}/{1:020d}", b"".join(frame([entry]) for entry in log))
    return cluster, store


@pytest.mark.parametrize("history", [0, 1])
def test_every_time_restores_until_the_backup_is_pruned(history: int) -> None:
    cluster, store = old_archive(history=history)
    assert restored(store) == cluster.state()
    times = range(1000, cluster.now_ms + 1)
    archiver = Archiver(cluster, store.objects, keep=2).settle()
    assert [restored(store, each) for each in times] == [cluster.state(each) for each in times]
    archiver.step(backup=True)
    assert (store.objects.sizes("log/"), archiver.gaps) == ({}, [])


@pytest.mark.parametrize("zeros", [0, 20, 50])
def test_a_torn_record_is_not_corruption_even_if_its_value_looks_like_a_record(zeros: int) -> None:
    cluster, store = old_archive(b"SET", b"k", old_archive()[1].read(SEGMENT) + b"x" * 100)
    store.write(SEGMENT, store.read(SEGMENT)[:-50] + bytes(zeros))
    assert restored(store)[1] == cluster.logs[1][:-1]


@pytest.mark.parametrize("junk", [bytes(8), b"\x40", None])
def test_corruption_or_a_gap_ends_the_restorable_times(junk: bytes | None) -> None:
    cluster, store = old_archive()
    data, end = store.read(SEGMENT), len(frame(cluster.logs[1][:1]))
    store.write(SEGMENT, data[:end] + (junk + data[end + len(junk) :] if junk else b""))
    if junk is None:
        store.write(f"log/1/{3:020d}", frame(cluster.logs[1][2:]))
    assert verified(store)[0].until_ms == time_of(cluster.logs[1][0])
    with pytest.raises(UserError, match="corrupt: log of shard 1"):
        restored(store)


def test_keys_that_moved_to_an_unarchived_shard_stay_at_their_source() -> None:
    cluster, store = old_archive(b"REDRAFT", b"SEAL", b"1")
    sealed_ms = cluster.now_ms
    cluster.write(1, b"REDRAFT", b"DECLINE", b"1", b"9", b"0-99", b"")
    cluster.write(2)
    for shard, log in cluster.logs.items():
        store.write(f"log/{shard}/{1:020d}", frame(log))
    assert restored(store, partial=True) == {1: cluster.logs[1][:-1], 2: cluster.logs[2]}
    assert (verified(store)[0].until_ms, restored(store)) == (sealed_ms, cluster.state(sealed_ms))


def test_the_search_for_records_is_not_quadratic(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, store = old_archive(b"SET", b"k", ((20_000).to_bytes(4, "big") + b"crc!\x91\x94") * 4000)
    data = bytes(8) + frame(cluster.logs[1])[8:]
    store.write(SEGMENT, data)
    monkeypatch.setattr(zlib, "crc32", counted := Mock(wraps=zlib.crc32))
    verified(store)
    assert sum(len(call.args[0]) for call in counted.call_args_list) < 100 * len(data)

"""The archiver is fair to shards, uploads little, and never joins two histories."""

from __future__ import annotations

import pytest

from redraft.cli.backup import follower, segments
from redraft.cli.backup.plan import plan_restore
from support.backup_fakes import Archiver, FakeCluster, MemoryObjects, restored, verified


@pytest.fixture
def archiver() -> Archiver:
    return Archiver(FakeCluster(2), MemoryObjects(is_local=False)).settle()


def test_a_backlog_in_one_shard_delays_only_the_restorable_time(
    archiver: Archiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(follower, "ROUND_BYTES", 1)
    before_ms = archiver.until_ms
    for shard in [1] * 9 + [2]:
        archiver.cluster.write(shard)
    assert archiver.step() == 0
    (covered,) = verified(archiver.store)
    assert {shard: log.index for shard, log in covered.logs.items()} == {1: 3, 2: 1}
    assert archiver.until_ms == covered.until_ms == before_ms
    assert restored(archiver.store) == {}
    assert restored(archiver.settle().store) == archiver.cluster.state()


def test_a_shard_without_a_leader_does_not_stop_the_others(archiver: Archiver) -> None:
    before_ms, archiver.cluster.leaderless = archiver.until_ms, 1
    archiver.cluster.write(2)
    archiver.step()
    (covered,) = verified(archiver.store)
    assert (covered.logs[2].index, covered.until_ms) == (1, before_ms)
    assert "shard 1 has no leader" in archiver.trouble


def test_small_writes_upload_little_and_their_objects_are_merged(archiver: Archiver) -> None:
    objects = archiver.store.objects
    archiver.cluster.write(1, b"SET", b"large", bytes(1 << 20))
    archiver.step()
    objects.written_bytes = 0
    archiver.write_rounds(100)
    assert objects.written_bytes < 100 * 500
    assert len(objects.sizes("log/2/")) == 1 + 100 - segments.MERGED_OBJECTS
    assert restored(archiver.store) == archiver.cluster.state()


def test_a_restore_survives_a_merge_of_the_objects_that_it_reads(
    archiver: Archiver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(segments, "MERGED_OBJECTS", 4)
    archiver.write_rounds(3)
    plan = plan_restore(archiver.store)
    entries = plan.entries(archiver.store, plan.covered.copies[0])
    first = next(entries)
    archiver.write_rounds(3)
    assert [first, *entries] == archiver.cluster.logs[1][:3]


@pytest.mark.parametrize("rewritten", [0, 2, 5])
def test_a_log_that_lost_archived_entries_starts_a_new_chain(archiver: Archiver, rewritten: int) -> None:
    cluster = archiver.cluster
    archiver.write_rounds(4)
    lost_ms, lost = archiver.until_ms, cluster.state()
    del cluster.logs[1][2:]
    for shard in [1] * rewritten + [2]:
        cluster.write(shard)
    (gap,) = Archiver(cluster, archiver.store.objects).settle().gaps
    assert "lost the last entries of shard 1" in gap
    assert (restored(archiver.store, lost_ms), restored(archiver.store)) == (lost, cluster.state())


def test_the_old_owner_keeps_migrated_keys_if_the_new_owners_log_is_missing(archiver: Archiver) -> None:
    """The slots move to shard 2 and back, so shard 1's image has them, but its log deletes them."""
    cluster, objects = archiver.cluster, archiver.store.objects
    for move, source, destination in ((b"1", 1, 2), (b"2", 2, 1)):
        cluster.write(source, b"REDRAFT", b"SEAL", move)
        cluster.write(destination, b"REDRAFT", b"OWN", move)
        cluster.write(source, b"REDRAFT", b"DECLINE", move, b"9", b"0-99", b"")
        archiver.step()
    assert restored(archiver.store) == cluster.state()
    objects.delete(max(objects.sizes("log/1/")))
    assert restored(archiver.store, partial=True) == {1: cluster.logs[1][:2], 2: cluster.logs[2][:2]}

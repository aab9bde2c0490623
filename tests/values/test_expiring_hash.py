"""The record, size and freeing of a hash with field TTLs."""

from __future__ import annotations

import tracemalloc
from random import Random

import pytest

from redraft.errors import CorruptDataError
from redraft.keyspace.lazy_free import LARGE_MEMBERS, LazyFreeQueue
from redraft.values import codec
from redraft.values.expiring_hash import ExpiringHash, with_shifted_fields, without_expired_fields
from redraft.values.field_times import MAX_DEADLINE_MS
from redraft.values.hash import Hash
from redraft.values.packed import from_untrusted, maybe_pack
from redraft.values.sizes import allocated
from redraft.values.thresholds import DEFAULT


def with_times(*times: int) -> ExpiringHash:
    numbers = range(len(times))
    return ExpiringHash.of(Hash([b"f%d" % each for each in numbers], [b"v%d" % each for each in numbers]), times)


def test_the_record_format_is_stable() -> None:
    record = b"\x08\x01\x01\0\0\0\x09\0\0\0\x92\xc4\x02f0\xc4\x02v0\x05\0\0\0\0\0\0\0"
    assert codec.encode(with_times(5), None) == maybe_pack(with_times(5)) == record


def test_invalid_records_are_rejected() -> None:
    record = codec.encode(with_times(5, 0), 9)
    for invalid in [record[:-1] + b"\xff", record + b"\0", *(record[:end] for end in range(len(record)))]:
        with pytest.raises(CorruptDataError):
            from_untrusted(invalid)


def test_shifted_deadlines_stay_in_range() -> None:
    record = codec.encode(with_times(0, 5, MAX_DEADLINE_MS), 9)
    assert with_shifted_fields(record, 5) == codec.encode(with_times(0, 10, MAX_DEADLINE_MS), 9)
    assert with_shifted_fields(record, -5) == codec.encode(with_times(0, 1, MAX_DEADLINE_MS - 5), 9)


def test_expired_fields_are_dropped_from_a_record() -> None:
    record = codec.encode(with_times(6, 5), 9)
    expected = [record, codec.encode(with_times(6), 9), b""]
    assert [without_expired_fields(record, now_ms) for now_ms in (4, 5, 6)] == expected


@pytest.mark.parametrize("seed", range(10))
def test_snapshots_are_unaffected_by_changes_and_freeing(seed: int) -> None:
    random, value = Random(seed), with_times(*range(636 + seed))
    expected, late, pieces = codec.encode(value, None)[1:], value.freeze(), []
    for piece in value.freeze().pieces():
        pieces.append(piece)
        value.remove(random.choice(value.members))
        value.set(b"f%d" % random.randrange(1000), b"new", DEFAULT)
    while value.release(100):
        pass
    assert b"".join(pieces) == b"".join(late.pieces()) == expected
    del late
    assert not value.ttls.snapshots


def test_the_memory_estimate_includes_the_deadlines() -> None:
    times = range(1, 2000)
    tracemalloc.start()
    try:
        value = with_times(*times)
        used = sum(allocated(trace.size) for trace in tracemalloc.take_snapshot().traces)
    finally:
        tracemalloc.stop()
    assert value.memory_bytes() == pytest.approx(used, rel=0.1)


def test_the_deadlines_of_a_large_hash_are_freed_incrementally() -> None:
    value, queue = with_times(*[5] * (LARGE_MEMBERS + 100)), LazyFreeQueue()
    queue.retire(value)
    queue.free_some(100)
    assert len(value) == value.ttl_count == LARGE_MEMBERS
    queue.free_some(LARGE_MEMBERS)
    assert len(value) == value.ttl_count == 0

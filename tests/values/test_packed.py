"""Packed collections are valid records, and decode to the values that they were made from."""

from __future__ import annotations

import math
from random import Random

import pytest

from redraft.errors import CorruptDataError
from redraft.values import codec, slices
from redraft.values.hash import Hash
from redraft.values.list import List
from redraft.values.packed import (
    MAX_BYTES,
    MAX_MEMBERS,
    Packed,
    canonical,
    from_record,
    from_untrusted,
    maybe_pack,
    unpack,
)
from redraft.values.parts import part
from redraft.values.set import Set
from redraft.values.sorted_set import SortedSet
from redraft.values.thresholds import DEFAULT
from redraft.values.value import Value

SCORES = [0.0, 1.0, -1.0, 0.5, -1e-300, 2.0**32 - 1, 2.0**32, -(2.0**31) - 1, 2.0**63, 1e300, math.inf, -math.inf]


def collections(count: int, width: int) -> list[Value]:
    members = [b"%0*d" % (width, number) for number in range(count)]
    pairs = [(SCORES[index % len(SCORES)], member) for index, member in enumerate(members)]
    return [List(members), Set(members), Hash(members, members[::-1]), SortedSet(pairs)]


def record_of(tag: int, count: int, *parts: object) -> bytes:
    return bytes([tag]) + slices.header(count) + b"".join(map(part, parts))


@pytest.mark.parametrize("deadline_ms", [None, 0, 1 << 50])
@pytest.mark.parametrize(("count", "width"), [(1, 1), (17, 70), (64, 1), (65, 5), (MAX_MEMBERS, 1)])
def test_a_small_collection_survives_packing(count: int, width: int, deadline_ms: int | None) -> None:
    for value in collections(count, width):
        packed, expected = maybe_pack(value), codec.encode(value, deadline_ms)
        assert packed is not None
        record = codec.with_deadline(packed, deadline_ms)
        unpack(packed).check()
        assert codec.encode(unpack(packed), deadline_ms) == codec.encode(*codec.decode(record)) == expected
        assert canonical(record) == canonical(expected) == expected
        assert from_record(record) == from_untrusted(record) == (packed, deadline_ms)


@pytest.mark.parametrize(("count", "width"), [(MAX_MEMBERS + 1, 1), (1, MAX_BYTES - 5), (2, 5 * MAX_BYTES)])
def test_a_large_collection_is_not_packed(count: int, width: int) -> None:
    for value in collections(count, width):
        record = codec.encode(value, None)
        assert maybe_pack(value) is None
        assert type(from_record(record)[0]) is type(value)
        assert canonical(record) == record


def test_integral_scores_are_packed_as_integers() -> None:
    assert maybe_pack(SortedSet([(7.0, b"b"), (0.5, b"a")])) == record_of(codec.TAG_ZSET, 2, [(0.5, b"a"), (7, b"b")])


def test_a_record_with_short_slices_is_unpacked() -> None:
    assert unpack(Packed(record_of(codec.TAG_SET, 2, [b"a"], [b"b"]))).members == [b"a", b"b"]


@pytest.mark.parametrize(
    "record",
    [
        record_of(codec.TAG_SET, 2, [b"a", b"a"]),
        record_of(codec.TAG_HASH, 2, [b"a", b"1", b"a", b"2"]),
        record_of(codec.TAG_HASH, 1, [b"a"]),
        record_of(codec.TAG_ZSET, 2, [(2, b"a"), (1, b"b")]),
        record_of(codec.TAG_ZSET, 2, [(1, b"a"), (2, b"a")]),
        record_of(codec.TAG_ZSET, 1, [(math.nan, b"a")]),
        record_of(codec.TAG_LIST, 1, [1]),
        record_of(codec.TAG_LIST, 1, [b"a"])[:-1],
        record_of(codec.TAG_LIST, 1) + bytes(4) + part([b"a"])[4:],
        record_of(codec.TAG_LIST | codec.HAS_GROWN, 1, [b"a"]),
        bytes([codec.TAG_LIST | codec.HAS_DEADLINE, 0]),
    ],
)
def test_an_invalid_record_from_a_peer_is_rejected(record: bytes) -> None:
    with pytest.raises(CorruptDataError):
        from_untrusted(record)


def test_a_sorted_set_that_is_reloaded_between_portions_keeps_all_members() -> None:
    random, value = Random(1), SortedSet()
    for number in range(300):
        value.put(b"%d" % number, random.random(), DEFAULT)
    record, joined = codec.encode(value, None), value.portion(0, 70)
    for start in range(70, 300, 70):
        joined.join(codec.decode(record)[0].portion(start, start + 70))
    joined.check()
    assert codec.encode(joined, None) == record

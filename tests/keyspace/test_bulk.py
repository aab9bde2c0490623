"""Bulk migration produces identical bytes for identical keys, regardless of a database's history."""

from __future__ import annotations

from itertools import chain
from random import Random
from unittest import mock

import pytest

from redraft.keyspace import bulk, scan_index, slot_transfer
from redraft.keyspace.bulk import Span, SpanResult
from redraft.keyspace.database import Database
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.scan_index import CRC_BITS, POSITIONS, scan_position
from redraft.slots import key_slot
from redraft.values import codec
from support.tries import tries

TWINS = [b"{t}plumless", b"{t}buckeroo"]
"""Two keys with the same scan position."""


@pytest.fixture(autouse=True)
def _short_lists(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan_index, "SINGLE_BUCKET_KEYS", 300)
    monkeypatch.setattr(scan_index, "MAX_BUCKET_KEYS", 100)


def contents(random: Random) -> dict[bytes, tuple[bytes, int | None]]:
    names = [random.choice((b"", b"{t}", b"{u}")) + b"%d" % number for number in range(random.choice((5, 250)))]
    return {key: (b"v" * random.choice((0, 5, 50, 500)), random.choice((None, None, 7))) for key in names}


def filled(database: Database, held: dict[bytes, tuple[bytes, int | None]], random: Random) -> Database:
    """Return a database with the given contents, whose scan index previously held other keys."""
    gone = [b"{t}gone%d" % number for number in range(random.choice((1, 400)))]
    for key in random.sample([*held, *gone], len(held) + len(gone)):
        value, deadline_ms = held.get(key, (b"", None))
        database.put(key, value)
        database.set_deadline(key, deadline_ms)
    list(database.keys_in_slot(key_slot(b"t")))
    for key in gone:
        database.delete(key)
    return database


def spans(database: Database, first: int, end: int, *limits: int) -> list[SpanResult]:
    found = []
    while first < end:
        found.append(bulk.gather(database, Span(b"0", first, end, *limits)))
        first = found[-1].cursor
    return found


@pytest.mark.parametrize("seed", range(tries(12)))
def test_spans_have_each_key_once_and_are_the_same_on_all_replicas(seed: int) -> None:
    random = Random(seed)
    held, first = contents(random), random.choice((0, key_slot(b"t") << CRC_BITS))
    end = random.choice((POSITIONS, key_slot(b"t") + 1 << CRC_BITS))
    max_keys, max_bytes = random.choice((1, 7, 1000)), random.choice((1, 300, 1 << 20))
    one, other = (spans(filled(Database(0), held, random), first, end, max_keys, max_bytes, 100) for _ in range(2))
    assert one == other
    bulks = [bulk.decode(bulk.encode(each.bulk)) for each in one]
    values = [[(string, None) for string in each.strings] + [*map(codec.decode, each.records)] for each in bulks]
    wanted = {key: each for key, each in held.items() if first <= scan_position(key) < end}
    brought = sorted(zip(chain(*map(bulk.Bulk.all_keys, bulks)), chain(*values), strict=True))
    assert brought == sorted((key, each) for key, each in wanted.items() if len(each[0]) <= 100)
    assert sorted(key for each in one for key in each.large) == sorted(k for k in wanted if len(wanted[k][0]) > 100)
    for each in one:
        assert len(each.bulk.all_keys()) + len(each.large) <= max_keys
        assert sum(len(key) + len(held[key][0]) for key in each.bulk.all_keys()) <= max_bytes + 100


def test_keys_at_one_scan_position_share_a_span() -> None:
    assert scan_position(TWINS[0]) == scan_position(TWINS[1])
    database = Database(0)
    database.replace_all([*TWINS, b"{t}other"], [b"v"] * 3)
    for limits in ((1, 1000, 100), (1000, 1, 100)):
        found = [sorted(each.bulk.all_keys()) for each in spans(database, 0, POSITIONS, *limits)]
        assert sorted(filter(None, found)) == [sorted(TWINS), [b"{t}other"]]


@pytest.mark.parametrize("seed", range(tries(8)))
def test_all_replicas_delete_the_same_slot_keys_and_flush_the_deletions(seed: int) -> None:
    """Keys are deleted by scan position, then name, because older versions apply the same entries."""
    random, keyspace = Random(seed), Keyspace()
    held = contents(random) | dict.fromkeys(TWINS, (b"v", None))
    database = filled(keyspace.databases[0], held, random)
    slots, limit = ((0, 5000), (key_slot(b"t"), key_slot(b"t"))), random.choice((1, 1, 40))
    left = sorted((scan_position(key), key) for key in held if key_slot(key) <= 5000 or key.startswith(b"{t}"))
    while left:
        database.dirty.clear()
        assert keyspace.delete_slots(slots, limit) == len(left[:limit])
        assert database.dirty == {key for _, key in left[:limit]}
        assert [database.peek(key) for key in database.dirty] == [None] * len(database.dirty)
        del left[:limit]
    assert keyspace.delete_slots(slots, limit) == 0
    keyspace.check()


def test_a_bucket_is_sorted_once_however_small_the_deletion_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan_index, "SINGLE_BUCKET_KEYS", 1000)
    database = Database(1)
    keys = [b"%d" % number for number in range(500)]
    database.replace_all(keys, keys)
    with mock.patch.object(scan_index, "positions_of", side_effect=scan_index.positions_of) as places_of:
        for gone in range(10, 500, 10):
            assert slot_transfer.delete_first(database, 0, scan_index.POSITIONS, 10) == 10
            assert {*database.keys_from(b"")} == {*sorted(keys, key=scan_index.scan_position)[gone:]}
    assert places_of.call_count == 1
    database.check()

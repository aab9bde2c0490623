"""Loading an image respects the cache budget, and validates the records of other nodes."""

from __future__ import annotations

import pytest

from redraft.errors import CorruptDataError
from redraft.keyspace.image_keys import image_key
from redraft.keyspace.keyspace import Keyspace, KeyspaceMeta
from redraft.values import codec
from redraft.values.list import List
from redraft.values.set import Set

VALUES = [b"", b"x" * 300, bytearray(b"raw"), Set([b"a", b"b"]), List([b"item"] * 200)]


@pytest.mark.parametrize("validates", [False, True])
@pytest.mark.parametrize("cache_bytes", [0, 1500, 1 << 30])
def test_the_budget_changes_neither_records_nor_sizes(cache_bytes: int, validates: bool) -> None:
    meta = KeyspaceMeta([0, 2], 3, 2, has_slots=True)
    records = [codec.encode(value, deadline_ms) for value in VALUES for deadline_ms in (None, 1 << 50)]
    by_key = {b"key:%d" % number: record for number, record in enumerate(records)}
    image = {image_key(each, key, has_slots=True): by_key[key] for each in range(3) for key in by_key}
    keyspace = Keyspace.load(meta, sorted(image.items()), cache_bytes=cache_bytes, validates=validates)
    keyspace.cold_store.source = image.get
    keyspace.check()
    assert keyspace.resident_bytes() <= cache_bytes
    assert (
        keyspace.resident_bytes() + keyspace.cold_bytes() == Keyspace.load(meta, sorted(image.items())).resident_bytes()
    )
    for database in map(keyspace.database, (0, 1)):
        assert {key: database.record(key) for key in database.keys_from(b"")} == by_key


@pytest.mark.parametrize("record", [codec.encode(Set([b"a", b"a"]), None), b"\x80short"])
def test_an_invalid_record_is_rejected_even_if_it_would_stay_cold(record: bytes) -> None:
    with pytest.raises(CorruptDataError):
        Keyspace.load(KeyspaceMeta([0], 1, 1), [(b"\0\0\0\0key", record)], cache_bytes=0, validates=True)

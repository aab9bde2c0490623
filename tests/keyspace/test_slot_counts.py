"""Per-slot key counts stay correct when keys change during counting."""

from __future__ import annotations

from collections import Counter
from random import Random

import pytest

from redraft.keyspace import slot_transfer
from redraft.keyspace.database import Database
from redraft.keyspace.scan_index import POSITIONS
from redraft.slots import key_slot

KEYS = [b"%d" % number for number in range(300)] + [b"{tag}%d" % number for number in range(100)]


@pytest.mark.parametrize("seed", range(5))
def test_keys_may_be_added_and_deleted_during_counting(seed: int) -> None:
    random, database = Random(seed), Database(1)
    for _ in range(150):
        keys = random.choices(KEYS, k=20)
        match random.randrange(6):
            case 0:
                database.put(keys[0], bytearray(b"value"))
            case 1:
                database.replace_all(keys, [b"value"] * len(keys))
            case 2:
                database.delete(keys[0])
            case 3:
                slot_transfer.take_strings(database, keys)
            case 4:
                slot_transfer.delete_first(database, random.randrange(POSITIONS), POSITIONS, 3)
            case _:
                database.count_slots(5)
        database.check()
    assert database.count_by_slot() == Counter(map(key_slot, database.keys_from(b"")))
    assert not database.count_slots(1)


def test_a_database_is_counted_incrementally() -> None:
    database = Database(1)
    database.replace_all(KEYS, [b"value"] * len(KEYS))
    assert sum(1 for _ in iter(lambda: database.count_slots(40), False)) >= 5

"""Memory accounting tracks the existing keys."""

from __future__ import annotations

import sys
from random import Random

import pytest
from keyspace.conftest import Bag

from redraft.keyspace import database_memory, slot_transfer
from redraft.keyspace.cold.marker import Cold, Stored
from redraft.keyspace.database import Database
from redraft.keyspace.sizes import content_bytes, value_bytes


def _measured(value: Stored) -> Stored:
    """A stand-in with the current size of a collection, which leaves the collection itself unmeasured."""
    return Cold(value.type_name, value_bytes(value)) if isinstance(value, Bag) else value


def _sum_of_usages(database: Database) -> int:
    held = [item for segment in database.segments for item in segment.items()]
    measured = [(key, _measured(value)) for key, value in held]
    return sum(content_bytes(key, value) for key, value in measured) + database.index_bytes()


@pytest.mark.parametrize("seed", range(5))
def test_the_total_covers_all_keys_after_any_change(seed: int) -> None:
    random = Random(seed)
    database = Database(0)
    keys = [b"%d" % number for number in range(30)]
    for step in range(1000):
        key = random.choice(keys)
        match random.randrange(10):
            case 0:
                database.put(key, random.randbytes(random.randrange(100)))
            case 1:
                database.put(key, random.randbytes(random.randrange(100)), keeps_deadline=False)
            case 2:
                some = random.choices(keys, k=5)
                database.replace_all(some, [random.randbytes(random.randrange(100)) for _ in some])
            case 3:
                database.put(key, Bag([random.randbytes(10)]))
            case 4:
                database.put(key, bytearray(random.randrange(100)))
            case 5:
                database.delete(key)
            case 6 if database.exists(key, 0):
                database.set_deadline(key, random.choice((None, 5)))
            case 7:
                value = database.mutable(key, 0)
                if isinstance(value, Bag):
                    value.members.append(random.randbytes(50))
                elif isinstance(value, bytearray):
                    value += random.randbytes(50)
            case 9:
                some = random.sample(keys, k=3)
                plain = {
                    each for each in some if type(database.peek(each)) is bytes and database.deadline(each) is None
                }
                assert slot_transfer.take_strings(database, some) == [each for each in some if each not in plain]
                assert not any(database.exists(each, 0) for each in plain)
            case 8 if (value := database.take(key)) is not None:
                database.put(random.choice(keys), value)
        if step % 10 == 0:
            database.check()
            database_memory.shrink(database)  # this also remeasures the strings
            assert database.memory_bytes() == _sum_of_usages(database), f"seed {seed}, step {step}"
    for key in keys:
        database.delete(key)
    assert database.memory_bytes() == 0


def test_unmeasured_collections_are_estimated_from_measured_ones() -> None:
    database = Database(0)
    for number in range(5000):
        database.put(b"%04d" % number, Bag([b"x" * 500]))
    assert database.memory_bytes() == _sum_of_usages(database)
    assert len(database.footprint.uncounted) > 4000


def test_a_few_large_values_do_not_inflate_the_estimate() -> None:
    """Otherwise keys would be evicted needlessly."""
    database = Database(0)
    keys = [b"%04d" % number for number in range(5000)]
    for key in keys:
        database.put(key, Bag([b"x" * (1_000_000 if key.endswith(b"000") else 10)]))
    true = _sum_of_usages(database)
    while database.footprint.uncounted:
        assert database.memory_bytes() <= true
    assert database.memory_bytes() == true
    for key in keys:
        bag = database.mutable(key, 0)
        assert isinstance(bag, Bag)
        bag.members[0] += b"x"
    assert true <= database.memory_bytes() <= true + len(keys)


def test_memory_of_deleted_keys_is_released() -> None:
    database = Database(0)
    keys = [b"%d" % number for number in range(50_000)]
    database.replace_all(keys, keys)
    full = sum(map(sys.getsizeof, database.segments))
    for key in keys[100:]:
        database.delete(key)
    database_memory.shrink(database)
    database.check()
    assert sum(map(sys.getsizeof, database.segments)) < full / 20
    assert database.get(b"99", 0) == b"99"

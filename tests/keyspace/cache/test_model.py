"""A keyspace with a tiny value cache behaves like one that never packs, flushes, speculates or reloads."""

import pytest

from oracle.families import FAMILIES
from support.cache_model import Model
from support.tries import tries

STEPS = 600


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(len(FAMILIES))))
def test_the_cache_changes_no_reply_and_loses_no_write(seed: int) -> None:
    model = Model(seed)
    for _ in range(STEPS):
        model.step()
    assert model.cache.misses
    model.cache.set_limit(1)
    model.flush_all()
    model.keyspace.free_some(0)
    for _ in range(20):
        model.cache.tick()
        model.cache.trim()
    model.check()
    assert model.cache.resident_bytes == model.keyspace.resident_bytes() == 0
    assert not model.cache.has_work()

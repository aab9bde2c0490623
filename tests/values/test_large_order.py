"""The rank index of large sorted sets behaves like a sorted list."""

from __future__ import annotations

from random import Random

import pytest

from redraft.values import large_order
from redraft.values.large_order import LargeOrder
from redraft.values.small_order import SmallOrder


@pytest.mark.parametrize("seed", range(4))
def test_a_large_order_matches_a_plain_list(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(large_order, "BLOCK_KEYS", 2 + 2 * seed)
    monkeypatch.setattr(large_order, "GROUP_BLOCKS", 3)
    random, model = Random(seed), SmallOrder(b"%03d" % number for number in range(seed * 60))
    order = LargeOrder(model.copy())
    for _ in range(2000):
        key = b"%03d" % random.randrange(300)
        for each in (order, model):
            (each.remove if key in model else each.add)(key)
        start = random.choice([0, random.randrange(len(model) + 2)])
        stop = start + random.choice([0, 1, 2, 9, 30, 300])
        assert order.between(start, stop) == model[start:stop]
        if random.random() < 0.03:
            assert order.take(start, stop) == model.take(start, stop)
        assert (list(order), len(order), order.rank(key)) == (model, len(model), model.rank(key))
        assert start >= len(model) or order[start] == model[start]
        order.check()

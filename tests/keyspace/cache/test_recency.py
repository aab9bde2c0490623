"""The table of recent cache misses."""

from __future__ import annotations

from redraft.keyspace.cache.recency import MIN_VALUES, Recency


class CollidingKey(bytes):
    """Keys of this class have the same table index, but different fingerprints."""

    def __hash__(self) -> int:
        return self[0] << 40 | MIN_VALUES + 7


def test_colliding_keys_that_miss_in_turn_are_all_recognized() -> None:
    recency, keys = Recency(), [CollidingKey([number]) for number in range(1, 5)]
    assert [recency.record_miss(key) for key in keys] == [False] * 4
    assert all(map(recency.record_miss, keys))
    recency.reserve(4 * MIN_VALUES)
    assert all(map(recency.record_miss, keys))
    assert not recency.record_miss(CollidingKey([5]))
    assert not recency.record_miss(keys[0]), "the oldest miss is forgotten"

"""The endurance run tells leaks from warm-up and periodic work."""

import pytest

from endurance.trends import DESCRIPTORS, DISK, MEMORY, P50, P99, trend


@pytest.mark.parametrize(
    ("rule", "value_at", "is_level"),
    [
        (MEMORY, lambda minute: 200 + minute, False),
        (MEMORY, lambda minute: 100 + 5 * min(minute, 25), True),
        (DISK, lambda minute: 200 + 40 * (minute % 7), True),
        (DISK, lambda minute: 200 + 5 * minute, False),
        (DESCRIPTORS, lambda minute: 100 + 2 * minute, False),
        (P50, lambda minute: minute, False),
        (P99, lambda minute: 500 if minute == 50 else 10, False),
    ],
)
def test_only_continued_growth_fails(rule, value_at, is_level):
    assert trend("", rule, [(minute, value_at(minute)) for minute in range(60)], 0, 60).is_level == is_level


def test_a_workload_that_stops_fails():
    assert not trend("", P50, [(minute, 1) for minute in range(45)], 0, 60).is_level

"""The replicated clock advances in real time and slews slowly."""

from __future__ import annotations

from random import Random

from redraft.shard.state_clock import MAX_SLEW_PPM, RemoteClock, ReplicatedClock

SECOND = 1_000_000_000
HOUR = 3600 * SECOND


def test_the_clock_advances_with_the_monotonic_clock() -> None:
    clock = ReplicatedClock()
    assert not clock.is_set
    clock.set(HOUR, 5 * SECOND)
    assert clock.is_set
    assert clock.read_ns(7 * SECOND) == HOUR + 2 * SECOND


def test_a_reading_that_is_ahead_applies_at_once_and_a_late_one_barely() -> None:
    clock = RemoteClock()
    clock.on_report(HOUR, 0)
    clock.on_report(HOUR + SECOND + 20, SECOND)
    assert clock.read_ns(SECOND) == HOUR + SECOND + 20
    clock.on_report(HOUR, 2 * SECOND)
    assert clock.read_ns(2 * SECOND) == HOUR + 2 * SECOND + 20 - 2 * SECOND * MAX_SLEW_PPM // 1_000_000
    for second in range(3, 10_000):
        clock.on_report(HOUR + second * SECOND - 7, second * SECOND)
    assert clock.read_ns(10_000 * SECOND) == HOUR + 10_000 * SECOND - 7, "what is behind for long counts in the end"


def test_the_least_delayed_reading_wins() -> None:
    random = Random(1)
    clock = RemoteClock()
    worst = 0
    for step in range(1, 2000):
        now = step * SECOND // 20
        clock.on_report(HOUR + now - random.randrange(1_000_000, 50_000_000), now)
        if step > 200:
            worst = max(worst, HOUR + now - clock.read_ns(now))
    assert 1_000_000 <= worst < 10_000_000


def test_the_clock_slews_by_one_part_in_a_thousand_without_overshooting() -> None:
    clock = ReplicatedClock()
    clock.set(HOUR, 0)
    clock.slew(HOUR + 3 * SECOND, HOUR + 3 * SECOND, SECOND)
    assert clock.read_ns(SECOND) == HOUR + SECOND + SECOND // 1000
    clock.slew(HOUR, HOUR + 2 * SECOND, 2 * SECOND)
    assert clock.read_ns(2 * SECOND) == HOUR + 2 * SECOND + SECOND // 1000, "it has shown that, and does not go back"
    assert clock.read_ns(3 * SECOND) == HOUR + 3 * SECOND, "but it has gone more slowly"
    clock.slew(HOUR, 2 * HOUR, 4 * SECOND)
    assert clock.read_ns(4 * SECOND) == HOUR + 4 * SECOND, "within the span it is let be"
    clock.slew(0, 0, 5 * SECOND)
    clock.slew(0, 0, 1005 * SECOND)
    assert clock.read_ns(1006 * SECOND) == HOUR + 1006 * SECOND - 1001 * SECOND // 1000


def test_the_clock_is_monotonic_while_slewing() -> None:
    random = Random(2)
    clock = ReplicatedClock()
    clock.set(HOUR, 0)
    last, now = HOUR, 0
    for _ in range(5000):
        passed = random.choice((0, 1, 1000, SECOND // 20, SECOND))
        now += passed
        low = HOUR + random.randrange(-HOUR, HOUR)
        clock.slew(low, low + random.choice((0, SECOND)), now)
        read = clock.read_ns(now)
        assert 0 <= read - last <= passed + passed // 1000 + 1
        last = read
    assert abs(last - HOUR - now) <= now // 1000


def test_an_entry_raises_the_clock_exactly_to_its_timestamp() -> None:
    clock = ReplicatedClock()
    clock.raise_to(HOUR, 0)
    assert not clock.is_set, "an entry may be old"
    clock.set(HOUR, 0)
    clock.raise_to(HOUR - 1, 0)
    assert clock.read_ns(0) == HOUR
    clock.raise_to(HOUR + 9, 0)
    assert clock.read_ns(0) == HOUR + 9

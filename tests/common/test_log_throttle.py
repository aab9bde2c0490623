"""Log lines that remote parties can trigger repeatedly are limited to one per minute."""

from __future__ import annotations

import logging

import pytest

from redraft.common.log_throttle import INTERVAL_NS, MAX_TRACKED, LogThrottle

log = logging.getLogger("redraft.test")


class Time:
    ns = 0


@pytest.fixture
def time() -> Time:
    return Time()


@pytest.fixture
def log_throttle(time: Time) -> LogThrottle:
    return LogThrottle(lambda: time.ns)


def test_a_line_is_logged_once_a_minute_with_its_suppressed_count(
    log_throttle: LogThrottle, time: Time, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(1000):
        log_throttle.warning(log, "10.0.0.1", "%s is refused", "10.0.0.1")
    assert caplog.messages == ["10.0.0.1 is refused"]
    time.ns = INTERVAL_NS
    log_throttle.warning(log, "10.0.0.1", "%s is refused", "10.0.0.1")
    assert caplog.messages[1:] == ["10.0.0.1 is refused (999 similar messages suppressed)"]
    time.ns = 2 * INTERVAL_NS
    log_throttle.warning(log, "10.0.0.1", "%s is refused", "10.0.0.1")
    assert caplog.messages[2:] == ["10.0.0.1 is refused"]


def test_different_subjects_are_throttled_separately(
    log_throttle: LogThrottle, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(3):
        log_throttle.warning(log, 1, "node %d is refused", 1)
        log_throttle.warning(log, 2, "node %d is refused", 2)
        log_throttle.warning(log, 1, "node %d is cut", 1)
    assert caplog.messages == ["node 1 is refused", "node 2 is refused", "node 1 is cut"]


def test_only_the_newest_lines_are_tracked(log_throttle: LogThrottle) -> None:
    for number in range(3 * MAX_TRACKED):
        log_throttle.warning(log, number, "%d", number)
    assert len(log_throttle._written) == MAX_TRACKED
    assert ("%d", str(3 * MAX_TRACKED - 1)) in log_throttle._written

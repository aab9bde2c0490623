"""What others can bring about a thousand times a second is written once a minute."""

from __future__ import annotations

import logging

import pytest

from redraft.common.log_throttle import AGAIN_NS, MOST_KEPT, Often

log = logging.getLogger("redraft.test")


class Time:
    ns = 0


@pytest.fixture
def time() -> Time:
    return Time()


@pytest.fixture
def often(time: Time) -> Often:
    return Often(lambda: time.ns)


def test_a_line_is_written_once_a_minute_and_then_says_how_often_it_was_not(
    often: Often, time: Time, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(1000):
        often.warning(log, "10.0.0.1", "%s is refused", "10.0.0.1")
    assert caplog.messages == ["10.0.0.1 is refused"]
    time.ns = AGAIN_NS
    often.warning(log, "10.0.0.1", "%s is refused", "10.0.0.1")
    assert caplog.messages[1:] == ["10.0.0.1 is refused (999 similar messages suppressed)"]
    time.ns = 2 * AGAIN_NS
    often.warning(log, "10.0.0.1", "%s is refused", "10.0.0.1")
    assert caplog.messages[2:] == ["10.0.0.1 is refused"]


def test_lines_about_others_are_others(often: Often, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(3):
        often.warning(log, 1, "node %d is refused", 1)
        often.warning(log, 2, "node %d is refused", 2)
        often.warning(log, 1, "node %d is cut", 1)
    assert caplog.messages == ["node 1 is refused", "node 2 is refused", "node 1 is cut"]


def test_it_remembers_the_newest_only(often: Often) -> None:
    for number in range(3 * MOST_KEPT):
        often.warning(log, number, "%d", number)
    assert len(often._written) == MOST_KEPT
    assert ("%d", str(3 * MOST_KEPT - 1)) in often._written

"""A disk that is nearly full is told of before it stops the node."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from redraft.server.system.disk_space import DiskRoom


def test_a_disk_that_fills_is_told_of_at_a_tenth_and_each_time_that_half_of_it_is_gone(
    caplog: pytest.LogCaptureFixture,
) -> None:
    free = 0.0

    def stat(_: str) -> Any:
        return SimpleNamespace(f_blocks=100_000, f_bavail=int(free * 1000), f_frsize=1 << 20)

    room = DiskRoom("/data", stat)
    told = []
    for free in (10.5, 10, 9.9, 9, 5, 4.9, 4, 2.4, 9.9, 11, 13, 13, 9.9):
        caplog.clear()
        room.look()
        assert room.free_percent == free
        told += [(free, message) for message in caplog.messages]
    nearly_full = "the disk of /data is nearly full: %s %% (%d MB) are free; a node that cannot write stops"
    assert told == [
        (9.9, nearly_full % ("9.9", 9900)),
        (4.9, nearly_full % ("4.9", 4900)),
        (2.4, nearly_full % ("2.4", 2400)),
        (13, "the disk of /data has room again: 13.0 % are free"),
        (9.9, nearly_full % ("9.9", 9900)),
    ]


def test_a_disk_that_will_be_full_in_a_moment_is_told_of_whatever_is_free(caplog: pytest.LogCaptureFixture) -> None:
    free = [140, 120, 90, 70, 60, 60]
    left = iter(free)

    def stat(_: str) -> Any:
        return SimpleNamespace(f_blocks=150, f_bavail=next(left), f_frsize=1 << 20)

    room = DiskRoom("/data", stat)
    for _ in free:
        room.look()
    soon_full = "the disk of /data will soon be full: 60.0 % (90 MB) are free; a node that cannot write stops"
    assert caplog.messages == [soon_full, "the disk of /data has room again: 40.0 % are free"]


def test_a_disk_that_cannot_be_looked_at_is_no_reason_to_worry(caplog: pytest.LogCaptureFixture) -> None:
    def stat(_: str) -> Any:
        raise OSError(5, "Input/output error")

    room = DiskRoom("/data", stat)
    room.look()
    assert (room.free_percent, caplog.messages) == (100.0, [])

"""Low disk space is reported before it stops the node."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from redraft.server.system.disk_space import DiskSpaceMonitor


def test_a_warning_is_logged_at_ten_percent_free_and_at_each_halving(
    caplog: pytest.LogCaptureFixture,
) -> None:
    free = 0.0

    def stat(_: str) -> Any:
        return SimpleNamespace(f_blocks=100_000, f_bavail=int(free * 1000), f_frsize=1 << 20)

    monitor = DiskSpaceMonitor("/data", stat)
    reported = []
    for free in (10.5, 10, 9.9, 9, 5, 4.9, 4, 2.4, 9.9, 11, 13, 13, 9.9):
        caplog.clear()
        monitor.sample()
        assert monitor.free_percent == free
        reported += [(free, message) for message in caplog.messages]
    nearly_full = "the disk of /data is nearly full: %s%% (%d MB) free; writes that add data may be refused"
    assert reported == [
        (9.9, nearly_full % ("9.9", 9900)),
        (4.9, nearly_full % ("4.9", 4900)),
        (2.4, nearly_full % ("2.4", 2400)),
        (13, "the disk of /data has enough space again: 13.0% free"),
        (9.9, nearly_full % ("9.9", 9900)),
    ]


def test_a_rapidly_filling_disk_is_reported_regardless_of_free_space(caplog: pytest.LogCaptureFixture) -> None:
    free = [140, 120, 90, 70, 60, 60, 120, 80, 80]
    left = iter(free)

    def stat(_: str) -> Any:
        return SimpleNamespace(f_blocks=150, f_bavail=next(left), f_frsize=1 << 20)

    monitor = DiskSpaceMonitor("/data", stat)
    for _ in free:
        monitor.sample()
    soon_full = "the disk of /data will soon be full: 60.0% (90 MB) free; writes that add data may be refused"
    assert caplog.messages == [soon_full, "the disk of /data has enough space again: 40.0% free"]


def test_a_failed_disk_query_is_ignored(caplog: pytest.LogCaptureFixture) -> None:
    def stat(_: str) -> Any:
        raise OSError(5, "Input/output error")

    monitor = DiskSpaceMonitor("/data", stat)
    monitor.sample()
    assert (monitor.free_percent, caplog.messages) == (100.0, [])

"""The probes measure the machine, and not the node's own work."""

from __future__ import annotations

import threading
from types import SimpleNamespace

import pytest

from redraft.node.base.process_info import Delay
from redraft.server.system import probes


class Scheduler:
    """Virtual clocks of a process that gets a share of a CPU, and whose sleeps may end late."""

    def __init__(self, share, late_seconds, is_busy):
        self.wall = self.cpu = 0.0
        self._share, self._late_seconds, self._is_busy = share, late_seconds, is_busy

    def work(self, *_):
        self.wall, self.cpu = self.wall + 0.005 / self._share, self.cpu + 0.005

    def sleep(self, seconds):
        self.wall += seconds + self._late_seconds
        self.cpu += self._late_seconds * self._is_busy


@pytest.mark.parametrize(
    ("share", "late_seconds", "is_busy", "delay_ms"),
    [(1, 0, False, 10), (2, 0, False, 10), (0.1, 0, False, 100), (1, 0.4, False, 50), (1, 2, True, 10)],
    ids=["idle", "two threads", "quota", "suspended", "long commands"],
)
def test_the_cpu_probe_counts_only_time_that_the_process_is_denied(monkeypatch, share, late_seconds, is_busy, delay_ms):
    scheduler = Scheduler(share, late_seconds, is_busy)
    clocks = {"monotonic": lambda: scheduler.wall, "process_time": lambda: scheduler.cpu, "sleep": scheduler.sleep}
    monkeypatch.setattr(probes, "time", SimpleNamespace(**clocks))
    monkeypatch.setattr(probes, "hashlib", SimpleNamespace(pbkdf2_hmac=scheduler.work))
    assert probes.probe_cpu() == Delay(delay_ms, delay_ms)
    assert scheduler.wall < 1.5 + late_seconds


def test_the_disk_probe_does_not_wait_for_a_hung_fsync(monkeypatch, tmp_path):
    released = threading.Event()
    monkeypatch.setattr(probes, "os", SimpleNamespace(fdatasync=lambda _: released.wait()))
    monkeypatch.setattr(probes, "MAX_STEPS", probes.GIL_STEPS + 3)
    delay = probes.probe_disk(tmp_path)
    released.set()
    assert 3 * probes.STEP_MS == delay.least_ms <= delay.most_ms
    assert not [*tmp_path.iterdir()]


def test_a_disk_that_refuses_the_probe_is_neither_slow_nor_fast(tmp_path):
    assert probes.probe_disk(tmp_path / "missing") == Delay(0, probes.MAX_STEPS * probes.STEP_MS)

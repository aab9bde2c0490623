"""The open-loop load generator, against a simulated server and clock."""

from __future__ import annotations

from itertools import repeat

import pytest

from support.tools import TOOLS


class SimulatedPool:
    """One connection to a server with given service times."""

    def __init__(self, service_times: list[float]) -> None:
        self.now = 0.0
        self.idle = True
        self._service_times = iter(service_times)
        self._due = 0.0

    def send(self, request: object, due: float) -> None:
        self.idle, self._due = False, due

    def receive(self, timeout: float) -> list[float]:
        completed = [] if self.idle else [self._due]
        self.now += timeout if self.idle else next(self._service_times)
        self.idle = True
        return completed


def test_a_stall_counts_against_every_request_that_was_due_during_it(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(TOOLS)
    from benchmarks.load import open_loop

    pool = SimulatedPool([0.25, 3, 0.25, 0.25, 0.25, 0.25])
    samples = open_loop(pool, repeat(None), rate=1, seconds=6, clock=lambda: pool.now)
    assert samples == [(0, 0.25), (1, 3), (2, 2.25), (3, 1.5), (4, 0.75), (5, 0.25)]

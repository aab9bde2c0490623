"""The detection of a machine's pauses, against a simulated clock."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from support.tools import TOOLS


def test_only_long_delays_beyond_the_sleep_are_pauses(monkeypatch):
    monkeypatch.syspath_prepend(TOOLS)
    from benchmarks import pauses

    moments, stops, sent = iter([0, 0.006, 0.111, 0.13, 0.165]), iter([False, False, False, True]), []
    monkeypatch.setattr(pauses, "time", SimpleNamespace(monotonic=lambda: next(moments)))
    pauses._watch(SimpleNamespace(poll=lambda _: next(stops), send=sent.append), SimpleNamespace(close=list))
    assert sent[-1] == pytest.approx([100, 30])
    assert pauses.describe_pauses(sent[-1]).endswith("130 ms in total, and 100 ms at the longest.")
    assert pauses.describe_pauses([]) == "The machine did not pause for 20 ms or more."

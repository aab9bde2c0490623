"""Simulated runs with tiny value cache budgets."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from sim.runs.profiles import use_profiles
from sim.runs.run import run

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def cold() -> Iterator[None]:
    use_profiles(["cold", "light", "busy-values"])
    yield
    use_profiles([])


def test_a_run_with_cold_values_passes_and_its_checks_do_not_affect_it(monkeypatch: pytest.MonkeyPatch) -> None:
    outcome = run(2, 8, shards=2, copies=0)
    assert not outcome.violation, outcome.violation
    assert outcome.cache["cold reads"]
    assert outcome.cache["unloads"]
    monkeypatch.setattr("sim.checkers.invariants.DIGEST_EVERY", 1)
    monkeypatch.setattr("sim.checkers.invariants.CHECK_EVERY", 50)
    again = run(2, 8, shards=2, copies=0)
    assert (again.violation, again.digest, again.cache) == ("", outcome.digest, outcome.cache)


def test_a_run_with_spilled_keys_passes() -> None:
    use_profiles(["light", "spilled-keys"])
    outcome = run(2, 8, shards=2, copies=0)
    assert not outcome.violation, outcome.violation
    assert outcome.cache["spills"]

"""The quick tier fits its budget and includes new tests."""

from __future__ import annotations

from support.tiers import plan, select

DURATIONS = {"a.py::fast": 1, "a.py::slow": 50, "b.py::slow": 50, **{f"a.py::many[{n}]": 1 for n in range(10)}}


def test_each_function_runs_the_cases_that_fit():
    limits = plan(DURATIONS, 3)
    assert limits == {"a.py": {"slow": 0, "many": 2}, "b.py": 0}
    new = {"a.py::new", "c.py::new[x::y]"}
    assert select([*DURATIONS, *new], limits) == {"a.py::fast", "a.py::many[2]", "a.py::many[7]", *new}


def test_a_large_budget_runs_everything():
    assert select(DURATIONS, plan(DURATIONS, 200)) == set(DURATIONS)

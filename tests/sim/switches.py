"""Workloads and faults that trigger known bugs and are off by default.

Enable one with `tools/simulate --also KIND`. Remove it from this list once the bug is fixed.
"""

from __future__ import annotations

from collections.abc import Iterable

OFF: dict[str, str] = {}
"""Descriptions by name."""
_on: set[str] = set()
_only: set[str] = set()


def turn_on(kind: str) -> None:
    """Have a kind in the runs of this process. Raises KeyError for one that is none."""
    assert OFF[kind]
    _on.add(kind)


def only(kinds: Iterable[str]) -> None:
    """Have no chaos in the runs of this process but of those kinds."""
    _only.update(kinds)


def chosen(kinds: list[str]) -> list[str]:
    """Those of the kinds of chaos that `only` has left."""
    return [kind for kind in kinds if kind in _only] if _only else kinds


def is_had(kind: str, *, is_drawn: bool) -> bool:
    """Whether a run has a kind of chaos: as it was drawn, unless `only` has named kinds."""
    return kind in _only if _only else is_drawn


def is_on(kind: str) -> bool:
    """Whether a kind is part of runs."""
    return kind not in OFF or kind in _on

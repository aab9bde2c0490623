"""Selects the format of doubles for code that runs in the test process."""

from __future__ import annotations

import pytest

from redraft.resp import doubles


def print_like_redis_7_0(monkeypatch: pytest.MonkeyPatch) -> None:
    """Use 17 digits until the test ends, as a server with `redis-version 7.0.15` does."""
    monkeypatch.setattr(doubles, "is_shortest", False)

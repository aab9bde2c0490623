"""What the scripts of one unit carry from run to run, so that each run repeats the calls of the last."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(slots=True)
class ScriptMemo:
    """Valid for one timestamp and seed."""

    time_ms: int
    seed: int
    time_us: int
    """The reply to TIME."""

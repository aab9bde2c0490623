"""Sets how many examples and seeds randomized tests use: a small fixed number by default.

A soak test multiplies it: `tools/fuzz --tests tests/node --times 50`.
"""

from __future__ import annotations

import os

TIMES = "REDRAFT_TRIES"
"""The environment variable that holds the multiplier."""


def tries(few: int) -> int:
    """Scale the default number of examples by the multiplier."""
    return few * int(os.environ.get(TIMES, "1"))

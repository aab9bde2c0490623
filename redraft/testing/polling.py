"""Waits for a condition in another process."""

from __future__ import annotations

import time
from collections.abc import Callable

TIMEOUT_SECONDS = 120
"""Long enough for an overloaded CI machine."""


def wait_until[T](
    condition: Callable[[], T | None],
    failure: str = "the condition does not hold",
    seconds: float = TIMEOUT_SECONDS,
    *,
    interval_seconds: float = 0.1,
    ignoring: tuple[type[Exception], ...] = (),
) -> T:
    """Call `condition` until its result is true, and return that result. Exceptions in `ignoring` count as false.

    Raises TimeoutError with the text `failure`. Its cause is the last exception that was ignored.
    """
    deadline, cause = time.monotonic() + seconds, None
    while True:
        try:
            if result := condition():
                return result
        except ignoring as error:
            cause = error
        if time.monotonic() >= deadline:
            raise TimeoutError(f"{failure} after {seconds:.4g} s") from cause
        time.sleep(interval_seconds)

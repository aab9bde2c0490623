"""The reply of a long read that has taken a snapshot of its data, and can be completed in time slices.

A handler may return it only while `Context.continues_in` is set, which needs the trait `walks_values`.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

type Steps = Generator[None, None, Any]
"""A computation that yields wherever it may be interrupted, and returns its result. It may raise CommandError."""


class Unfinished:
    """The steps that compute a reply. They must not use the keyspace, which changes between them."""

    __slots__ = ("steps",)

    def __init__(self, steps: Steps) -> None:
        self.steps = steps


def finished[T](steps: Generator[None, None, T]) -> T:
    """Run steps to their end, and return their result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]

"""Divides a search into short steps, and bounds their sum. Work is counted and not timed, so that neither a slow
machine nor a cold value makes a query fail."""

from __future__ import annotations

from collections.abc import Generator, Iterator, Sequence

from redraft.errors import CommandError

type Computation[T] = Generator[float, None, T]
"""A computation that yields the work of each step. A unit takes roughly a microsecond."""

STEP_WORK = 200
"""A loop yields after about this much."""
MAX_WORK = 2_000_000
"""The limit for a search that cannot be interrupted."""
SHORT_WORK = 2048
"""A search that could not be repeated after the loss of a snapshot first tries to finish within this. No TIMEOUT
gives this number, so a shard recognizes such an attempt."""
NO_LIMIT = 1 << 62
TOO_MUCH_WORK = "ERR the query exceeds its TIMEOUT or the work limit: make it more selective, or ask for fewer results"


class Work:
    """The work of one query in one shard, or at its coordinator."""

    __slots__ = ("_limit", "done")

    def __init__(self, limit: int = MAX_WORK) -> None:
        self._limit, self.done = limit, 0.0

    def charge(self, units: float) -> None:
        """Raise CommandError unless this much more work may be done."""
        self.done += units
        if self.done > self._limit:
            raise CommandError(TOO_MUCH_WORK)

    def take(self) -> float:
        """Return the work so far, and start again."""
        done, self.done = self.done, 0.0
        return done


def limited[T](steps: Computation[T], limit: int) -> Computation[T]:
    """The same steps, which raise CommandError once they exceed a limit."""
    if limit == NO_LIMIT:
        return (yield from steps)
    work = Work(limit)
    while True:
        try:
            work.charge(units := next(steps))
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        yield units


def finish[T](steps: Computation[T]) -> T:
    """Run all steps."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        return end.value  # type: ignore[no-any-return]


def spans(length: int, size: int) -> Iterator[slice]:
    """Divide a length into consecutive parts."""
    return (slice(start, min(length, start + size)) for start in range(0, length, size))


def batches[T](items: Sequence[T], size: int) -> Iterator[Sequence[T]]:
    """Divide a sequence into consecutive parts."""
    return map(items.__getitem__, spans(len(items), size))

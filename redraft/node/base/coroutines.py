"""The runner for jobs that take several ticks, so that a sequential protocol can be written as one `async def`.

A job awaits a `Future`, which some callback completes, or a timer (`sleep`). No event loop or thread is involved, so a
job is as deterministic as the rest of the node. There are two ways to run one:

| Class | The job continues | Used by |
|---|---|---|
| `Task` | By itself, in the tick after its future is done | Standbys and Redis replicas |
| `PacedTask` | When its owner calls `step` | Slot migrations, which are throttled; long commands, in time slices |

Use these for any new job. Only the commit protocol (`sharding/transactions/commit/coordinator.py`) and searches
(`features/search/runtime/tasks.py`) drive their generators themselves, and their modules say why.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Coroutine, Generator
from functools import partial
from types import CoroutineType, coroutine
from typing import Any

from redraft.errors import CommandError
from redraft.node.base.state import NodeState, ShardState
from redraft.shard.invocation import INTERNAL_ERROR, depends_on_machine

log = logging.getLogger("redraft.replication")

type Steps[T] = Generator[None, None, T]
"""A long computation that waits for nothing. It yields wherever it may be interrupted, and returns its result."""
CANCELLED = "ERR the request was cancelled"


class Future[T]:
    """A result that one job may await. If the result is a CommandError, awaiting it raises that."""

    def __init__(self) -> None:
        self.is_done = False
        self.result: Any = None
        self.on_done: Callable[[], object] | None = None

    def set(self, result: T | CommandError) -> None:
        """Complete the future, unless it is already done."""
        if not self.is_done:
            self.is_done = True
            self.result = result
            on_done = self.on_done
            self.on_done = None
            if on_done is not None:
                on_done()

    def __await__(self) -> Generator[Future[T], None, T]:
        if not self.is_done:
            yield self
        if isinstance(self.result, CommandError):
            raise CommandError(self.result.text)
        return self.result  # type: ignore[no-any-return]


class PacedTask[T](Future[T]):
    """A job that continues only when its owner calls `step`. Its result is what the job returns."""

    def __init__(self, job: Coroutine[Any, Any, T] | Steps[T]) -> None:
        super().__init__()
        self._job = job
        self._awaited: Future[Any] | None = None
        """The future at which the job has stopped, or None if it can continue at any time."""

    def step(self) -> None:
        """Run the job until it next waits, unless it is waiting for a future. Raises whatever the job raises."""
        if self.is_done or (self._awaited is not None and not self._awaited.is_done):
            return
        self._awaited = None
        try:
            self._awaited = self._job.send(None)
        except StopIteration as end:
            self.set(end.value)

    def close(self) -> None:
        """Stop the job now, where it waits. Its `finally` clauses run, and must not await."""
        self.set(CommandError(CANCELLED))
        self._awaited = None
        self._job.close()

    def __del__(self) -> None:
        job = self._job
        if isinstance(job, CoroutineType) and not (job.cr_suspended or job.cr_running):
            job.close()  # the node stopped before the first step, and Python would warn about that


class Task[T](PacedTask[T]):
    """A job that continues by itself: always at the start of a tick, and never inside the callback that woke it.

    If the job raises an exception, the result is the CommandError that `error_reply` makes of it.
    """

    def __init__(self, node: NodeState[ShardState], job: Coroutine[Any, Any, T]) -> None:
        super().__init__(job)
        self._scheduler = node.scheduler
        self._wake()

    def _wake(self) -> None:
        self._scheduler.begin[self._continue] = None

    def _continue(self) -> None:
        if self.is_done:
            self.close()
            return
        try:
            self.step()
        except Exception as error:  # noqa: BLE001 - `error_reply` logs or raises it
            self.set(error_reply(error, log, repr(self._job)))
            return
        if self._awaited is not None:
            self._awaited.on_done = self._wake
        elif not self.is_done:
            self._wake()

    def cancel(self, error: str = CANCELLED) -> None:
        """Fail the task now, and stop its job in the next tick. The job's `finally` clauses run, and must not await."""
        if not self.is_done:
            self.set(CommandError(error))
            self._wake()


def error_reply(error: Exception, logger: logging.Logger, subject: str) -> CommandError:
    """The result of a job that has raised an exception. A bug is logged, and fails only that job. An error that depends
    on the machine, such as that of a disk, is raised again and stops the node."""
    if isinstance(error, CommandError):
        return CommandError(error.text)
    if depends_on_machine(error):
        raise error
    logger.error("internal error in %s", subject, exc_info=error)
    return CommandError(INTERNAL_ERROR)


@coroutine
def next_step() -> Generator[None]:
    """Wait until the job is stepped again. A job that polls for a condition awaits this in a loop."""
    yield


def sleep(node: NodeState[ShardState], milliseconds: int) -> Future[None]:
    """Return a future that completes after some time, counted from this call."""
    future = Future[None]()
    node.scheduler.timers.at(node.clock.monotonic_ns() + milliseconds * 1_000_000, partial(future.set, None))
    return future


async def in_steps[T](node: NodeState[ShardState], steps: Steps[T]) -> T:
    """Run a generator, one step per tick. A worker thread would make each system call of a tick wait for the GIL."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        await sleep(node, 0)


async def wait_for_any(node: NodeState[ShardState], milliseconds: int, futures: Collection[Future[Any]]) -> None:
    """Wait until one of some futures is done, or some time has passed. None of them is cancelled."""
    if any(future.is_done for future in futures):
        return
    woken = Future[None]()
    wake = partial(woken.set, None)
    for future in futures:
        future.on_done = wake
    timer = node.scheduler.timers.at(node.clock.monotonic_ns() + milliseconds * 1_000_000, wake)
    try:
        await woken
    finally:
        timer.cancel()


async def is_done_within[T](node: NodeState[ShardState], milliseconds: int, future: Future[T]) -> bool:
    """Wait for a future for some time, without cancelling it."""
    await wait_for_any(node, milliseconds, [future])
    return future.is_done

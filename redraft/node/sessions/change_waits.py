"""The sessions that wait in REDRAFT CHANGES. One timer polls a shard's log for all of them.

Invariant: no waiting session has a change between its first index and `_Queue.examined`.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from redraft.commands import errors
from redraft.common.clock import Clock
from redraft.errors import CommandError
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.node.sessions.registry import SessionRegistry
from redraft.node.sessions.session import Session

POLL_NS = 20_000_000

Read = Callable[[int], tuple[list[Any], int]]
"""Returns the changes from a log index, and the first index that it has not read. Raises CommandError."""
_Wait = tuple[int, int, Session, Read]
"""The first index that a session wants, and its id."""


@dataclass(slots=True)
class _Queue:
    waits: list[_Wait] = field(default_factory=list)
    examined: int = 0


class ChangeWaits:
    """A queue for each shard, in order of log index."""

    def __init__(self, registry: SessionRegistry, clock: Clock) -> None:
        self._registry = registry
        self._clock = clock
        self._queues: dict[int, _Queue] = {}

    def wait(self, session: Session, shard: int, first: int, read: Read, timeout_ms: int) -> None:
        """Block a session until there is a change from index `first`, or for `timeout_ms` unless that is 0."""
        if shard not in self._queues:
            self._queues[shard] = _Queue()
            self._poll_later(shard)
        queue = self._queues[shard]
        wait = (first, session.id, session, read)
        insort(queue.waits, wait)
        deadline_ns = self._clock.monotonic_ns() + timeout_ms * 1_000_000 if timeout_ms else None
        end = partial(self._end, queue, wait)
        blocked = Blocked(WaitKind.LOG, deadline_ns, partial(end, []), partial(_remove, queue, wait))
        blocked.on_error = partial(end, CommandError(errors.UNBLOCKED))
        self._registry.block(session, blocked)

    def _end(self, queue: _Queue, wait: _Wait, reply: Any) -> None:
        _remove(queue, wait)
        self._registry.unblock(wait[2], reply)

    def _poll_later(self, shard: int) -> None:
        self._registry.timers.at(self._clock.monotonic_ns() + POLL_NS, partial(self._poll, shard))

    def _poll(self, shard: int) -> None:
        queue = self._queues[shard]
        while queue.waits:
            wait = queue.waits[0]
            first, _, _, read = wait
            try:
                start = max(first, queue.examined)
                changes, unread = read(start)
            except CommandError as error:
                self._end(queue, wait, error.as_reply())
                continue
            if not changes:
                queue.examined = unread if unread > start else queue.examined
                self._poll_later(shard)
                return
            self._end(queue, wait, changes)
        del self._queues[shard]


def _remove(queue: _Queue, wait: _Wait) -> None:
    del queue.waits[bisect_left(queue.waits, wait)]

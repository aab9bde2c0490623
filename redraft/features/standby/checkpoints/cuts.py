"""Checkpoints of local replicas at a cut of all shards (`sharding.transactions.cut`), for backups, exports and
followers.

The replicas are reserved under a token, the cut makes each flush at its index, and the images are then hard-linked.
Anything that interferes, such as a failover, shows as a checkpoint at the wrong index, and the client starts again.

Invariants: a node has one reservation at a time, so clients must reserve nodes in the order of their ids. A client
that never makes its cut postpones flushes by at most `RESERVATION_MS`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import count, islice

from redraft.errors import CommandError, CorruptDataError, StorageError
from redraft.ids import GroupId
from redraft.node.base.coroutines import Future, Task, sleep
from redraft.node.base.jobs import Job, Series
from redraft.node.base.slot_map import shard_index_of
from redraft.node.connections import NodeConnections
from redraft.node.replica.flush.flusher import Flusher, Phase
from redraft.node.replica.flush.storage import Checkpoint
from redraft.node.sessions.sync_request import CUT_MISSED
from redraft.node.shard_context import ShardContext

log = logging.getLogger("redraft.replication")

MAX_CUTS = 4
RESERVATION_MS, POLL_MS = 30_000, 5


class MissedCutError(StorageError):
    """A replica has no intact checkpoint at the cut. Another cut may succeed."""

    def __init__(self, group: GroupId) -> None:
        super().__init__(f"shard {group} {CUT_MISSED}")


class Reservation:
    """One token's checkpoints. Its jobs run in order, so that none uses them after their deletion."""

    def __init__(self, token: bytes, groups: Sequence[GroupId], jobs: Series) -> None:
        self.token, self.groups, self._jobs = token, groups, jobs
        self.taken: dict[GroupId, Checkpoint | str] = {}
        """Each shard's checkpoint, or why it could not be written."""
        self.ready = Future[None]()
        """Completes when the cut can be made."""
        self.is_over = self.is_released = False
        self.is_cut_over = False
        """Whether a replica that has not learned its index never will."""
        self.resources = ExitStack()
        """Closed by the last job."""

    async def run[T](self, action: Callable[[], T]) -> T:
        """Call a function in a worker thread. Raises StorageError."""
        results, failures, done = list[T](), list[tuple[type[StorageError], str]](), Future[None]()

        def run() -> None:
            try:
                results.append(action())
            except (StorageError, CommandError, MemoryError) as error:  # its traceback would keep the files open
                kind = CorruptDataError if isinstance(error, CorruptDataError) else StorageError
                failures.append((kind, str(error) or "out of memory"))

        self._jobs.add(lambda: done.set(None) if self.is_released else Job(run, partial(done.set, None)))
        await done
        if not results:
            kind, text = failures[0] if failures else (StorageError, "the checkpoint was released")
            raise kind(text)
        return results.pop()

    def release(self) -> None:
        """Delete the checkpoints."""
        self.is_released = True
        self._jobs.add(partial(Job, self._close, lambda: None))

    def _close(self) -> None:
        try:
            self.resources.close()
        except StorageError as error:
            log.warning("cannot close a checkpoint: %s", error)


class CutCheckpoints:
    """Creates and holds the checkpoints of each token."""

    def __init__(self, node: NodeConnections[ShardContext]) -> None:
        self._node = node
        self.reservations: dict[bytes, Reservation] = {}
        self._is_taking = False
        self._numbers = count()

    def reserve(self, token: bytes, groups: Sequence[GroupId]) -> Reservation:
        """Queue a reservation, which lasts until `release`."""
        self.release(token)
        reservation = self.reservations[token] = Reservation(token, groups, Series(self._node.jobs.queued))
        self._start_next()
        return reservation

    def release(self, token: bytes) -> None:
        """End a token's reservation, if it has one."""
        if (reservation := self.reservations.pop(token, None)) is not None:
            reservation.release()
            self._start_next()

    async def checkpoint(self, token: bytes, group: GroupId, index: int) -> Checkpoint:
        """Wait for a shard's checkpoint after the cut, and verify it. Raises MissedCutError, StorageError."""
        if (reservation := self.reservations.get(token)) is None:
            raise MissedCutError(group)
        reservation.is_cut_over = True
        await self._wait(reservation, lambda: reservation.is_over)
        if isinstance(taken := reservation.taken.get(group), str):
            raise StorageError(taken)
        if taken is None or taken.index != index or reservation.is_released:
            raise MissedCutError(group)
        try:
            await reservation.run(taken.verify)
        except CorruptDataError as error:
            self._on_corrupt(group, error)
            raise MissedCutError(group) from None
        return taken

    def _start_next(self) -> None:
        waiting = [each for each in islice(self.reservations.values(), MAX_CUTS) if not each.is_over]
        if waiting and not self._is_taking:
            self._is_taking = True
            flushers = {group: self._shard(group).flusher for group in waiting[0].groups}
            Task(self._node, self._take(waiting[0], flushers)).on_done = partial(self._on_taken, waiting[0], flushers)

    def _on_taken(self, reservation: Reservation, unreleased: dict[GroupId, Flusher]) -> None:
        for flusher in unreleased.values():  # after an unexpected error
            flusher.release()
        reservation.is_over, self._is_taking = True, False
        self._start_next()

    async def _take(self, reservation: Reservation, flushers: dict[GroupId, Flusher]) -> None:
        for flusher in flushers.values():
            flusher.reserve(reservation.token)
        await self._wait(reservation, lambda: all(each.can_capture() for each in flushers.values()))
        reservation.ready.set(None)
        until_ms = self._node.monotonic_ms() + RESERVATION_MS
        for group in flushers:
            await self._wait(reservation, partial(self._is_past_cut, reservation, group, until_ms))
        while flushers:
            await self._wait(reservation, lambda: any(each.phase is Phase.IDLE for each in flushers.values()))
            group = min(flushers, key=lambda group: flushers[group].phase is not Phase.IDLE)
            await self._link(reservation, group)
            flushers.pop(group).release()

    async def _wait(self, reservation: Reservation, is_done: Callable[[], bool]) -> None:
        while not (is_done() or reservation.is_released):
            await sleep(self._node, POLL_MS)

    def _is_past_cut(self, reservation: Reservation, group: GroupId, until_ms: int) -> bool:
        if self._node.monotonic_ms() >= until_ms:
            return True
        claim = (shard_ctx := self._shard(group)).flusher.reservation
        return shard_ctx.shard.applied.index >= claim.index if claim and claim.index else reservation.is_cut_over

    async def _link(self, reservation: Reservation, group: GroupId) -> None:
        shard_ctx, name = self._shard(group), f"cut-{next(self._numbers)}"

        def link() -> Checkpoint:
            reservation.resources.callback((checkpoint := shard_ctx.storage.link(name)).delete)
            return checkpoint

        if shard_ctx.flusher.has_stable_image() and not reservation.is_released:
            try:
                reservation.taken[group] = await reservation.run(link)
            except CorruptDataError as error:
                self._on_corrupt(group, error)
            except StorageError as error:
                reservation.taken[group] = str(error)

    def _on_corrupt(self, group: GroupId, error: CorruptDataError) -> None:
        if (shard_ctx := self._shard(group)).shard.has_data:
            shard_ctx.flusher.repair.on_corrupt(error)
            shard_ctx.activate()

    def _shard(self, group: GroupId) -> ShardContext:
        return self._node.shards[shard_index_of(group)]

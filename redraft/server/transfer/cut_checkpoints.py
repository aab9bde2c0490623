"""Checkpoints of local replicas at a cut of all shards (`node.transactions.cut`), for backups, exports and SYNC.

The replicas are reserved under a token, the cut makes each flush at its index, and the images are then hard-linked.
Anything that interferes, such as a failover, shows as a checkpoint at the wrong index, and the client starts again.

Invariants: a node has one reservation at a time, so clients must reserve nodes in the order of their ids. A client
that never makes its cut postpones flushes by at most `RESERVATION_SECONDS`.
"""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import count
from pathlib import Path

import trio

from redraft.errors import CommandError, CorruptDataError, StorageError
from redraft.ids import GroupId
from redraft.node.base.slot_map import shard_index_of
from redraft.node.node import Node
from redraft.node.replica.flush.flusher import Flusher, Phase
from redraft.node.sessions.session import Session
from redraft.node.sessions.sync_request import CUT_MISSED
from redraft.node.transactions.cut import Cut
from redraft.raft.messages import SnapshotMeta
from redraft.server.store.image_state import verify_checkpoint
from redraft.server.store.shard_storage import EXPORT_PREFIX, DiskShardStorage

MAX_CUTS = 4
RESERVATION_SECONDS = 30.0
POLL_SECONDS = 0.005


class MissedCutError(StorageError):
    """A replica has no intact checkpoint at the cut. Another cut may succeed."""

    def __init__(self, group: GroupId) -> None:
        super().__init__(f"shard {group} {CUT_MISSED}")


@dataclass
class _Reservation:
    session: Session
    directories: dict[GroupId, Path]
    taken: dict[GroupId, SnapshotMeta | StorageError] = field(default_factory=dict)
    is_over: trio.Event = field(default_factory=trio.Event)
    is_cut_over: bool = False
    """Whether a replica that has not learned its index never will."""


class CutCheckpoints:
    """Creates and holds the checkpoints of each token."""

    def __init__(self, node: Node, storages: Mapping[GroupId, DiskShardStorage], wake: Callable[[], None]) -> None:
        self._node = node
        self._storages = storages
        self._wake = wake
        self._reservations: dict[bytes, _Reservation] = {}
        self._semaphore = trio.Semaphore(MAX_CUTS)
        self._reserving = trio.Lock()
        self._numbers = count()

    @asynccontextmanager
    async def reserved(self, session: Session, token: bytes, groups: Sequence[GroupId]) -> AsyncIterator[None]:
        """Enter when the replicas are ready for a cut, and delete their checkpoints on exit."""
        name = f"{EXPORT_PREFIX}cut-{next(self._numbers)}"
        directories = {group: self._storages[group].image.path.with_name(name) for group in groups}
        reservation = self._reservations[token] = _Reservation(session, directories)
        try:
            async with self._semaphore, trio.open_nursery() as nursery:
                await nursery.start(self._take, token, reservation)
                yield
                nursery.cancel_scope.cancel()
        except ExceptionGroup as errors:
            if len(errors.exceptions) > 1:
                raise
            raise errors.exceptions[0] from None  # the nursery wraps the caller's own error
        finally:
            self._reservations.pop(token, None)
            reservation.is_over.set()
            for directory in directories.values():
                shutil.rmtree(directory, ignore_errors=True)

    async def cut(self, session: Session, token: bytes) -> Cut | CommandError:
        """Make a cut with this node as the coordinator."""
        send, receive = trio.open_memory_channel[Cut | CommandError](1)
        self._node.transactions.cut(session, token, send.send_nowait)
        self._wake()
        return await receive.receive()

    async def checkpoint(self, token: bytes, group: GroupId, index: int) -> Path:
        """Wait for a shard's checkpoint after the cut, and verify it. Raises MissedCutError, StorageError."""
        if (reservation := self._reservations.get(token)) is None:
            raise MissedCutError(group)
        reservation.is_cut_over = True
        await reservation.is_over.wait()
        taken = reservation.taken.get(group)
        if isinstance(taken, StorageError):
            raise taken
        if taken is None or taken.index != index:
            raise MissedCutError(group)
        try:
            await trio.to_thread.run_sync(verify_checkpoint, reservation.directories[group], taken)
        except CorruptDataError as error:
            if self._reservations.get(token) is reservation:  # otherwise its files were deleted meanwhile
                self._on_corrupt(group, error)
        else:
            return reservation.directories[group]
        raise MissedCutError(group)  # outside the handler, whose exception keeps the files open

    async def _take(self, token: bytes, reservation: _Reservation, task_status: trio.TaskStatus[None]) -> None:
        flushers = {group: self._flusher(group) for group in reservation.directories}
        async with self._reserving:
            try:
                for flusher in flushers.values():
                    flusher.reserve(token)
                await self._wait(reservation, lambda: all(each.can_capture() for each in flushers.values()))
                task_status.started()
                with trio.move_on_after(RESERVATION_SECONDS):
                    for group in flushers:
                        await self._wait(reservation, partial(self._is_past_cut, reservation, group))
                while flushers:
                    await self._wait(reservation, lambda: any(each.phase is Phase.IDLE for each in flushers.values()))
                    group = min(flushers, key=lambda group: flushers[group].phase is not Phase.IDLE)
                    await self._link(reservation, group)
                    flushers.pop(group).release()
            finally:
                for flusher in flushers.values():
                    flusher.release()
                reservation.is_over.set()
                self._wake()

    async def _wait(self, reservation: _Reservation, is_done: Callable[[], bool]) -> None:
        self._wake()
        while not (is_done() or reservation.session.closed):
            await trio.sleep(POLL_SECONDS)

    def _is_past_cut(self, reservation: _Reservation, group: GroupId) -> bool:
        shard_ctx = self._node.shards[shard_index_of(group)]
        claim = shard_ctx.flusher.reservation
        return shard_ctx.shard.applied.index >= claim.index if claim and claim.index else reservation.is_cut_over

    async def _link(self, reservation: _Reservation, group: GroupId) -> None:
        if self._flusher(group).has_stable_image():
            copy = partial(self._storages[group].copy_to, reservation.directories[group])
            try:
                reservation.taken[group] = await trio.to_thread.run_sync(copy)
            except CorruptDataError as error:
                self._on_corrupt(group, error)
            except StorageError as error:
                reservation.taken[group] = StorageError(str(error))

    def _on_corrupt(self, group: GroupId, error: CorruptDataError) -> None:
        shard_ctx = self._node.shards[shard_index_of(group)]
        if shard_ctx.shard.is_held:
            shard_ctx.flusher.repair.on_corrupt(error)
            shard_ctx.activate()

    def _flusher(self, group: GroupId) -> Flusher:
        return self._node.shards[shard_index_of(group)].flusher

"""Serves this node's checkpoints to the node that makes a full copy (`stream.full_copy`).

A copy is a series of numbered steps. A repeated step is not executed again, so the reader polls a slow one and repeats
a lost one. The checkpoints are deleted when their lease is not renewed.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from types import NoneType

import msgspec

from redraft.errors import CommandError, StorageError
from redraft.features.standby.checkpoints import effect_records, rdb_records
from redraft.features.standby.checkpoints.cuts import MAX_CUTS, CutCheckpoints, MissedCutError, Reservation
from redraft.features.standby.checkpoints.rdb_records import Requirements
from redraft.ids import GroupId, NodeId
from redraft.keyspace.indexes import encode_definitions
from redraft.keyspace.ownership import Ownership
from redraft.node.base.coroutines import Task, is_done_within
from redraft.node.base.slot_map import shard_index_of
from redraft.node.base.timers import Timer
from redraft.node.connections import NodeConnections
from redraft.node.replica.flush.storage import Checkpoint
from redraft.node.sessions.sync_request import RdbContents
from redraft.node.shard_context import ShardContext
from redraft.node.transport.queries import QueryKind
from redraft.rdb.formats import FORMATS

LEASE_MS, ANSWER_MS = 30_000, 1000
READ_CHUNKS = 2
MAX_COPIES = MAX_CUTS - 1
"""Leaves room for a backup, however slowly followers read."""
BUSY = "TRYAGAIN too many full copies are in progress"
EFFECTS = "effects"
"""The encoding for a standby. The others are the names of RDB formats."""


class _Action(msgspec.Struct, frozen=True, array_like=True, tag=True):
    pass


class Reserve(_Action, frozen=True):
    """Prepare replicas for the cut."""

    groups: list[GroupId]


class Verify(_Action, frozen=True):
    """Wait for the checkpoints of the reserved ones among these shards. Gets the library from the owner of slot 0."""

    indexes: dict[int, int]


class Survey(_Action, frozen=True):
    """Gets the `requirements`."""


class Measure(_Action, frozen=True):
    """Gets the `size_bytes` of all chunks."""

    encoding: str


class Pull(_Action, frozen=True):
    """Gets the next `chunks`, or none after the last."""

    encoding: str


Action = Reserve | Verify | Survey | Measure | Pull


class HolderRequest(msgspec.Struct, frozen=True, array_like=True):
    token: bytes
    number: int
    action: Action


class Result(msgspec.Struct, frozen=True, array_like=True):
    is_pending: bool = False
    error: str = ""
    functions: dict[str, bytes] = {}
    indexes: bytes = b""
    requirements: Requirements = Requirements()
    size_bytes: int = 0
    chunks: list[bytes] = []


STEP = QueryKind("copy.step", HolderRequest, Result)
RENEW = QueryKind("copy.renew", bytes, NoneType)
RELEASE = QueryKind("copy.release", bytes, NoneType)


@dataclass(slots=True)
class _Held:
    reservation: Reservation
    lease: Timer
    number: int = -1
    task: Task[Result] | None = None
    checkpoints: list[Checkpoint] = field(default_factory=list)
    chunks: Iterator[bytes] | None = None


class CheckpointHolder:
    """See the module."""

    def __init__(self, node: NodeConnections[ShardContext], cuts: CutCheckpoints) -> None:
        self._node, self._cuts = node, cuts
        self._held: dict[bytes, _Held] = {}
        node.network.queries.serve_later(STEP, self._on_step)
        node.network.queries.serve(RENEW, self._renew)
        node.network.queries.serve(RELEASE, lambda _, token: self._release(token))

    def _lease(self, token: bytes) -> Timer:
        return self._node.scheduler.timers.after(self._node.running, LEASE_MS, partial(self._release, token))

    def _renew(self, sender: NodeId, token: bytes) -> None:
        if (held := self._held.get(token)) is not None:
            held.lease.cancel()
            held.lease = self._lease(token)

    def _release(self, token: bytes) -> None:
        if (held := self._held.pop(token, None)) is not None:
            held.lease.cancel()
            if held.task is not None:
                held.task.cancel()
            self._cuts.release(token)

    def _on_step(self, sender: NodeId, step: HolderRequest, respond: Callable[[Result], None]) -> None:
        node, token = self._node, step.token
        if token not in self._held and isinstance(step.action, Reserve) and not node.loading:
            if len(self._held) >= MAX_COPIES:
                respond(Result(error=BUSY))
                return
            groups = step.action.groups
            if all(shard_index_of(group) < len(node.shards) for group in groups):
                self._held[token] = _Held(self._cuts.reserve(token, groups), self._lease(token))
        if (held := self._held.get(token)) is None:
            respond(Result(error=f"TRYAGAIN node {node.id} has no checkpoints for this copy"))
            return
        if held.task is None or step.number > held.number:
            held.number, held.task = step.number, Task(node, self._execute(held, step.action))
        Task(node, self._answer(held.task, respond))

    async def _answer(self, task: Task[Result], respond: Callable[[Result], None]) -> None:
        try:
            respond(await task if await is_done_within(self._node, ANSWER_MS, task) else Result(is_pending=True))
        except CommandError as error:
            respond(Result(error=error.text))

    async def _execute(self, held: _Held, action: Action) -> Result:
        run = held.reservation.run
        try:
            match action:
                case Reserve():
                    await held.reservation.ready
                    return Result()
                case Verify(indexes):
                    return await self._verify(held, indexes)
                case Survey():
                    return Result(requirements=await run(partial(rdb_records.requirements_of, held.checkpoints, 0)))
                case Measure(encoding):
                    chunks, size_bytes = _open(held, encoding), 0
                    while found := await run(partial(_next_chunks, chunks)):
                        size_bytes += sum(map(len, found))
                    return Result(size_bytes=size_bytes)
                case Pull(encoding):
                    held.chunks = held.chunks or _open(held, encoding)
                    return Result(chunks=await run(partial(_next_chunks, held.chunks)))
        except MissedCutError as error:
            return Result(error=f"TRYAGAIN {error}")
        except StorageError as error:
            return Result(error=f"ERR node {self._node.id} cannot copy its data: {error}")

    async def _verify(self, held: _Held, indexes: dict[int, int]) -> Result:
        reservation, result = held.reservation, Result()
        reservation.is_cut_over = True
        for group in [each for each in reservation.groups if each in indexes]:
            held.checkpoints.append(checkpoint := await self._cuts.checkpoint(reservation.token, group, indexes[group]))
            keyspace = (await reservation.run(checkpoint.point)).keyspace
            if (keyspace.ownership or Ownership(self._node.slot_map.initial_slots(group))).owns(0):
                definitions = encode_definitions(keyspace.library.indexes) if keyspace.library.indexes else b""
                result = Result(functions=keyspace.library.functions, indexes=definitions)
        return result


def _open(held: _Held, encoding: str) -> Iterator[bytes]:
    held.reservation.resources.callback((chunks := _chunks(held.checkpoints, encoding)).close)
    return chunks


def _next_chunks(chunks: Iterator[bytes]) -> list[bytes]:
    return [*islice(chunks, READ_CHUNKS)]


def _chunks(checkpoints: list[Checkpoint], encoding: str) -> Generator[bytes]:
    """Nothing counts as expired, since later effects may refer to it."""
    for each in checkpoints:
        if encoding == EFFECTS:
            yield from effect_records.chunks(each)
        else:
            yield from rdb_records.chunks(each, RdbContents(functions=False), FORMATS[encoding], now_ms=0)

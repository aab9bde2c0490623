"""Schedules the slot migrations whose source this node leads, one at a time per shard.

`task` implements the steps. This module starts and retries migrations, abandons them on a leader change, and
incrementally deletes the keys that finished ones leave behind.

Invariant: each migration has at most one task, and only on the source's leader.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING

from redraft.cluster.slot_moves import Moves, active
from redraft.commands.command import Kind
from redraft.commands.slot_moves import MORE, pack_slots
from redraft.ids import GroupId
from redraft.levels import TRANSACTIONS
from redraft.node.base.coroutines import Future
from redraft.node.base.slot_map import shard_index_of
from redraft.node.resources import NodeResources
from redraft.node.shard_context import ShardContext
from redraft.resp.encoder import encode
from redraft.shard import cold_keys
from redraft.sharding.migration.commit_delay import CommitDelay
from redraft.sharding.migration.index_pacing import IndexPacing
from redraft.sharding.migration.internal_client import InternalCommand, LogJob, ShardLogs, leads
from redraft.sharding.migration.pause_stats import PauseStats
from redraft.sharding.migration.payload_elision import PREPARED_KEYS, PayloadElision
from redraft.sharding.migration.retirement import RetiredShardCleaner
from redraft.sharding.migration.task import FINAL_ATTEMPT, MigrationProgress, MigrationTask, is_sealed
from redraft.sharding.migration.throttle import MAX_URGENCY, MigrationThrottle

if TYPE_CHECKING:
    from redraft.keyspace.ownership import Ownership

log = logging.getLogger("redraft.cluster")

PAUSE_TICKS = 5
"""Raft ticks before a failed attempt is retried."""
STUCK_TICKS = 100
"""Raft ticks before a retry after a persistent error."""
STALLED_TICKS = 10
"""Raft ticks after which a prepared transaction counts as stalled."""
PREPARE_STEPS, PREPARE_NS = 8, 2_000_000
"""The limits of indexing keys by slot, per Raft tick on a busy node and otherwise per tick. All replicas do this at the
same time."""
TICK_BUDGET_MS = 4
"""Time budget per tick for migrations."""


class MigrationManager:
    """Runs the migrations whose source this node leads."""

    def __init__(self, node: NodeResources[ShardContext], payload_elision: PayloadElision) -> None:
        self._node = node
        self._payload_elision = payload_elision
        self._registry = node.registry
        self._slot_map = node.slot_map
        self._jobs: dict[int, LogJob] = {}
        """The running migrations, by move number."""
        self.progress: dict[int, MigrationProgress] = {}
        self.unprepared: set[GroupId] = set()
        """Shards whose slot index is still being built; their migrations cannot start yet."""
        self._retry_ticks: dict[int, int] = {}
        """Raft ticks until the next attempt of a move."""
        self._clearing: dict[GroupId, LogJob] = {}
        self._throttle = MigrationThrottle(node.settings)
        RetiredShardCleaner(node)
        self._pauses = PauseStats()
        self._with_leftovers: list[ShardContext] = []
        """The shards that have keys of a migration which may be over."""
        self._stepped_ms = -1
        """The start of the last tick that worked on moves."""
        self._schedule = node.scheduler.collect.task(lambda: self.step(), self._is_running)
        self._schedule_tick = node.scheduler.raft_tick.task(self.tick, self._needs_ticks)
        node.slots_changed.subscribe(self._on_slots_changed)

    def stuck_moves(self) -> Moves:
        """The migrations whose source this node leads, and that keep failing with a persistent error."""
        moves = self._node.config.metadata.moves
        return {
            number: moves[number]
            for number, progress in sorted(self.progress.items())
            if number in moves
            and not moves[number].is_cancelled
            and progress.has_unsolved_problem()
            and self._node.shards[shard_index_of(moves[number].source)].is_effective_leader()
        }

    def warnings(self) -> Iterator[str]:
        """Describe the `stuck_moves`."""
        for number in self.stuck_moves():
            problem = self.progress[number].problem
            yield f"move {number} is stuck: {problem} (remove the cause, or redraft cancel {number})"

    def _on_slots_changed(self) -> None:
        self._with_leftovers = [
            shard_ctx
            for shard_ctx in self._node.shards
            if (own := shard_ctx.shard.keyspace.ownership) and (own.leaving or own.coming)
        ]
        self._schedule_tick()

    def _is_running(self) -> bool:
        return bool(self._jobs or self._clearing or self.unprepared)

    def _needs_ticks(self) -> bool:
        return bool(self._node.config.metadata.moves or self._retry_ticks or self._with_leftovers) or self._is_running()

    def step(self) -> None:
        """Continue the moves whose commands were answered. Where this node leads both shards, answers come at once; so
        work beyond `TICK_BUDGET_MS` waits for the next tick, which then follows immediately."""
        prepares = bool(self.unprepared) and self._throttle.is_quiet()
        if not self._jobs and not self._clearing and not prepares:
            return
        node = self._node
        passed_ms = node.clock.monotonic_ns() // 1_000_000 - node.steady_ms
        if self._stepped_ms == node.steady_ms and passed_ms >= TICK_BUDGET_MS:
            node.scheduler.request_tick()
        else:
            self._stepped_ms = node.steady_ms
            if prepares:  # a busy node does this once per Raft tick
                self.unprepared = self._prepare(node.config.metadata.moves)
                if self.unprepared:
                    node.scheduler.request_tick()
            may_step = self._may_step()
            for number, job in list(self._jobs.items()):
                if (may_step or self.progress[number].urgency >= MAX_URGENCY) and not self._is_suspended(number):
                    job.step()
            for job in list(self._clearing.values()) if may_step and not node.config.metadata.recovery else ():
                job.step()

    def _may_step(self) -> bool:
        """Ask the throttle for one step of each migration and cleanup."""
        node = self._node
        urgencies = [self.progress[number].urgency for number in self._jobs]
        urgency = max([0, *[urgency for urgency in urgencies if urgency < MAX_URGENCY]])
        unanswered = sum([job.logs.count_unanswered() for job in (*self._jobs.values(), *self._clearing.values())])
        self._throttle.record_work(node.stats.counters.tick_us, node.steady_ms)
        return self._throttle.try_acquire(node.steady_ms, urgency, unanswered, self._measure_delays())

    def _measure_delays(self) -> list[CommitDelay]:
        """Update and return the commit delays of the throttled jobs."""
        throttled = dict.fromkeys(self._clearing.values(), True)
        for number, job in self._jobs.items():
            throttled[job] = self.progress[number].urgency < MAX_URGENCY and not self._is_suspended(number)
        for job, is_throttled in throttled.items():
            job.logs.time_answers(is_throttled=is_throttled and not self._throttle.is_quiet())
        return [job.logs.delay for job, is_throttled in throttled.items() if is_throttled]

    def _is_suspended(self, number: int) -> bool:
        """Whether an unsealed migration must wait, because a local replica of one of its shards has a stalled
        transaction. Its cut-over would freeze the slots without being able to finish. A write stall suspends too."""
        node = self._node
        move = node.config.metadata.moves.get(number)
        if move is None or move.is_cancelled:
            return False
        source = node.shards[shard_index_of(move.source)]
        destination = node.shards[shard_index_of(move.to)]
        if source.shard.closed or is_sealed(source, number):
            return False
        return node.is_write_stalled or any(
            shard_ctx.clocks.now_ms() - prepared.header.time_ms >= STALLED_TICKS * node.settings.heartbeat_interval
            for shard_ctx in (source, destination)
            for prepared in shard_ctx.shard.keyspace.ledger.all_prepared()
        )

    def tick(self) -> None:
        """Start ready migrations, and abandon those whose source has a new leader."""
        node = self._node
        table = node.config.metadata
        self._node.peers.set_elision(self._payload_elision.elide if table.moves else None)
        if table.recovery:
            return  # slot ownership is being recovered
        for number, job in list(self._jobs.items()):
            move = table.moves.get(number)
            if job.is_done or move is None or not leads(node.shards[shard_index_of(move.source)], job.term):
                job.close()
                del self._jobs[number]
                is_stuck = number in self.progress and self.progress[number].is_stuck
                self._retry_ticks[number] = STUCK_TICKS if is_stuck else PAUSE_TICKS
        for number in [number for number in self._retry_ticks if number not in table.moves]:
            del self._retry_ticks[number]
            self.progress.pop(number, None)
        if table.moves or self._clearing:
            self._pauses.keep(table.moves)
            self._sample_load()
        unprepared = self._prepare(table.moves)
        self.unprepared = unprepared
        for number in active(table.moves) if table.moves else ():
            move = table.moves[number]
            if max(shard_index_of(move.source), shard_index_of(move.to)) >= len(node.shards):
                continue  # the shard is about to be created locally
            shard_ctx = node.shards[shard_index_of(move.source)]
            if unprepared & {move.source, move.to} and not (move.is_cancelled or is_sealed(shard_ctx, number)):
                continue  # wait for the slot index, which a cancelled or sealed move does not need
            if shard_ctx.shard.raft.leader is not None:
                shard_ctx.activate()  # a shard must not quiesce during a migration
            pause_us = self._pauses.sample(
                number, node.clock.monotonic_ns(), is_sealed=self._is_frozen(shard_ctx, number)
            )
            most = PAUSE_TICKS if move.is_cancelled else STUCK_TICKS
            self._retry_ticks[number] = max(0, min(self._retry_ticks.get(number, 0), most) - 1)
            if (
                number in self._jobs
                or not shard_ctx.is_ready_leader
                or (self._retry_ticks[number] and not is_sealed(shard_ctx, number))
            ):
                continue
            progress = self.progress.get(number)
            if progress is None:
                progress = MigrationProgress(node.clock.monotonic_ns(), shard_ctx.clocks.now_ms())
                self.progress[number] = progress
            progress.pause_us = max(progress.pause_us, pause_us)
            logs = ShardLogs(node, self._registry)
            task = MigrationTask(node, self._payload_elision, number, move, progress, self._throttle, logs)
            self._jobs[number] = LogJob(task.run, logs, task.term)
        self._clear()
        self._schedule()
        self.step()

    def _sample_load(self) -> None:
        node = self._node
        executors = [shard_ctx.shard.executor for shard_ctx in node.shards]
        executed_ns = sum(
            [command.statistics.nanoseconds for command in node.table if command.kind is not Kind.SESSION]
        )
        self._throttle.sample(
            sum([executor.commands + executor.followed for executor in executors]), node.steady_ms, executed_ns
        )

    def _is_frozen(self, shard_ctx: ShardContext, number: int) -> bool:
        """Whether a migration's slots are frozen, according to the local replica of its source."""
        ownership = shard_ctx.shard.keyspace.ownership
        leaving = None if ownership is None else ownership.leaving.get(number)
        return leaving is not None and not leaving.is_transferred and number not in self._slot_map.completed_moves

    def _prepare(self, moves: Moves) -> set[GroupId]:
        """Advance the slot index and key counts of migrating shards, in move order. Returns the unfinished shards."""
        groups = dict.fromkeys(group for move in moves.values() for group in (move.source, move.to))
        shards = [
            shard_ctx
            for group in groups
            for shard_ctx in self._node.shards[shard_index_of(group) : shard_index_of(group) + 1]
        ]
        shards = [shard_ctx for shard_ctx in shards if _prepare_keys(shard_ctx, 0)]
        if shards:
            end_ns = self._node.clock.monotonic_ns() + PREPARE_NS
            steps = 0
            while shards and steps < PREPARE_STEPS and (not steps or self._node.clock.monotonic_ns() < end_ns):
                if _prepare_keys(shards[0], PREPARED_KEYS):
                    steps += 1
                else:
                    del shards[0]
        return {shard_ctx.shard.group for shard_ctx in shards}

    def _clear(self) -> None:
        """Start deleting the leftovers of finished migrations on the shards that this node leads."""
        for group in [group for group, job in self._clearing.items() if job.is_done]:
            del self._clearing[group]
        table = self._node.config.metadata
        for shard_ctx in self._with_leftovers:
            ownership = shard_ctx.shard.keyspace.ownership
            if ownership is None or shard_ctx.shard.raft.leader is None or shard_ctx.shard.group in self._clearing:
                continue
            numbers = (*ownership.leaving, *ownership.coming)
            over = [number for number in numbers if number <= table.last_move and number not in table.moves]
            if over:
                shard_ctx.activate()
            if over and shard_ctx.is_ready_leader:
                group = shard_ctx.shard.group
                logs = ShardLogs(self._node, self._registry)
                indexing = IndexPacing(self._node, shard_ctx, group, logs)
                prefetch = partial(self._prefetch_leftovers, shard_ctx, over[0])
                clearing = partial(_clear_leftovers, logs, group, over[0], ownership, table.level, indexing, prefetch)
                self._clearing[group] = LogJob(clearing, logs, shard_ctx.shard.raft.term)

    def _prefetch_leftovers(self, shard_ctx: ShardContext, number: int) -> Future[None]:
        return self._node.memory.prefetcher.read(cold_keys.of_leftovers(shard_ctx.shard.keyspace, number))


def _prepare_keys(shard_ctx: ShardContext, keys: int) -> bool:
    """Index or count about this many keys. Returns whether work remains."""
    keyspace = shard_ctx.shard.keyspace
    return keyspace.prepare_slots(keys) or keyspace.count_slots(keys)


async def _clear_leftovers(
    logs: ShardLogs,
    group: GroupId,
    number: int,
    ownership: Ownership,
    level: int,
    indexing: IndexPacing,
    prefetch: Callable[[], Future[None]],
) -> None:
    """Delete the keys that a finished migration has left in a shard, a portion with each command."""
    if number in ownership.leaving:  # this tells a recovery that the keys are no longer complete
        slots = pack_slots(ownership.leaving[number].slots)
        argv = [b"REDRAFT", b"DECLINE", b"%d" % number, b"%d" % FINAL_ATTEMPT, slots, b""]
        await logs.call(InternalCommand(group, argv))
    answer = encode(MORE, 2)
    while answer == encode(MORE, 2):
        await indexing.drain()
        await logs.wait_for(prefetch())
        answer = await logs.call(InternalCommand(group, [b"REDRAFT", b"CLEAR", b"%d" % number]))
    if level >= TRANSACTIONS and not ownership.slots:
        await logs.call(InternalCommand(group, [b"REDRAFT", b"CLEAR-LIBRARY"]))

"""Queues a node's cross-shard operations and commits them in batches.

Invariant: there is one attempt at a time. The shards' ledgers rely on this to remember only its last commit.
"""

from __future__ import annotations

from collections.abc import Callable, Generator

from redraft.error_codes import NO_LEADER, UNKNOWN_OUTCOME
from redraft.node.transactions.attempt import Attempt
from redraft.node.transactions.environment import Environment
from redraft.node.transactions.local_reads import read_merged
from redraft.node.transactions.operation import Operation

MAX_BATCH_WEIGHT = 4000
"""A batch takes no more operations at this weight: a few time slices of work, or 4 MB."""
MAX_RETRIES = 100
"""Only failures and migrations abort an attempt; contention does not."""


class Coordinator:
    """Runs attempts until each operation is completed or failed."""

    def __init__(self, env: Environment) -> None:
        self._env = env
        self.queue: list[Operation] = []
        self.prefetching: dict[Operation, None] = {}
        """The operations that join the queue once their cold values are staged."""
        self._weight = 0
        self.attempt: Attempt | None = None
        self._steps: Generator[None, None, list[Operation]] | None = None

    def advance(self) -> None:
        """Continue the current attempt."""
        if self._steps is None:
            return
        if self.queue and self.attempt is not None and self.attempt.is_open:
            self._fill(self.attempt.operations, self.attempt.locks.suits)
        try:
            next(self._steps)
        except StopIteration as end:
            self.attempt = self._steps = None
            self._retry(end.value)

    def _retry(self, operations: list[Operation]) -> None:
        self._env.statistics.retries += len(operations)
        for operation in operations:
            operation.retries += 1
            if operation.retries > MAX_RETRIES:
                operation.fail(NO_LEADER)
        self.queue[:0] = [each for each in operations if each.retries <= MAX_RETRIES]

    def can_start(self) -> bool:
        """Whether `start` has anything to do."""
        outages, version = self._env.availability.outages, self._env.slot_map.version
        return self.attempt is None and any(
            each.map_version != version or each.shards.isdisjoint(outages) for each in self.queue
        )

    def start(self) -> None:
        """Start an attempt with the oldest operations whose shards are available."""
        queue, self.queue = self.queue, []
        self.queue[:0] = read_merged(self._env, queue)
        batch: list[Operation] = []
        self._weight = 0
        self._fill(batch, lambda _: True)
        if batch:
            self.attempt = Attempt(self._env, batch)
            self._steps = self.attempt.steps()

    def _fill(self, batch: list[Operation], suits: Callable[[Operation], bool]) -> None:
        slot_map, outages = self._env.slot_map, self._env.availability.outages
        queue, self.queue = self.queue, []
        for operation in queue:
            if operation.map_version != slot_map.version:
                operation.map_version = slot_map.version
                operation.plan(slot_map)
            if self._weight < MAX_BATCH_WEIGHT and operation.shards.isdisjoint(outages) and suits(operation):
                batch.append(operation)
                self._weight += operation.weight
            else:
                self.queue.append(operation)

    def tick(self) -> None:
        """Enforce timeouts. Called once per heartbeat interval."""
        if self.attempt is not None:
            self.attempt.tick()
        if errors := self._env.availability.tick({shard for each in self.queue for shard in each.shards}):
            for operation in self.queue:
                if not operation.shards.isdisjoint(errors):
                    operation.refuse(errors)
                    operation.map_version = 0

    def fail_all(self) -> None:
        """Fail all operations, because the node is shutting down."""
        attempt, queue, self.queue = self.attempt, [*self.queue, *self.prefetching], []
        self.prefetching.clear()
        if attempt is not None and self._steps is not None:
            self._steps.close()
            self.attempt = self._steps = None
            for operation in attempt.operations:
                operation.fail(NO_LEADER if attempt.ballot is None or operation.is_read_only else UNKNOWN_OUTCOME)
        for operation in queue:
            operation.fail(NO_LEADER)

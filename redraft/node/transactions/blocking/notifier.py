"""A shard leader's handling of placeholders: it wakes their nodes, and evicts those that would delay other waiters.

All placeholders of a node are evicted if its link is lost, or if it leaves a wake-up unanswered for an election
timeout. That also happens when another shard of the command is unavailable. A live node registers them again.
"""

from __future__ import annotations

from collections.abc import Callable
from collections.abc import Set as AbstractSet

from redraft.commands.placeholders import removal
from redraft.ids import NodeId
from redraft.keyspace.waiters import Waiter
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices
from redraft.node.transport.transaction_messages import TransactionMessage, Wake
from redraft.slots import key_slot


class Notifier:
    """Acts for one shard while this node leads it."""

    def __init__(
        self,
        node: NodeServices[ShardContext],
        shard_ctx: ShardContext,
        send: Callable[[NodeId, TransactionMessage], None],
    ) -> None:
        self._node = node
        self._shard_ctx = shard_ctx
        self._shard = shard_ctx.shard
        self._send = send
        self._unanswered_ms: dict[int, int] = {}
        """How long ago each placeholder was woken, by token. Counted in ticks, so a stall of this node adds little."""
        self._has_timer = False
        shard_ctx.blocking.placeholder_woken.subscribe(self._wake)
        shard_ctx.blocking.placeholder_registered.subscribe(self._on_registered)
        shard_ctx.blocking.sealing.subscribe(self._on_sealing)
        shard_ctx.leadership.lost.subscribe(self._unanswered_ms.clear)

    def withdraw(self, token: int) -> None:
        """Remove the placeholder of a wait that has ended. A stalled transaction makes the shard reject that, so it is
        repeated until the placeholder is gone."""
        waiter = self._shard.keyspace.waiters.placeholders.get(token)
        if waiter is not None and self._shard.raft.leader is not None:
            self._remove(waiter, retries=False)
            due_ns = self._node.clock.monotonic_ns() + self._node.settings.election_timeout * 1_000_000
            self._node.registry.timers.at(due_ns, lambda: self.withdraw(token))

    def evict(self, node: int) -> None:
        """Remove all placeholders of a node."""
        for waiter in self._shard.keyspace.waiters.placeholders.values():
            if waiter.node == node:
                self._remove(waiter, retries=True)

    def _wake(self, waiter: Waiter) -> None:
        if self._shard.raft.leader is not None and waiter.token not in self._unanswered_ms:
            self._unanswered_ms[waiter.token] = 0
            self._send(NodeId(waiter.node), Wake(self._shard.group, waiter.token))
            self._schedule_tick()

    def _on_registered(self, token: int) -> None:
        self._unanswered_ms.pop(token, None)

    def _on_sealing(self, slots: AbstractSet[int]) -> None:
        """Remove the placeholders with keys on both sides of a migration. The seal would do so without telling the
        watchers of the keys that stay."""
        for waiter in self._shard.keyspace.waiters.placeholders.values():
            if len({key_slot(key) in slots for key in waiter.keys}) > 1:
                self._remove(waiter, retries=True)

    def _remove(self, waiter: Waiter, *, retries: bool) -> None:
        if self._shard.raft.leader is None:
            return
        argv = removal(waiter.token, waiter.keys, retries=retries)
        command = self._node.table.lookup_logged(argv)
        batch = self._shard.add_write(None, command, argv, waiter.database)
        if self._shard_ctx.watches.watchers:
            self._shard_ctx.watches.on_batched(command, argv, waiter.database, batch)
        self._shard_ctx.activate()
        self._shard_ctx.ready_loop.request_drive()

    def _schedule_tick(self) -> None:
        if self._unanswered_ms and not self._has_timer:
            self._has_timer = True
            due_ns = self._node.clock.monotonic_ns() + self._node.settings.heartbeat_interval * 1_000_000
            self._node.registry.timers.at(due_ns, self._tick)

    def _tick(self) -> None:
        self._has_timer = False
        settings, placeholders = self._node.settings, self._shard.keyspace.waiters.placeholders
        overdue = set()
        for token, waited_ms in list(self._unanswered_ms.items()):
            if token not in placeholders:
                del self._unanswered_ms[token]
            elif waited_ms < settings.election_timeout:
                self._unanswered_ms[token] += settings.heartbeat_interval
            else:
                self._unanswered_ms[token] = 0  # the removal is repeated if it is rejected
                overdue.add(placeholders[token].node)
        for node in sorted(overdue):
            self.evict(node)
        self._schedule_tick()

"""A shard's lock, kept in its leader's memory.

A request waits for the writes that the leader accepted before it, so transactions and ordinary batches take turns.

Invariants: `Shard.is_locked` holds while there are holders; several holders are all shared; a holder that has submitted
its commands keeps the lock until their outcome is applied or leadership is lost.
"""

from __future__ import annotations

from dataclasses import dataclass

from redraft.ids import NodeId
from redraft.node.shards.context import ShardContext
from redraft.node.transactions.messenger import Messenger
from redraft.node.transport.transaction_messages import Contended, Lock, Revoked, Submit
from redraft.shard.batch import Batch


@dataclass(slots=True, eq=False)
class LockRequest:
    """A coordinator's request, from its arrival until the lock is released."""

    sender: NodeId
    lock: Lock
    behind: Batch | None
    """The last batch that must be proposed first."""
    waits_since_ns: int = 0
    silent_ticks: int = 0
    knows_contention: bool = False
    submit: Submit | None = None
    batch: Batch | None = None
    """The submitted commands."""
    arrival: int = 0
    """The sequence number at which submitted reads began to wait for a read index."""


class ShardLock:
    """The holders of one shard's lock, and the queue for it."""

    def __init__(self, shard_ctx: ShardContext, messenger: Messenger) -> None:
        self._shard_ctx = shard_ctx
        self._shard = shard_ctx.shard
        self._messenger = messenger
        self.requests: dict[tuple[NodeId, int], LockRequest] = {}
        self.holders: list[LockRequest] = []
        self.waiting: list[LockRequest] = []

    def enqueue(self, sender: NodeId, lock: Lock) -> None:
        """Queue a request behind the accepted writes."""
        behind = None
        if unproposed := self._shard.unproposed():
            behind = unproposed[-1]
            behind.is_urgent = True
        request = self.requests[sender, lock.ticket] = LockRequest(sender, lock, behind)
        self.waiting.append(request)

    def grant_next(self) -> LockRequest | None:
        """Make the first waiting request a holder, if possible. No transaction may be prepared."""
        request, shard = self.waiting[0], self._shard
        if self.holders:
            if not (request.lock.is_shared and self.holders[0].lock.is_shared) or self._follows_writes(request):
                return None
        else:
            if self._follows_writes(request):
                shard.is_locked = False
                self._shard_ctx.ready_loop.propose()
                if shard.raft.has_ready():
                    self._shard_ctx.ready_loop.request_drive()
                if self._follows_writes(request) or not self.waiting:
                    return None
            shard.is_locked = True
            if shard.has_in_flight():
                return None
        self.holders.append(self.waiting.pop(0))
        return request

    def _follows_writes(self, request: LockRequest) -> bool:
        """Whether a batch must go first: an earlier one, or one whose scripts have already run on the current data."""
        unproposed = self._shard.unproposed()
        return bool(unproposed) and (request.behind in unproposed or bool(unproposed[0].data))

    def report_contention(self) -> None:
        """Tell the holders that a request is waiting."""
        for holder in self.holders:
            if holder.submit is None and not holder.knows_contention:
                holder.knows_contention = True
                self._messenger.send(holder.sender, Contended(self._shard.group, holder.lock.ticket))

    def remove(self, request: LockRequest) -> None:
        """Forget a request. The caller unlocks the shard."""
        del self.requests[request.sender, request.lock.ticket]
        (self.holders if request in self.holders else self.waiting).remove(request)

    def revoke(self, requests: list[LockRequest], refusal: str = "") -> None:
        """Forget requests and tell their coordinators."""
        for request in list(requests):
            self.remove(request)
            self._messenger.send(request.sender, Revoked(self._shard.group, request.lock.ticket, refusal))

    def revoke_unused(self, sender: NodeId) -> None:
        """Revoke a coordinator's requests for which it has submitted nothing."""
        self.revoke([each for each in self.requests.values() if each.sender == sender and each.submit is None])

    def tick(self) -> None:
        """Revoke the requests of silent coordinators."""
        for request in list(self.requests.values()):
            request.silent_ticks += 1
            if request.submit is None and self._messenger.has_timed_out(request.sender, request.silent_ticks):
                self.revoke([request])

    def check(self) -> None:
        """Assert the invariants."""
        assert len(self.requests) == len(self.holders) + len(self.waiting)
        assert self._shard.is_locked or not self.holders
        assert len(self.holders) <= 1 or all(each.lock.is_shared for each in self.holders)

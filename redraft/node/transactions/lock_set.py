"""The shard locks of one attempt, on the coordinator's side.

Invariant: while it waits for a shard, it holds no higher-numbered shard that another request is known to want.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from redraft.ids import FIRST_SHARD_GROUP, NO_NODE, GroupId, NodeId
from redraft.node.base.slot_map import shard_index_of
from redraft.node.transactions.availability import Availability
from redraft.node.transactions.messenger import Messenger
from redraft.node.transactions.operation import Operation
from redraft.node.transport.transaction_messages import Contended, Granted, Lock, LockReply, Release, Renew, Revoked


@dataclass(slots=True)
class Claim:
    """A lock request that a leader has been sent."""

    leader: NodeId
    group: GroupId
    ticket: int
    is_contended: bool = False
    silent_ticks: int = 0


class LockSet:
    """Acquires, renews and releases locks."""

    def __init__(
        self, messenger: Messenger, availability: Availability, tickets: Iterator[int], operations: list[Operation]
    ) -> None:
        self._messenger = messenger
        self._availability = availability
        self._tickets = tickets
        self._is_speculative = any(each.is_speculative for each in operations)
        self._is_read_only = all(each.is_read_only or each.declares_no_writes for each in operations)
        self.is_shared = self._is_read_only and not self._is_speculative
        self._watchers = [watcher for each in operations for watcher in each.watchers]
        self._wanted: set[int] = set()
        self.claims: dict[int, Claim] = {}
        self.grants: dict[int, Granted] = {}
        self.lost: set[int] = set()
        """The shards whose request failed or whose lock has ended unexpectedly."""

    def suits(self, operation: Operation) -> bool:
        """Whether a further operation can use locks of the kind already requested."""
        if operation.is_speculative and (operation.watchers or not self._is_speculative):
            return False
        return operation.is_read_only or operation.declares_no_writes or not self._is_read_only

    def want(self, shards: Iterable[int]) -> None:
        """Request further locks."""
        for shard in sorted({*shards} - self._wanted):
            self._wanted.add(shard)
            self._request(shard)

    def _request(self, shard: int) -> None:
        leader = self._availability.leader_of(shard)
        if leader == NO_NODE:
            self.lost.add(shard)
            return
        claim = self.claims[shard] = Claim(leader, GroupId(FIRST_SHARD_GROUP + shard), next(self._tickets))
        watchers = [each.id for each in self._watchers if each.shard_index == shard]
        lock = Lock(claim.group, claim.ticket, self.is_shared, self._is_speculative, watchers, self._is_read_only)
        self._messenger.send(leader, lock)

    def acquire(self) -> bool:
        """Return whether all locks are held. If not, keep the invariant and ask again for locks that were given up."""
        missing = sorted(self._wanted - self.grants.keys())
        if missing:
            self.release([shard for shard in self.grants if shard > missing[0] and self.claims[shard].is_contended])
            if missing[0] not in self.claims:
                for shard in missing:
                    if shard not in self.claims:
                        self._request(shard)
        return not missing

    def release(self, shards: Iterable[int]) -> None:
        """Withdraw requests."""
        for shard in sorted(shards):
            claim = self.claims.pop(shard)
            self.grants.pop(shard, None)
            self._messenger.send(claim.leader, Release(claim.group, claim.ticket))

    def receive(self, message: LockReply) -> bool:
        """Handle a leader's reply. Returns False if it is about an earlier request."""
        shard = shard_index_of(message.group)
        claim = self.claims.get(shard)
        if claim is None or claim.ticket != message.ticket:
            return False
        claim.silent_ticks = 0
        if isinstance(message, Granted) and self._availability.is_routed(shard, message.slots):
            self.grants[shard] = message
        elif isinstance(message, Contended):
            claim.is_contended = True
        elif isinstance(message, Granted | Revoked):
            self._lose([shard])
        return True

    def on_link_lost(self, peer: NodeId) -> None:
        """Give up the requests whose messages may be lost."""
        self._lose([shard for shard, claim in self.claims.items() if claim.leader == peer])

    def tick(self) -> None:
        """Renew all requests, and give up on leaders that are silent, or too busy to grant a lock."""
        for shard, claim in list(self.claims.items()):
            claim.silent_ticks += 1
            is_obsolete = shard not in self.grants and self._availability.leader_of(shard) != claim.leader
            if is_obsolete or self._messenger.has_timed_out(claim.leader, claim.silent_ticks):
                self._lose([shard])
            else:
                self._messenger.send(claim.leader, Renew(claim.group, claim.ticket))

    def _lose(self, shards: list[int]) -> None:
        self.lost.update(shards)
        self.release(shards)

"""The locks of one attempt, on the coordinator's side: which to ask for, and which to give up while others are missing.

An attempt asks all its shards at once, so two attempts may each get a lock that the other needs. A leader therefore
tells a holder when another request wants its keys (`Contended`). `receive` records that, and `acquire` acts on it.

Invariant: while an attempt waits for a shard, it holds no lock in a higher-numbered shard that another request is known
to want. While that wait may be long, this applies to all other shards. That rules out deadlock.

An attempt that locks every shard would thus get busy shards one by one. With *priority* it keeps its locks, and those
in its way give up theirs. A pool that is next in line keeps its locks too. These exceptions end after a time, so
progress depends only on the invariant.

An attempt on single keys that still lacks a lock also gives way to any request for a whole shard. It does so
again in that shard only after it has held the lock for half an election timeout. That time then doubles with each
repetition, so it eventually covers the wait for the other locks.

The leader's side is `participant/branches.py`. Shards are identified by their indexes, and a tick is a heartbeat
interval.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
from msgspec import structs

from redraft.commands.lock_keys import ANY_NUMBER
from redraft.ids import FIRST_SHARD_GROUP, NO_NODE, GroupId, NodeId
from redraft.keyspace.key_set import KeySet, whole_shard
from redraft.keyspace.waiters import DbKey
from redraft.node.base.slot_map import shard_index_of
from redraft.node.transport.transaction_messages import (
    Contended,
    Granted,
    Lock,
    LockReply,
    Release,
    Renew,
    Revoked,
    Starved,
    Waiting,
)
from redraft.sharding.transactions.commit.environment import Environment
from redraft.sharding.transactions.footprint import keys_by_shard
from redraft.sharding.transactions.operation import Operation

RESERVED_TICKS = 2
"""For this many ticks, an attempt that waits only for reserved keys is neither stuck nor divided."""
NEXT_POOL_TICKS = 4
"""For this many ticks after a pool has become next in line, it keeps its locks whatever their order."""


class Claim(msgspec.Struct):
    """A lock request that has been sent to a leader, until it is released or lost."""

    leader: NodeId
    group: GroupId
    ticket: int
    """Identifies the request in all messages about it."""
    is_contended: bool = False
    """Whether the leader has reported that another request waits for this lock."""
    is_preempted: bool = False
    """Whether the lock is to be given up for a request for the whole shard, unless the attempt has all its locks."""
    delays_whole_shard: bool = False
    """Whether a request without priority for the whole shard has waited for this lock."""
    held_ticks: int = 0
    """The ticks since the lock was granted."""
    silent_ticks: int = 0
    """The ticks since the leader's last message about this request."""
    waiting: Waiting | None = None
    """The leader's last report, until the lock is granted."""
    blocked_ticks: int = 0
    """The consecutive ticks for which the request has been blocked."""


def _without_slot(names: set[DbKey]) -> set[DbKey]:
    """The names that stand for state other than a key, such as the scripts. They are locked in every shard."""
    return {(database, name) for database, name in names if database < 0}


class LockSet:
    """Acquires, extends, renews and releases locks."""

    def __init__(self, env: Environment, transaction_id: int, operations: list[Operation], *, locks_keys: bool) -> None:
        self._env = env
        self._messenger = env.messenger
        self._availability = env.availability
        self._transaction_id = transaction_id
        self._locks_keys = locks_keys
        self._serves_waiter = operations[0].serves_waiter or operations[0].has_priority or not locks_keys
        self._has_priority = operations[0].has_priority and locks_keys
        self._keeps_order = not self._has_priority
        """Whether the attempt follows the order of shards. One with priority does not, at first."""
        self._first_preempted_tick: int | None = None
        """When a request with priority first asked for one of the locks. The attempt gives way for an election timeout
        from then."""
        self._given_up: dict[int, int] = {}
        """How often the attempt has given way to a request without priority, by shard. A series of those must not
        starve it."""
        self._operations = operations
        self.ticks = self._reserved_ticks()
        """The age of the attempt in ticks, including its operations' earlier waits for reserved keys."""
        self._has_met_reservation = False
        self._is_starved = False
        self._queues_at_lowest = operations[0].attempt_state.is_pooled
        """Whether this is a pool that asks only for its lowest shard, until it is next in line there."""
        self._ordered_from_tick = 0
        """The value of `ticks` from which the order of shards applies again to a pool."""
        self._is_read_only = True
        self._is_speculative = False
        self._feeds_waiter = False
        self._watched = []
        self.keys = KeySet()
        """The keys that the attempt has or waits for. Names that belong to no slot are locked in each of its shards."""
        self.max_added = 0
        """How many elements the batch is expected to add to keys with waiters, at most."""
        self.is_limited = False
        """Whether any grant has had `limited` keys."""
        for operation in operations:
            self.max_added += operation.max_added + operation.may_add_more * operation.weight
            self.keys.update(operation.keys)
            self._is_read_only &= operation.is_read_only or operation.declares_no_writes
            self._is_speculative |= operation.is_speculative
            self._feeds_waiter |= operation.feeds_waiter
            if operation.watched:
                self._watched.append(operation.watched)
        self.logs_nothing = self._is_read_only and not self._is_speculative
        """Whether the batch is certain to log nothing, so that shared locks suffice."""
        self._is_read_only |= operations[0].ignores_pauses
        if self.keys.is_whole or not locks_keys:
            self.keys = whole_shard(is_shared=self.logs_nothing)
        self._wanted: dict[int, KeySet] = {}
        """By shard, the keys that the attempt needs, apart from extensions."""
        self.extending: dict[int, KeySet] = {}
        """By shard, the keys of the extensions that are not answered yet."""
        self._incomplete: set[DbKey] = set()
        """The names of the last extension that belong to no slot, and that some shard has not granted."""
        self.claims: dict[int, Claim] = {}
        """The current requests by shard, whether or not they are granted."""
        self.grants: dict[int, Granted] = {}
        """The granted locks, by shard."""
        self.lost: set[int] = set()
        """The shards whose request failed or whose lock has ended unexpectedly."""

    def want(self, shards: set[int]) -> None:
        """Request the locks in further shards. Pools conflict in every shard, so a pool queues only at its lowest until
        it is next in line there."""
        for shard, keys in keys_by_shard(self._env.slot_map, self.keys, sorted(shards - self._wanted.keys())).items():
            self._wanted[shard] = keys
            if not (self._queues_at_lowest and self.claims):
                self._request(shard, keys)

    def extend(self, keys: KeySet, shards: set[int], *, keeps_time: bool) -> None:
        """Ask to add keys to the locks. The leaders grant only those that are free, since waiting for the others could
        deadlock."""
        added = set[DbKey]() if self.grants.keys() <= shards else keys.without(self.keys).names()
        self._incomplete = _without_slot(added)
        keys.update(KeySet(_without_slot(self.keys.reads), _without_slot(self.keys.writes)))
        self.extending = keys_by_shard(self._env.slot_map, keys, sorted(shards))
        for shard, own in self.extending.items():
            self._request(shard, own, keeps_time=keeps_time)

    def _request(self, shard: int, keys: KeySet, *, keeps_time: bool = False) -> None:
        """Send a request to a shard's leader, or count the shard as lost if it has none."""
        extends = shard in self.claims
        if not extends:
            leader = self._availability.leader_of(shard)
            if leader == NO_NODE:
                self.lost.add(shard)
                return
            ticket = self._env.tickets.issue(self._transaction_id)
            self.claims[shard] = Claim(leader, GroupId(FIRST_SHARD_GROUP + shard), ticket)
        claim = self.claims[shard]
        watchers = {}
        if not extends:
            for watched in self._watched:
                watchers.update({watcher.id: records for watcher, records in watched.get(shard, {}).items()})
        lock = Lock(
            claim.group,
            claim.ticket,
            logs_nothing=self.logs_nothing,
            wants_commit_index=self._is_speculative,
            watchers=[*watchers],
            is_read_only=self._is_read_only,
            keys=keys if self._locks_keys else None,
            transaction_id=self._transaction_id,
            serves_waiter=self._serves_waiter,
            may_wait=shard not in self.extending,
            extends=extends,
            keeps_time=keeps_time,
            feeds_waiter=self._feeds_waiter,
            watch_records=watchers,
            has_priority=self._has_priority,
            max_added=None if self.max_added >= ANY_NUMBER else self.max_added,
        )
        self._messenger.send(claim.leader, lock)

    def acquire(self) -> bool:
        """Return whether all locks are held. If not, keep the invariant and ask again for locks that were given up."""
        missing = sorted(self._wanted.keys() - self.grants.keys())
        if not missing:
            self._has_met_reservation = False
            if self._is_starved:
                self._announce_starved(is_starved=False)
            return True
        if not self.grants and missing[0] in self.claims:
            return False  # there is nothing to give up
        # A blocked attempt gives up the locks that others want, and soon all of them.
        blocked = [claim for claim in self.claims.values() if self._is_blocked(claim)]
        if blocked:
            is_long = any(claim.blocked_ticks > 1 for claim in blocked)
            self.release([shard for shard in self.grants if is_long or self.claims[shard].is_contended])
            return False
        # It gives way to a cut, or to another request for a whole shard.
        preempted = [shard for shard in self.grants if self.claims[shard].is_preempted]
        if preempted:
            self.release(preempted)
            missing = sorted(missing + preempted)
        # The order of shards: it keeps no contended lock above the lowest shard that it lacks.
        if self._keeps_order and self.ticks >= self._ordered_from_tick:
            self.release([shard for shard in self.grants if shard > missing[0] and self.claims[shard].is_contended])
        if missing[0] not in self.claims:
            self._request_rest()
        return False

    def _request_rest(self) -> None:
        """Ask for every lock that is neither requested nor granted."""
        self._queues_at_lowest = False
        for shard in sorted(self._wanted.keys() - self.claims.keys() - self.grants.keys()):
            self._request(shard, self._wanted[shard])

    def _is_blocked(self, claim: Claim) -> bool:
        """Whether a request may not be granted soon: its leader has said so, or has been silent for an election
        timeout."""
        if shard_index_of(claim.group) in self.grants:
            return False
        return (claim.waiting is not None and claim.waiting.is_blocked) or self._messenger.is_late(claim.silent_ticks)

    @property
    def shards(self) -> Iterable[int]:
        """The shards that the attempt needs, apart from extensions."""
        return self._wanted.keys()

    @property
    def has_all(self) -> bool:
        """Whether no lock is missing, apart from extensions."""
        return self._wanted.keys() <= self.grants.keys()

    @property
    def is_blocked(self) -> bool:
        """Whether the attempt waits for a lock that may not be granted soon."""
        return len(self.grants) < len(self._wanted) and any(map(self._is_blocked, self.claims.values()))

    @property
    def is_briefly_reserved(self) -> bool:
        """Whether the attempt is new, and blocked by nothing but reserved keys. Those are usually free after one
        commit."""
        return self._has_met_reservation and self.ticks < RESERVED_TICKS and self._lacks_only_reserved_keys()

    def blocked_shards(self) -> list[int]:
        """The shards whose locks may not be granted soon."""
        return [shard for shard, claim in self.claims.items() if self._is_blocked(claim)]

    @property
    def is_excused(self) -> bool:
        """Whether the attempt's wait has no limit: for the end of a CLIENT PAUSE, or for a large frame to reach a
        leader."""
        return any(
            (claim.waiting is not None and claim.waiting.is_paused) or self._messenger.is_receiving(claim.leader)
            for claim in self.claims.values()
        )

    def silent_shards(self) -> list[int]:
        """The shards whose leaders have not answered for an election timeout."""
        return [shard for shard, claim in self.claims.items() if self._messenger.is_late(claim.silent_ticks)]

    def has_slow_addition(self) -> bool:
        """Whether a shard that only an extension has added is slow to answer."""
        return any(
            shard not in self._wanted and self._messenger.is_late(2 * claim.silent_ticks)
            for shard, claim in self.claims.items()
        )

    def obstacles(self) -> set[DbKey]:
        """The single keys for which the attempt is known to wait."""
        reports = [claim.waiting for claim in self.claims.values() if claim.waiting]
        return {(database, key) for report in reports for database, key in report.keys if database >= 0}

    def release(self, shards: Iterable[int]) -> None:
        """Give up the requests or locks in these shards, and tell their leaders."""
        for shard in sorted(shards):
            claim = self.forget(shard)
            self.grants.pop(shard, None)
            self._feeds_waiter &= not claim.is_preempted  # or the next request would go first again
            self._messenger.send(claim.leader, Release(claim.group, claim.ticket))

    def forget(self, shard: int) -> Claim:
        """Remove a claim that has ended."""
        claim = self.claims.pop(shard)
        del self._env.tickets.owners[claim.ticket]
        return claim

    def receive(self, message: LockReply) -> None:
        """Handle a leader's reply about a current claim."""
        shard = shard_index_of(message.group)
        claim = self.claims[shard]
        claim.silent_ticks = 0
        if isinstance(message, Granted) and self._availability.is_routed(shard, message.slots):
            claim.waiting = None
            if shard in self.extending:
                self._on_extended(shard, message)
            else:
                self.grants[shard] = message
            self.is_limited |= bool(message.limited)
        elif isinstance(message, Contended):
            claim.is_contended = True
            if message.preempts:
                self._on_preempted(claim)
            elif message.for_whole_shard and not self.keys.is_whole:
                claim.delays_whole_shard = True
                self._give_way_if_due(shard, claim)
        elif isinstance(message, Waiting):
            claim.waiting = message
            self._has_met_reservation |= message.is_reserved
            if message.is_next and self._queues_at_lowest:
                self._ordered_from_tick = self.ticks + NEXT_POOL_TICKS
                self._request_rest()
        elif isinstance(message, Granted | Revoked):
            self.lose([shard])

    def _give_way_if_due(self, shard: int, claim: Claim) -> None:
        """Mark a lock that delays a request for the whole shard as preempted, unless it has only just been regained."""
        times = self._given_up.get(shard, 0)
        is_due = times == 0 or self._messenger.is_late(2 * claim.held_ticks // 2 ** (times - 1))
        if is_due and not claim.is_preempted:
            self._given_up[shard] = times + 1
            claim.is_preempted = True

    def _on_preempted(self, claim: Claim) -> None:
        """Handle the notice that a request with priority waits for one of the locks."""
        if self._has_priority:
            self._keeps_order = True  # that decides between two such attempts
            return
        if self._first_preempted_tick is None:
            self._first_preempted_tick = self.ticks
        if not self._messenger.is_late(self.ticks - self._first_preempted_tick):
            claim.is_preempted = True

    def _on_extended(self, shard: int, grant: Granted) -> None:
        """Merge the grant of an extension into that of its shard, and add the keys that were not denied."""
        keys = self.extending.pop(shard)
        earlier = self.grants.get(shard)
        if earlier is not None:
            grant = structs.replace(
                grant,
                watches=earlier.watches,
                awaited=earlier.awaited | grant.awaited,
                popped_ends=earlier.popped_ends | grant.popped_ends,
                limited=earlier.limited | grant.limited,
            )
        elif any(database < 0 for database, _ in grant.denied):  # the shard as a whole, or its library
            self.release([shard])
            return
        self._incomplete |= _without_slot(grant.denied)
        self.keys.update(keys.without(KeySet(writes=grant.denied)))
        self.keys.reads -= self._incomplete
        self.keys.writes -= self._incomplete
        self.grants[shard] = grant

    def on_link_lost(self, peer: NodeId) -> None:
        """Give up the requests whose messages may be lost."""
        self.lose([shard for shard, claim in self.claims.items() if claim.leader == peer])

    def tick(self, *, has_written: bool) -> None:
        """Renew all requests, and give up on leaders that are silent, or too busy to grant a lock."""
        for shard, claim in list(self.claims.items()):
            claim.silent_ticks += 1
            if shard in self.grants:
                claim.held_ticks += 1
            if claim.delays_whole_shard:
                self._give_way_if_due(shard, claim)
            claim.blocked_ticks = claim.blocked_ticks + 1 if self._is_blocked(claim) else 0
            is_leader = self._availability.leader_of(shard) == claim.leader
            is_obsolete = shard not in self.grants and not is_leader
            # A gateway gets no stall reports. The cause may be this attempt's own read, which a retry would repeat.
            may_be_busy = self._messenger.is_at_gateway and is_leader and shard in self.grants and not has_written
            if is_obsolete or (not may_be_busy and self._messenger.has_timed_out(claim.leader, claim.silent_ticks)):
                self.lose([shard])
            else:
                self._messenger.send(claim.leader, Renew(claim.group, claim.ticket))
        self.ticks += 1
        if not self._keeps_order:
            is_unanswered = any(claim.silent_ticks > 2 for claim in self.claims.values())
            self._keeps_order = is_unanswered or self._messenger.is_late(2 * self.ticks)
        if self._has_met_reservation and self._lacks_only_reserved_keys():
            for operation in self._operations:
                operation.waiting_time.count_reserved(1)
            if self._messenger.is_late(self.ticks):
                self._announce_starved(is_starved=True)

    def _reserved_ticks(self) -> int:
        return max([operation.waiting_time.reserved_ticks for operation in self._operations])

    def has_starved_long(self) -> bool:
        """Whether reserved keys have cost two election timeouts, which is more than one failed waiter explains."""
        return self._messenger.is_late(self._reserved_ticks() // 2)

    def _lacks_only_reserved_keys(self) -> bool:
        """Whether nothing but reserved keys blocks the attempt. One that also waits for a fault must not hold back any
        push."""
        reports = [claim.waiting for claim in self.claims.values() if claim.waiting and claim.waiting.is_blocked]
        return not self.silent_shards() and all(report.is_reserved for report in reports)

    def _announce_starved(self, *, is_starved: bool) -> None:
        """Ask the leaders to hold back writes to the awaited keys that the attempt needs, or to stop doing so
        (`node/replica/locks/starvation.py`)."""
        self._is_starved = is_starved
        for shard, keys in self._wanted.items():
            starved = Starved(
                GroupId(FIRST_SHARD_GROUP + shard), self._transaction_id, keys if is_starved else KeySet(), self.ticks
            )
            self._messenger.send_to_leader(shard, starved)

    def time_out(self) -> None:
        """End an overdue wait as if its leaders were lost: those that have granted no lock, or else all."""
        self.lose([*(self.claims.keys() - self.grants.keys() or self.claims)])

    def lose(self, shards: list[int]) -> None:
        """Give up requests because of their leaders."""
        self.lost.update(shards)
        self.release(shards)

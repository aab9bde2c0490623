"""Tracks a shard's leader and lease, and notifies other components of changes.

A node is the *ready leader* if it leads, has applied everything that earlier leaders committed, and is not transferring
leadership. It can serve reads directly if it also holds a lease or is the sole voter. `max-clock-drift` can disable
leases entirely, so nothing may wait for one.

Client reads need a lease or a read index. The lease is checked after the request is received, never before: a request
that arrived during a process pause may postdate another leader's election (`permit`).

Work that only proposes entries needs a ready leader, but no lease. If the leader has been deposed without knowing it,
its proposals never commit. If an entry does commit, it was based on a state that included all entries of other leaders.
In particular:

* `expiry` and `eviction` delete keys only through this log.
* `memory_quota` admits or rejects writes. A rejection changes nothing and reveals no data; a deposed leader rejects on
  stale statistics until it steps down.
* `sharding.migration` also writes to the destination's log. But the destination owns the slots only after this
  log has committed their seal in this term, and it rejects attempts from earlier terms. Cleanup after a migration
  depends on the state when its entry is applied.
* `slot_recovery` depends only on slot ownership, which nothing else changes during a recovery.
* `leader_balancer` transfers leadership through Raft, which ignores stale terms.
* `auto_split` proposes to the metadata group, which validates the request against its own state.

Invariant: on loss of leadership, all dependent components are notified (`lost`) before anything else executes.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import suppress

from redraft.ids import NO_NODE, NodeId, Term
from redraft.keyspace.key_set import whole_shard
from redraft.node.base.events import Event
from redraft.node.base.read_permit import ALWAYS, PermitKind, ReadPermit
from redraft.node.base.scheduler import RunQueue
from redraft.node.base.state import ShardState
from redraft.node.base.timers import Timer
from redraft.node.connections import NodeConnections
from redraft.node.replica.leader_history import LeaderHistory
from redraft.node.replica.locks.table import LockTable
from redraft.node.replica.shard_clock import ShardClock
from redraft.raft.errors import RaftError
from redraft.raft.member import RaftNode
from redraft.raft.progress import ProgressState
from redraft.raft.status import Role
from redraft.values.thresholds import Thresholds, fields_at

log = logging.getLogger("redraft.node")

_LEADER = PermitKind.LEADER  # an enum lookup costs as much as a call
_ALONE = ReadPermit(_LEADER, ALWAYS)

FOREVER_NS = 1 << 62
CLOCK_NS = 1_000_000
"""The maximum staleness of the clock used by reads; deadlines have millisecond resolution."""
SCRIPTS_NS = 1_000_000_000
"""How long a leadership transfer waits for batched scripts, which can run only while no entry is in flight."""
HOLD_NS = 3_000_000
"""The maximum delay in sending the commit index to followers while more entries are expected."""
LOCKED_HOLD_NS = 20_000_000
"""The maximum delay of the commit index during a cross-shard transaction, whose entries are further apart."""
STEADY_ENTRIES, STEADY_GAP_NS = 16, 1_000_000_000
"""Writes are steady after this many entries without such a gap or a cross-shard transaction. Occasional writes are
cheap enough to be applied everywhere at once."""
AGAIN_NS = 5_000_000_000
"""The initial backoff between leadership transfers. It doubles each time, because a failed attempt disrupts writes."""
MAX_AGAIN_NS = 32 * AGAIN_NS


class Leadership:
    """A node's view of one shard's leadership. Maintains `is_ready_leader` and `holds_lease`."""

    def __init__(
        self, node: NodeConnections[ShardState], state: ShardState, locks: LockTable, clocks: ShardClock
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._locks = locks
        self._clocks = clocks
        self._registry = node.registry
        self._peers = node.peers
        self._wall_clocks = node.network.clock_offsets
        self.lease_until_ns = 0
        """The monotonic time at which the lease expires; FOREVER_NS for a sole voter."""
        self._clock_due_ns = CLOCK_NS
        """When to refresh the clock that reads use to hide expired keys."""
        self.sole_voter_permit: ReadPermit | None = None
        """The permanent read permit of a sole voter, which no other node can depose."""
        self._leader_and_term = (NO_NODE, Term(0))
        """The leader and term at the last check."""
        self._commit_timer = Timer(lambda: None)
        self._steady_from_index = 0
        self._steady_until_ns = 0
        self._schedule_tick = node.scheduler.raft_tick.task(self.tick, lambda: self._transferee != NO_NODE)
        self.changed: Event[[]] = Event()
        """The leader or the term has changed."""
        self.lost: Event[[]] = Event()
        """Called in order when this node loses leadership, before anything else executes."""
        self.peer_deposed: Event[[NodeId]] = Event()
        """Called when another node loses leadership."""
        self.won: Event[[]] = Event()
        """Called when this node becomes the leader."""
        self.became_ready: Event[[]] = Event()
        """Called when this node becomes the ready leader or gains a lease, including after quiescence, before held
        commands execute."""
        self.refreshed = RunQueue()
        """The tasks that wait for the next leadership check, whether or not the leader changes."""
        self.changes = LeaderHistory()
        self.taking_over: Event[[]] = Event()
        """Called when this node campaigns because leadership is being transferred to it."""
        self.pinned_term = Term(0)
        """The term for which an operator chose this node as the leader."""
        self._must_recheck_settings = False
        """Whether the settings were compared before earlier terms were applied, and must be compared again."""
        self._transferee = NO_NODE
        """The target of a leadership transfer that is waiting for scripts to be proposed."""
        self._transfer_deadline_ns = 0
        self._hands_over_ns = 0
        """The earliest time for the next leadership transfer attempt."""
        self._again_ns = AGAIN_NS
        """The backoff after the next transfer attempt."""
        self.transferring: Event[[]] = Event()
        """Leadership is about to be transferred, so all batched writes must be proposed now."""

    def refresh(self) -> None:
        """Refresh the leader, readiness and lease from Raft, and run the callbacks for any change."""
        if self._node.loading:
            return
        raft = self._shard.raft
        led = (raft.leader_id, raft.term)
        if led != self._leader_and_term:
            before = self._leader_and_term
            self._leader_and_term = led
            self._on_leader_changed(*before)
        if raft.leader is not None or self._state.is_ready_leader:
            self._refresh_lease()
        if self.refreshed:
            self.refreshed.run()

    def _refresh_lease(self) -> None:
        node = self._node
        raft = self._shard.raft
        leader = raft.leader
        alone = raft.is_alone
        holds_lease = is_ready_leader = (
            leader is not None
            and leader.transferee == self._transferee == NO_NODE
            and self._shard.applied.index >= leader.first_index
        )
        self.lease_until_ns = FOREVER_NS if alone else (-1 if leader is None else leader.lease_until_ms) * 1_000_000
        if holds_lease and not alone:
            holds_lease = node.clock.monotonic_ns() < self.lease_until_ns
        self.sole_voter_permit = _ALONE if holds_lease and alone else None
        if holds_lease != self._state.holds_lease or is_ready_leader != self._state.is_ready_leader:
            becomes_ready = holds_lease or (is_ready_leader and not self._state.is_ready_leader)
            self._state.holds_lease = holds_lease
            self._state.is_ready_leader = is_ready_leader
            if becomes_ready:
                self._shard.read_clock.set_clock(self._clocks.now_ms())
                self.became_ready.emit()
            if is_ready_leader and self._must_recheck_settings:
                self._must_recheck_settings = False
                self._replicate_settings()

    def permit(self) -> ReadPermit | None:
        """Issue a read permit for the commands received so far; None unless this node holds the lease."""
        is_parked = self._shard.raft.is_parked  # no message tells such a leader that its lease was renewed
        if self.sole_voter_permit or not (self._state.holds_lease or (self._state.is_ready_leader and is_parked)):
            return self.sole_voter_permit
        sequence_number = next(self._registry.sequence)
        now_ns = self._node.clock.monotonic_ns()
        if now_ns >= self.lease_until_ns:
            self.refresh()
        if now_ns >= self._clock_due_ns:
            self._clock_due_ns = now_ns + CLOCK_NS
            self._shard.read_clock.set_clock(self._clocks.now_ns(now_ns) // 1_000_000)
        return ReadPermit(_LEADER, sequence_number) if self._state.holds_lease else None

    def is_lost(self) -> bool:
        """Whether this node has lost leadership and `lost` has not been emitted yet."""
        return self._shard.raft.leader is None and self._leader_and_term[0] == self._node.id

    def defer_commit_broadcast(self) -> None:
        """Delay the commit index until the next entry or a timeout, because more writes are expected. Under steady
        writes, the timeout applies only to the followers that ask for it (`node.loop.commit_demand`)."""
        raft = self._shard.raft
        now_ns = self._node.clock.monotonic_ns()
        leader = raft.leader
        last_index = raft.last_index
        assert leader is not None
        if self._locks.holders or now_ns >= self._steady_until_ns:
            self._steady_from_index = last_index + STEADY_ENTRIES
        self._steady_until_ns = now_ns + STEADY_GAP_NS
        leader.set_lazy_commit(is_lazy=last_index >= self._steady_from_index)
        if leader.is_commit_awaited():
            raft.defer_commit_broadcast()
            self._commit_timer.cancel()
            hold_ns = LOCKED_HOLD_NS if self._locks.holders else HOLD_NS
            self._commit_timer = self._registry.timers.at(now_ns + hold_ns, raft.broadcast_commit)

    def transfer_leadership(self, raft: RaftNode, to: NodeId) -> None:
        """Transfer leadership of a group to another member. Raises RaftError.

        Batched commands are proposed first, because Raft accepts none during a transfer. Later commands are held for
        the new leader.
        """
        self.transferring.emit()
        if raft is self._shard.raft and self._delays_transfer():
            if self._transferee == NO_NODE:
                self._transfer_deadline_ns = self._node.clock.monotonic_ns() + SCRIPTS_NS
            self._transferee = to
            self._schedule_tick()
        else:
            raft.transfer_leader(to)
        self.refresh()

    def cancel_transfer(self) -> bool:
        """End any transfer whose election has not begun. Returns whether this node remains the leader."""
        leader = self._shard.raft.leader
        if leader is None or not leader.cancel_transfer():
            return False
        self._transferee = NO_NODE
        self._state.request_drive()
        self.refresh()
        return True

    def _delays_transfer(self) -> bool:
        """Whether a transfer would lose the replies of batched scripts or of a cross-shard transaction."""
        return self._shard.has_pending_speculation() or bool(self._locks.holders)

    def is_pinned(self) -> bool:
        """Whether this node leads by an operator's choice (`sharding.placement.leader_transfer`)."""
        return self._shard.raft.leader is not None and self._shard.raft.term == self.pinned_term

    def is_transferring(self) -> bool:
        """Whether a leadership transfer is in progress, so that new commands are left to the next leader."""
        leader = self._shard.raft.leader
        return leader is not None and (leader.transferee != NO_NODE or self._transferee != NO_NODE)

    def tick(self) -> None:
        """Start a deferred leadership transfer once the scripts are proposed or time out."""
        transferee = self._transferee
        if transferee == NO_NODE:
            return
        self.transferring.emit()
        raft = self._shard.raft
        is_late = self._node.clock.monotonic_ns() >= self._transfer_deadline_ns
        if raft.leader is None or is_late or not self._delays_transfer():
            self._transferee = NO_NODE
            if raft.leader is not None:
                with suppress(RaftError):
                    raft.transfer_leader(transferee)
            self.refresh()

    def resign(self, avoiding: Collection[NodeId] = (), preferring: NodeId = NO_NODE) -> None:
        """Transfer this shard and the metadata group, if this node leads them, to the best candidate."""
        if any(self.drawbacks(preferring).values()):
            preferring = NO_NODE
        for raft in (self._shard.raft, self._node.config.raft):
            if candidates := [peer for _, peer in self.transfer_candidates(raft) if peer not in avoiding]:
                with suppress(RaftError):
                    self.transfer_leadership(raft, preferring if preferring in candidates else candidates[0])

    def transfer_candidates(self, raft: RaftNode) -> list[tuple[int, NodeId]]:
        """The candidates for a leadership transfer, as (match index, id): the most up-to-date first, and nodes that
        have `drawbacks` last. Members that are leaving the group or the cluster are excluded, because they would
        transfer it back."""
        leader = raft.leader
        if leader is None:
            return []
        table = self._node.config.metadata
        record = table.shards.get(self._shard.group)
        leaving = {*table.leaving()}
        if record is not None and raft is self._shard.raft:
            leaving.update(record.leaving)
        candidates = [
            (progress.match, node)
            for node, progress in leader.followers.items()
            if progress.state is ProgressState.REPLICATE
            and raft.conf.is_voter(node)
            and not progress.repair_index
            and node not in leaving
            and node not in raft.amnesiac_peers
            and self._peers.linked(node)
        ]
        return sorted(sorted(candidates, reverse=True), key=lambda each: [*self.drawbacks(each[1]).values()])

    def drawbacks(self, peer: NodeId) -> dict[str, bool]:
        """The reasons to prefer another leader to a peer, the worst first, and whether each applies."""
        network = self._node.network
        return {
            "is unreachable": not network.members.is_reachable(peer),
            "is slow or lacks disk space": self._node.is_unfit_to_lead(peer),
            "has a skewed clock": self._wall_clocks.is_peer_skewed(peer),
            "is building a search index": peer in network.index_builds.peers(self._shard.group),
        }

    def _on_leader_changed(self, before: NodeId, term: Term) -> None:
        self.changed.emit()
        node = self._node
        leader_id, new_term = self._leader_and_term
        if before != NO_NODE:
            self.changes.on_ended(
                node.steady_ms, before, here=before == node.id,
                silent_ms=self._state.leader_silent_ms() if self._shard.has_data else None,
                timeout_ms=node.settings.election_timeout,
            )  # fmt: skip
        raft = self._shard.raft
        is_transfer = raft.transfer_term == new_term
        if is_transfer and new_term != term and raft.role in (Role.CANDIDATE, Role.LEADER):
            self.taking_over.emit()
        if leader_id != NO_NODE:
            reason = self.changes.on_begun(
                self._state.state_ms, node.steady_ms, leader_id, new_term, is_transfer=is_transfer
            )
            log.info("shard %d: node %d leads (term %d): %s", self._shard.group, leader_id, new_term, reason)
        elif before != NO_NODE and is_transfer and new_term != term:
            log.info("shard %d: node %d is transferring leadership (term %d)", self._shard.group, before, new_term)
        elif before != NO_NODE:
            log.info("shard %d: node %d is no longer the leader (term %d)", self._shard.group, before, new_term)
        if before == node.id:
            self._state.holds_lease = False
            self._state.is_ready_leader = False
            self.sole_voter_permit = None
            self.lease_until_ns = 0
            self.lost.emit()
        elif before != NO_NODE:
            self.peer_deposed.emit(before)
        if leader_id == node.id:
            self._hands_over_ns = 0
            self._again_ns = AGAIN_NS
            self.won.emit()
            self._must_recheck_settings = not self._shard.has_applied_earlier_terms()
            self._replicate_settings()

    def _replicate_settings(self) -> None:
        """Replicate this leader's keyspace settings if they differ from the logged ones."""
        self.replicate_databases()
        self.refresh_thresholds()

    def refresh_thresholds(self) -> None:
        """Replicate this node's encoding thresholds if they differ; called on a leader or feature level change."""
        if Thresholds(*self._thresholds()) != self._shard.keyspace.thresholds:
            self.replicate_thresholds()

    def replicate_thresholds(self) -> None:
        """If this node leads, replicate the sizes at which collections change their encoding."""
        if self._leader_and_term[0] == self._node.id:
            self._log_setting(b"THRESHOLDS", *self._thresholds())

    def _log_setting(self, name: bytes, *values: int) -> None:
        """Log a setting that affects commands on any key. A new leader must first know which keys are locked."""
        if self._shard.has_applied_earlier_terms():
            self._locks.log([b"REDRAFT", name, *(b"%d" % value for value in values)], 0, whole_shard())
        else:
            self._must_recheck_settings = True

    def _thresholds(self) -> list[int]:
        return [getattr(self._node.settings, name) for name in fields_at(self._node.config.metadata.level)]

    def replicate_databases(self) -> None:
        """Replicate this leader's `databases` setting if it differs from the keyspace's."""
        node = self._node
        if self._shard.raft.leader is not None and node.settings.databases != self._shard.keyspace.limit:
            self._log_setting(b"DATABASES", node.settings.databases)

    def check_wall_clock(self) -> None:
        """Transfer leadership, with backoff, while this node's wall clock disagrees with the majority's."""
        walls = self._wall_clocks
        if walls.is_skewed and self._shard.raft.leader is not None and walls.ticked_ns >= self._hands_over_ns:
            self._transfer_to_correct_clock(walls.ticked_ns)

    def _transfer_to_correct_clock(self, now_ns: int) -> None:
        """Transfer leadership to a node with a synchronized clock, if there is one that is neither slow nor full."""
        raft = self._shard.raft
        successors = self._node.successors_with_correct_clocks()
        if successors.isdisjoint(raft.conf.voters) or self.is_transferring():
            return
        transferee = next((peer for _, peer in self.transfer_candidates(raft) if peer in successors), NO_NODE)
        if transferee == NO_NODE:
            return
        self._hands_over_ns = now_ns + self._again_ns
        self._again_ns = min(2 * self._again_ns, MAX_AGAIN_NS)
        log.warning("this node's wall clock is skewed; transferring leadership to node %d", transferee)
        try:
            self.transfer_leadership(raft, transferee)
        except RaftError as error:
            log.info("cannot transfer leadership to node %d: %s", transferee, error)

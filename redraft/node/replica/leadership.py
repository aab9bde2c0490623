"""Who leads this node's shard, whether data may be served here, and what follows when that changes.

A node *governs* when it leads, has applied all that earlier leaders committed, and is not handing over. It *serves*
when it governs and holds a lease (or is alone). The settings may allow no lease at all (`max-clock-drift`), so nothing
may wait for one.

Work that reads for a client needs a lease or a read index. The lease is looked at after a request was read, never
before: what came in while the process was paused may be newer than another leader (`permission`).

Work that only proposes entries needs a node that governs, and no lease. Such a node may have been replaced without
knowing it; but then its log commits nothing that it proposes from then on. And if an entry is committed, the node has
chosen it from a state that lacked nothing of other leaders. So:

* `reaper` and `evictor` remove keys by entries of this log alone.
* `room` lets writes into this log, or refuses them. A refusal changes nothing and tells of no key; a leader that was
  replaced refuses by old figures until it steps down.
* `moving` also writes to the destination's log. But the destination owns the slots only after this log has committed
  their seal in this term, and it refuses attempts of earlier terms. What a finished move has left is deleted by what
  the log holds when the entry is applied.
* `settling` decides by who owns which slots, and nothing else changes that during a recovery.
* `balance` hands over by Raft, whose members ignore an earlier term.
* `splitting` asks the config group, which checks the request against its own table.

Invariant: when this node no longer leads, all parts that rely on its leadership are told at once (`on_lost`), before
anything else is executed.
"""

from __future__ import annotations

import logging
from contextlib import suppress

from msgspec import structs

from redraft.ids import NO_NODE, NodeId, Term
from redraft.levels import STREAM_NODES
from redraft.node.base.events import Event
from redraft.node.base.read_permit import ALWAYS, Permission, Right
from redraft.node.base.state import NodeState, ShardState
from redraft.node.base.timers import Timer
from redraft.node.clients.registry import Desk
from redraft.node.peers.clock_offsets import WallClocks
from redraft.node.replica.leader_history import LeadChanges
from redraft.node.replica.shard_clock import Clocks
from redraft.node.transport.outbox import Peers
from redraft.raft.errors import RaftError
from redraft.raft.member import RaftNode
from redraft.raft.progress import ProgressState
from redraft.values.thresholds import FIRST_FIELDS, Thresholds

log = logging.getLogger("redraft.node")

_LEADER = Right.LEADER  # to look a member up takes as long as a call
_ALONE = Permission(_LEADER, ALWAYS)

FOREVER_NS = 1 << 62
CLOCK_NS = 1_000_000
"""How old the time may be that reads go by: deadlines are in whole milliseconds."""
SCRIPTS_NS = 1_000_000_000
"""How long a hand-over waits for gathered scripts, which can be tried only when no entry is in flight."""
HOLD_NS = 3_000_000
"""The longest that followers do not hear of a commit because more entries are expected."""


AGAIN_NS = 5_000_000_000
"""The pause after a first attempt to hand over. It doubles each time, since an attempt that fails costs writes."""
MOST_AGAIN_NS = 32 * AGAIN_NS


class Leadership:
    """What one node knows of who leads its shard. It sets `Node.governs` and `Node.serves`."""

    def __init__(
        self,
        node: NodeState[ShardState],
        state: ShardState,
        clocks: Clocks,
        desk: Desk,
        peers: Peers,
        wall_clocks: WallClocks,
    ) -> None:
        self._node = node
        self._state = state
        self._shard = state.shard
        self._clocks = clocks
        self._desk = desk
        self._peers = peers
        self._wall_clocks = wall_clocks
        self.lease_until_ns = 0
        """Monotonic; FOREVER_NS for a node that is alone."""
        self._clock_due_ns = CLOCK_NS
        """When the time by which reads hide keys must be set again."""
        self.standing: Permission | None = None
        """The permission of a node that is alone: it always has one, since nobody else can lead."""
        self._leader_and_term = (NO_NODE, Term(0))
        """The leader and the term when this was last looked at."""
        self._commit_timer = Timer(lambda: None)
        self.lost: Event[[]] = Event()
        """Called in order when this node no longer leads, before anything else is executed."""
        self.peer_deposed: Event[[NodeId]] = Event()
        """Called when another node no longer leads."""
        self.won: Event[[]] = Event()
        """Called when this node has begun to lead."""
        self.became_ready: Event[[]] = Event()
        """Called when this node begins to govern or to serve, also after a rest, and before it executes what was
        held."""
        self.refreshed: Event[[]] = Event()
        """Called after each check of who leads, whether or not the leader has changed."""
        self.changes = LeadChanges()
        self._gives_up = False
        """Whether this node has begun to hand the shard over since it leads."""
        self._lacks_earlier = False
        """Whether this leader has compared its settings before it had applied what earlier leaders have logged."""
        self._heir = NO_NODE
        """The node that shall lead the shard as soon as the scripts that wait here are proposed."""
        self._heir_waits_until_ns = 0
        self._hands_over_ns = 0
        """The earliest time at which this node may try to hand over again."""
        self._again_ns = AGAIN_NS
        """The pause after the next attempt to hand over."""
        self.transferring: Event[[]] = Event()
        """Leadership is about to be transferred, so all batched writes must be proposed now."""

    def follow(self) -> None:
        """Look at who leads, and whether this node governs and serves."""
        node = self._node
        if node.loading:
            return
        raft = self._shard.raft
        led = (raft.leader_id, raft.term)
        if led != self._leader_and_term:
            before, self._leader_and_term = self._leader_and_term, led
            self._on_leader_changed(*before)
        leader, alone = raft.leader, raft.is_alone
        serves = governs = (
            leader is not None and not self.hands_over() and self._shard.applied.index >= leader.first_index
        )
        self.lease_until_ns = FOREVER_NS if alone else raft.lease_until_ms * 1_000_000
        if serves and not alone:
            serves = node.clock.monotonic_ns() < self.lease_until_ns
        self.standing = _ALONE if serves and alone else None
        if serves != self._state.serves or governs != self._state.governs:
            takes_charge = serves or (governs and not self._state.governs)
            self._state.serves, self._state.governs = serves, governs
            if takes_charge:
                self._shard.present.set_clock(self._clocks.now_ms())
                self.became_ready.emit()
            if governs and self._lacks_earlier:
                self._lacks_earlier = False
                self._follow_settings()
        self.refreshed.emit()

    def permission(self) -> Permission | None:
        """The leader's permission to execute the commands that were read before now; None if it does not serve."""
        if not self._state.serves:
            return None
        moment = next(self._desk.moments)
        now_ns = self._node.clock.monotonic_ns()
        if now_ns >= self.lease_until_ns:
            self.follow()
        if now_ns >= self._clock_due_ns:
            self._clock_due_ns = now_ns + CLOCK_NS
            self._shard.present.set_clock(self._clocks.now_ns(now_ns) // 1_000_000)
        return Permission(_LEADER, moment) if self._state.serves else None

    def is_lost(self) -> bool:
        """Whether this node has lost leadership and `on_lost` has not been called yet."""
        return self._leader_and_term[0] == self._node.id and self._shard.raft.leader is None

    def hold_commit(self) -> None:
        """More writes follow: send followers the commit index with the next entry, or after `HOLD_NS` at the latest."""
        raft = self._shard.raft
        raft.hold_commit()
        self._commit_timer.cancel()
        self._commit_timer = self._desk.timers.at(self._node.clock.monotonic_ns() + HOLD_NS, self._tell_commit)

    def _tell_commit(self) -> None:
        self._shard.raft.tell_commit()
        self._state.visit()

    def hand_over(self, raft: RaftNode, to: NodeId) -> None:
        """Have another member lead a group. Raises RaftError.

        What came in before is proposed before, since Raft takes nothing more; what comes in from now on is held for the
        successor.
        """
        self._gives_up = self._gives_up or raft is self._shard.raft
        self.transferring.emit()
        if raft is self._shard.raft and self._shard.waits_to_try():
            if self._heir == NO_NODE:
                self._heir_waits_until_ns = self._node.clock.monotonic_ns() + SCRIPTS_NS
            self._heir = to
        else:
            raft.transfer_leader(to)
        self.follow()

    def hands_over(self) -> bool:
        """Whether the shard's lead is being handed over: what comes in is the successor's to execute."""
        leader = self._shard.raft.leader
        return leader is not None and (leader.transferee != NO_NODE or self._heir != NO_NODE)

    def tick(self) -> None:
        """A Raft tick: carry out a hand-over that has waited for scripts, once they are proposed or time is up."""
        heir = self._heir
        if heir == NO_NODE:
            return
        self.transferring.emit()
        raft = self._shard.raft
        is_late = self._node.clock.monotonic_ns() >= self._heir_waits_until_ns
        if raft.leader is None or is_late or not self._shard.waits_to_try():
            self._heir = NO_NODE
            if raft.leader is not None:
                with suppress(RaftError):
                    raft.transfer_leader(heir)

    def give_up(self) -> None:
        """Transfer this shard and the config group, where this node leads them, to the most up-to-date of `heirs`."""
        for raft in (self._shard.raft, self._node.config.raft):
            if heirs := self.heirs(raft):
                with suppress(RaftError):
                    self.hand_over(raft, max(heirs)[1])

    def heirs(self, raft: RaftNode) -> list[tuple[int, NodeId]]:
        """The members that can take over a group that this node leads, each as (match index, id). Members that are
        leaving the group or the cluster are left out: they would hand it back."""
        leader = raft.leader
        if leader is None:
            return []
        table = self._node.config.table
        record = table.shards.get(self._shard.group)
        leaving = {*table.leaving()}
        if record is not None and raft is self._shard.raft:
            leaving.update(record.leaving)
        return [
            (progress.match, node)
            for node, progress in leader.followers.items()
            if progress.state is ProgressState.REPLICATE
            and raft.conf.is_voter(node)
            and node not in leaving
            and node not in raft.distrusted
            and self._peers.linked(node)
        ]

    def _on_leader_changed(self, before: NodeId, term: Term) -> None:
        node = self._node
        leader_id, new_term = self._leader_and_term
        if before != NO_NODE:
            self.changes.on_ended(
                node.steady_ms, before, here=before == node.id, handed_over=self._gives_up,
                silent_ms=self._state.leader_silent_ms() if self._shard.is_held else 0,  # it has nothing to say to others
                patience_ms=node.settings.election_timeout,
            )  # fmt: skip
            self._gives_up = False
        if leader_id != NO_NODE:
            reason = self.changes.on_begun(self._state.state_ms, node.steady_ms, leader_id, new_term)
            log.info("shard %d: node %d leads (term %d): %s", self._shard.group, leader_id, new_term, reason)
        elif before != NO_NODE:
            log.info("shard %d: node %d leads no more (term %d)", self._shard.group, before, new_term)
        if before == node.id:
            self._state.serves = self._state.governs = False
            self.standing = None
            self.lost.emit()
        elif before != NO_NODE:
            self.peer_deposed.emit(before)
        if leader_id == node.id:
            self._hands_over_ns, self._again_ns = 0, AGAIN_NS
            self.won.emit()
            self._lacks_earlier = not self._shard.has_applied_earlier_terms()
            self._follow_settings()

    def _follow_settings(self) -> None:
        """Log those of this leader's settings that the keyspace goes by, where they differ."""
        self._follow_databases()
        self.refresh_thresholds()

    def refresh_thresholds(self) -> None:
        """The leader or the feature level may have changed: log this node's thresholds if they differ."""
        if self._thresholds() != self._shard.keyspace.thresholds:
            self.follow_thresholds()

    def follow_thresholds(self) -> None:
        """If this node leads, log its thresholds: the sizes at which collections change their encoding."""
        node = self._node
        if self._leader_and_term[0] == node.id:
            command = node.table.find(b"redraft|thresholds")
            assert command is not None
            limits = structs.astuple(self._thresholds())
            if node.config.table.level < STREAM_NODES:
                limits = limits[:FIRST_FIELDS]
            argv = [b"REDRAFT", b"THRESHOLDS", *(b"%d" % limit for limit in limits)]
            self._shard.add_write(None, command, argv, 0)

    def _thresholds(self) -> Thresholds:
        settings = self._node.settings
        found = Thresholds(*(getattr(settings, name) for name in Thresholds.__struct_fields__))
        return found if self._node.config.table.level >= STREAM_NODES else found.without_stream_nodes()

    def _follow_databases(self) -> None:
        """Log this leader's number of databases, if the keyspace has another."""
        node = self._node
        if node.settings.databases != self._shard.keyspace.limit:
            command = node.table.find(b"redraft|databases")
            assert command is not None
            self._shard.add_write(None, command, [b"REDRAFT", b"DATABASES", b"%d" % node.settings.databases], 0)

    def check_wall_clock(self) -> None:
        """Transfer leadership, with backoff, while this node's wall clock disagrees with the majority's."""
        walls = self._wall_clocks
        if walls.is_wrong and self._shard.raft.leader is not None and walls.ticked_ns >= self._hands_over_ns:
            self._transfer_to_correct_clock(walls.ticked_ns)

    def _transfer_to_correct_clock(self, now_ns: int) -> None:
        """Transfer leadership to a node whose clock is right, if there is one."""
        raft = self._shard.raft
        right = [(match, heir) for match, heir in self.heirs(raft) if self._wall_clocks.is_right(heir)]
        if not right or raft.leader is None or self.hands_over():
            return
        self._hands_over_ns = now_ns + self._again_ns
        self._again_ns = min(2 * self._again_ns, MOST_AGAIN_NS)
        heir = max(right)[1]
        log.warning("this node's wall clock is wrong: node %d is to lead", heir)
        try:
            self.hand_over(raft, heir)
        except RaftError as error:
            log.info("node %d cannot lead in its place: %s", heir, error)

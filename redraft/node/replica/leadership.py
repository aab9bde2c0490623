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
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Protocol

from msgspec import structs

from redraft.ids import NO_NODE, NodeId, Term
from redraft.levels import STREAM_NODES
from redraft.node.base.read_permit import ALWAYS, Permission, Right
from redraft.node.base.timers import Timer
from redraft.node.replica.leader_history import LeadChanges
from redraft.raft.errors import RaftError
from redraft.raft.progress import ProgressState
from redraft.values.thresholds import FIRST_FIELDS, Thresholds

if TYPE_CHECKING:
    from redraft.cluster.metadata_group import ConfigGroup
    from redraft.commands.table import CommandTable
    from redraft.common.clock import Clock
    from redraft.config.settings import Settings
    from redraft.node.clients.registry import Desk
    from redraft.node.replica.shard_clock import Clocks
    from redraft.node.transport.outbox import Peers
    from redraft.raft.member import RaftNode
    from redraft.shard.shard import Shard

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


class Proposes(Protocol):
    """Makes log entries of what was gathered."""

    def propose(self, *, everything: bool = False) -> None: ...


class Host(Protocol):
    """What this module needs from the node."""

    clock: Clock
    clocks: Clocks
    config: ConfigGroup
    desk: Desk
    governs: bool
    loading: bool
    peers: Peers
    serves: bool
    settings: Settings
    shard: Shard
    state_ms: int
    steady_ms: int
    table: CommandTable

    @property
    def replica(self) -> Proposes: ...

    @property
    def reads(self) -> Hears: ...

    @property
    def id(self) -> NodeId: ...

    def visit(self) -> None: ...


class Hears(Protocol):
    """Knows how long the leader has been silent."""

    def silent_ms(self) -> int: ...


class Leadership:
    """What one node knows of who leads its shard. It sets `Node.governs` and `Node.serves`."""

    def __init__(self, node: Host) -> None:
        self._node = node
        self.lease_until_ns = 0
        """Monotonic; FOREVER_NS for a node that is alone."""
        self._clock_due_ns = CLOCK_NS
        """When the time by which reads hide keys must be set again."""
        self.standing: Permission | None = None
        """The permission of a node that is alone: it always has one, since nobody else can lead."""
        self._leader_and_term = (NO_NODE, Term(0))
        """The leader and the term when this was last looked at."""
        self._commit_timer = Timer(lambda: None)
        self.on_lost: list[Callable[[], None]] = []
        """Called in order when this node no longer leads, before anything else is executed."""
        self.on_lost_by: list[Callable[[NodeId], None]] = []
        """Called when another node no longer leads."""
        self.on_won: list[Callable[[], None]] = []
        """Called when this node has begun to lead."""
        self.on_taking_charge: Callable[[], None] = lambda: None
        """Called when this node begins to govern or to serve, also after a rest, and before it executes what was
        held."""
        self.on_looked: Callable[[], None] = lambda: None
        """Called after each check of who leads, whether or not the leader has changed."""
        self.changes = LeadChanges()
        self._gives_up = False
        """Whether this node has begun to hand the shard over since it leads."""
        self._lacks_earlier = False
        """Whether this leader has compared its settings before it had applied what earlier leaders have logged."""
        self._heir = NO_NODE
        """The node that shall lead the shard as soon as the scripts that wait here are proposed."""
        self._heir_waits_until_ns = 0

    def follow(self) -> None:
        """Look at who leads, and whether this node governs and serves."""
        node = self._node
        if node.loading:
            return
        raft = node.shard.raft
        led = (raft.leader_id, raft.term)
        if led != self._leader_and_term:
            before, self._leader_and_term = self._leader_and_term, led
            self._on_leader_changed(*before)
        leader, alone = raft.leader, raft.is_alone
        serves = governs = (
            leader is not None and not self.hands_over() and node.shard.applied.index >= leader.first_index
        )
        self.lease_until_ns = FOREVER_NS if alone else raft.lease_until_ms * 1_000_000
        if serves and not alone:
            serves = node.clock.monotonic_ns() < self.lease_until_ns
        self.standing = _ALONE if serves and alone else None
        if serves != node.serves or governs != node.governs:
            takes_charge = serves or (governs and not node.governs)
            node.serves, node.governs = serves, governs
            if takes_charge:
                node.shard.present.set_clock(node.clocks.now_ms())
                self.on_taking_charge()
            if governs and self._lacks_earlier:
                self._lacks_earlier = False
                self._follow_settings()
        self.on_looked()

    def permission(self) -> Permission | None:
        """The leader's permission to execute the commands that were read before now; None if it does not serve."""
        node = self._node
        if not node.serves:
            return None
        moment = next(node.desk.moments)
        now_ns = node.clock.monotonic_ns()
        if now_ns >= self.lease_until_ns:
            self.follow()
        if now_ns >= self._clock_due_ns:
            self._clock_due_ns = now_ns + CLOCK_NS
            node.shard.present.set_clock(node.clocks.now_ns(now_ns) // 1_000_000)
        return Permission(_LEADER, moment) if node.serves else None

    def is_lost(self) -> bool:
        """Whether this node has lost leadership and `on_lost` has not been called yet."""
        return self._leader_and_term[0] == self._node.id and self._node.shard.raft.leader is None

    def hold_commit(self) -> None:
        """More writes follow: send followers the commit index with the next entry, or after `HOLD_NS` at the latest."""
        node = self._node
        raft = node.shard.raft
        raft.hold_commit()
        self._commit_timer.cancel()
        self._commit_timer = node.desk.timers.at(node.clock.monotonic_ns() + HOLD_NS, self._tell_commit)

    def _tell_commit(self) -> None:
        self._node.shard.raft.tell_commit()
        self._node.visit()

    def hand_over(self, raft: RaftNode, to: NodeId) -> None:
        """Have another member lead a group. Raises RaftError.

        What came in before is proposed before, since Raft takes nothing more; what comes in from now on is held for the
        successor.
        """
        node = self._node
        self._gives_up = self._gives_up or raft is node.shard.raft
        node.replica.propose(everything=True)
        if raft is node.shard.raft and node.shard.waits_to_try():
            if self._heir == NO_NODE:
                self._heir_waits_until_ns = node.clock.monotonic_ns() + SCRIPTS_NS
            self._heir = to
        else:
            raft.transfer_leader(to)
        self.follow()

    def hands_over(self) -> bool:
        """Whether the shard's lead is being handed over: what comes in is the successor's to execute."""
        leader = self._node.shard.raft.leader
        return leader is not None and (leader.transferee != NO_NODE or self._heir != NO_NODE)

    def tick(self) -> None:
        """A Raft tick: carry out a hand-over that has waited for scripts, once they are proposed or time is up."""
        heir, node = self._heir, self._node
        if heir == NO_NODE:
            return
        node.replica.propose(everything=True)
        raft = node.shard.raft
        is_late = node.clock.monotonic_ns() >= self._heir_waits_until_ns
        if raft.leader is None or is_late or not node.shard.waits_to_try():
            self._heir = NO_NODE
            if raft.leader is not None:
                with suppress(RaftError):
                    raft.transfer_leader(heir)

    def give_up(self) -> None:
        """Transfer this shard and the config group, where this node leads them, to the most up-to-date of `heirs`."""
        for raft in (self._node.shard.raft, self._node.config.raft):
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
        record = table.shards.get(self._node.shard.group)
        leaving = {*table.leaving()}
        if record is not None and raft is self._node.shard.raft:
            leaving.update(record.leaving)
        return [
            (progress.match, node)
            for node, progress in leader.followers.items()
            if progress.state is ProgressState.REPLICATE
            and raft.conf.is_voter(node)
            and node not in leaving
            and node not in raft.distrusted
            and self._node.peers.linked(node)
        ]

    def _on_leader_changed(self, before: NodeId, term: Term) -> None:
        node = self._node
        leader_id, new_term = self._leader_and_term
        if before != NO_NODE:
            self.changes.on_ended(
                node.steady_ms, before, here=before == node.id, handed_over=self._gives_up,
                silent_ms=node.reads.silent_ms() if node.shard.is_held else 0,  # it has nothing to say to others
                patience_ms=node.settings.election_timeout,
            )  # fmt: skip
            self._gives_up = False
        if leader_id != NO_NODE:
            reason = self.changes.on_begun(node.state_ms, node.steady_ms, leader_id, new_term)
            log.info("shard %d: node %d leads (term %d): %s", node.shard.group, leader_id, new_term, reason)
        elif before != NO_NODE:
            log.info("shard %d: node %d leads no more (term %d)", node.shard.group, before, new_term)
        if before == node.id:
            node.serves = node.governs = False
            self.standing = None
            for tell in self.on_lost:
                tell()
        elif before != NO_NODE:
            for tell_of in self.on_lost_by:
                tell_of(before)
        if leader_id == node.id:
            for tell in self.on_won:
                tell()
            self._lacks_earlier = not node.shard.has_applied_earlier_terms()
            self._follow_settings()

    def _follow_settings(self) -> None:
        """Log those of this leader's settings that the keyspace goes by, where they differ."""
        self._follow_databases()
        self.refresh_thresholds()

    def refresh_thresholds(self) -> None:
        """The leader or the feature level may have changed: log this node's thresholds if they differ."""
        if self._thresholds() != self._node.shard.keyspace.thresholds:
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
            node.shard.add_write(None, command, argv, 0)

    def _thresholds(self) -> Thresholds:
        settings = self._node.settings
        found = Thresholds(*(getattr(settings, name) for name in Thresholds.__struct_fields__))
        return found if self._node.config.table.level >= STREAM_NODES else found.without_stream_nodes()

    def _follow_databases(self) -> None:
        """Log this leader's number of databases, if the keyspace has another."""
        node = self._node
        if node.settings.databases != node.shard.keyspace.limit:
            command = node.table.find(b"redraft|databases")
            assert command is not None
            node.shard.add_write(None, command, [b"REDRAFT", b"DATABASES", b"%d" % node.settings.databases], 0)

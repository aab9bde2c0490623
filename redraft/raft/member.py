"""A Raft member as a state machine without I/O: `step`, `propose`, `tick`, `ready`, `advance`.

Section numbers refer to Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (the paper), and to
Ongaro's thesis. As in etcd, the core returns a `Ready` listing what to persist, send and apply; the driver does that
and calls `advance`. This module handles terms, roles and elections. Replication is in `leader.py` and `follower.py`,
and the vote promise behind leases in `promise.py`.

1. `campaign` wins a pre-vote (thesis section 9.6) before it increments the term and votes for itself. Term and vote
   must be durable before they are counted or sent (paper, figure 2).
2. A member refuses votes for an election timeout after hearing from a leader or starting (thesis sections 6.4.1 and
   4.2.3). This protects the lease and keeps removed or partitioned members from disrupting the group.
3. A new leader appends a no-op, because entries of earlier terms commit only through one of its own (section 5.4.2).
4. `propose` appends. `ready` returns entries to send and persist in parallel. `advance` counts the leader's own
   acknowledgement. Entries durable on a majority are committed and returned once for applying.

A driver must not replay ticks missed during a stall, or followers would time out a leader whose messages are merely
unread. Idle ticks may be counted in bulk before the next message (`skip_ticks`). Lease checks take monotonic
milliseconds, and the driver must read its clock *after* reading the requests concerned.

An idle leader may quiesce the group (`quiesce`). Followers with the full log then stop replying and need no ticks. This
does not affect safety: a quiesced leader has no lease and confirms its leadership on the next request, and a quiesced
follower votes normally. The driver calls `wake` before passing any input, when the leader's node goes silent, and when
a member that was absent at quiescence returns.

Followers reject proposals and reads; the driver forwards them to the leader.

Invariants (`check`): the commit index decreases only when corrupt entries are dropped (`drop_entries`); only durable
entries are applied, once and in order; a vote is durable before it counts.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from operator import attrgetter
from random import Random

from redraft.ids import NO_NODE, Index, NodeId, Term
from redraft.raft import quorum
from redraft.raft.amnesia import AmnesiaState
from redraft.raft.config import RaftConfig
from redraft.raft.errors import (
    DivergedError,
    NotLeaderError,
    RaftError,
    TransferInProgressError,
    UncommittedFullError,
    UnreadableError,
)
from redraft.raft.follower import Follower
from redraft.raft.leader import Leader
from redraft.raft.log import Log, LogStorage, PauseReason
from redraft.raft.membership import LEAVE_JOINT, ConfChange, Configurations
from redraft.raft.messages import (
    NO_TRANSFER,
    AnyMessage,
    Append,
    AppendReply,
    ConfState,
    Entry,
    EntryKind,
    HardState,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Position,
    SnapshotMeta,
    TimeoutNow,
    Vote,
    VoteReply,
)
from redraft.raft.promise import VotePromise
from redraft.raft.quorum import VoteResult
from redraft.raft.ready import Ready
from redraft.raft.status import Role, Status

SUCCESSOR_DELAY_TICKS, NON_SUCCESSOR_DELAY_TICKS = 2, 4
"""The designated successor campaigns `SUCCESSOR_DELAY_TICKS` after the vote promises to a failed leader expire. The
other members add `NON_SUCCESSOR_DELAY_TICKS` to their usual timeout."""
_NEVER = 1 << 30
"""A tick count that exceeds every timeout."""
_SCAN_BYTES = 1 << 20
"""Chunk size for the startup scan of the log for membership changes."""


class RaftNode:
    """A member of one Raft group.

    `applied` is the state machine's applied index and `conf` the configuration at that index. An empty `conf` defaults
    to the log's initial configuration, or else to this member alone.
    """

    def __init__(
        self,
        config: RaftConfig,
        storage: LogStorage,
        applied: Index,
        conf: ConfState | None = None,
        random: Random | None = None,
    ) -> None:
        hard_state, first_conf = storage.initial_state()
        if conf is None or not conf.members():
            conf = first_conf
        self.config = config
        self._storage = storage
        self.id = config.id
        alone = ConfState(voters=(config.id,))
        self.first_conf = first_conf if first_conf.members() or first_conf.is_unknown else alone
        """The log's initial configuration at construction: the bootstrap one, or that of an installed snapshot."""
        self._random = random or Random(config.id)
        self.term = hard_state.term
        self._vote = hard_state.vote
        self.role = Role.FOLLOWER
        self.leader_id = NO_NODE
        self.leader: Leader | None = None
        """Leader state; None in any other role."""
        self.is_halted = False
        """Whether the state machine is waiting for a snapshot to repair it (`halt`)."""
        self.delays_campaign = False
        """Whether this member delays its campaign to let all others go first."""
        self.successor = NO_NODE
        """The member that campaigns first if the leader fails, computed locally by each member. With NO_NODE the
        randomized timeouts decide."""
        self.apply_gate: Callable[[list[Entry]], int] | None = None
        """Returns how many committed entries a follower may apply now. After 0, none until `resume_apply`."""
        self._log = Log(storage, hard_state.commit, applied)
        self._confs = Configurations(applied, conf if conf.members() or conf.is_unknown else alone, self._follow_conf)
        self._follow_conf()
        self._amnesia = AmnesiaState()
        self.amnesiac_peers: Collection[NodeId] = self._amnesia.amnesiac_peers
        self._follower = Follower(config, self._log, self._confs, self._amnesia)
        self._read_confs()
        self._persisted = HardState(self.term, self._vote, self._log.committed, hard_state.promise_ms)
        self._applied = applied
        self._elapsed_ticks = 0
        self._timeout_ticks = 0
        may_have_promised = hard_state.term > 0 and not self.is_alone
        ticks = max(config.election_ticks, config.ticks_of(hard_state.promise_ms)) if may_have_promised else 0
        self._promise = VotePromise(hard_state.promise_ms, ticks)
        self._votes: dict[NodeId, bool] = {}
        self._deferred_vote: Vote | None = None
        """The last vote request ignored in favor of the current leader since this member woke."""
        self._messages: list[AnyMessage] = []
        self.position_at_removal = Position()
        """This member's last log position when it was removed from the group. Peers unaware of the removal still rely
        on that log, as may this member if it rejoins with an old snapshot's configuration."""
        self.transfer_term = Term(0)
        """The last term known to have begun with a leadership transfer. For reporting only."""
        self.is_reported_non_member = False
        """Whether a leader reported this node as a non-member and none has replicated to it since."""
        self.is_quiesced = False
        """Whether this member is quiesced and needs no ticks."""
        self.is_parked = False
        """Whether the driver withholds ticks, since it exchanges the heartbeats itself. `on_input` must end that."""
        self.on_input: Callable[[], None] = lambda: None
        """Called before any input but a tick. The driver must check `has_ready` afterwards."""
        self.on_wake_needed: Callable[[], None] = lambda: None
        """Called when a quiesced leader gets a request, so that the driver wakes it."""
        self._reset_timeout()

    def _follow_conf(self) -> None:
        self.conf: ConfState = self._confs.current
        """The active configuration: the latest in the log, committed or not."""
        self.is_alone: bool = self.conf.voters == (self.id,) and not self.conf.outgoing
        """Whether this member is the only voter."""

    def _read_confs(self) -> None:
        """Load the membership changes from the unapplied entries."""
        index = Index(self._log.applying + 1)
        while index <= self._log.last_index:
            entries = self._log.entries(index, _SCAN_BYTES)
            self._follower.apply_conf_changes(entries)
            index = Index(entries[-1].index + 1)

    # Inspection.

    @property
    def applied_conf(self) -> ConfState:
        """The configuration at the applied index."""
        return self._confs.applied_to(self._applied)

    @property
    def commit_index(self) -> Index:
        """Highest index known to be committed."""
        return self._log.committed

    @property
    def first_index(self) -> Index:
        """First index after the compacted prefix, even if the log is empty."""
        return self._log.first_index

    @property
    def last_index(self) -> Index:
        """Index of the last entry, persisted or not."""
        return self._log.last_index

    def committed(self, first: Index, max_bytes: int) -> list[Entry]:
        """Return about `max_bytes` of committed entries from `first`, at least one if any. Raises CompactedError."""
        end = Index(self._log.committed + 1)
        try:
            return [entry for entry in self._log.entries(first, max_bytes) if entry.index < end] if first < end else []
        except UnreadableError:
            return []  # a leader will resend the corrupt entry

    def committed_before(self, first: Index) -> Position:
        """Return the last committed position before `first`. Its term is 0 if the entry is compacted."""
        last = Index(min(first - 1, self._log.committed))
        return Position(self._log.known_term(last), last)

    def committed_after(self, index: Index) -> list[Entry]:
        """Return the committed entries after an index. Raises CompactedError."""
        count = self._log.committed - index
        return self._log.entries(Index(index + 1), 1 << 62)[:count] if count > 0 else []

    def watermark(self) -> Position:
        """Return this member's watermark: its durable term and the last index acknowledged in that term."""
        if self._persisted.term != self.term:
            return Position(self._persisted.term)
        matched = self._log.last_index if self.leader is not None else self._follower.matched
        return Position(self.term, min(matched, self._log.durable))

    def log_end(self) -> Position:
        """The term and the index of the last durable entry."""
        return Position(self._log.known_term(self._log.stable), self._log.stable)

    def has_live_leader(self) -> bool:
        """Whether this member leads, is quiesced, or heard from its leader within an election timeout.

        `leader_id` is not enough, because a member that cannot campaign never clears it.
        """
        return self.leader_id != NO_NODE and (self.leader is not None or self.is_quiesced or self._promise.ticks > 0)

    def unapplied(self) -> list[Entry]:
        """The entries of the log that are not applied yet, committed or not."""
        return self._log.entries(Index(self._applied + 1), 1 << 62) if self._applied < self.last_index else []

    def status(self) -> Status:
        """A summary of this member's state."""
        return Status(
            self.id, self.role, self.term, self.leader_id, self._log.committed, self._applied,
            self._log.last_index, self._log.stable,
        )  # fmt: skip

    # Input.

    def tick(self, now_ms: int, *, may_skip_heartbeat: bool = False) -> bool:
        """Advance the logical clock by one tick at monotonic time `now_ms`, and return whether that may have caused
        output. With `may_skip_heartbeat`, a leader with nothing outstanding sends heartbeats only as often as an idle
        one."""
        if self.is_quiesced:
            self.skip_ticks(1)  # no heartbeat: a late reply would wake the group
            return False
        if self.leader is not None:
            if not self.leader.tick(now_ms, may_skip_heartbeat=may_skip_heartbeat):
                self._become_follower(self.term, NO_NODE)
            elif self.is_halted and self.leader.best_successor()[0] == self.last_index:
                self.step_down()
            elif self.conf.auto_leave and self.leader.may_change():
                self._leave_joint(self.leader)
            return self.leader is None or self.leader.has_output() or self._log.has_unstable()
        self.skip_ticks(1)
        waits_for_disk = self.role is Role.CANDIDATE and self._must_persist_vote()
        # A vote promise made under a longer election timeout can outlast the current timeout.
        if not self._promise.ticks and self._elapsed_ticks >= self._campaign_ticks() and not waits_for_disk:
            self.campaign()
            return True
        return False

    def skip_ticks(self, ticks: int) -> None:
        """Account for idle ticks for which `tick` was not called (see `ticks_to_deadline`)."""
        if self.leader is not None:
            self.leader.skip_ticks(ticks)
        else:
            self._elapsed_ticks += ticks
            self._promise.tick(ticks)

    def ticks_to_deadline(self) -> int:
        """Return the ticks until `tick` must next be called, assuming no other input.

        This is 1 unless the group is idle with a known leader. Only `tick` sends heartbeats; `skip_ticks` does not.
        """
        if self.is_parked or ((self.is_quiesced or self.conf.is_unknown) and not self.has_ready()):
            return _NEVER
        if self.amnesiac or self.has_amnesiac_peer() or self.conf.outgoing or self.has_ready() or self.is_halted:
            return 1
        if self.leader is not None:
            return self.leader.ticks_to_deadline()
        return 1 if self.leader_id == NO_NODE else max(1, self._campaign_ticks() - self._elapsed_ticks)

    def _campaign_ticks(self) -> int:
        """Return the ticks without a leader after which this member campaigns."""
        # Without pre-vote every candidate, even one that cannot win, restarts the election timers of the others.
        delays_campaign = (self.delays_campaign or self.is_halted) and self.config.pre_vote
        campaign_ticks = self._timeout_ticks
        if self.successor != NO_NODE:
            is_first = self.successor == self.id and not delays_campaign
            campaign_ticks = (
                self.config.election_ticks + SUCCESSOR_DELAY_TICKS
                if is_first
                else campaign_ticks + NON_SUCCESSOR_DELAY_TICKS
            )
        return campaign_ticks + (self.config.election_ticks if delays_campaign else 0)

    def can_quiesce(self, absent: Collection[NodeId] = ()) -> bool:
        """Whether this member leads an idle group that has a majority without the `absent` members. The driver must
        wake it when one of those returns."""
        log = self._log
        leader = self.leader
        is_done = leader is not None and leader.can_quiesce(absent) and not (self.has_ready() or self.conf.outgoing)
        return is_done and self._applied == log.stable == log.last_index and not self.has_amnesiac_peer()

    def can_park(self, absent: Collection[NodeId] = (), since_ms: int = 0) -> bool:
        """Whether ticks would cause nothing but the heartbeats of an idle leader, or nothing at all in a non-member.
        The followers that are not `absent` must have acknowledged a round that began at `since_ms` or later."""
        if self.is_quiesced or self.is_halted or self.amnesiac:
            return False
        if self.leader is None:
            return self.conf.is_unknown and not (self._promise.ticks or self.has_ready())
        return self.can_quiesce(absent) and self.leader.can_coalesce(absent, since_ms)

    def accept_coalesced(self, leader: NodeId, term: Term, promise_ms: int, drift_ms: int) -> bool:
        """Renew the vote promise for a heartbeat that the driver has received and answers itself. Returns False,
        without effect, if this member needs a heartbeat of its own."""
        config = self.config
        log = self._log
        if (self.leader_id, self.term, config.promise_ms, config.drift_ms) != (leader, term, promise_ms, drift_ms):
            return False
        if self.is_quiesced or self.is_halted or self.amnesiac or self.conf.is_unknown or self.has_ready():
            return False
        is_durable = log.committed == log.stable == log.last_index and self._persisted.promise_ms >= promise_ms
        if is_accepted := is_durable and self._promise.is_renewable(config):
            self._on_leader_contact(leader, aborted_transfers=0)
        return is_accepted

    def quiesce(self) -> None:
        """Quiesce the group. This member must be the leader."""
        self._require_leader().quiesce()
        self.is_quiesced = True

    def _try_quiesce(self, message: Heartbeat) -> bool:
        """Quiesce if this follower is fully caught up, and return whether it did."""
        log = self._log
        has_all = message.leader_commit == log.committed == log.stable == log.last_index
        self.is_quiesced = has_all and not (self.amnesiac or self._must_persist_vote() or self.is_halted)
        return self.is_quiesced

    def must_wake(self) -> bool:
        """Whether this member is quiesced but has since lost its leader or learned of an amnesiac member."""
        return self.is_quiesced and (self.leader_id == NO_NODE or self.amnesiac or self.has_amnesiac_peer())

    def is_late_heartbeat_reply(self, message: AnyMessage) -> bool:
        """Whether `message` is a late heartbeat reply that need not wake a quiesced leader."""
        return self.leader is not None and isinstance(message, HeartbeatReply) and self.leader.is_late(message)

    def wake(self, now_ms: int, ticks: int, silent_ticks: int = 0) -> None:
        """Leave quiescence after `ticks` uncounted ticks.

        A follower notifies its leader, which may just be slow. It keeps refusing other candidates unless
        `silent_ticks`, the length of the leader's silence, is nonzero.
        """
        self.on_input()
        if not self.is_quiesced:
            return
        self.is_quiesced = False
        self._promise.tick(ticks)
        if self.leader is not None:
            self.leader.wake(now_ms)
            return
        self._elapsed_ticks = silent_ticks
        if self.leader_id != NO_NODE:
            if not silent_ticks:
                self._promise.wake_grace_ticks = self.config.election_ticks
                self._deferred_vote = None
            self._reply(HeartbeatReply(self.id, self.leader_id, self.term, 0))

    def on_leader_silent(self, silent_ticks: int) -> None:
        """Report that the leader's node has been silent for `silent_ticks`. A woken follower stops waiting for the
        leader and handles any deferred vote request."""
        self.on_input()
        if self._promise.wake_grace_ticks:
            self._promise.wake_grace_ticks = 0
            self._elapsed_ticks = max(self._elapsed_ticks, silent_ticks)
            if self._deferred_vote is not None:
                self.step(self._deferred_vote)

    def reconfigure(self, config: RaftConfig) -> None:
        """Switch to new timeouts. Existing vote promises still hold."""
        self.on_input()
        before = self.config
        self.config = config
        self._follower.config = config
        if before.tick_ms and config.tick_ms:
            self._promise.reconfigure(before, config)
        self._reset_timeout()
        if self.leader is not None:
            self.leader.reconfigure(config)

    def reset(self) -> None:
        """Restart with an empty log after removal from the group. The term, vote, vote promise, amnesiac state and the
        driver's callbacks carry over."""
        self.on_input()
        kept = self.on_input, self.on_wake_needed, self.apply_gate, self.position_at_removal, self.leader_id
        amnesia = self._amnesia
        RaftNode.__init__(self, self.config, self._storage, Index(0), None, self._random)
        self.on_input, self.on_wake_needed, self.apply_gate, self.position_at_removal, self.leader_id = kept
        self._amnesia.amnesiac_peers.update(amnesia.amnesiac_peers)
        if amnesia.amnesiac:
            self.mark_amnesiac()

    def has_leader_hint(self, leader: NodeId, term: Term) -> bool:
        """Whether this member is outside the group, and already knows that `leader` leads it in `term`."""
        return self.conf.is_unknown and (self.leader_id, self.term) == (leader, term)

    def on_leader_hint(self, leader: NodeId, term: Term, *, is_replica: bool = False) -> None:
        """Record the leader of a group this node is not a member of, so that requests can be forwarded to it.

        A member that campaigned before learning of its removal may be in a higher term than the group. It then sends
        the leader its term, which costs one election; otherwise it would never accept a leader. The same applies when
        all voters were rolled back to an earlier term, where it would keep a stale leader forever.

        While it knows a leader, it sends its term only to a node that `is_replica` according to the cluster metadata.
        Any other node may be an old copy of a former voter, which would then elect itself in a term above the real
        leader's. This reduces the risk without removing it, since the metadata may be stale.
        """
        self.on_input()
        if term < self.term:
            if self.leader_id == NO_NODE or (is_replica and self.conf.is_unknown):
                self._elapsed_ticks = 0
                self._send_term(leader)
        elif self.leader is None:
            if term > self.term:
                self._become_follower(term, NO_NODE)
            self._on_leader_contact(leader, aborted_transfers=0)
            self.is_reported_non_member = True

    def learn_committed(self, after: Position, entries: list[Entry]) -> None:
        """Copy committed entries from any member. Only for a node outside the group, whose whole log came this way and
        includes `after`. Raises DivergedError."""
        self.on_input()
        first_new = self._log.try_append(after.index, after.term, entries)
        if first_new is None:
            raise DivergedError(f"committed entry {after.index} conflicts with a member's log")
        self._follower.apply_conf_changes(entries[first_new - after.index - 1 :])
        self._log.committed = self._log.last_index
        if self._log.last_term > self.term:
            self._become_follower(self._log.last_term, NO_NODE)

    def on_keepalive(self, member: NodeId, term: Term, leader: NodeId) -> None:
        """Handle an out-of-band keepalive from `member`, which regards `leader` (possibly itself) as leading `term`."""
        self.on_input()
        if term != self.term:
            return
        if self.leader is not None:
            if leader == self.id:
                self.leader.on_keepalive(member)
        elif leader == member:
            self._on_leader_contact(leader, aborted_transfers=0)

    def campaign(self) -> None:
        """Start an election (paper, section 5.2) if this member is eligible."""
        self.on_input()
        self._campaign(pre=self.config.pre_vote and not self.is_alone)

    def propose(self, data: bytes, kind: EntryKind = EntryKind.NORMAL) -> Index:
        """Append an entry and return its index. Raises NotLeaderError, EntryTooBigError, UncommittedFullError,
        TransferInProgressError. A leader's refusal schedules no work, so retrying in each tick is no busy loop."""
        if self.leader is not None:
            self.leader.check_proposal(len(data))
        return self._require_leader().append(data, kind)

    def accepts_proposal(self, size_bytes: int) -> bool:
        """Whether `propose` would append an entry of this size now. This is no input, so it schedules no work."""
        if self.leader is None:
            return False
        try:
            self.leader.check_proposal(size_bytes)
        except RaftError:
            return False
        return True

    def change_members(self, change: ConfChange) -> Index:
        """Append a membership change and return its index. Raises NotLeaderError, InvalidChangeError,
        ChangeInProgressError, NotCaughtUpError."""
        return self._require_leader().propose_change(change)

    def read_index(self, contexts: Iterable[int], now_ms: int) -> None:
        """Request a read index for reads received before `now_ms`. It appears in `Ready.reads` unless leadership is
        lost. Raises NotLeaderError."""
        self._require_leader().read_index(contexts, now_ms)

    def defer_commit_broadcast(self) -> None:
        """Piggyback the commit index on entries and heartbeats until `broadcast_commit`. Call this when more proposals
        are imminent; it halves a busy group's messages."""
        if self.leader is not None:
            self.leader.defer_commit_broadcast()

    def set_commit_demand(self, *, is_prompt: bool) -> None:
        """Set whether this follower's acknowledgements ask for the commit index to be sent promptly."""
        self._follower.needs_commit = is_prompt

    def send_commit(self, member: NodeId) -> None:
        """Send the commit index to a follower that is waiting for it."""
        if self.leader is not None and self.leader.send_commit(member):
            self.on_input()

    def broadcast_commit(self) -> None:
        """Resume sending the commit index as soon as it advances."""
        self.on_input()
        if self.leader is not None:
            self.leader.broadcast_commit()

    @property
    def lease_until_ms(self) -> int:
        """Lease expiry in monotonic ms; -1 without a lease."""
        return -1 if self.leader is None else self.leader.lease_until_ms

    @property
    def election_ticks(self) -> int:
        """The minimum election timeout in ticks."""
        return self.config.election_ticks

    @property
    def is_only_member(self) -> bool:
        """Whether this member is the only voter by a committed configuration, and there is no learner."""
        return self.is_alone and not self._confs.current.learners and self._confs.last_index <= self._log.committed

    @property
    def has_pending_snapshot(self) -> bool:
        """Whether an accepted snapshot is waiting for the next Ready."""
        return self._follower.snapshot is not None

    def has_lease(self, now_ms: int) -> bool:
        """Whether reads received before `now_ms` may be served locally once the committed entries are applied."""
        return self.leader is not None and self.leader.has_lease(now_ms)

    def transfer_leader(self, to: NodeId) -> None:
        """Start a leadership transfer. Raises NotLeaderError, TransferError."""
        self._require_leader().transfer(to)

    def send_snapshot(self, to: NodeId, meta: SnapshotMeta) -> None:
        """Tell a follower from `snapshot_requests` to install the snapshot that the driver has delivered."""
        self.on_input()
        if self.leader is not None:
            self.leader.send_snapshot(to, meta)

    def reject_snapshot(self, message: InstallSnapshot) -> None:
        """Reject an InstallSnapshot whose files are gone. The reply makes no vote promise."""
        self.on_input()
        if message.term == self.term:
            index = message.meta.index
            self._reply(AppendReply(self.id, message.sender, self.term, index, round=0, rejected=True))

    # A corrupt state machine.

    def halt(self) -> None:
        """Stop releasing entries for applying, and request a snapshot from each leader until `resume_at`.

        The member still stores entries and votes. It campaigns last, since it may have the only complete log, and then
        leads only until another voter has that log.
        """
        self.on_input()
        self.is_halted = True
        self._log.apply_pauses.add(PauseReason.HALTED)

    def step_down(self) -> None:
        """Stop leading at once, and tell the most up-to-date voter to campaign."""
        self.on_input()
        if self.leader is not None:
            self._messages += self.leader.last_messages()
            self._become_follower(self.term, NO_NODE)

    def can_resume_at(self, index: Index) -> bool:
        """Whether a snapshot at `index` can replace the halted state machine while the log is kept."""
        log = self._log
        return self.is_halted and log.applying <= index <= min(log.committed, log.durable)

    def resume_at(self, index: Index) -> None:
        """Continue applying after `index`, where a snapshot has replaced the halted state machine."""
        self.on_input()
        self.is_halted = False
        self._log.apply_pauses.discard(PauseReason.HALTED)
        self._applied = self._log.applying = index

    # Lost state (`raft.amnesia`).

    amnesiac = property(attrgetter("_amnesia.amnesiac"))
    """Whether this member lost Raft state and has not recovered yet."""

    @property
    def lost_watermark(self) -> Position:
        """A position this member acknowledged and then lost, if the leader reported one."""
        return self._amnesia.lost_watermark

    @property
    def has_recovery_quorum(self) -> bool:
        """Whether this member may vote: it is not amnesiac, or its recovery quorum has reported."""
        return not self.amnesiac or self._amnesia.min_log is not None

    def has_amnesiac_peer(self) -> bool:
        """Whether another member of the group is amnesiac."""
        return any(map(self.conf.has, self.amnesiac_peers))

    def mark_amnesiac(self) -> None:
        """Mark this member as amnesiac and step down."""
        self.on_input()
        if self.amnesiac:
            return
        self._amnesia.amnesiac = True
        self._promise.extend(self.config.election_ticks)
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, NO_NODE)

    def drop_entries(self, first: Index) -> Index:
        """Step down and discard entries from `first`, a corrupt unapplied entry. Return the first discarded index
        (`Log.drop_entries`).

        The driver must call `restart_recovery` before the next Ready, and truncate the stored log.
        """
        self.on_input()
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, NO_NODE)
        if self.is_halted:  # entries released before the halt will not be applied
            self._log.applying = Index(min(self._log.applying, first - 1))
        first = self._log.drop_entries(first)
        self._confs.truncate(first)
        self._follower.matched = Index(min(self._follower.matched, first - 1))
        self._drop_acknowledgements()
        return first

    def _drop_acknowledgements(self) -> None:
        self._messages = [queued for queued in self._messages if not isinstance(queued, AppendReply)]

    def restart_recovery(self) -> None:
        """Restart amnesia recovery: this member may have acknowledged more since its last recovery quorum."""
        self._amnesia.mark_recovered()
        self.mark_amnesiac()

    def suspend_elections(self, elections: int) -> None:
        """Refuse votes for `elections` election timeouts, and campaign only on an explicit `campaign` call."""
        self.on_input()
        self._promise.extend(elections * self.config.election_ticks)

    def on_recovery_quorum(
        self, min_log: Position, term: Term, *, can_campaign: bool, skips_term: bool = False
    ) -> None:
        """Record the recovery quorum's highest `term` and best log position, `min_log`. May be called again with
        updates.

        `skips_term` means that this member may have voted in the next term, for a new voter unknown to the quorum.
        """
        self.on_input()
        assert self.amnesiac
        if not self.has_recovery_quorum:
            if term > self.term:
                self._become_follower(term, NO_NODE)
            if self._vote == NO_NODE:
                self._vote = self.id  # use up this term's vote, which may have been cast before the loss
            self._amnesia.skipped_term = Term(term + 1 if skips_term else 0)
        self._amnesia.set_min_log(min_log, can_campaign=can_campaign)
        self._follower.check_recovered()

    def mark_recovered(self) -> None:
        """Clear this member's amnesiac state."""
        self._amnesia.mark_recovered()

    def check_leader_recovered(self) -> None:
        """Complete an amnesiac leader's recovery once its first entry is committed and locally durable.

        This must happen before it votes again, because its minimum log does not cover the entries it committed.
        """
        leader = self.leader
        if leader and self.has_recovery_quorum and self.commit_index >= leader.first_index <= self.watermark().index:
            self.mark_recovered()

    def peer_watermarks(self) -> Mapping[NodeId, Position]:
        """Return the highest position each peer has acknowledged to this member."""
        if self.leader is not None:
            self._save_watermarks(self.leader)
        return self._amnesia.peer_watermarks

    def peer_watermark(self, member: NodeId) -> tuple[Position, Term]:
        """Return a peer's highest position, and the latest term in which it acknowledged an entry of that term."""
        if self.leader is not None:
            self._save_watermarks(self.leader)
        position = self._amnesia.peer_watermarks.get(member, Position())
        return position, self._amnesia.peer_entry_terms.get(member, Term(0))

    def mark_peer_amnesiac(self, member: NodeId, *, is_aware: bool) -> None:
        """Mark a peer as amnesiac. `is_aware` says whether the peer is aware of its loss."""
        self.on_input()
        if self.leader is not None and member not in self.amnesiac_peers:
            self._save_watermarks(self.leader)
            self.leader.reset_progress(member)
        self._amnesia.amnesiac_peers[member] = is_aware
        if not is_aware:
            self._votes.pop(member, None)

    def on_peer_restart(self, member: NodeId) -> None:
        """Handle a peer's restart. The leader probes an amnesiac peer again, because it is not checked for further loss
        and may not know how far it had caught up."""
        self.on_input()
        if self.leader is not None and member in self.amnesiac_peers:
            self.leader.reset_progress(member)

    def mark_peer_recovered(self, member: NodeId) -> None:
        """Mark a peer as recovered."""
        self.on_input()
        if member in self.amnesiac_peers:
            self._amnesia.mark_peer_recovered(member)
            if self.leader is not None:
                self.leader.reset_progress(member)

    def drop_peer_watermark(self, member: NodeId) -> None:
        """Discard the watermark of a removed peer that deleted its data. An amnesiac mark stays, in case it rejoins."""
        self._amnesia.drop_watermark(member)

    def _save_watermarks(self, leader: Leader) -> None:
        for member, progress in leader.followers.items():
            position = Position(leader.term, progress.match)
            if progress.match and position != self._amnesia.peer_watermarks.get(member):
                self._amnesia.raise_watermark(member, position)
            if progress.match >= leader.first_index and member not in self.amnesiac_peers:
                self._amnesia.peer_entry_terms[member] = leader.term

    def on_lost(self, member: NodeId) -> None:
        """Report that a member's connection broke or its snapshot transfer failed."""
        self.on_input()
        if self.leader is not None:
            self.leader.on_lost(member)

    def _require_leader(self) -> Leader:
        self.on_input()
        if self.leader is None:
            raise NotLeaderError(self.leader_id)
        if self.is_quiesced:
            self.on_wake_needed()
        return self.leader

    def step(self, message: AnyMessage) -> None:
        """Handle a message from a peer. Raises DivergedError."""
        if self.is_parked and self.leader is not None and self.leader.accept_idle_reply(message):
            return
        self.on_input()
        if message.term > self.term:
            ahead = message.term - self.term
            if isinstance(message, Vote) and message.transfer_id != NO_TRANSFER:
                self.transfer_term = message.term
            if (
                isinstance(message, Vote)
                and message.transfer_id >= 0
                and self._promise.allows(message.transfer_id, ahead)
            ):
                # The leader requested this election and gave up its lease.
                self._promise.ticks = 0
            elif isinstance(message, Vote) and self._is_refusing_votes():
                if message.sender == self.leader_id:
                    # The leader restarted and is campaigning. Its node's liveness no longer implies a live leader.
                    self.leader_id = NO_NODE
                self._deferred_vote = message
                return
            if not (isinstance(message, Vote | VoteReply) and message.pre and getattr(message, "granted", True)):
                self._become_follower(message.term, NO_NODE)
        elif message.term < self.term:
            self._reply_to_stale(message)
            return
        if isinstance(message, AppendReply):
            if self.leader is not None:
                self.leader.on_append_reply(message)
        elif isinstance(message, (Append, Heartbeat, InstallSnapshot)):
            self._on_leader_message(message)
        elif isinstance(message, HeartbeatReply):
            if self.leader is not None:
                self.leader.on_heartbeat_reply(message)
        elif isinstance(message, Vote):
            self._on_vote(message)
        elif isinstance(message, VoteReply):
            self._on_vote_reply(message)
        elif isinstance(message, TimeoutNow) and self.leader is None and self._promise.allows(message.transfer_id, 1):
            self._promise.pending_transfer = message.transfer_id

    def _on_leader_message(self, message: Append | Heartbeat | InstallSnapshot) -> None:
        self.is_reported_non_member = False
        self._on_leader_contact(message.sender, message.aborted_transfers)
        if isinstance(message, Append):
            self._messages.append(self._follower.on_append(message))
        elif isinstance(message, Heartbeat):
            self._on_heartbeat(message)
        else:
            self._messages.append(self._follower.on_snapshot(message))
            if self._follower.snapshot is not None:
                self._applied = self._follower.snapshot.index

    # Output.

    def has_ready(self) -> bool:
        """Whether `ready` would return anything to do."""
        log = self._log
        if (log.applying < log.last_index and log.has_output()) or self._messages:
            return True
        if self._promise.ms > self._persisted.promise_ms or self._promise.pending_transfer != NO_TRANSFER:
            return True
        if self.leader is not None:
            return self.leader.has_output()
        return self._follower.snapshot is not None or self._must_persist_vote()

    def ready(self, *, entries_first: bool = False, may_apply: bool = True) -> Ready:
        """Return the pending work. Each entry is returned once, even while an earlier Ready is being persisted.

        With `entries_first`, a follower with entries to persist defers committed entries to the next Ready, because the
        leader is waiting for its acknowledgement. Without `may_apply`, any member does.
        """
        if self._promise.pending_transfer != NO_TRANSFER:
            self._campaign(pre=False, transfer_id=self._promise.pending_transfer)
        ready = Ready()
        log = self._log
        leader = self.leader
        if log.committed > log.applying and may_apply and (leader or not (entries_first and log.has_unstable())):
            gate = None if leader else self.apply_gate
            ready.committed = log.take_committed(self.config.max_committed_bytes_per_ready, gate)
        forces_sync = self._promise.ms > self._persisted.promise_ms
        if leader is None:
            ready.snapshot = self._follower.snapshot
            self._follower.snapshot = None
            forces_sync |= log.replaces_entries or self._must_persist_vote()
        else:
            if leader.followers:
                leader.replicate(sends_commit=bool(ready.committed))
            if leader.out:
                ready.urgent = leader.out
                leader.out = []
            if leader.reads or leader.snapshot_requests:
                ready.reads = leader.reads
                ready.snapshot_requests = leader.snapshot_requests
                leader.reads = []
                leader.snapshot_requests = []
        if self._messages:
            ready.messages = self._messages
            self._messages = []
        if log.stable < log.last_index or forces_sync:
            ready.entries = log.take_unstable()
            ready.log_epoch = log.epoch
            ready.forces_sync = forces_sync
        if ready.entries or forces_sync or ready.snapshot is not None:
            ready.must_sync = True
            if (hard_state := HardState(self.term, self._vote, log.committed, self._promise.ms)) != self._persisted:
                ready.hard_state = hard_state
        return ready

    def take_urgent(self) -> list[AnyMessage]:
        """Return the messages that may be sent while a Ready is still being persisted: all of a leader's, and a
        follower's heartbeat replies if they depend only on durable state."""
        urgent: list[AnyMessage] = []
        if self.leader is not None:
            if self.leader.transferee != NO_NODE:
                self.leader.replicate()  # the transfer could time out before a slow disk allows the next Ready
            urgent, self.leader.out = self.leader.out, urgent
        elif self._messages and not self._must_persist():
            urgent = [queued for queued in self._messages if isinstance(queued, HeartbeatReply)]
            if urgent:
                self._messages = [queued for queued in self._messages if not isinstance(queued, HeartbeatReply)]
        return urgent

    def advance(self, ready: Ready) -> None:
        """Report that `ready` has been persisted. Call in the order the Readies were taken."""
        if ready.hard_state is not None:
            self._persisted = ready.hard_state
        if ready.snapshot is not None:
            self._log.on_storage_restored(ready.snapshot)
        if ready.entries:
            self._log.stable_to(ready.entries[-1].index, ready.log_epoch)
        if self._amnesia.amnesiac and ready.must_sync:
            self._follower.check_recovered()
        if self.leader is None and self.role is Role.CANDIDATE:
            self._count_votes()
        if self.leader is not None and ready.entries:
            self.leader.on_persisted()

    def pause_apply(self, index: Index) -> None:
        """Take back the committed entries after `index`, and return none until `resume_apply`. A leader may do this
        only while it is applying earlier terms."""
        assert self._applied <= index <= self._log.applying
        self._log.applying = index
        self._log.apply_pauses.add(PauseReason.REQUEST)

    def resume_apply(self, reason: PauseReason = PauseReason.REQUEST) -> None:
        """Return committed entries again, unless they are also withheld for another reason."""
        self.on_input()
        self._log.apply_pauses.discard(reason)

    @property
    def is_apply_paused(self) -> bool:
        """Whether `pause_apply` is in effect."""
        pauses = self._log.apply_pauses
        return bool(pauses) and PauseReason.REQUEST in pauses  # hashing an enum member is slow

    def applied_to(self, index: Index) -> None:
        """The state machine has applied everything up to `index`."""
        assert self._applied <= index <= self._log.applying
        self._applied = index
        if self.leader is not None and self.leader.transferee != NO_NODE:
            self.leader.on_applied()

    def apply_change(self, entry: Entry) -> ConfState:
        """Apply a CHANGE entry and return the configuration at its index. A leader that it removes steps down."""
        conf = self._confs.applied_to(entry.index)
        if self.leader is not None and not self.conf.is_voter(self.id):
            self.leader.replicate()
            self._messages += self.leader.out
            self._become_follower(self.term, NO_NODE)
        return conf

    # Elections.

    def _is_refusing_votes(self) -> bool:
        """Whether this member must ignore vote requests because it leads or recently had a leader."""
        return self.leader is not None or self._promise.ticks > 0 or self._promise.wake_grace_ticks > 0

    def _reset_timeout(self) -> None:
        self._elapsed_ticks = 0
        self._timeout_ticks = self.config.election_ticks + self._random.randrange(self.config.election_ticks)
        if self.is_alone:
            self._timeout_ticks = self.config.election_ticks

    def _become_follower(self, term: Term, leader: NodeId) -> None:
        if self.leader is not None:
            self._save_watermarks(self.leader)
            self.check_leader_recovered()
        if term > self.term:
            self.term = term
            self._follower.matched = Index(0)
            self._vote = NO_NODE
            self._promise.begin_term()
            # The next leader may truncate entries before they are durable, so do not acknowledge them to the old one.
            self._drop_acknowledgements()
        self.role = Role.FOLLOWER
        self.leader = None
        self.leader_id = leader
        self._reset_timeout()

    def _campaign(self, *, pre: bool, transfer_id: int = NO_TRANSFER) -> None:
        self._promise.pending_transfer = NO_TRANSFER
        if self.leader is not None:
            return
        self._reset_timeout()
        end = Position(self._log.last_term, self._log.last_index)
        if end < self.position_at_removal or not self._confs.may_lead(self.id) or not self._amnesia.may_campaign(end):
            return
        self.leader_id = self.successor = NO_NODE
        self._votes = {}
        if pre:
            self.role = Role.PRE_CANDIDATE
            self._votes[self.id] = True
        else:
            self.role = Role.CANDIDATE
            self.term = Term(self.term + 1)
            self._follower.matched = Index(0)
            self._vote = self.id
            self._promise.begin_term()
        if transfer_id != NO_TRANSFER:
            self.transfer_term = self.term
        term = Term(self.term + 1) if pre else self.term
        for member in sorted({*self.conf.voters, *self.conf.outgoing} - {self.id}):
            self._messages.append(
                Vote(self.id, member, term, self._log.last_index, self._log.last_term, pre, transfer_id)
            )
        self._count_votes()

    def _on_vote(self, message: Vote) -> None:
        has_leader = self.leader_id != NO_NODE or self._promise.ticks > 0
        free = self._vote == message.sender or (self._vote == NO_NODE and not has_leader)
        free = free or (message.pre and message.term > self.term)
        granted = free and self._amnesia.counts_vote_of(message.sender) and self._is_log_up_to_date(message)
        # A member without a log votes only against the minimum log of a recovery quorum.
        granted = granted and (self.amnesiac or not self.conf.is_unknown)
        granted = granted and (message.pre or message.term != self._amnesia.skipped_term)
        if granted and message.pre and message.term > self.term + 1:
            self._become_follower(Term(message.term - 1), NO_NODE)  # stay within one term of the candidate
        if granted and not message.pre:
            self._vote = message.sender
            self._elapsed_ticks = 0
        # A rejected pre-vote reports the local term; a granted one echoes the requested term.
        term = message.term if granted else self.term
        self._reply(VoteReply(self.id, message.sender, term, granted, message.pre))

    def _is_log_up_to_date(self, message: Vote) -> bool:
        """Whether a candidate's log is at least as up to date as this member's (paper, section 5.4.1), including any
        log it had before removal.

        An amnesiac member compares with its minimum log. If it may campaign it also compares with its own log, since it
        may have led after the minimum was set.
        """
        end = Position(message.last_term, message.last_index)
        if end < self.position_at_removal:
            return False
        if not self._amnesia.may_vote_for(end):
            return False
        if self.amnesiac and not self._amnesia.can_campaign:
            return True
        return self._log.is_up_to_date(message.last_index, message.last_term)

    def _on_vote_reply(self, message: VoteReply) -> None:
        if message.granted and not message.pre:
            self._amnesia.raise_watermark(message.sender, Position(message.term))
        if message.granted and not self._amnesia.counts_vote_of(message.sender):
            return
        expected = Role.PRE_CANDIDATE if message.pre else Role.CANDIDATE
        if self.role is expected and message.sender not in self._votes:
            self._votes[message.sender] = message.granted
            self._count_votes()

    def _count_votes(self) -> None:
        if self.role is Role.CANDIDATE:
            if self._must_persist_vote():
                return
            self._votes[self.id] = True
        result = quorum.vote_result(self.conf, self._votes)
        if result is VoteResult.LOST:
            self._become_follower(self.term, NO_NODE)
        elif result is VoteResult.WON and self.role is Role.PRE_CANDIDATE:
            self._campaign(pre=False)
        elif result is VoteResult.WON:
            if self.is_alone:
                self._promise.tick(_NEVER)  # clear any `suspend_elections` delay, which a leader does not count down
            self.role = Role.LEADER
            self.leader_id = self.id
            self.leader = Leader(self.config, self._log, self.term, self._confs, self.amnesiac_peers)

    def _must_persist(self) -> bool:
        """Whether the hard state needs an fsync: a new term or vote, or a longer vote promise, must survive a restart.
        A leader's vote is already durable."""
        return self._promise.ms > self._persisted.promise_ms or (self.leader is None and self._must_persist_vote())

    def _must_persist_vote(self) -> bool:
        persisted = self._persisted
        return self.term != persisted.term or self._vote != persisted.vote

    # Follower role.

    def _reply(self, message: AnyMessage) -> None:
        self._messages.append(message)

    def _reply_to_stale(self, message: AnyMessage) -> None:
        """Send the current term to a leader or pre-candidate from an earlier term.

        Otherwise a member with a higher term and a majority loyal to its leader would ignore each other forever.
        Without pre-vote, candidates are told too: a member whose log does not list one would never contact it.
        """
        if isinstance(message, Append | Heartbeat | InstallSnapshot):
            self._send_term(message.sender)
        elif isinstance(message, Vote) and (message.pre or not self.config.pre_vote):
            self._reply(VoteReply(self.id, message.sender, self.term, granted=False, pre=message.pre))

    def _send_term(self, leader: NodeId) -> None:
        self._reply(AppendReply(self.id, leader, self.term, Index(0), 0, rejected=True))

    def _on_leader_contact(self, leader: NodeId, aborted_transfers: int) -> None:
        if self.leader is not None:
            raise DivergedError(
                f"two leaders: node {leader} leads term {self.term}, and so does this node, {self.id}; a "
                "member lost its vote, or one node's disk predates their common configuration; stopping"
            )
        if self.role is not Role.FOLLOWER or self.leader_id != leader:
            self._become_follower(self.term, leader)
        self._elapsed_ticks = 0
        self._promise.renew(self.config, aborted_transfers)

    def _on_heartbeat(self, message: Heartbeat) -> None:
        if not self._follower.try_commit(message):
            self._amnesia.lost_watermark = Position(self.term, message.commit)
            self.mark_amnesiac()
        if message.is_quiesced and self._try_quiesce(message):
            return
        config = self.config
        repair_index = self._log.applying if self.is_halted else Index(0)
        self._reply(
            HeartbeatReply(
                config.id, message.sender, self.term, message.round, config.promise_ms, config.drift_ms, repair_index
            )
        )

    @staticmethod
    def _leave_joint(leader: Leader) -> None:
        """Propose leaving the joint configuration. If no entry can be proposed now, the next tick retries."""
        try:
            leader.propose_change(LEAVE_JOINT)
        except TransferInProgressError, UncommittedFullError:
            return

    def check(self) -> None:
        """Assert the invariants."""
        log = self._log
        assert self._applied <= log.applying <= log.committed <= log.last_index
        assert log.applying <= log.stable <= log.last_index
        if self.leader is not None:
            assert self.role is Role.LEADER
            assert not self._must_persist_vote()
            self.leader.check()
        else:
            assert self.role is not Role.LEADER

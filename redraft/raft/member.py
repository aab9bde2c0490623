"""One member of a Raft group: `step`, `propose`, `tick`, `ready`, `advance`; no IO, no clock, no thread.

Theory: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (the paper), and Ongaro's thesis.
The split between this core and its driver is etcd's: the core only says in a `Ready` what must be made durable, sent
and applied; the driver does it and says so with `advance`. This file has the terms, the roles and the elections;
`leader.py` has what a leader does, `following.py` what a follower takes from it, and `promise.py` what a follower has
promised.

1. `campaign`: a majority is asked whether it would vote (pre-vote, thesis section 9.6); only then the term is raised
   and the vote cast for oneself. Both must be durable before anybody counts or hears of them (paper, figure 2);
2. a member that hears a leader, or has started less than an election's time ago, votes for nobody (thesis section
   6.4.1 and 4.2.3): so a leader's lease holds, and a removed or cut-off member disturbs nobody;
3. a new leader appends a no-op, since an entry of an earlier term is committed only by one of its own (section 5.4.2);
4. `propose` appends; `ready` hands the entries out to be sent and to be made durable, both at once; `advance` counts
   the leader's own acknowledgement; what a majority has durable is committed, and handed out to be applied, once.

Time. `tick` counts; a driver that was paused must not make up for ticks that it missed, or members would stop
believing in a leader whose messages wait to be read. Ticks in which nothing is due may be counted together, before the
next message is handed in (`skip_ticks`). Leases go by monotonic milliseconds, which are handed in with each
question about a lease: the driver looks at its clock *after* it has read the requests in question, never before.

Invariants (`check`): the commit index never goes back, unless damage has cost entries (`drop_entries`); only durable
entries are applied, once and in order; a term's vote is durable before it counts.

Resting. A leader with nothing to say may tell its group so, instead of a heartbeat (`rest`). A follower that has the
leader's whole log then rests as well: it does not answer, and no tick is needed. That saves work and decides nothing: a
leader at rest has no lease and finds out whether it still leads when it is asked for something, and a follower at rest
votes as any other. The driver wakes a member (`wake`) before it hands anything to it, and when the leader's node is not
heard any more. A leader may rest without members that are absent; the driver wakes it when they are back.

What this leaves out: proposals and reads on followers are refused; the driver asks the leader.

The file is long because term, vote, role and leader are one state: what a message does to one depends on the others.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from random import Random

from redraft.ids import NO_NODE, Index, NodeId, Term
from redraft.raft import quorum
from redraft.raft.amnesia import Forgetting
from redraft.raft.config import RaftConfig
from redraft.raft.errors import DivergedError, NotLeaderError, TransferInProgressError, UnreadableError
from redraft.raft.follower import Following
from redraft.raft.leader import Leader
from redraft.raft.log import Log, LogStorage
from redraft.raft.membership import LEAVE_JOINT, ConfChange, Configurations
from redraft.raft.messages import (
    NO_HANDOVER,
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
from redraft.raft.promise import Promise
from redraft.raft.quorum import VoteResult
from redraft.raft.ready import Ready
from redraft.raft.status import Role, Status

FIRST_TICKS, OTHERS_TICKS = 2, 4
"""A known successor stands for election `FIRST_TICKS` after the promises to a lost leader have run out; the others
wait `OTHERS_TICKS` longer than they would without a successor."""
_NEVER = 1 << 30
"""More ticks than any node waits for."""
_SCAN_BYTES = 1 << 20
"""How much of the log is held at once when a start looks for membership changes."""


class RaftNode:
    """A member of one group. `applied` is the last index whose effect the state machine has already, and `conf` the
    configuration as of it (empty: the one that the log begins with; if that is empty too, this member alone)."""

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
        self._config = config
        self._storage = storage
        self._itself = (config.id,)
        alone = ConfState(voters=(config.id,))
        self.first_conf = first_conf if first_conf.members() or first_conf.is_unknown else alone
        """The configuration that the log began with when this member was made: before any change in it, unless a
        snapshot took the place of its beginning."""
        self._random = random or Random(config.id)
        self.term = hard_state.term
        self._vote = hard_state.vote
        self.role = Role.FOLLOWER
        self.leader_id = NO_NODE
        self.leader: Leader | None = None
        """What a leader does, while this member is one."""
        self.hesitates = False
        """Whether this member stands for election only when all others have had the time to."""
        self.successor = NO_NODE
        """The member that campaigns first when the leader is lost, which each member works out for itself; NO_NODE if
        chance decides."""
        self._log = Log(storage, hard_state.commit, applied)
        self._confs = Configurations(applied, conf if conf.members() or conf.is_unknown else alone)
        self._forgetting = Forgetting()
        self._following = Following(config, self._log, self._confs, self._forgetting)
        self._read_confs()
        self._persisted = HardState(self.term, self._vote, self._log.committed, hard_state.promise_ms)
        self._applied = applied
        self._elapsed_ticks = 0
        self._timeout_ticks = 0
        may_have_promised = hard_state.term > 0 and not self.is_alone
        ticks = max(config.election_ticks, config.ticks_of(hard_state.promise_ms)) if may_have_promised else 0
        self._promise = Promise(hard_state.promise_ms, ticks)
        self._votes: dict[NodeId, bool] = {}
        self._put_off: Vote | None = None
        """The last request for a vote that was ignored for the leader's sake since this member woke."""
        self._messages: list[AnyMessage] = []
        self.had = Position()
        """The end of the log that this member had when it was taken out of the group. Members that have not heard of
        the removal still count on that log; so may this one when it is back, by an old snapshot's configuration."""
        self.is_told_out = False
        """Whether a leader has said that this is no member, and none has sent it anything since."""
        self.rests = False
        """Whether no tick is needed until something happens."""
        self.on_asked: Callable[[], None] = lambda: None
        """Called when something is asked of a leader that rests: it is to be woken."""
        self._draw_timeout()

    def _read_confs(self) -> None:
        """Find the membership changes in the log behind what is applied."""
        index = Index(self._log.applying + 1)
        while index <= self._log.last_index:
            entries = self._log.entries(index, _SCAN_BYTES)
            self._following.follow_confs(entries)
            index = Index(entries[-1].index + 1)

    # Looking in.

    @property
    def conf(self) -> ConfState:
        """The configuration that counts: of the last entry in the log that makes one."""
        return self._confs.current

    @property
    def applied_conf(self) -> ConfState:
        """The configuration as of what is applied."""
        return self._confs.applied_to(self._applied)

    @property
    def commit_index(self) -> Index:
        """Everything up to here is on a majority's disks."""
        return self._log.committed

    @property
    def first_index(self) -> Index:
        """The first entry that is still in the log, or would be."""
        return self._log.first_index

    @property
    def last_index(self) -> Index:
        """The last entry of the log, durable or not."""
        return self._log.last_index

    def committed(self, first: Index, max_bytes: int) -> list[Entry]:
        """Committed entries from one on: about `max_bytes`, but at least one if there is any. Raises CompactedError."""
        end = Index(self._log.committed + 1)
        try:
            return [each for each in self._log.entries(first, max_bytes) if each.index < end] if first < end else []
        except UnreadableError:
            return []  # a leader will send the damaged entry again

    def committed_before(self, first: Index) -> Position:
        """The last committed entry before one; the term is 0 where it was let go."""
        last = Index(min(first - 1, self._log.committed))
        return Position(self._log.known_term(last), last)

    def promised(self) -> Position:
        """What others may hold this member to: its durable term, and what it has acknowledged to that term's leader."""
        if self._persisted.term != self.term:
            return Position(self._persisted.term)
        matched = self._log.last_index if self.leader is not None else self._following.matched
        return Position(self.term, min(matched, self._log.durable))

    def log_end(self) -> Position:
        """The term and the index of the last durable entry."""
        return Position(self._log.known_term(self._log.stable), self._log.stable)

    def has_live_leader(self) -> bool:
        """Whether this member leads, rests with its leader, or has heard it within an election's time. `leader_id`
        alone does not say so: a member that may not stand keeps the last one for ever."""
        return self.leader_id != NO_NODE and (self.leader is not None or self.rests or self._promise.ticks > 0)

    def unapplied(self) -> list[Entry]:
        """The entries of the log that are not applied yet, committed or not."""
        return self._log.entries(Index(self._applied + 1), 1 << 62) if self._applied < self.last_index else []

    def status(self) -> Status:
        """A summary of this member's state."""
        return Status(
            self._config.id, self.role, self.term, self.leader_id, self._log.committed, self._applied,
            self._log.last_index, self._log.stable,
        )  # fmt: skip

    # Input.

    def tick(self, now_ms: int) -> None:
        """A tick of the group's clock has passed; it is `now_ms`."""
        if self.rests:
            self.skip_ticks(1)  # a heartbeat now would be answered, and a late answer would end the rest
            return
        if self.leader is not None:
            if not self.leader.tick(now_ms):
                self._become_follower(self.term, NO_NODE)
            elif self.conf.auto_leave and self.leader.may_change():
                self._leave_joint(self.leader)
            return
        self.skip_ticks(1)
        waits_for_disk = self.role is Role.CANDIDATE and self._must_persist_vote()
        # A promise that was given under a longer election timeout than the present one may last longer than that.
        if self._elapsed_ticks >= self._patience_ticks() and not waits_for_disk and not self._promise.ticks:
            self.campaign()

    def skip_ticks(self, ticks: int) -> None:
        """So many ticks have passed in which nothing was due (`ticks_to_due`)."""
        if self.leader is not None:
            self.leader.skip_ticks(ticks)
        else:
            self._elapsed_ticks += ticks
            self._promise.tick(ticks)

    def ticks_to_due(self) -> int:
        """In how many ticks `tick` must be called next, if nothing happens before: 1, unless the group is idle and its
        leader known. A leader sends heartbeats only in `tick`, never in `skip_ticks`."""
        if (self.rests or self.conf.is_unknown) and not self.has_ready():
            return _NEVER
        if self.forgetful or self.waits_for_forgetful() or self.conf.outgoing or self.has_ready():
            return 1
        if self.leader is not None:
            return self.leader.ticks_to_due()
        return 1 if self.leader_id == NO_NODE else max(1, self._patience_ticks() - self._elapsed_ticks)

    def _patience_ticks(self) -> int:
        """After how many ticks without a leader this member stands for election."""
        # Without pre-vote every candidate, even one that cannot win, restarts the election timers of the others.
        hesitates = self.hesitates and self._config.pre_vote
        patience_ticks = self._timeout_ticks
        if self.successor != NO_NODE:
            is_first = self.successor == self._config.id
            patience_ticks = self._config.election_ticks + FIRST_TICKS if is_first else patience_ticks + OTHERS_TICKS
        return patience_ticks + (self._config.election_ticks if hesitates else 0)

    def may_rest(self, absent: Collection[NodeId] = ()) -> bool:
        """Whether this member leads, and its group waits for nothing but `absent` members that it can do without. The
        driver wakes it when one of those is back."""
        log, leader = self._log, self.leader
        is_done = leader is not None and leader.may_rest(absent) and not (self.has_ready() or self.conf.outgoing)
        return is_done and self._applied == log.stable == log.last_index and not self.waits_for_forgetful()

    def rest(self) -> None:
        """Put the group to rest; this member must be its leader."""
        self._leading().rest()
        self.rests = True

    def _rest_with_leader(self, message: Heartbeat) -> bool:
        """Rest, unless this member lacks something."""
        log = self._log
        has_all = message.whole_commit == log.committed == log.stable == log.last_index
        self.rests = has_all and not (self.forgetful or self._must_persist_vote())
        return self.rests

    def must_wake(self) -> bool:
        """Whether this member rests although it has lost its leader, or somebody has forgotten something since."""
        return self.rests and (self.leader_id == NO_NODE or self.forgetful or self.waits_for_forgetful())

    def has_heard(self, message: AnyMessage) -> bool:
        """Whether a message to a resting leader only answers a heartbeat from before the rest, and changes nothing."""
        return self.leader is not None and isinstance(message, HeartbeatReply) and self.leader.is_late(message)

    def wake(self, now_ms: int, ticks: int, silent_ticks: int = 0) -> None:
        """Rest no more, after so many ticks that this member has not counted. A follower tells its leader, which may
        only be slow to be heard. It holds on to it, unless nothing has come from there for `silent_ticks`."""
        if not self.rests:
            return
        self.rests = False
        self._promise.tick(ticks)
        if self.leader is not None:
            self.leader.wake(now_ms)
            return
        self._elapsed_ticks = silent_ticks
        if self.leader_id != NO_NODE:
            if not silent_ticks:
                self._promise.held_ticks, self._put_off = self._config.election_ticks, None
            self._answer(HeartbeatReply(self._config.id, self.leader_id, self.term, 0))

    def miss_leader(self, silent_ticks: int) -> None:
        """Nothing has come from the leader's node for so many ticks. A follower that was woken meanwhile holds on to
        it no more, and answers the candidate that it has put off."""
        if self._promise.held_ticks:
            self._promise.held_ticks = 0
            self._elapsed_ticks = max(self._elapsed_ticks, silent_ticks)
            if self._put_off is not None:
                self.step(self._put_off)

    def reconfigure(self, config: RaftConfig) -> None:
        """Use other timeouts from now on. What was promised under the earlier ones is kept."""
        before, self._config = self._config, config
        self._following.config = config
        if before.tick_ms and config.tick_ms:
            self._promise.reconfigure(before, config)
        self._draw_timeout()
        if self.leader is not None:
            self.leader.reconfigure(config)

    def begin_anew(self) -> None:
        """The member was taken out of the group, and its log begins anew, with nothing. What it has promised holds, and
        if it is forgetful, it still is when it is let in again."""
        on_asked, had, forgetting, leader_id = self.on_asked, self.had, self._forgetting, self.leader_id
        RaftNode.__init__(self, self._config, self._storage, Index(0), None, self._random)
        self.on_asked, self.had, self.leader_id = on_asked, had, leader_id
        self._forgetting.distrusted.update(forgetting.distrusted)
        if forgetting.forgetful:
            self.forget()

    def knows_from_outside(self, leader: NodeId, term: Term) -> bool:
        """Whether this member is outside the group, and already knows that `leader` leads it in `term`."""
        return self.conf.is_unknown and (self.leader_id, self.term) == (leader, term)

    def hear_of_leader(self, leader: NodeId, term: Term, *, is_replica: bool = False) -> None:
        """Learn of a leader that does not count this node as a member, so that requests can be sent there. This holds
        until newer information arrives.

        A member that stood for election before it heard of its removal may be in a later term than the group. It tells
        the leader so, as it would answer a heartbeat: that costs one election, and else it would never know a leader.
        The same holds outside a group whose voters were all put back to an earlier term, where it would keep the last
        leader for ever. While it knows a leader, it tells only one that `is_replica` by its config table: another one
        may be an old copy of a former voter, which would then elect itself in a later term than the real leader's.
        That lessens the danger, and does not end it: the table may be old.
        """
        if term < self.term:
            if self.leader_id == NO_NODE or (is_replica and self.conf.is_unknown):
                self._elapsed_ticks = 0
                self._tell_term(leader)
        elif self.leader is None:
            if term > self.term:
                self._become_follower(term, NO_NODE)
            self._hear_leader(leader, given_up=0)
            self.is_told_out = True

    def hear_pulse(self, member: NodeId, term: Term, leader: NodeId) -> None:
        """A member's pulse excuses its silence; in `term` it takes `leader` for the leader, which may be itself."""
        if term != self.term:
            return
        if self.leader is not None:
            if leader == self._config.id:
                self.leader.hear_pulse(member)
        elif leader == member:
            self._hear_leader(leader, given_up=0)

    def campaign(self) -> None:
        """Stand for election (paper, section 5.2), if this member may be elected."""
        self._campaign(pre=self._config.pre_vote and not self.is_alone)

    def propose(self, data: bytes, kind: EntryKind = EntryKind.NORMAL) -> Index:
        """Append an entry; the index that it has. Raises NotLeaderError, EntryTooBigError, UncommittedFullError,
        TransferInProgressError."""
        return self._leading().propose(data, kind)

    def change_members(self, change: ConfChange) -> Index:
        """Append a membership change; the index that it has. Raises NotLeaderError, InvalidChangeError,
        ChangeInProgressError, NotCaughtUpError."""
        return self._leading().propose_change(change)

    def read_index(self, contexts: Iterable[int], now_ms: int) -> None:
        """Ask for the index that reads must wait for, which came in before `now_ms`; a Ready's `reads` will have it,
        unless leadership is lost. Raises NotLeaderError."""
        self._leading().read_index(contexts, now_ms)

    def hold_commit(self) -> None:
        """More entries are about to be proposed: let followers hear of commits with them, or when `tell_commit` is
        called; and with heartbeats anyhow. It halves the messages of a busy group."""
        if self.leader is not None:
            self.leader.hold_commit()

    def tell_commit(self) -> None:
        """Let followers hear of commits at once again."""
        if self.leader is not None:
            self.leader.tell_commit()

    @property
    def lease_until_ms(self) -> int:
        """Until when nobody else can lead, in monotonic ms; -1 without a lease."""
        return -1 if self.leader is None else self.leader.lease_until_ms

    @property
    def election_ticks(self) -> int:
        """Ticks without a leader after which a member may campaign, at the least."""
        return self._config.election_ticks

    @property
    def is_alone(self) -> bool:
        """Whether this member is its own majority."""
        conf = self._confs.current
        return conf.voters == self._itself and not conf.outgoing

    @property
    def id(self) -> NodeId:
        """The id of this member."""
        return self._config.id

    @property
    def config(self) -> RaftConfig:
        """The parameters that it goes by now."""
        return self._config

    @property
    def installs(self) -> bool:
        """Whether a snapshot was accepted that no Ready has handed out yet."""
        return self._following.snapshot is not None

    def has_lease(self, now_ms: int) -> bool:
        """Whether reads that came in before `now_ms` may be answered here, once all that is committed is applied."""
        return self.leader is not None and self.leader.has_lease(now_ms)

    def transfer_leader(self, to: NodeId) -> None:
        """Hand leadership over. Raises NotLeaderError, TransferError."""
        self._leading().transfer(to)

    def send_snapshot(self, to: NodeId, meta: SnapshotMeta) -> None:
        """The driver has brought a snapshot of `meta` to a follower in `wanting_snapshot`."""
        if self.leader is not None:
            self.leader.send_snapshot(to, meta)

    def lacks_snapshot(self, message: InstallSnapshot) -> None:
        """The snapshot that this member is to install is not here any more. Refuse it, and promise nothing."""
        if message.term == self.term:
            index = message.meta.index
            self._answer(AppendReply(self._config.id, message.sender, self.term, index, round=0, rejected=True))

    # What was forgotten (`raft.amnesia`).

    @property
    def forgetful(self) -> bool:
        """Whether this member has forgotten what it promised, and has not caught up since."""
        return self._forgetting.forgetful

    @property
    def told_by_leader(self) -> Position:
        """What this member had promised at least, if its leader has told that it has forgotten that."""
        return self._forgetting.known

    @property
    def has_recollected(self) -> bool:
        """Whether this member is not forgetful, or may vote although it is."""
        return not self.forgetful or self._forgetting.floor is not None

    @property
    def distrusted(self) -> Collection[NodeId]:
        """Other members that have forgotten what they promised, as far as this one was told."""
        return self._forgetting.distrusted

    def waits_for_forgetful(self) -> bool:
        """Whether another member of the group is to catch up with what it had promised."""
        return any(map(self.conf.has, self.distrusted))

    def forget(self) -> None:
        """This member has less than it had promised."""
        if self.forgetful:
            return
        self._forgetting.forgetful = True
        self._promise.prolong(self._config.election_ticks)
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, NO_NODE)

    def drop_entries(self, first: Index) -> Index:
        """Damage has cost the log an unapplied entry: lead no more, and let go of the entries from there on. Return the
        first one that goes (`Log.drop_entries`). The driver has this member `forget_again` before it asks for a Ready,
        and cuts the durable log."""
        if self.role is not Role.FOLLOWER:
            self._become_follower(self.term, NO_NODE)
        first = self._log.drop_entries(first)
        self._confs.truncate(first)
        self._following.matched = Index(min(self._following.matched, first - 1))
        self._drop_acknowledgements()
        return first

    def _drop_acknowledgements(self) -> None:
        self._messages = [each for each in self._messages if not isinstance(each, AppendReply)]

    def forget_again(self) -> None:
        """This member may have promised more since it heard the others, so it has to hear them again."""
        self._forgetting.become_whole()
        self.forget()

    def hold_back(self, elections: int) -> None:
        """Vote for nobody for so many election timeouts, and stand only if told to (`campaign`)."""
        self._promise.prolong(elections * self._config.election_ticks)

    def recollect(self, floor: Position, term: Term, *, may_stand: bool, skips_term: bool = False) -> None:
        """All voters that can be known were heard: none of them is in a later term than `term`, and `floor` is the end
        of the best log. It may be told again, as they go on. `skips_term`: this member may have voted in the next term,
        for a new voter of whom they do not know."""
        assert self.forgetful
        if not self.has_recollected:
            if term > self.term:
                self._become_follower(term, NO_NODE)
            if self._vote == NO_NODE:
                self._vote = self._config.id  # for nobody else: it may have had this member's vote already
            self._forgetting.skipped_term = Term(term + 1 if skips_term else 0)
        self._forgetting.on_recollected(floor, may_stand=may_stand)
        self._following.look_whether_whole()

    def become_whole(self) -> None:
        """What was forgotten does not matter any more."""
        self._forgetting.become_whole()

    def look_whether_has_led(self) -> None:
        """A forgetful leader is whole once its first entry is committed, and durable here. It must know that before it
        votes again: its floor lacks what it has committed."""
        leader = self.leader
        if leader and self.has_recollected and self.commit_index >= leader.first_index <= self.promised().index:
            self.become_whole()

    def promises(self) -> Mapping[NodeId, Position]:
        """The most that each other member is known to have promised to this one."""
        if self.leader is not None:
            self._keep_promises(self.leader)
        return self._forgetting.promises

    def distrust(self, member: NodeId, *, knows_it: bool) -> None:
        """Record that another member has forgotten its promises. `knows_it`: that member is known to be aware of
        this."""
        if self.leader is not None and member not in self.distrusted:
            self._keep_promises(self.leader)
            self.leader.begin_anew(member)
        self._forgetting.distrusted[member] = knows_it
        if not knows_it:
            self._votes.pop(member, None)

    def on_new_life(self, member: NodeId) -> None:
        """Another member has begun a new life. If it is forgetful already, nobody looks whether it has lost even more,
        and it may not know how far it has caught up: so its leader finds that out anew."""
        if self.leader is not None and member in self.distrusted:
            self.leader.begin_anew(member)

    def trust(self, member: NodeId) -> None:
        """Another member is whole again."""
        if member in self.distrusted:
            self._forgetting.trust(member)
            if self.leader is not None:
                self.leader.begin_anew(member)

    def release(self, member: NodeId) -> None:
        """Another member was taken out of the group, and has let go of what it had: it has promised nothing. (If it has
        forgotten something, that matters again when it is let in.)"""
        self._forgetting.promises.pop(member, None)

    def _keep_promises(self, leader: Leader) -> None:
        for member, progress in leader.followers.items():
            if progress.match:
                self._forgetting.on_promise(member, Position(leader.term, progress.match))

    def on_lost(self, member: NodeId) -> None:
        """What was sent to a member may not arrive: its connection broke, or its snapshot failed."""
        if self.leader is not None:
            self.leader.on_lost(member)

    def _leading(self) -> Leader:
        if self.leader is None:
            raise NotLeaderError(self.leader_id)
        if self.rests:
            self.on_asked()
        return self.leader

    def step(self, message: AnyMessage) -> None:
        """A message has come. Raises DivergedError."""
        if message.term > self.term:
            ahead = message.term - self.term
            if isinstance(message, Vote) and message.handover >= 0 and self._promise.allows(message.handover, ahead):
                # The leader itself has said so, and has no lease any more.
                self._promise.ticks = 0
            elif isinstance(message, Vote) and self._holds_on_to_leader():
                if message.sender == self.leader_id:
                    # It leads no more (it was started anew): no other sign of life from there holds for it.
                    self.leader_id = NO_NODE
                self._put_off = message
                return
            if not (isinstance(message, Vote | VoteReply) and message.pre and getattr(message, "granted", True)):
                self._become_follower(message.term, NO_NODE)
        elif message.term < self.term:
            self._answer_stale(message)
            return
        match message:
            case Vote():
                self._on_vote(message)
            case VoteReply():
                self._on_vote_reply(message)
            case Append() | Heartbeat() | InstallSnapshot():
                self.is_told_out = False
                self._hear_leader(message.sender, message.given_up)
                if isinstance(message, Append):
                    self._messages.append(self._following.on_append(message))
                elif isinstance(message, Heartbeat):
                    self._on_heartbeat(message)
                else:
                    self._messages.append(self._following.on_snapshot(message))
                    if self._following.snapshot is not None:
                        self._applied = self._following.snapshot.index
            case AppendReply():
                if self.leader is not None:
                    self.leader.on_append_reply(message)
            case HeartbeatReply():
                if self.leader is not None:
                    self.leader.on_heartbeat_reply(message)
            case TimeoutNow():
                if self.leader is None and self._promise.allows(message.handover, 1):
                    self._promise.called = message.handover

    # Output.

    def has_ready(self) -> bool:
        """Whether `ready` would return anything to do."""
        leader = self.leader
        return (
            self._log.has_output()
            or (leader is not None and leader.has_output())
            or bool(self._messages)
            or self._following.snapshot is not None
            or self._promise.called != NO_HANDOVER
            or self._must_persist()
        )

    def ready(self, *, entries_first: bool = False) -> Ready:
        """What is to be done now. Entries are handed out once, also while an earlier Ready is still being persisted.

        `entries_first`: a follower that has entries to persist gets those to be applied in the next Ready, since its
        leader waits for the acknowledgement.
        """
        if self._promise.called != NO_HANDOVER:
            self._campaign(pre=False, handover=self._promise.called)
        urgent: list[AnyMessage] = []
        reads = []
        wanting: list[NodeId] = []
        leader = self.leader
        log = self._log
        later = entries_first and leader is None and log.has_unstable()
        committed = [] if later else log.take_committed(self._config.max_committed_bytes_per_ready)
        if leader is not None:
            leader.replicate(tells_commit=bool(committed))
            urgent, leader.out = leader.out, urgent
            reads, leader.reads = leader.reads, []
            wanting, leader.wanting_snapshot = leader.wanting_snapshot, wanting
        snapshot, self._following.snapshot = self._following.snapshot, None
        messages, self._messages = self._messages, []
        entries = log.take_unstable()
        changes_vote = self._must_persist()
        must_sync = bool(entries) or changes_vote or snapshot is not None
        hard_state = HardState(self.term, self._vote, log.committed, self._promise.ms)
        return Ready(
            hard_state if hard_state != self._persisted else None,
            entries, committed, must_sync, urgent, messages, reads, snapshot, wanting, log.epoch, changes_vote,
        )  # fmt: skip

    def take_urgent(self) -> list[AnyMessage]:
        """What may leave while a Ready that was taken is still being made durable, however long that takes: a leader's
        messages, and a follower's word that it hears its leader, which promises no more than what is durable
        here already."""
        urgent: list[AnyMessage] = []
        if self.leader is not None:
            urgent, self.leader.out = self.leader.out, urgent
        elif not self._must_persist():
            urgent = [each for each in self._messages if isinstance(each, HeartbeatReply)]
            if urgent:
                self._messages = [each for each in self._messages if not isinstance(each, HeartbeatReply)]
        return urgent

    def advance(self, ready: Ready) -> None:
        """A Ready is done: what it asked to be durable is. In the order in which they were taken."""
        if ready.hard_state is not None and ready.must_sync:
            self._persisted = ready.hard_state
        if ready.snapshot is not None:
            self._log.on_storage_restored(ready.snapshot)
        if ready.entries:
            self._log.stable_to(ready.entries[-1].index, ready.log_epoch)
        if ready.must_sync:
            self._following.look_whether_whole()
        if self.role is Role.CANDIDATE:
            self._count_votes()
        if self.leader is not None and ready.entries:
            self.leader.on_persisted()

    def applied_to(self, index: Index) -> None:
        """The state machine has applied everything up to `index`."""
        assert self._applied <= index <= self._log.applying
        self._applied = index
        if self.leader is not None:
            self.leader.on_applied()

    def apply_change(self, entry: Entry) -> ConfState:
        """An entry of kind CHANGE is being applied; the configuration as of it. A leader that it has removed leads no
        more."""
        conf = self._confs.applied_to(entry.index)
        if self.leader is not None and not self.conf.is_voter(self._config.id):
            self.leader.replicate()
            self._messages += self.leader.out
            self._become_follower(self.term, NO_NODE)
        return conf

    # Elections.

    def _holds_on_to_leader(self) -> bool:
        """Whether this member has promised, by answering, not to vote for another leader yet."""
        return self.leader is not None or self._promise.ticks > 0 or self._promise.held_ticks > 0

    def _draw_timeout(self) -> None:
        self._elapsed_ticks = 0
        self._timeout_ticks = self._config.election_ticks + self._random.randrange(self._config.election_ticks)
        if self.is_alone:
            self._timeout_ticks = self._config.election_ticks

    def _become_follower(self, term: Term, leader: NodeId) -> None:
        if self.leader is not None:
            self._keep_promises(self.leader)
            self.look_whether_has_led()
        if term > self.term:
            self.term = term
            self._following.matched = Index(0)
            self._vote = NO_NODE
            self._promise.begin_term()
            # The next leader may cut off entries before they are durable: do not acknowledge them to an earlier one.
            self._drop_acknowledgements()
        self.role = Role.FOLLOWER
        self.leader = None
        self.leader_id = leader
        self._draw_timeout()

    def _campaign(self, *, pre: bool, handover: int = NO_HANDOVER) -> None:
        self._promise.called = NO_HANDOVER
        if self.leader is not None:
            return
        self._draw_timeout()
        end = Position(self._log.last_term, self._log.last_index)
        if end < self.had or not self._confs.may_lead(self._config.id) or not self._forgetting.may_campaign(end):
            return
        self.leader_id = self.successor = NO_NODE
        self._votes = {}
        if pre:
            self.role = Role.PRE_CANDIDATE
            self._votes[self._config.id] = True
        else:
            self.role = Role.CANDIDATE
            self.term = Term(self.term + 1)
            self._following.matched = Index(0)
            self._vote = self._config.id
            self._promise.begin_term()
        term = Term(self.term + 1) if pre else self.term
        for member in sorted({*self.conf.voters, *self.conf.outgoing} - {self._config.id}):
            self._messages.append(
                Vote(self._config.id, member, term, self._log.last_index, self._log.last_term, pre, handover)
            )
        self._count_votes()

    def _on_vote(self, message: Vote) -> None:
        promised = self.leader_id != NO_NODE or self._promise.ticks > 0
        free = self._vote == message.sender or (self._vote == NO_NODE and not promised)
        free = free or (message.pre and message.term > self.term)
        granted = free and self._forgetting.counts_vote_of(message.sender) and self._is_good_log(message)
        # Who has nothing of the group votes only by a floor.
        granted = granted and (self.forgetful or not self.conf.is_unknown)
        granted = granted and (message.pre or message.term != self._forgetting.skipped_term)
        if granted and message.pre and message.term > self.term + 1:
            self._become_follower(Term(message.term - 1), NO_NODE)  # no candidate is two terms ahead of its helpers
        if granted and not message.pre:
            self._vote = message.sender
            self._elapsed_ticks = 0
        # A refused pre-vote tells of the term that the candidate has missed, a granted one repeats the question's.
        term = message.term if granted else self.term
        self._answer(VoteReply(self._config.id, message.sender, term, granted, message.pre))

    def _is_good_log(self, message: Vote) -> bool:
        """Whether a candidate's log is at least as up to date as this one (paper, section 5.4.1), and as the one that
        this member had before it was taken out. A forgetful member compares with its floor; and with its own log only
        if it may stand, for it may have led since the floor was set."""
        end = Position(message.last_term, message.last_index)
        if end < self.had:
            return False
        if not self._forgetting.may_vote_for(end):
            return False
        if self.forgetful and not self._forgetting.may_stand:
            return True
        return self._log.is_up_to_date(message.last_index, message.last_term)

    def _on_vote_reply(self, message: VoteReply) -> None:
        if message.granted and not message.pre:
            self._forgetting.on_promise(message.sender, Position(message.term))
        if message.granted and not self._forgetting.counts_vote_of(message.sender):
            return
        expected = Role.PRE_CANDIDATE if message.pre else Role.CANDIDATE
        if self.role is expected and message.sender not in self._votes:
            self._votes[message.sender] = message.granted
            self._count_votes()

    def _count_votes(self) -> None:
        if self.role is Role.CANDIDATE:
            if self._must_persist_vote():
                return
            self._votes[self._config.id] = True
        result = quorum.vote_result(self.conf, self._votes)
        if result is VoteResult.LOST:
            self._become_follower(self.term, NO_NODE)
        elif result is VoteResult.WON and self.role is Role.PRE_CANDIDATE:
            self._campaign(pre=False)
        elif result is VoteResult.WON:
            if self.is_alone:
                self._promise.tick(_NEVER)  # it may have held back, and a leader does not count that down
            self.role = Role.LEADER
            self.leader_id = self._config.id
            self.leader = Leader(self._config, self._log, self.term, self._confs, self.distrusted)

    def _must_persist(self) -> bool:
        """Whether there is more than entries to make durable. A longer promise than before is kept over a restart. (A
        leader has made its vote durable before.)"""
        return self._promise.ms > self._persisted.promise_ms or (self.leader is None and self._must_persist_vote())

    def _must_persist_vote(self) -> bool:
        persisted = self._persisted
        return self.term != persisted.term or self._vote != persisted.vote

    # Following.

    def _answer(self, message: AnyMessage) -> None:
        self._messages.append(message)

    def _answer_stale(self, message: AnyMessage) -> None:
        """Tell a leader or a pre-candidate of an earlier term about this one. Without that, a member that has a higher
        term and a majority that holds on to its leader would wait for each other for ever. Without pre-vote the
        candidate is told: a member whose log does not name it would never ask for its vote, nor tell it otherwise."""
        if isinstance(message, Append | Heartbeat | InstallSnapshot):
            self._tell_term(message.sender)
        elif isinstance(message, Vote) and (message.pre or not self._config.pre_vote):
            self._answer(VoteReply(self._config.id, message.sender, self.term, granted=False, pre=message.pre))

    def _tell_term(self, leader: NodeId) -> None:
        self._answer(AppendReply(self._config.id, leader, self.term, Index(0), 0, rejected=True))

    def _hear_leader(self, leader: NodeId, given_up: int) -> None:
        if self.leader is not None:
            raise DivergedError(
                f"node {leader} leads term {self.term}, and so does this node, {self._config.id}: a member of the group"
                " has forgotten its vote, or the disk of one of them is from before they had the same voters; this"
                " node stops"
            )
        if self.role is not Role.FOLLOWER or self.leader_id != leader:
            self._become_follower(self.term, leader)
        self._elapsed_ticks = 0
        self._promise.renew(self._config, given_up)

    def _on_heartbeat(self, message: Heartbeat) -> None:
        if not self._following.may_commit(message):
            self._forgetting.known = Position(self.term, message.commit)
            self.forget()
        if message.rests and self._rest_with_leader(message):
            return
        config = self._config
        self._answer(
            HeartbeatReply(config.id, message.sender, self.term, message.round, config.promise_ms, config.drift_ms)
        )

    @staticmethod
    def _leave_joint(leader: Leader) -> None:
        """Propose the end of a joint configuration; if that cannot be now, the next tick tries again."""
        try:
            leader.propose_change(LEAVE_JOINT)
        except TransferInProgressError:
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

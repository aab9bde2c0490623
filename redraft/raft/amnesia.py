"""Safe recovery of a member that lost Raft state, through a disk rollback or the loss of unsynced writes.

Raft relies on each member remembering its terms, its votes and the entries it acknowledged. A member that lost some of
these is *amnesiac*. Peers detect this from the watermarks they keep (`node.peers.amnesia`). The member detects it when
its leader reports as committed an acknowledged entry that it lacks, or when it drops unreadable entries
(`node.loop.log_repair`). Recovery has four steps:

1. The member steps down, and neither votes nor campaigns. Peers that know of the loss ignore its acknowledgements,
   discard its match index and probe its log again. They also ignore its votes until it reports that it knows of the
   loss.
2. It receives entries like a learner.
3. It waits for a *recovery quorum*: every other voter that can be known reports its term and last log position, after
   learning of the member's current boot epoch. The member enters the highest reported term. It may already have voted
   in that term, so it grants no vote in it, or in the next. From then on it votes only for logs at least as up to date
   as the best one reported, the *minimum log*. Its own log is of unknown origin and does not count.
4. Once its durable log matches the leader's up to the minimum log, it has *recovered* and is an ordinary member. An
   amnesiac member that is elected (see below) recovers when it commits an entry.

Safety. Let entry e be committed in term t by a majority M, with the amnesiac members a minority (otherwise see below).
Then some member s of M still has e.

* Every leader of a later term has e. The majority that elected it intersects M. If the intersection has an intact
  member, section 5.4.3 of the paper applies. Otherwise it has only amnesiac members. Each of them voted before the
  loss, and the vote was valid; or while neither it nor any peer it met knew of the loss (the undetectable case, see
  `node.peers.amnesia`); or after its recovery quorum. That quorum includes s, so the minimum log is at least as up to
  date as the log of s after it received e. Every such log written by legitimate leaders contains e, including the
  candidate's.
* A term has at most one leader. A forgotten vote that still counts is held by a candidate. If the candidate was in the
  recovery quorum, either it reported that term, and the amnesiac member votes in no term up to it, or it had learned of
  the new boot epoch and discarded the vote. Otherwise the candidate became a voter through an entry that nobody in the
  quorum has. Then a member of the quorum granted it a pre-vote and so entered the term before the candidate's, or was
  in that term at a leadership transfer. The forgotten vote is therefore for the skipped term or an earlier one.
* No acknowledgement counts in a term that the member had already left. A leader elected with a forgotten vote was in
  the quorum, so the amnesiac member enters that leader's term before its acknowledgements count.

If a majority of the voters is amnesiac, e may be lost everywhere. (In a joint configuration this takes a majority of
both halves; otherwise the other half still has e.) The reachable members then wait a while for the others and proceed.
The minimum log is the best one reported, and a member that has it may campaign. Entries missing from it are lost, and
the loss is reported (`node.peers.amnesia`). Their own logs may date from a configuration with fewer voters, so they
proceed only if they are also a majority according to every better log reported to them.

Membership changes need further rules:

* A removed member deletes its log but keeps and reports its last position and the voters at that point. Otherwise a
  voter added later might be reported by nobody.
* A member that rejoins through an older snapshot, in which it is still a voter, rejects candidates whose log is behind
  its former one (`raft.member`).
* A node that left the cluster reports nothing. If the best known log lists it as a voter, the quorum is every node in
  the cluster.
* A majority of the old voters knows each new voter before any decision depends on it, because adding one to an even
  number of voters uses a joint configuration (`raft.membership`).
* A member that knows no other voter also waits for every node: its old disk shows it as the only voter, or has nothing
  of the group.

A member with a newly created log is treated as amnesiac, in case it lost an earlier log, but waits only for a majority.
It may have led with the new log before it stopped. So if it proceeds without all reports, that log counts and it may
campaign with it. It tells its peers that the log is merely new, and they do not count it as having lost state.
Otherwise a member that did lose state could proceed with it, without the intact member.

Limitations. A voter that never replies blocks recovery until it is removed, and the removal must commit without the
amnesiac member. The others continue without both while they are a majority. A recovered member no longer skips a term,
because that would delay failover. It can therefore vote twice if an unreported candidate, also unknown to the leader it
recovered from, is still running its election.
"""

from __future__ import annotations

from redraft.ids import NodeId, Term
from redraft.raft.messages import Position


class AmnesiaState:
    """One member's view of lost Raft state, its own and its peers'."""

    def __init__(self) -> None:
        self.amnesiac = False
        """Whether this member lost Raft state and has not recovered yet."""
        self.lost_watermark = Position()
        """A position this member acknowledged before the loss, if the leader reported one."""
        self.min_log: Position | None = None
        """The log position a candidate must have reached. None until the recovery quorum has reported."""
        self.can_campaign = False
        """Whether this member may campaign while amnesiac."""
        self.skipped_term = Term(0)
        """The term in which this member grants no vote while amnesiac; 0 for none."""
        self.amnesiac_peers: dict[NodeId, bool] = {}
        """The amnesiac peers, each mapped to whether it has reported that it knows of its loss."""
        self.peer_watermarks: dict[NodeId, Position] = {}
        """The highest position each peer is known to have acknowledged."""
        self.peer_entry_terms: dict[NodeId, Term] = {}
        """The latest term in which each peer acknowledged an entry that this member created as leader."""

    def raise_watermark(self, member: NodeId, position: Position) -> None:
        """Raise a peer's watermark: its term and the last index it acknowledged in that term."""
        if member not in self.amnesiac_peers and position > self.peer_watermarks.get(member, Position()):
            self.peer_watermarks[member] = position

    def mark_peer_recovered(self, member: NodeId) -> None:
        """Mark a peer as recovered and discard its old watermark."""
        self.amnesiac_peers.pop(member, None)
        self.drop_watermark(member)

    def drop_watermark(self, member: NodeId) -> None:
        """Forget what a peer has acknowledged."""
        self.peer_watermarks.pop(member, None)
        self.peer_entry_terms.pop(member, None)

    def may_vote_for(self, log_end: Position) -> bool:
        """Whether the amnesia rules allow a vote for a candidate whose log ends at `log_end`."""
        return not self.amnesiac or (self.min_log is not None and log_end >= self.min_log)

    def may_campaign(self, log_end: Position) -> bool:
        """Whether the amnesia rules let this member campaign with a log that ends at `log_end`."""
        return not self.amnesiac or (self.can_campaign and self.min_log is not None and log_end >= self.min_log)

    def counts_vote_of(self, member: NodeId) -> bool:
        """Whether a peer may give and receive votes: it lost no state, or knows that it did."""
        return self.amnesiac_peers.get(member, True)

    def set_min_log(self, min_log: Position, *, can_campaign: bool) -> None:
        """Record the recovery quorum's minimum log. Any result from a complete quorum is sufficient, so the lowest is
        kept as the voters' logs grow."""
        if self.min_log is not None and not can_campaign and not self.can_campaign:
            min_log = min(min_log, self.min_log)
        self.min_log = min_log
        self.can_campaign = can_campaign

    def on_reached(self, log_end: Position) -> None:
        """Complete recovery if `log_end`, the last durable entry matching the leader's, reaches the minimum log."""
        if self.min_log is not None and log_end >= self.min_log:
            self.mark_recovered()

    def mark_recovered(self) -> None:
        """Clear the amnesiac state."""
        self.amnesiac = self.can_campaign = False
        self.min_log = None
        self.skipped_term = Term(0)

"""A member that has forgotten what it promised: an older copy of its disk was put back, or unsynced writes were lost.

Raft is safe because each member keeps what it has promised: the terms that it entered, its votes, and the entries
that it acknowledged. A member that has lost some of that is *forgetful*. That it is one is found out by those who
remember its promises (`node.peers.amnesia`), or when its leader tells it that an entry is committed which it has
acknowledged and does not have; or it drops entries itself that it cannot read (`node.loop.log_repair`). Then:

1. It gives no vote, asks for none, and leads no more. A member that knows of it counts none of its acknowledgements,
   and probes its log anew (its old match is not true any more). Nor does that member count its votes, until the
   forgetful one has said that it knows that it has forgotten.
2. It takes entries as a learner would.
3. When every other voter that can be known has told it how far its term and log go, in this *life* (since it last
   started; each voter has heard of this life before it tells), it *recollects*. It enters the highest of those terms,
   in which it may have voted for anybody and so votes for nobody; nor does it in the next one. From then on it votes
   only for a log as good as the best of those logs, its *floor*. Its own log does not count, since nobody knows how
   that came about.
4. When its leader's entries have brought its log to the floor, and are durable here, it is *whole*: an ordinary
   member. So is one that was elected itself (see below), once it has committed an entry.

Why that is safe. Let an entry e be committed in term t by a majority M, forgetful members among it, fewer of them
than a majority (else see below). So M has a member s that remembers e.

* No leader of a later term lacks e. It has the votes of a majority, which meets M. If in a member that remembers: the
  usual argument (section 5.4.3 of the paper). Else in forgetful ones only, that have voted before they forgot, and
  then their votes were true; or while they did not know that they are forgetful, and nobody whom they met knew it
  (what cannot be recognised, see `node.peers.amnesia`); or after they had recollected. Then s is one of those who were
  heard, so the floor is a log at least as good as that of s after it had e; it has e, as all logs as good as one with
  e that legitimate leaders have made, and so has whoever is voted for.
* No two leaders in a term. A vote that was forgotten and counts is with a candidate, which is one of those who were
  heard; it told of its term then, and the forgetful one votes in none up to that; or it had heard of the new life of
  the forgetful one by then, and has dropped the vote. Or the candidate votes by an entry that none of those has, and
  was not heard. Then one of those has granted it a pre-vote, and so entered the term before the candidate's, or was in
  that term when the lead was handed over: the vote is of the term that the forgetful one skips, or of an earlier one.
* No acknowledgement counts that breaks a promise not to listen to older terms: those who lead in a later term by a
  forgotten vote were heard, so the forgetful one is in that term before it counts.

Where forgetful members are a majority of the voters (while members change, of both halves: else one of the other half
remembers e), perhaps nobody remembers e. Then the members that are there go on, after waiting a while for the others:
the floor is the best log among those heard, and whoever has it may stand. What that log lacks is lost, and the loss is
reported (`node.peers.amnesia`). Their own logs may be from when there were fewer voters, so they go on without the others only
if they are also a majority of the voters by each better log that they hear of.

Members come and go meanwhile. A member that was taken out lets go of its log, and keeps how far that went and who voted
then, which it tells: else nobody might name a voter that came later. And if it is let in again by an older snapshot, by
whose configuration it votes still, it votes for nobody whose log is worse than the one that it had (`raft.member`).
A node that has left the cluster names nobody any more: where the best log that is remembered still has it for a voter,
all nodes of the cluster are heard. And each new voter is known to a majority of the old ones before anything rests on
it, since one that is added to an even number comes by a joint configuration (`raft.membership`). A member that knows no
other voter hears all nodes, too: by its old disk it was the only one, or it had nothing of the group yet.

A member whose log is new to it counts as forgetful, in case it has lost an earlier one, but waits for a majority only.
It may have led by its new log before it has stopped; so if it goes on without having heard all, that log counts, and it
may stand by it. It tells the others that its log is merely new, and they do not count it among those who have lost
something: else one that has would go on with it, without the one that remembers.

What this leaves out: a voter that never answers again keeps a forgetful one from being whole until it is removed, and
that is committed without the forgetful one; the others go on without both of them as long as they are a majority.
And a member that is whole skips no term any more, since that would delay a failover. So it may vote twice if the leader
that has made it whole knows nothing of such a candidate either, and that one's election is still under way.
"""

from __future__ import annotations

from redraft.ids import NodeId, Term
from redraft.raft.messages import Position


class Forgetting:
    """What one member knows of promises that were forgotten, its own and those of others."""

    def __init__(self) -> None:
        self.forgetful = False
        """Whether this member has forgotten something, and is not whole again."""
        self.known = Position()
        """What it had promised at least, if its leader has told of that."""
        self.floor: Position | None = None
        """The log that a candidate must match, once this member has recollected."""
        self.may_stand = False
        """Whether this member may be a candidate although it is forgetful."""
        self.skipped_term = Term(0)
        """The term in which this member gives no vote while it is forgetful; 0 if there is none."""
        self.distrusted: dict[NodeId, bool] = {}
        """The other members that are forgetful; True for each that has said that it is aware of it."""
        self.promises: dict[NodeId, Position] = {}
        """The most that each member is known to have promised."""

    def on_promise(self, member: NodeId, position: Position) -> None:
        """A member has entered a term, and acknowledged entries to its leader."""
        if member not in self.distrusted and position > self.promises.get(member, Position()):
            self.promises[member] = position

    def trust(self, member: NodeId) -> None:
        """A member is whole: what it promised before counts no more."""
        self.distrusted.pop(member, None)
        self.promises.pop(member, None)

    def may_vote_for(self, log_end: Position) -> bool:
        """Whether a candidate whose log ends there may have this member's vote, as far as what was forgotten goes."""
        return not self.forgetful or (self.floor is not None and log_end >= self.floor)

    def may_campaign(self, log_end: Position) -> bool:
        """Whether this member, whose log ends there, may be a candidate."""
        return not self.forgetful or (self.may_stand and self.floor is not None and log_end >= self.floor)

    def counts_vote_of(self, member: NodeId) -> bool:
        """Whether a member's vote counts, and it may be voted for: it has forgotten nothing, or knows that it has."""
        return self.distrusted.get(member, True)

    def on_recollected(self, floor: Position, *, may_stand: bool) -> None:
        """Other voters have reported how far their logs go. If all of them have, each floor is enough by itself, so it
        does not rise with their logs."""
        if self.floor is not None and not may_stand and not self.may_stand:
            floor = min(floor, self.floor)
        self.floor = floor
        self.may_stand = may_stand

    def on_reached(self, log_end: Position) -> None:
        """The leader's entries are here up to there, and durable."""
        if self.floor is not None and log_end >= self.floor:
            self.become_whole()

    def become_whole(self) -> None:
        """This member is an ordinary one again."""
        self.forgetful = self.may_stand = False
        self.floor = None
        self.skipped_term = Term(0)

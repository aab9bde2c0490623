"""What a forgetful member concludes from the answers of other nodes: whom it must hear, and which log it must match.

Theory (`raft.amnesia` says why this is safe). The member's own configuration may be an old one, so it also hears the
voters that the others name, and those that these name in turn. Its *floor* is the best log of a member that remembers
and could be elected. A learner's log is no floor: what only a learner has is not committed, and no candidate might
match it. Where all who remember are learners by their own logs, the member hears all nodes, as an only voter does, and
stands itself if its log is the best.

What this leaves out: for how long the member waits for those who do not answer (`memory`).
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from redraft.ids import NodeId, Term
from redraft.node.peers.peer_watermarks import voters_of
from redraft.raft.messages import Position

if TYPE_CHECKING:
    from redraft.node.transport.watermarks import GroupStanding
    from redraft.raft.member import RaftNode


class Conclusion(NamedTuple):
    """What a member goes on with (see `RaftNode.recollect`)."""

    floor: Position
    term: Term
    may_stand: bool
    is_remembered: bool
    """Whether all were heard, and one of them has forgotten nothing."""


class Hearing:
    """The answers that a forgetful member has of one group, at one moment."""

    def __init__(
        self, raft: RaftNode, answers: Mapping[NodeId, GroupStanding], *, is_new: bool, gone: set[NodeId],
        nodes: set[NodeId],
    ) -> None:  # fmt: skip
        """`is_new`: the member is forgetful only because its log is new. `gone` are the nodes that were removed from
        the cluster, and `nodes` all that are known to be in it."""
        self._raft, self._answers = raft, answers
        halves = (self._newest_voters(),) if raft.conf.is_unknown else (raft.conf.voters, raft.conf.outgoing)
        self._halves = [half for half in halves if half]
        self._forgetful = {raft.id, *(peer for peer, told in answers.items() if told.forgetful)}
        new = {peer for peer, told in answers.items() if told.is_new} | ({raft.id} if is_new else set())
        self.most_forgot = _are_most(self._forgetful - new, self._halves)
        """Whether most voters have lost something, by this member's own configuration."""
        # A better log may have more voters, and one of those may remember.
        later = [told.voters for told in answers.values() if told.log_end > raft.log_end() and not told.has_left]
        self._may_be_lost = self.most_forgot and _are_most(self._forgetful - new, filter(None, later))
        self._asked = self._named() - gone - {raft.id}
        has_most = 2 * (len(self._asked & answers.keys()) + 1) > len(self._asked) + 1
        is_only_candidate = self._asked <= answers.keys() and self._is_only_candidate()
        self.was_alone = raft.is_alone or is_only_candidate
        """Whether this member was the only voter, by all that it and those whom it names know."""
        if self.was_alone or raft.conf.is_unknown or not gone.isdisjoint(self._newest_voters()):
            # Where no voter is left that could name those who came later, any node may have come.
            self._asked |= nodes - gone - {raft.id}
        is_needed = self._may_be_lost or (is_only_candidate and self._is_only_candidate())  # by all answers, too
        self.may_give_up = (is_needed or (has_most and is_new)) and not raft.conf.is_unknown
        """Whether this member may go on without the awaited nodes, once it has waited for them. One that has nothing of
        the group cannot judge that: whoever names it may be far behind."""
        self.awaited = sorted(self._asked - answers.keys())
        """The nodes that must be heard, and have not answered."""

    def _named(self) -> set[NodeId]:
        """The voters that this member and the others know of."""
        answers = self._answers
        named = voters_of(self._raft).union(*(told.voters for told in answers.values() if not told.has_left))
        # A node that has left may have seen others join.
        while more := {each for peer in named & answers.keys() for each in answers[peer].voters} - named:
            named |= more
        return named

    def _newest_voters(self) -> Collection[NodeId]:
        """The voters by the best log of a member that remembers; by this member's own if no such member was heard."""
        remembering = [told for told in self._answers.values() if told.voters and not told.forgetful]
        return max(remembering, key=lambda told: told.log_end).voters if remembering else voters_of(self._raft)

    def conclude(self) -> Conclusion:
        """Go on with the answers that are there."""
        raft, has_all, heard = self._raft, not self.awaited, self._heard()
        takes_best = _are_most(self._forgetful, self._halves) if has_all else self._may_be_lost
        ends = [
            told.log_end
            for peer, told in heard.items()
            if (peer in told.voters or told.has_left) and not (told.has_left if takes_best else told.forgetful)
        ]
        floor = max(ends, default=Position())
        # Who goes on unheard takes its log for the first: it may have led by that, and be the only one here to have it.
        may_stand = takes_best or (self._is_only_candidate() if has_all else raft.log_end() >= floor)
        return Conclusion(
            floor=max(floor, raft.log_end()) if may_stand else floor,
            term=max((told.term for told in heard.values()), default=raft.term),
            may_stand=may_stand,
            is_remembered=has_all and any(not told.forgetful for told in heard.values()),
        )

    def _heard(self) -> dict[NodeId, GroupStanding]:
        return {peer: told for peer, told in self._answers.items() if peer in self._asked}

    def _is_only_candidate(self) -> bool:
        """Whether this member has the best log, and nobody who remembers could lead: they have not yet got the entry
        that makes them voters. Nothing from that entry on can have been committed by their acknowledgements."""
        raft, heard = self._raft, self._heard()
        could_lead = [peer in told.voters and not told.has_left for peer, told in heard.items() if not told.forgetful]
        is_best = all(told.log_end <= raft.log_end() for told in heard.values())
        return raft.id in voters_of(raft) and is_best and bool(could_lead) and not any(could_lead)


def _are_most(nodes: set[NodeId], voters: Iterable[Collection[NodeId]]) -> bool:
    """Whether some nodes are a majority of each of several sets of voters."""
    return all(2 * len(nodes.intersection(each)) > len(each) for each in voters)

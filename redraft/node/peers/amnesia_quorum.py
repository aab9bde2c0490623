"""The recovery quorum of an amnesiac member: which peers it must hear from, and which log it must match.

See `raft.amnesia` for the safety argument. The member's own configuration may be stale, so it also waits for the voters
that its peers list, transitively. Its *minimum log* is the most up-to-date log of an intact, electable member. Learners
do not count: entries that only a learner has are uncommitted, and possibly no candidate could match them. If all intact
members are learners according to their own logs, the member waits for all nodes, like a sole voter, and campaigns if
its log is the most up to date.

`amnesia` decides how long to wait for peers that do not respond.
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
    """The conditions under which a member resumes (see `RaftNode.recollect`)."""

    floor: Position
    term: Term
    may_stand: bool
    is_remembered: bool
    """Whether all required peers have reported, and at least one is intact."""


class Hearing:
    """Evaluates the peer reports that an amnesiac member currently has for one group."""

    def __init__(
        self, raft: RaftNode, answers: Mapping[NodeId, GroupStanding], *, is_new: bool, gone: set[NodeId],
        nodes: set[NodeId],
    ) -> None:  # fmt: skip
        """`is_new` means that the member is amnesiac only because its log is new. `gone` are the removed nodes, and
        `nodes` all known members of the cluster."""
        self._raft, self._answers = raft, answers
        halves = (self._newest_voters(),) if raft.conf.is_unknown else (raft.conf.voters, raft.conf.outgoing)
        self._halves = [half for half in halves if half]
        self._forgetful = {raft.id, *(peer for peer, told in answers.items() if told.forgetful)}
        new = {peer for peer, told in answers.items() if told.is_new} | ({raft.id} if is_new else set())
        self.most_forgot = _are_most(self._forgetful - new, self._halves)
        """Whether a majority of the voters in this member's configuration have lost state."""
        # A newer log may list more voters, one of which may be intact.
        later = [told.voters for told in answers.values() if told.log_end > raft.log_end() and not told.has_left]
        self._may_be_lost = self.most_forgot and _are_most(self._forgetful - new, filter(None, later))
        self._asked = self._named() - gone - {raft.id}
        has_most = 2 * (len(self._asked & answers.keys()) + 1) > len(self._asked) + 1
        is_only_candidate = self._asked <= answers.keys() and self._is_only_candidate()
        self.was_alone = raft.is_alone or is_only_candidate
        """Whether this member was the sole voter, according to itself and the peers that it lists."""
        if self.was_alone or raft.conf.is_unknown or not gone.isdisjoint(self._newest_voters()):
            # No remaining voter can list later additions, so any node may have become a voter.
            self._asked |= nodes - gone - {raft.id}
        # rechecked with the added nodes
        is_needed = self._may_be_lost or (is_only_candidate and self._is_only_candidate())
        self.may_give_up = (is_needed or (has_most and is_new)) and not raft.conf.is_unknown
        """Whether this member may proceed without the awaited nodes after a timeout. Never true without local state for
        the group, because the peer that lists it as a voter may be far behind."""
        self.awaited = sorted(self._asked - answers.keys())
        """The required peers that have not reported yet."""

    def _named(self) -> set[NodeId]:
        """The voters that this member and the others know of."""
        answers = self._answers
        named = voters_of(self._raft).union(*(told.voters for told in answers.values() if not told.has_left))
        # A node that has left may have seen others join.
        while more := {each for peer in named & answers.keys() for each in answers[peer].voters} - named:
            named |= more
        return named

    def _newest_voters(self) -> Collection[NodeId]:
        """The voters in the newest log of an intact member, or in this member's own log if none has reported."""
        remembering = [told for told in self._answers.values() if told.voters and not told.forgetful]
        return max(remembering, key=lambda told: told.log_end).voters if remembering else voters_of(self._raft)

    def conclude(self) -> Conclusion:
        """Decide how to resume, based on the reports received so far."""
        raft, has_all, heard = self._raft, not self.awaited, self._heard()
        takes_best = _are_most(self._forgetful, self._halves) if has_all else self._may_be_lost
        ends = [
            told.log_end
            for peer, told in heard.items()
            if (peer in told.voters or told.has_left) and not (told.has_left if takes_best else told.forgetful)
        ]
        floor = max(ends, default=Position())
        # A member that proceeds without all reports assumes that it had no earlier log. It may have led with this one,
        # and be the only reachable node that has it.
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
        """Whether this member has the newest log, and no intact member can lead because none has received the entry
        that makes it a voter. Their acknowledgements cannot have committed that entry or any later one."""
        raft, heard = self._raft, self._heard()
        could_lead = [peer in told.voters and not told.has_left for peer, told in heard.items() if not told.forgetful]
        is_best = all(told.log_end <= raft.log_end() for told in heard.values())
        return raft.id in voters_of(raft) and is_best and bool(could_lead) and not any(could_lead)


def _are_most(nodes: set[NodeId], voters: Iterable[Collection[NodeId]]) -> bool:
    """Whether `nodes` form a majority of every voter set."""
    return all(2 * len(nodes.intersection(each)) > len(each) for each in voters)

"""Quorum calculations for simple and joint configurations (thesis section 4.3)."""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping, Sequence

from redraft.ids import NodeId
from redraft.raft.messages import ConfState


class VoteResult(enum.Enum):
    """The outcome of an election so far."""

    WON = "won"
    LOST = "lost"
    PENDING = "pending"


def reached(conf: ConfState, value_of: Callable[[NodeId], int]) -> int:
    """Return the highest value reached by a majority of voters (of both halves, if joint); 0 without voters."""
    voters = conf.voters
    value = value_of(voters[0]) if len(voters) == 1 else _reached(voters, value_of)
    return min(value, _reached(conf.outgoing, value_of)) if conf.outgoing else value


def _reached(voters: Sequence[NodeId], value_of: Callable[[NodeId], int]) -> int:
    if not voters:
        return 0
    values = sorted(map(value_of, voters))
    return values[(len(values) - 1) // 2]


def vote_result(conf: ConfState, votes: Mapping[NodeId, bool]) -> VoteResult:
    """Tally an election. Members missing from `votes` have not replied yet."""
    results = {_vote_result(half, votes) for half in (conf.voters, conf.outgoing) if half}
    if VoteResult.LOST in results or not results:
        return VoteResult.LOST
    return VoteResult.PENDING if VoteResult.PENDING in results else VoteResult.WON


def _vote_result(voters: Sequence[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    needed = len(voters) // 2 + 1
    granted = sum(votes.get(voter, False) for voter in voters)
    missing = sum(voter not in votes for voter in voters)
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.PENDING if granted + missing >= needed else VoteResult.LOST

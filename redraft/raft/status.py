"""Role and status of a Raft member."""

from __future__ import annotations

import enum
from typing import NamedTuple

from redraft.ids import Index, NodeId, Term


class Role(enum.Enum):
    """A member's role in its current term."""

    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Status(NamedTuple):
    """A summary of a member's state, for INFO and tests."""

    id: NodeId
    role: Role
    term: Term
    leader: NodeId
    commit_index: Index
    applied_index: Index
    last_index: Index
    stable_index: Index

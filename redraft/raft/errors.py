"""Errors of the Raft core. Clients never see them directly; the shard chooses the reply."""

from __future__ import annotations

from redraft.errors import RedraftError
from redraft.ids import NodeId


class RaftError(RedraftError):
    """Base class for errors of the Raft core."""


class NotLeaderError(RaftError):
    """The operation requires leadership. `leader` is the last known leader, or 0."""

    def __init__(self, leader: NodeId) -> None:
        super().__init__(f"not the leader; the leader is {leader or 'not known'}")
        self.leader = leader


class UncommittedFullError(RaftError):
    """The limit on uncommitted bytes is reached. Retry after more entries commit."""


class EntryTooBigError(RaftError):
    """The entry is larger than the group allows."""


class TransferInProgressError(RaftError):
    """Proposals are rejected during a leadership transfer."""


class ChangeInProgressError(RaftError):
    """Another membership change is in progress."""


class CompactedError(RaftError):
    """The entry was compacted into the snapshot."""


class UnreadableError(CompactedError):
    """An unapplied entry is corrupt and about to be dropped (`RaftNode.drop_entries`)."""


class UnavailableError(RaftError):
    """The index is beyond the end of the log."""


class InvalidChangeError(RaftError):
    """The membership change is invalid for the current configuration."""


class NotCaughtUpError(RaftError):
    """The learner lags too far to be promoted."""


class TransferError(RaftError):
    """Leadership cannot be transferred to the requested member."""


class DivergedError(RaftError):
    """Two members' histories conflict, so Raft safety was violated. The node must stop."""

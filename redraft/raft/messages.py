"""Raft log records and peer messages: frozen structs encoded with msgspec.msgpack."""

from __future__ import annotations

import enum

import msgspec

from redraft.ids import NO_NODE, Index, NodeId, Term

NO_TRANSFER = -1
"""The transfer number of an election that is not a leadership transfer."""
NOT_REPORTED = -1
"""The `promise_ms` of a reply that omits it, as older versions do."""


BARRIER = b"\0"
"""The data of a no-op that does not start a term."""


class EntryKind(enum.IntEnum):
    """The type of a log entry."""

    NOOP = 0
    """The entry a new leader starts its term with (thesis section 6.4), whose data is empty, or a `BARRIER`."""
    NORMAL = 1
    """Application data, opaque to Raft."""
    CHANGE = 2
    """A membership change (thesis chapter 4)."""


class Entry(msgspec.Struct, frozen=True, array_like=True):
    """An entry of the replicated log."""

    index: Index
    term: Term
    kind: EntryKind = EntryKind.NORMAL
    data: bytes = b""


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """State that must be durable before dependent messages are sent (paper, figure 2). The commit index is included
    only to speed up restarts."""

    term: Term = Term(0)
    vote: NodeId = NO_NODE
    commit: Index = Index(0)
    promise_ms: int = 0
    """Duration of the longest vote promise that may still be active; 0 if written by an older version."""


class Position(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A log position, ordered by term and then index."""

    term: Term = Term(0)
    index: Index = Index(0)


class ConfState(msgspec.Struct, frozen=True, array_like=True):
    """Group membership. A non-empty `outgoing` marks a joint configuration (thesis section 4.3), which requires
    majorities of both `voters` and `outgoing`."""

    voters: tuple[NodeId, ...] = ()
    outgoing: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    learners_next: tuple[NodeId, ...] = ()
    """Voters of `outgoing` that become learners when the joint configuration is left."""
    auto_leave: bool = False
    is_unknown: bool = False
    """Whether this node is a non-member and does not know the membership (see `NON_MEMBER`)."""

    def members(self) -> tuple[NodeId, ...]:
        """Return all voters and learners, sorted by id."""
        return tuple(sorted({*self.voters, *self.outgoing, *self.learners, *self.learners_next}))

    def has(self, node: NodeId) -> bool:
        """Whether `node` is a voter or a learner."""
        return node in self.voters or node in self.outgoing or node in self.learners or node in self.learners_next

    def is_voter(self, node: NodeId) -> bool:
        """Whether `node` votes, in either half of a joint configuration."""
        return node in self.voters or node in self.outgoing


NON_MEMBER = ConfState(is_unknown=True)
"""Initial configuration of a node that never joined the group, or was removed and deleted its data.

The node does not vote, unless it is an amnesiac voter (`raft.amnesia`). It accepts only a snapshot, which supplies the
membership. Starting from the bootstrap configuration instead could let several empty nodes form a majority.
"""


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True):
    """A snapshot's last log position and the configuration at that position."""

    index: Index = Index(0)
    term: Term = Term(0)
    conf: ConfState = ConfState()


class Message(msgspec.Struct, frozen=True, array_like=True):
    """Base class of peer messages. `term` is the sender's term, or the proposed term in a pre-vote."""

    sender: NodeId
    to: NodeId
    term: Term


class Vote(Message, frozen=True, array_like=True, tag="vote"):
    """RequestVote (paper, figure 2)."""

    last_index: Index
    last_term: Term
    pre: bool = False
    """Only asks whether a vote would be granted (thesis section 9.6)."""
    transfer_id: int = NO_TRANSFER
    """Number of the leadership transfer that started this election. It releases voters from their vote promise."""


class VoteReply(Message, frozen=True, array_like=True, tag="voted"):
    """The reply to a Vote."""

    granted: bool
    pre: bool = False


class Append(Message, frozen=True, array_like=True, tag="append"):
    """AppendEntries (paper, figure 2)."""

    prev_index: Index
    prev_term: Term
    entries: list[Entry]
    commit: Index
    round: int
    """The leader's heartbeat round. Replies echo it to confirm leases and read indexes."""
    aborted_transfers: int = 0
    """Number of leadership transfers aborted in this term. A member that replies ignores those transfers afterwards."""


class AppendReply(Message, frozen=True, array_like=True, tag="appended"):
    """The reply to an Append or InstallSnapshot. `index` is the last durable matching entry or, if `rejected`, the
    preceding entry that did not match."""

    index: Index
    round: int
    rejected: bool = False
    hint_index: Index = Index(0)
    """On rejection, the sender's last entry that may match the leader's log."""
    hint_term: Term = Term(0)
    index_term: Term = Term(0)
    """The sender's term at `index`, for the leader to verify; 0 if not reported."""
    is_committed: bool = False
    """On rejection, whether the sender has committed `hint_index`, so that any leader must have that entry."""
    promise_ms: int = NOT_REPORTED
    drift_ms: int = 0
    """The clock drift that the sender allows for; see `HeartbeatReply.drift_ms`."""
    is_non_member: bool = False
    """On rejection, whether the sender has no log and needs a snapshot (see `NON_MEMBER`)."""
    needs_commit: bool = True
    """False if the commit index may wait for the next entry or heartbeat."""


class Heartbeat(Message, frozen=True, array_like=True, tag="beat"):
    """An AppendEntries without the log matching check, so it gets a reply even while entries are pending."""

    commit: Index
    """The leader's commit index, limited to the entries that the receiver is known to have."""
    round: int
    leader_commit: Index = Index(0)
    """The leader's uncapped commit index, from which the receiver computes its lag."""
    aborted_transfers: int = 0
    """Number of leadership transfers aborted in this term; see `Append.aborted_transfers`."""
    commit_term: Term = Term(0)
    """The term of the entry at `commit`, for the receiver to verify; 0 if it is compacted or not reported."""
    is_quiesced: bool = False
    """Whether the leader quiesces after this heartbeat (see `raft.member`)."""


class HeartbeatReply(Message, frozen=True, array_like=True, tag="beaten"):
    """The reply to a Heartbeat."""

    round: int
    """The acknowledged round, or 0 in the wake notice of a follower leaving quiescence."""
    promise_ms: int = NOT_REPORTED
    """How long the sender refuses votes after receiving this round, by its own clock."""
    drift_ms: int = 0
    """The sender's configured allowance for clock drift during that time."""
    repair_index: Index = Index(0)
    """If the sender has halted (`RaftNode.halt`), it requests a snapshot at this index or later; otherwise 0."""


class InstallSnapshot(Message, frozen=True, array_like=True, tag="snapshot"):
    """Tells a follower that needs compacted entries to install a snapshot (paper, section 7). The driver transfers the
    snapshot's data before delivering this message."""

    meta: SnapshotMeta
    round: int
    aborted_transfers: int = 0
    """Number of leadership transfers aborted in this term; see `Append.aborted_transfers`."""


class TimeoutNow(Message, frozen=True, array_like=True, tag="now"):
    """Tells the target of a leadership transfer to campaign immediately (thesis section 3.10)."""

    transfer_id: int = 0
    """The transfer number: how many transfers were aborted earlier in this term."""


AnyMessage = Vote | VoteReply | Append | AppendReply | Heartbeat | HeartbeatReply | InstallSnapshot | TimeoutNow


def is_wake_notice(message: AnyMessage) -> bool:
    """Whether `message` is a follower's wake notice, which acknowledges no round."""
    return isinstance(message, HeartbeatReply) and not message.round

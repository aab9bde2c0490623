"""This node's replica of the metadata group: the log of metadata changes and every resulting version.

The metadata is small and rarely changes, so the log is never compacted and new nodes receive all of it. A proposer tags
its change with a number and learns the result when it applies the entry locally, whichever node leads.

Invariant: `versions` holds all versions of the metadata, in order.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator
from operator import attrgetter

import msgspec

from redraft.cluster.changes import Change, Drop
from redraft.cluster.slot_moves import RefusedError
from redraft.cluster.table import ClusterMetadata
from redraft.cluster.users import CONFLICT, ChangeUsers, UserTable
from redraft.errors import CorruptDataError, StorageError
from redraft.ids import METADATA_GROUP, GroupId, Index, NodeId
from redraft.levels import NEWEST
from redraft.raft.errors import RaftError
from redraft.raft.member import RaftNode
from redraft.raft.messages import Entry, EntryKind
from redraft.raft.ready import Ready

log = logging.getLogger("redraft.cluster")


_IS_LEAVING = attrgetter("leaving")


class Proposal(msgspec.Struct, frozen=True, array_like=True):
    """The payload of a metadata log entry."""

    origin: NodeId
    """The proposing node."""
    number: int
    """A random number, by which the origin recognises its proposal in the log."""
    change: Change


class ProposalResult(msgspec.Struct, frozen=True):
    """The result of an applied proposal. `refusal` is empty unless it was rejected."""

    proposal: Proposal
    refusal: str = ""


encode_proposal = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Proposal).decode


def decode_proposal(data: bytes) -> Proposal:
    """The proposal in an entry. Raises CorruptDataError."""
    try:
        return _decode(data)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise CorruptDataError(f"cannot decode metadata change: {error}") from error


def user_changes(entries: Iterable[Entry]) -> Iterator[tuple[Index, ChangeUsers]]:
    """The user changes among metadata log entries, with their indexes. Raises CorruptDataError."""
    for entry in entries:
        if entry.kind is EntryKind.NORMAL and isinstance(change := decode_proposal(entry.data).change, ChangeUsers):
            yield entry.index, change


class MetadataGroup:
    """One replica of the cluster metadata."""

    group = METADATA_GROUP

    def __init__(self, raft: RaftNode, supported_level: int = NEWEST) -> None:
        self.raft = raft
        self.supported_level = supported_level
        """The highest feature level this node supports."""
        self.versions = [ClusterMetadata()]
        """All metadata versions, starting with the empty one."""
        self.metadata = self.versions[-1]
        """The latest locally applied version."""
        self.users = UserTable()
        self.applied_term = 0
        """The term of the last applied entry."""
        self.added_at: dict[GroupId, Index] = {}
        """The index of the entry that created each shard."""
        self._applied: set[tuple[NodeId, int]] = set()
        """The origin and the number of each proposal that was applied."""

    def propose(self, proposal: Proposal) -> bool:
        """Append a proposal unless it is already in the log. Return False if this node cannot propose now.

        A lagging node may retry an old proposal, and a duplicate entry could undo a newer change.
        """
        if self.raft.leader is None:
            return False
        data = encode_proposal(proposal)
        if (proposal.origin, proposal.number) in self._applied or data in [each.data for each in self.raft.unapplied()]:
            return True
        try:
            self.raft.propose(data)
        except RaftError as error:
            log.debug("metadata change deferred: %s", error)
            return False
        return True

    def apply_committed(self, ready: Ready) -> list[ProposalResult]:
        """Apply a Ready's committed entries and return the results of their proposals. Raises StorageError if this
        version does not support the cluster's feature level."""
        decided = []
        for entry in ready.committed:
            if entry.kind is EntryKind.NORMAL:
                decided.append(self._apply(decode_proposal(entry.data), entry.index))
                if len(self.added_at) < len(self.metadata.shards):
                    self.added_at = dict.fromkeys(self.metadata.shards, entry.index) | self.added_at
            elif entry.kind is EntryKind.CHANGE:
                self.raft.apply_change(entry)
        if ready.committed:
            self.applied_term = ready.committed[-1].term
            self.raft.applied_to(ready.committed[-1].index)
        return decided

    def _apply(self, proposal: Proposal, index: Index) -> ProposalResult:
        self._applied.add((proposal.origin, proposal.number))
        if isinstance(proposal.change, ChangeUsers):
            return ProposalResult(proposal, "" if self.users.apply(proposal.change, index) else CONFLICT)
        try:
            table = self.metadata.after(proposal.change)
        except RefusedError as error:
            return ProposalResult(proposal, str(error))
        if table.level > self.supported_level:
            raise StorageError(
                f"the cluster is at feature level {table.level}, but this version supports "
                f"only {self.supported_level}; "
                "upgrade this node"
            )
        if table is not self.metadata:
            log.debug("cluster metadata version %d: %s", table.version, proposal.change)
            self.add_version(table)
        return ProposalResult(proposal)

    def add_version(self, table: ClusterMetadata) -> None:
        """Make a version the latest."""
        self.versions.append(table)
        self.metadata = table

    def being_dropped(self) -> tuple[NodeId, ...]:
        """Return the nodes removed by unapplied entries. They no longer vote in any group even if those entries never
        commit, because a leader proposes `Drop` only after that point."""
        if not any(map(_IS_LEAVING, self.metadata.nodes.values())):
            return ()
        changes = [decode_proposal(each.data).change for each in self.raft.unapplied() if each.kind is EntryKind.NORMAL]
        return tuple(change.node for change in changes if isinstance(change, Drop))

    def is_ready_leader(self) -> bool:
        """Whether this node leads the group and has applied all entries of earlier terms."""
        leader = self.raft.leader
        return leader is not None and self.raft.status().applied_index >= leader.first_index

    def check(self) -> None:
        """Assert the invariants."""
        self.raft.check()
        assert [table.version for table in self.versions] == list(range(len(self.versions)))
        self.metadata.check()

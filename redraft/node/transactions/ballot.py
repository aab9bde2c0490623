"""The commit rule, shared by the coordinator and by participants that recover without it."""

from __future__ import annotations

from redraft.ids import GroupId
from redraft.keyspace.transactions import TransactionHeader
from redraft.node.base.slot_map import shard_index_of
from redraft.node.transactions.messenger import Messenger
from redraft.node.transport.transaction_messages import Inquire


class Ballot:
    """The votes on one transaction. It commits if all participants accept it, and aborts if any does not."""

    def __init__(self, header: TransactionHeader, messenger: Messenger) -> None:
        self.header = header
        self._messenger = messenger
        self.missing = dict(header.terms)
        self.commits: bool | None = None
        """The outcome; None while it is unknown."""

    def count(self, group: GroupId, *, accepts: bool) -> None:
        """Record a participant's vote."""
        self.missing.pop(group, None)
        if self.commits is None and not (accepts and self.missing):
            self.commits = accepts

    def inquire(self, group: GroupId) -> None:
        """Ask a participant for its vote, if that is still needed. This aborts a transaction that it has not seen."""
        if self.commits is None and group in self.missing:
            inquiry = Inquire(group, self.header.id, self.missing[group], self.header.coordinator)
            self._messenger.send_to_leader(shard_index_of(group), inquiry)

"""A shard's replicated record of cross-shard transactions (docs/commit-protocol.md)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec

from redraft.ids import GroupId, NodeId, Term


class TransactionHeader(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a transaction and its participants."""

    id: int
    coordinator: NodeId
    terms: dict[GroupId, Term]
    """Each participant, with the term in which it granted its lock."""
    time_ms: int
    """The timestamp of all its log entries."""


class Prepared(msgspec.Struct, frozen=True, array_like=True):
    """A transaction whose outcome the shard has not logged yet."""

    header: TransactionHeader
    entry: bytes
    """The log entry that commits it (`shard.entry`)."""


class Ledger(msgspec.Struct, frozen=True, array_like=True):
    """The prepared transaction, and the commits that another node may still ask about. Immutable."""

    prepared: Prepared | None = None
    shared: dict[GroupId, tuple[int, int]] = {}
    """By participant, this shard included: the id of the last commit shared with it, and how many there were."""
    by_coordinator: dict[NodeId, int] = {}
    """The id of each coordinator's last commit."""

    def with_prepared(self, prepared: Prepared | None) -> Ledger:
        """The ledger after a prepare, or with None after an abort."""
        return Ledger(prepared, self.shared, self.by_coordinator)

    def with_commit(self, header: TransactionHeader) -> Ledger:
        """The ledger after a commit."""
        shared = self.shared.copy()
        for group in header.terms:
            shared[group] = header.id, shared[group][1] + 1 if group in shared else 1
        return Ledger(None, shared, {**self.by_coordinator, header.coordinator: header.id})

    def has_committed(self, transaction_id: int) -> bool:
        """Whether a transaction committed here. Reliable while its coordinator or a participant is in doubt."""
        return transaction_id in self.by_coordinator.values() or any(
            last == transaction_id for last, _ in self.shared.values()
        )

    def has_accepted(self, transaction_id: int) -> bool:
        """Whether a transaction is prepared or committed here."""
        is_prepared = self.prepared is not None and self.prepared.header.id == transaction_id
        return is_prepared or self.has_committed(transaction_id)


EMPTY_LEDGER = Ledger()

encode_header = msgspec.msgpack.Encoder().encode
decode_header = msgspec.msgpack.Decoder(TransactionHeader).decode


def missing_commits(ledgers: Mapping[GroupId, Ledger]) -> Iterator[tuple[GroupId, GroupId, int]]:
    """Each shard that lacks commits which it shares with another, with that shard and their number."""
    for other, ledger in sorted(ledgers.items()):
        for group, (_, count) in sorted(ledger.shared.items()):
            if group in ledgers and (missing := count - ledgers[group].shared.get(other, (0, 0))[1]) > 0:
                yield group, other, missing

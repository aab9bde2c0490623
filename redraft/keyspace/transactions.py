"""A shard's replicated record of cross-shard transactions (docs/design/commit-protocol.md)."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain

import msgspec
from msgspec import structs

from redraft.ids import GroupId, NodeId, Term, is_gateway
from redraft.keyspace.key_set import KeySet, decode_keys, whole_shard

Commits = tuple[tuple[int, int], ...]
"""The ids of committed transactions, each with its `Mark.index` in one shard."""
MAX_GATEWAYS = 256
"""The gateways whose commits a shard remembers. Part of the replicated state machine."""


class Mark(msgspec.Struct, frozen=True, array_like=True):
    """Tells which transactions a participant had finished when it granted a lock: those with a lower index, unless it
    is open. Once that lock's transaction has committed, nobody can ask about them any more."""

    index: int = 0
    """The shard's applied index at the grant."""
    open: tuple[int, ...] = ()
    """The indexes of the shard's other locks, and of those whose outcome the coordinator has yet to learn."""

    def add(self, commits: Commits, transaction_id: int) -> Commits:
        """Replace the finished commits by that of this mark's transaction."""
        kept = [each for each in commits if each[1] >= self.index or each[1] in self.open]
        return (*kept, (transaction_id, self.index))


class TransactionHeader(msgspec.Struct, frozen=True, array_like=True):
    """Identifies a transaction and its participants."""

    id: int
    coordinator: NodeId
    terms: dict[GroupId, Term]
    """Each participant, with the term in which it granted its lock."""
    time_ms: int
    """The time at which its commands execute."""
    marks: dict[GroupId, Mark] = {}
    """By participant. Empty below feature level 25, where shards and coordinators have one transaction at a time."""
    shard: GroupId = GroupId(0)
    """With marks, the participant that logs this copy."""


class Prepared(msgspec.Struct, frozen=True, array_like=True):
    """A transaction whose outcome the shard has not logged yet."""

    header: TransactionHeader
    entry: bytes
    """The log entry that commits it (`shard.entry`)."""
    keys: bytes = b""
    """The encoded `KeySet` of its lock; empty if that covers the whole shard."""

    def locked_keys(self) -> KeySet:
        """What it has locked."""
        return decode_keys(self.keys) if self.keys else whole_shard()


class Ledger(msgspec.Struct, frozen=True, array_like=True):
    """The prepared transactions, and the commits that another node may still ask about. Immutable."""

    prepared: Prepared | None = None
    """The transaction that has locked the whole shard."""
    shared: dict[GroupId, tuple[int, int]] = {}
    """By participant, this shard included: the id of the last commit shared with it, and how many there were."""
    by_coordinator: dict[NodeId, int] = {}
    """The id of each coordinator's last commit without marks."""
    keyed: dict[int, Prepared] = {}
    """The transactions that have locked single keys, by id."""
    for_partners: dict[GroupId, Commits] = {}
    """The commits that each other shard may have yet to log, with their indexes there."""
    for_coordinators: dict[NodeId, Commits] = {}
    """The commits that each coordinator may have yet to learn of, with their indexes here."""
    forgotten_below: int = 0
    """Gateways' commits with a lower index here may be missing from `for_coordinators`."""

    def all_prepared(self) -> list[Prepared]:
        """The transactions without an outcome, in log order."""
        return [*self.keyed.values()] if self.prepared is None else [*self.keyed.values(), self.prepared]

    def locked_keys(self) -> KeySet:
        """The single keys that they have locked."""
        keys = KeySet()
        for prepared in self.keyed.values():
            keys.update(prepared.locked_keys())
        return keys

    def with_prepared(self, prepared: Prepared) -> Ledger:
        """The ledger after a prepare."""
        if not prepared.keys:
            return structs.replace(self, prepared=prepared)
        return structs.replace(self, keyed={**self.keyed, prepared.header.id: prepared})

    def without(self, transaction_id: int = 0) -> Ledger:
        """The ledger after an abort. The transaction that has locked the whole shard needs no id."""
        keyed = self.keyed.copy()
        keyed.pop(transaction_id, None)
        return structs.replace(self, prepared=None, keyed=keyed)

    def with_commit(self, header: TransactionHeader) -> Ledger:
        """The ledger after a commit."""
        ledger = self.without(header.id) if self.keyed or self.prepared else self
        shared, coordinator = self.shared.copy(), header.coordinator
        for group in header.terms:
            shared[group] = header.id, shared[group][1] + 1 if group in shared else 1
        if not header.marks:
            return structs.replace(
                ledger, shared=shared, by_coordinator={**self.by_coordinator, coordinator: header.id}
            )
        partners, coordinators = self.for_partners.copy(), self.for_coordinators.copy()
        for group, mark in header.marks.items():
            if group == header.shard:
                coordinators[coordinator] = mark.add(coordinators.get(coordinator, ()), header.id)
            else:
                partners[group] = mark.add(partners.get(group, ()), header.id)
        ledger = structs.replace(ledger, shared=shared, for_partners=partners, for_coordinators=coordinators)
        return ledger if coordinator in self.for_coordinators else ledger._within_gateway_limit()

    def _within_gateway_limit(self) -> Ledger:
        """The ledger without the gateway that has not committed for the longest time, if there are too many."""
        gateways = [
            (max(index for _, index in commits), node)
            for node, commits in self.for_coordinators.items()
            if is_gateway(node)
        ]
        if len(gateways) <= MAX_GATEWAYS:
            return self
        index, oldest = min(gateways)
        kept = {node: commits for node, commits in self.for_coordinators.items() if node != oldest}
        return structs.replace(self, for_coordinators=kept, forgotten_below=max(self.forgotten_below, index + 1))

    def has_committed(self, transaction_id: int) -> bool:
        """Whether a transaction committed here. Reliable while its coordinator or a participant is in doubt, except
        for a gateway (`forgotten_below`)."""
        commits = chain(self.shared.values(), *self.for_partners.values(), *self.for_coordinators.values())
        return transaction_id in self.by_coordinator.values() or any(each == transaction_id for each, _ in commits)

    def is_prepared(self, transaction_id: int) -> bool:
        """Whether a transaction is prepared here, and has no outcome."""
        return transaction_id in self.keyed or (self.prepared is not None and self.prepared.header.id == transaction_id)

    def has_accepted(self, transaction_id: int) -> bool:
        """Whether a transaction is prepared or committed here."""
        return self.is_prepared(transaction_id) or self.has_committed(transaction_id)


EMPTY_LEDGER = Ledger()

encode_header = msgspec.msgpack.Encoder().encode
decode_header = msgspec.msgpack.Decoder(TransactionHeader).decode


def missing_commits(ledgers: Mapping[GroupId, Ledger]) -> Iterator[tuple[GroupId, GroupId, int]]:
    """Each shard that lacks commits which it shares with another, with that shard and their number."""
    for other, ledger in sorted(ledgers.items()):
        for group, (_, count) in sorted(ledger.shared.items()):
            if (own := ledgers.get(group)) is not None:
                ahead = sum(map(own.has_committed, ledger.keyed))  # shards may commit in different orders
                if (missing := count + ahead - own.shared.get(other, (0, 0))[1]) > 0:
                    yield group, other, missing

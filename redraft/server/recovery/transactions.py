"""Decides the cross-shard transactions that surviving logs leave in doubt, for `recover`, `restore` and `repair`.

The commit protocol's own recovery needs every participant, and logs without holes. Here the outcome is derived from
whatever survives, by the same rule: a transaction commits if any shard has committed it or all have prepared it. The
caller logs the outcome, so no shard starts locked.

A transaction that one shard has committed and another has lost entirely cannot be completed. Undoing it would discard
all later acknowledged writes too, so it is kept and reported.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from redraft.commands.all import TABLE
from redraft.commands.lock_keys import keys_of
from redraft.common.plural import counted
from redraft.ids import GroupId, Index
from redraft.keyspace.transactions import EMPTY_LEDGER, Ledger, Prepared, missing_commits
from redraft.raft.messages import Entry, EntryKind
from redraft.shard.cold_keys import command_of
from redraft.shard.entry import commands
from redraft.shard.transaction_entries import abort_entry, ledger_after


class ShardHistory(NamedTuple):
    """What survives of a shard. Each iterable is read at most once."""

    ledger: Ledger
    """The image's ledger."""
    entries: Iterable[Entry]
    """The log after the image. An entry of term 0 stands for a lost one."""
    retained: Iterable[Entry]
    """The whole log, including entries that the image covers. Read only if a transaction is in doubt."""


@dataclass
class Resolution:
    """The entries that decide all transactions in doubt."""

    appended: dict[GroupId, list[bytes]] = field(default_factory=dict)
    """The data of the entries that must follow a shard's log."""
    replaced: dict[tuple[GroupId, Index], bytes] = field(default_factory=dict)
    """The data that must take the place of a lost entry."""
    report: list[str] = field(default_factory=list)


class _Doubt(NamedTuple):
    group: GroupId
    prepared: Prepared
    hole: Index | None
    """The lost entry that its outcome replaces; None if that follows the log."""


def resolve(shards: Mapping[GroupId, ShardHistory]) -> Resolution:
    """Decide the transactions in doubt, and report those that stay incomplete. Raises StorageError."""
    doubts: list[_Doubt] = []
    ledgers = {group: _replay(group, history, doubts) for group, history in shards.items()}
    committed = _committed(shards, doubts) if doubts else set()
    resolution = Resolution()
    for group, prepared, hole in doubts:
        header, commits = prepared.header, prepared.header.id in committed
        data = prepared.entry if commits else abort_entry(header)
        if hole is None:
            resolution.appended.setdefault(group, []).append(data)
        else:
            resolution.replaced[group, hole] = data
        if commits:
            ledgers[group] = ledgers[group].with_commit(header)
        outcome = "committed" if commits else "aborted"
        resolution.report.append(f"shard {group}: cross-shard transaction {header.id} was in doubt, and is {outcome}")
    for group, other, count in missing_commits(ledgers):
        commits_text = counted(count, "cross-shard commit")
        resolution.report.append(f"warning: shard {group} lacks its part of {commits_text} that shard {other} has")
    return resolution


def _replay(group: GroupId, history: ShardHistory, doubts: list[_Doubt]) -> Ledger:
    """Return the ledger at the end of a log, and add each PREPARE that its outcome does not follow to `doubts`.

    A lost outcome takes the first free hole after its PREPARE. Those whose keys are used again first choose first, so
    each precedes the entries that conflict with it.
    """
    ledger = history.ledger
    holes: dict[int, list[Index]] = {}  # by transaction, the lost entries since its PREPARE
    taken: set[Index | None] = set()

    def add_doubt(prepared: Prepared) -> None:
        hole = next((each for each in holes.pop(prepared.header.id, ()) if each not in taken), None)
        taken.add(hole)
        doubts.append(_Doubt(group, prepared, hole))

    for entry in history.entries:
        if not entry.term:
            for prepared in ledger.all_prepared():
                holes.setdefault(prepared.header.id, []).append(entry.index)
        elif entry.kind is EntryKind.NORMAL and entry.data:
            for prepared in ledger.all_prepared():
                if prepared.header.id in holes and _follows_outcome(entry.data, prepared):
                    add_doubt(prepared)
                    ledger = ledger.without(prepared.header.id)
            ledger = ledger_after(ledger, entry.data)
    for prepared in ledger.all_prepared():
        add_doubt(prepared)
    return ledger


def _follows_outcome(data: bytes, prepared: Prepared) -> bool:
    """Whether an entry may have been logged only after a transaction had released its lock."""
    step = ledger_after(EMPTY_LEDGER, data)
    if step.has_committed(prepared.header.id):
        return False
    if not prepared.keys:
        return True  # even an ABORT, which may name no transaction
    keys = keys_of([(found, argv, number) for number, argv in commands(data) if (found := command_of(TABLE, argv))])
    for other in step.all_prepared():
        keys.update(other.locked_keys())
    return keys.conflicts(prepared.locked_keys())


def _committed(shards: Mapping[GroupId, ShardHistory], doubts: list[_Doubt]) -> set[int]:
    """The ids of the transactions in doubt that must commit."""
    missing = {each.prepared.header.id: {*each.prepared.header.terms} for each in doubts}
    for group, prepared, _ in doubts:
        missing[prepared.header.id].discard(group)
    for group, history in shards.items():
        for ledger in _evidence(history):
            for transaction_id, participants in missing.items():
                if ledger.has_committed(transaction_id):
                    participants.clear()
                elif ledger.has_accepted(transaction_id):
                    participants.discard(group)
    return {transaction_id for transaction_id, participants in missing.items() if not participants}


def _evidence(history: ShardHistory) -> Iterator[Ledger]:
    yield history.ledger
    for entry in history.retained:
        if entry.kind is EntryKind.NORMAL and (ledger := ledger_after(EMPTY_LEDGER, entry.data)) is not EMPTY_LEDGER:
            yield ledger

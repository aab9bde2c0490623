"""Decodes and classifies stored log entries, for `redraft repair` and `redraft log dump`."""

from __future__ import annotations

from typing import NamedTuple

from redraft.cluster.metadata_group import Proposal, decode_proposal
from redraft.errors import CorruptDataError
from redraft.ids import METADATA_GROUP, GroupId, Index, Term
from redraft.raft.errors import RaftError
from redraft.raft.membership import ConfChange, decode_change
from redraft.raft.messages import Entry, EntryKind
from redraft.shard import entry as entries
from redraft.shard.entry import EntryHeader, LoggedCommand


class DecodedEntry(NamedTuple):
    """A decoded log entry, or a range of unreadable entries."""

    kind: str
    first: Index
    last: Index
    term: Term | None = None
    header: EntryHeader | None = None
    commands: list[LoggedCommand] = []
    change: ConfChange | None = None
    proposal: Proposal | None = None
    damage: str = ""


def decode_stored_entry(group: GroupId, entry: Entry) -> DecodedEntry:
    """Decode an entry. A corrupt one is returned with the kind "damaged"."""
    record = DecodedEntry("empty", entry.index, entry.index, entry.term)
    try:
        if entry.kind is EntryKind.NOOP:
            return record._replace(kind="no-op")
        if entry.kind is EntryKind.CHANGE:
            return record._replace(kind="change", change=decode_change(entry.data))
        if not entry.data:
            return record
        if group == METADATA_GROUP:
            return record._replace(kind="table", proposal=decode_proposal(entry.data))
        commands = list(entries.commands(entry.data))
        return record._replace(kind=_kind(commands), header=entries.header(entry.data), commands=commands)
    except (CorruptDataError, RaftError) as error:
        return record._replace(kind="damaged", damage=str(error))


def _kind(commands: list[LoggedCommand]) -> str:
    names = {b" ".join(command.argv[:2]).upper() for command in commands}
    if names and names <= {b"REDRAFT REAP", b"REDRAFT REAP-FROM", b"REDRAFT REAP-UNLOCKED"}:
        return "reap"
    return "internal" if names and all(name.startswith(b"REDRAFT ") for name in names) else "commands"

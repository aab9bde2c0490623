"""Divides a tracking client's commands into groups, and finds the keys that each group reads and writes.

A group ends where the next command's tracking depends on the outcome of an earlier one: around a session command, which
may change the user, the mode or the transaction state, and before a read of a key that the group writes. A blocking
command is alone, so that it does not delay the invalidations of other reads.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from redraft.acl.permissions import Permissions
from redraft.acl.requirements import READ
from redraft.commands.command import Command, Kind
from redraft.commands.footprint import footprint
from redraft.commands.scopes import Footprint, key_names
from redraft.commands.table import CommandTable
from redraft.commands.traits import (
    BEGINS_QUEUE,
    BY_NODE,
    EXECUTES_QUEUE,
    MAY_WAIT,
    NOT_QUEUED,
    SETS_CACHING,
    STATELESS,
)
from redraft.errors import CommandError
from redraft.ids import GroupId
from redraft.node.clients.session import Session
from redraft.node.clients.tracking_mode import TrackingMode

MAX_COMMANDS = 1000

Call = tuple[Command, list[bytes]]


class Change(NamedTuple):
    """The log entry that changed a key."""

    shard_index: int
    log_index: int


@dataclass(eq=False, slots=True)
class CommandGroup:
    """Consecutive commands of a client that are in flight together."""

    length: int = 0
    reads: dict[bytes, list[bytes]] = field(default_factory=dict)
    """The keys that the client may cache, each with the first call that reads it."""
    has_scripts: bool = False
    """Whether the client may cache the reply of a script."""
    script_reads: dict[bytes, None] = field(default_factory=dict)
    """The undeclared keys that its scripts have read so far."""
    writes: dict[bytes, None] = field(default_factory=dict)
    write_calls: list[Call] = field(default_factory=list)
    written_before: dict[GroupId, int] | None = None
    """`Session.written` when the group began; None if it has no writes."""
    permissions: Permissions | None = None
    """`Session.permissions` when the group began."""
    may_block: bool = False
    starts_tracking: bool = False

    changes: dict[bytes, list[Change]] = field(default_factory=dict)
    """The invalidations that must follow the group's replies."""
    invalidates_all: bool = False
    """Whether a null invalidation must follow them."""
    is_overdue: bool = False
    """Whether the group was already in flight at the last periodic check."""
    is_reported: bool = False
    """Whether all of `changes` were also sent ahead of the replies."""
    open_queries: int | None = None
    """The number of unanswered queries about who made the changes (NOLOOP); None until they are sent."""
    deadline_ns: int = 0
    """When to stop holding back the replies."""


def may_read(session: Session, key: bytes) -> bool:
    """Whether a session's user may read a key, and thus learn of its changes."""
    return session.permissions is None or session.permissions.allows_key(key, READ)


def is_trackable(session: Session, mode: TrackingMode, key: bytes) -> bool:
    """Whether a client can expect an invalidation for a key that it reads."""
    return may_read(session, key) and (not mode.bcast or key.startswith(mode.prefixes))


def next_group(
    table: CommandTable, session: Session, mode: TrackingMode, commands: Iterable[list[bytes]]
) -> CommandGroup:
    """Form a group of at least one leading command, and consume CLIENT CACHING. The session must be idle."""
    group = CommandGroup()
    for argv in islice(commands, MAX_COMMANDS):
        if (command := _maybe_command(table, argv)) is None:
            _consume_caching(session, mode, table.maybe_called(argv))
        elif session.multi is None or NOT_QUEUED in command.traits:
            used = footprint(command, argv, session.database)
            may_block = command.blocks(argv) or MAY_WAIT in command.traits
            is_alone = may_block or (command.kind is Kind.SESSION and STATELESS not in command.traits)
            if group.length and (is_alone or (group.writes and _reads_own_write(group, command, used))):
                break
            if EXECUTES_QUEUE in command.traits:
                _add_transaction(group, session, mode)
            else:
                _add(group, session, mode, (command, argv), used)
            _consume_caching(session, mode, command)
            if is_alone:
                group.length, group.may_block = 1, may_block
                break
        group.length += 1
    if group.write_calls:
        group.written_before = dict(session.written)
    return group


def _maybe_command(table: CommandTable, argv: list[bytes]) -> Command | None:
    try:
        return table.lookup_any_level(argv)  # the call may wait for its feature level
    except CommandError:
        return None


def _is_cacheable(command: Command) -> bool:
    return "readonly" in command.flags or command.is_scripting


def _reads_own_write(group: CommandGroup, command: Command, used: Footprint) -> bool:
    return _is_cacheable(command) and not group.writes.keys().isdisjoint(key_names(used.reads))


def _add(group: CommandGroup, session: Session, mode: TrackingMode, call: Call, used: Footprint) -> None:
    command, argv = call
    if _is_cacheable(command) and mode.tracks_next_read:
        group.has_scripts |= command.runs_script
        for _, key in used.reads:  # as in Redis, tracking ignores databases
            if key is not None and is_trackable(session, mode, key):
                group.reads.setdefault(key, argv)
    if command.kind is Kind.DATA_WRITE or BY_NODE in command.traits:
        group.writes.update(dict.fromkeys(key_names(used.writes)))
        group.write_calls.append(call)


def _add_transaction(group: CommandGroup, session: Session, mode: TrackingMode) -> None:
    for command, argv in () if session.multi_failed else session.multi or ():
        if SETS_CACHING in command.traits:  # its handler may run after the transaction's reads
            mode.caching |= argv[2].lower() == (b"yes" if mode.optin else b"no")
        else:
            _add(group, session, mode, (command, argv), footprint(command, argv, session.database))


def _consume_caching(session: Session, mode: TrackingMode, command: Command | None) -> None:
    """CLIENT CACHING lasts through other CLIENT subcommands and through a transaction (networking.c, resetClient)."""
    if not mode.caching:
        return
    if command is None:
        mode.caching = session.multi is not None
    elif session.multi is None:
        mode.caching = BEGINS_QUEUE in command.traits or command.name.startswith("client|")
    else:
        mode.caching = BEGINS_QUEUE in command.traits or command.has_keys or NOT_QUEUED not in command.traits

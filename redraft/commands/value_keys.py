"""Which keys of a call have their values read, as opposed to being overwritten, deleted or only looked up."""

from __future__ import annotations

from collections.abc import Sequence

from redraft.commands.command import Command, Kind
from redraft.commands.footprint import footprint
from redraft.commands.key_uses import uses
from redraft.commands.scopes import key_names
from redraft.commands.traits import METADATA_ONLY


def may_read_values(command: Command) -> bool:
    """Whether `value_keys` can be non-empty for a command."""
    if command.kind is Kind.SESSION or METADATA_ONLY in command.traits:
        return False
    reads_first, _, reads_others, _ = command.key_modes
    return command.has_keys and (reads_first or reads_others or command.footprint_rule is not None)


def value_keys(command: Command, argv: list[bytes]) -> Sequence[bytes]:
    """The keys of the selected database whose values a call is known to need; none for a malformed call."""
    if len(argv) == command.blind_argc or not (may_read_values(command) and command.accepts(len(argv))):
        return ()
    if (command.blind_argc or command.name == "delex") and uses(command, argv)[0][0] != "RW":
        return ()
    return key_names(footprint(command, argv, 0).reads)


def named_keys(command: Command, argv: list[bytes]) -> Sequence[bytes]:
    """The keys of the selected database that a call is known to look up; none for a malformed call."""
    if command.kind is Kind.SESSION or not (command.has_keys and command.accepts(len(argv))):
        return ()
    return argv[1:2] if command.touches_first_key else key_names(footprint(command, argv, 0).scopes)

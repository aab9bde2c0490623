"""Which keys of a call have their values read, as opposed to being overwritten, deleted or only looked up."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

from redraft.commands.command import Command, Kind
from redraft.commands.key_uses import uses
from redraft.errors import CommandError

_METADATA_ONLY = frozenset({
    "exists", "touch", "type", "ttl", "pttl", "expiretime", "pexpiretime", "expire", "pexpire", "expireat",
    "pexpireat", "persist", "object|idletime", "object|freq", "memory|usage",
})  # fmt: skip
"""Commands that need no value. Their key flags are the same as those of commands that do."""


@cache
def _reads(name: str, key_access: str) -> tuple[bool, bool]:
    """Whether the first key is read, and whether the others are."""
    if name == "delifeq":  # Valkey flags it as a plain removal
        return True, True
    specs = [not spec.lstrip().startswith(("OW", "RM")) for spec in key_access.split(";")]
    return specs[0], specs[-1]


def may_read_values(command: Command) -> bool:
    """Whether `value_keys` can be non-empty for a command."""
    if command.kind is Kind.SESSION or command.name in _METADATA_ONLY:
        return False
    return command.has_keys and True in _reads(command.name, command.key_access)


def value_keys(command: Command, argv: list[bytes]) -> Sequence[bytes]:
    """The declared keys whose values a call may read; none for a malformed call."""
    if len(argv) == command.blind_argc or not (may_read_values(command) and command.accepts(len(argv))):
        return ()
    if (command.blind_argc or command.name == "delex") and uses(command, argv)[0][0] != "RW":
        return ()
    try:
        positions = command.key_positions(argv)
    except CommandError:
        return ()
    first, others = _reads(command.name, command.key_access)
    return [argv[at] for at in positions[0 if first else 1 : None if others else 1]]

"""The permissions of anonymous clients at a node that cannot confirm its users.

They may not read credentials, dumps or other clients' commands, nor change settings, users, members or placement.
The harmless administrative commands are listed, so that a new one is refused by default.
"""

from __future__ import annotations

from redraft.commands.command import Command

_COMMANDS = (
    "bgrewriteaof bgsave client debug failover hotkeys lastsave latency module pfdebug pfselftest "
    "replconf role save sentinel shutdown"
)
_SUBCOMMANDS = {
    "acl": "users dryrun",
    "cluster": "replicas slaves count-failure-reports failover saveconfig",
    "commandlog": "len reset",
    "config": "get resetstat",  # GET omits the secrets
    "redraft": "help status report overview members view table shards leaders moves digest slot-keys slot-bytes "
    "peer proof login transfer balance-leaders",
    "slowlog": "len reset",
}
ALLOWED = frozenset(_COMMANDS.split()) | {
    f"{name}|{each}" for name, subcommands in _SUBCOMMANDS.items() for each in subcommands.split()
}
"""Commands, with all their subcommands. DEBUG is off unless the configuration enables it."""


def needs_confirmation(command: Command) -> bool:
    """Whether such clients may not run a command."""
    return "admin" in command.flags and not {command.name, command.name.partition("|")[0]} & ALLOWED

"""Limits anonymous clients at a node that cannot confirm its users, since the cluster may require a password by now.

They may not read credentials, dumps or other clients' commands, nor change settings, users, members or placement.
The harmless administrative commands are listed, so that a new one is refused by default.
"""

from __future__ import annotations

from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.node.base.user_directory import UserDirectory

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


def check_confirmed(users: UserDirectory, name: bytes, command: Command) -> None:
    """Raise CommandError if a user may not run a command until the node has confirmed its users."""
    is_limited = "admin" in command.flags and not {command.name, command.name.partition("|")[0]} & ALLOWED
    if is_limited and (reason := users.why_untrusted(name)):
        raise CommandError(
            f"CLUSTERDOWN this node cannot confirm its users, so '{command.name}' needs a password login: {reason}"
        )

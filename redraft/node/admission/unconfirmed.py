"""Limits anonymous clients at a node that cannot confirm its users, since the cluster may require a password by now.

They may inspect and stop the node. Every other administrative command is refused, including any that is added later.
"""

from __future__ import annotations

from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.node.base.user_directory import UserDirectory

_SUBCOMMANDS = {
    "acl": "users",
    "client": "list",
    "cluster": "replicas slaves count-failure-reports",
    "commandlog": "len",
    "config": "get",  # it omits the secrets
    "latency": "latest history graph histogram doctor",
    "module": "list",
    "redraft": "help status report overview members view table shards leaders moves digest slot-keys slot-bytes "
    "peer proof login",
    "slowlog": "len",
}
ALLOWED = frozenset(
    {"debug", "sentinel", "role", "lastsave", "save", "bgsave", "bgrewriteaof", "shutdown"}
    | {f"{name}|{each}" for name, subcommands in _SUBCOMMANDS.items() for each in subcommands.split()}
)
"""Commands, with all their subcommands. DEBUG is off unless the configuration enables it."""


def check_confirmed(users: UserDirectory, name: bytes, command: Command) -> None:
    """Raise CommandError if a user may not run a command until the node has confirmed its users."""
    is_limited = "admin" in command.flags and not {command.name, command.name.partition("|")[0]} & ALLOWED
    if is_limited and (reason := users.why_untrusted(name)):
        raise CommandError(
            f"CLUSTERDOWN this node cannot confirm its users, so '{command.name}' needs a password login: {reason}"
        )

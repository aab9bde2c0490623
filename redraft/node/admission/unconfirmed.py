"""Limits anonymous clients at a node that cannot confirm its users, since the cluster may now require a password."""

from __future__ import annotations

from redraft.acl.unconfirmed import needs_confirmation
from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.node.base.user_directory import UserDirectory


def check_confirmed(users: UserDirectory, name: bytes, command: Command) -> None:
    """Raise CommandError if a user may not run a command until the node has confirmed its users."""
    if needs_confirmation(command) and (reason := users.why_untrusted(name)):
        raise CommandError(
            f"CLUSTERDOWN this node cannot confirm its users, so '{command.name}' needs a password login: {reason}"
        )

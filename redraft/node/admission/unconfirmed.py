"""Limits anonymous clients at a node that cannot confirm its users, since the cluster may now require a password.

They get no credentials and change no configuration. An admin command is refused unless it declares otherwise. Data is
not withheld: stale reads return it too, and an operator may need to copy it from the last node.
"""

from __future__ import annotations

from redraft.commands.command import Command
from redraft.commands.traits import SHOWS_CREDENTIALS, WHILE_UNCONFIRMED
from redraft.errors import CommandError
from redraft.node.base.state import NodeState, ShardState


def check_confirmed(node: NodeState[ShardState], name: bytes, command: Command) -> None:
    """Raise CommandError if a user may not run a command until the node has confirmed its users."""
    if "admin" not in command.flags or WHILE_UNCONFIRMED in command.traits:
        return
    reason = node.users.why_untrusted(name)
    if reason and (SHOWS_CREDENTIALS not in command.traits or _may_hold_passwords(node)):
        effect = "needs a password login" if any(user.passwords for user in node.users) else "is unavailable"
        raise CommandError(f"CLUSTERDOWN this node cannot confirm its users, so '{command.name}' {effect}: {reason}")


def _may_hold_passwords(node: NodeState[ShardState]) -> bool:
    """The metadata log keeps former passwords, so any change of users counts."""
    return bool(node.config.users.index) or any(user.passwords for user in node.users)

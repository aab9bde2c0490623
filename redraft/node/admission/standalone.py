"""`advertise-cluster no`: hides the cluster from libraries that would switch to a cluster client."""

from __future__ import annotations

from redraft.commands.command import Command
from redraft.config.settings import Settings
from redraft.errors import CommandError
from redraft.node.base.state import NodeState, ShardState
from redraft.node.sessions.session import Session

CLUSTER_DISABLED = "ERR This instance has cluster support disabled"


def is_cluster_enabled(node: NodeState[ShardState]) -> bool:
    """The value of `cluster_enabled` in INFO."""
    shows_shards = node.is_sharded() and not node.config.metadata.hides_shards
    return node.settings.advertise_cluster and (shows_shards or node.settings.redirect == "moved")


def check_advertised(settings: Settings, session: Session, command: Command) -> None:
    """Raise Redis's error for a hidden CLUSTER subcommand.

    A client that sent CLIENT REDIRECT, as the command line does, knows of the cluster and is exempt. READONLY and
    READWRITE stay available, because they select stale reads.
    """
    is_exempt = session.forwarding.redirect and not session.is_internal
    if not (settings.advertise_cluster or is_exempt) and command.name.startswith("cluster|"):
        raise CommandError(CLUSTER_DISABLED)

"""Runs scripts, functions and REDRAFT ONCE over several shards."""

from __future__ import annotations

from redraft.commands import errors
from redraft.commands.command import Command, Reply
from redraft.errors import CommandError
from redraft.node.shards.context import ShardContext
from redraft.node.shards.services import NodeServices
from redraft.node.transactions.calls import ShardCalls


class CrossShardScripts:
    """The coordinator's script runner."""

    def __init__(self, node: NodeServices[ShardContext]) -> None:
        self._node = node

    def run(self, calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
        """Execute a command for which `footprint.is_script` holds. An error is returned or raised."""
        raise CommandError(errors.CROSS_SLOT)

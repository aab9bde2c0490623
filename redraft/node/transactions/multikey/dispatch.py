"""Chooses how a command that spans shards is executed."""

from __future__ import annotations

from redraft.commands import errors
from redraft.commands.command import Command, Reply
from redraft.errors import CommandError
from redraft.node.transactions.calls import ShardCalls


def execute_spanning(calls: ShardCalls, command: Command, argv: list[bytes], database: int) -> Reply:
    """Execute a data command that uses several shards. An error is returned or raised."""
    raise CommandError(errors.CROSS_SLOT)

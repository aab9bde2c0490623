"""Refuses clients' writes early while the cluster is no primary. A node may not know yet, so the shards decide
(`shard.interceptors`). Also refuses reads until a standby has its first copy."""

from __future__ import annotations

from redraft.commands import errors
from redraft.commands.command import Command
from redraft.commands.traits import CHANGES_USERS, EXECUTES_QUEUE
from redraft.errors import CommandError
from redraft.node.sessions.session import Session

NO_COPY_YET = "LOADING this standby's first copy is not complete"
_OTHER_READS = {"sync", "psync", "redraft|export", "function|list", "function|dump"}


def refuse_writes(session: Session, command: Command, argv: list[bytes]) -> None:
    """A `RequestCheck`. A script is refused only when it writes."""
    if "write" in command.flags or CHANGES_USERS in command.traits:
        raise CommandError(errors.READ_ONLY)
    if session.multi and EXECUTES_QUEUE in command.traits:
        for queued, call in session.multi:
            refuse_writes(session, queued, call)


def refuse_reads(session: Session, command: Command, argv: list[bytes]) -> None:
    """A `RequestCheck`. Monitoring and administration keep working."""
    if "readonly" in command.flags or command.runs_script or command.name in _OTHER_READS:
        raise CommandError(NO_COPY_YET)
    if session.multi and EXECUTES_QUEUE in command.traits:
        for queued, call in session.multi:
            refuse_reads(session, queued, call)

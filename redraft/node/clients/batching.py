"""What the read, write and pipeline batchers share.

Each collects a tick's calls from many clients, blocks those clients, and divides the replies among them. They differ in
where a batch goes and in what happens if it fails.
"""

from __future__ import annotations

from collections.abc import Sequence, Sized
from itertools import accumulate

from redraft.commands.command import Command
from redraft.node.clients.registry import HELD
from redraft.node.clients.session import Session

BatchKey = tuple[Command, int, int]
"""What calls must have in common to share a batch: command, database and protocol."""


def replies_by_client(replies: list[bytes], runs: Sequence[Sized]) -> list[bytes]:
    """Divide a batch's encoded replies into one string for each client's run of calls."""
    if len(replies) == len(runs):
        return replies
    ends = list(accumulate(map(len, runs)))
    return list(map(b"".join, map(replies.__getitem__, map(slice, [0, *ends], ends))))


def check_batched(sessions: Sequence[Session]) -> None:
    """Assert that each session is batched only once and is blocked meanwhile."""
    assert len(sessions) == len(set(sessions))
    assert all(session.blocked is HELD or session.closed for session in sessions)

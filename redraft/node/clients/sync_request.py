"""Copies of what a node has, in Redis's own form, on request: SYNC, and `redraft export`.

The node only understands the commands. The server makes the copy: it takes a *checkpoint* of a shard's image,
which is of one log entry, and sends what is in it, while the node goes on.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from redraft.errors import CommandError
from redraft.ids import GroupId
from redraft.node.clients.session import Session


class Parts(NamedTuple):
    """What is in a file of RDB."""

    keys: bool = True
    functions: bool = True


EVERYTHING = Parts()


class Copier(Protocol):
    """The part of the server that sends clients a copy of the data."""

    def begin(self, session: Session, groups: Sequence[GroupId], parts: Parts = EVERYTHING, *, is_file: bool) -> None:
        """Send a session a copy of some shards, a whole file of RDB or the records of one, and unblock it then. Raises
        CommandError."""

    def keep(self, session: Session, group: GroupId) -> None:
        """Keep a copy of a shard's image until the session ends or asks for another, and answer with the log entry that
        it reflects and its files. Raises CommandError."""

    def read(self, session: Session, name: str, offset: int, size: int) -> None:
        """Answer with bytes of a file of that copy. Raises CommandError."""


class NoCopier:
    """A Copier of a node without a network."""

    def begin(self, session: Session, groups: Sequence[GroupId], parts: Parts = EVERYTHING, *, is_file: bool) -> None:
        """Refuse, since there is no network. Raises CommandError."""
        raise CommandError("ERR this node cannot send a copy")

    def keep(self, session: Session, group: GroupId) -> None:
        """Refuse, since there is no network. Raises CommandError."""
        self.begin(session, [group], is_file=False)

    def read(self, session: Session, name: str, offset: int, size: int) -> None:
        """Refuse, since there is no network. Raises CommandError."""
        self.begin(session, [], is_file=False)

"""The interface for sending a node's data in RDB format, for SYNC and `redraft export`.

The node only parses the commands. The server takes a checkpoint of a shard's image, which reflects one log index, and
streams it while the node keeps serving.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple, Protocol

from redraft.errors import CommandError
from redraft.ids import GroupId
from redraft.node.clients.session import Session


class RdbContents(NamedTuple):
    """Selects the contents of an RDB file."""

    keys: bool = True
    functions: bool = True


EVERYTHING = RdbContents()


class RdbExporter(Protocol):
    """The part of the server that sends clients a copy of the data."""

    def begin(
        self, session: Session, groups: Sequence[GroupId], parts: RdbContents = EVERYTHING, *, is_file: bool
    ) -> None:
        """Send shards to a session, as a complete RDB file or as bare records, then unblock it. Raises CommandError."""

    def keep(self, session: Session, group: GroupId) -> None:
        """Checkpoint a shard's image, and reply with its log position and files. The checkpoint is kept until the
        session closes or requests another. Raises CommandError."""

    def read(self, session: Session, name: str, offset: int, size: int) -> None:
        """Reply with a byte range of a file in the session's checkpoint. Raises CommandError."""


class NoRdbExporter:
    """A `RdbExporter` stub for nodes without a network."""

    def begin(
        self, session: Session, groups: Sequence[GroupId], parts: RdbContents = EVERYTHING, *, is_file: bool
    ) -> None:
        """Refuse, since there is no network. Raises CommandError."""
        raise CommandError("ERR this node cannot export its data")

    def keep(self, session: Session, group: GroupId) -> None:
        """Refuse, since there is no network. Raises CommandError."""
        self.begin(session, [group], is_file=False)

    def read(self, session: Session, name: str, offset: int, size: int) -> None:
        """Refuse, since there is no network. Raises CommandError."""
        self.begin(session, [], is_file=False)

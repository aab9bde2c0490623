"""Divides a forwarded transaction into commands for the leader and commands to execute locally.

Session state stays on the client's node. Only commands that need data or the leader are forwarded, with SELECT inserted
where the database changes. Session and node commands (HELLO, CLIENT SETNAME, CONFIG SET, …) run locally after the
leader replies, because nothing may run if a watched key changed. Their replies are merged into the leader's array.
Their effect on the selected database and the reply protocol is computed in advance.

Scripts publish on the leader, so a PUBLISH that precedes a script is forwarded too, to preserve message order. Its
reply is still computed locally, because it counts this node's subscribers.

If the whole queue is forwarded unchanged, so is the leader's reply.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.commands import parse
from redraft.commands.command import Command
from redraft.commands.table import CanonicalName
from redraft.commands.traits import PUBLISHES, SELECTS, SETS_PROTOCOL
from redraft.errors import CommandError
from redraft.node.sessions.hello import protocol_after
from redraft.node.sessions.session import Session
from redraft.resp.elements import array, elements, is_array

if TYPE_CHECKING:
    from redraft.node.base.user_directory import UserDirectory

PLACEHOLDER = b"UNWATCH"
"""Sent when a transaction has no data commands, so that the leader only checks the watched keys."""

REQUEUED_EXEC: list[bytes] = [CanonicalName(b"EXEC")]
"""Executes a requeued transaction, even if EXEC was renamed."""

Queued = list[tuple[Command, list[bytes]]]
"""The commands queued by MULTI."""


def requeued(session: Session, queued: list[tuple[Command, list[bytes]]]) -> list[list[bytes]]:
    """Reopen a transaction that was not executed, and return the calls that execute it."""
    session.begin_multi(queued)
    return [REQUEUED_EXEC]


class TransactionPlan:
    """A transaction, divided into the commands that go to the leader and those that this node executes."""

    __slots__ = ("_reply_positions", "commands", "forwarded_publishes", "local", "protocol", "queued")

    def __init__(self, queued: Queued, database: int, databases: int, protocol: int, users: UserDirectory) -> None:
        """`database` and `protocol` are the session's current values; `databases` is the number of databases."""
        self.queued = queued
        self.commands: list[list[bytes]] = []
        """The commands that are sent to the leader."""
        self.local: Queued = []
        """The commands that are executed here."""
        self._reply_positions: list[int] = []
        """For each queued command, the position of its reply in the leader's array; -1 if it is executed here."""
        self.forwarded_publishes: set[int] = set()
        """The positions in the queue of the messages that the leader publishes."""
        last_script = max([at for at, (command, _) in enumerate(queued) if command.is_speculative], default=-1)
        selected = database
        for position, (command, argv) in enumerate(queued):
            if not command.needs_leader:
                if SELECTS in command.traits:
                    database = database_after(argv, databases, database)
                elif SETS_PROTOCOL in command.traits:
                    protocol = protocol_after(users, argv, protocol)
                elif position < last_script and PUBLISHES in command.traits:
                    self.forwarded_publishes.add(position)
                    self.commands.append(argv)
                self.local.append((command, argv))
                self._reply_positions.append(-1)
                continue
            if database != selected:
                selected = database
                self.commands.append([b"SELECT", b"%d" % database])
            self._reply_positions.append(len(self.commands))
            self.commands.append(argv)
        if not self.commands:
            self.commands.append([PLACEHOLDER])
        self.protocol = protocol
        """The RESP version for the leader's reply."""

    def is_done(self, answer: bytes) -> bool:
        """Whether the reply shows that the leader executed the transaction."""
        return is_array(answer)

    def merge_replies(self, answer: bytes, local: list[bytes]) -> bytes:
        """Merge the leader's replies with the local ones. Raises ValueError if the leader's reply count is wrong."""
        if self.queued and not self.local:
            return answer
        found = elements(answer)
        if len(found) != len(self.commands):
            raise ValueError("reply count does not match command count")
        here = iter(local)
        return array([next(here) if position < 0 else found[position] for position in self._reply_positions])


def database_after(argv: list[bytes], databases: int, database: int) -> int:
    """The selected database after a SELECT, which leaves it at `database` if it fails."""
    try:
        return parse.database_number(argv[1], databases)
    except CommandError:
        return database

"""A transaction whose data are at another node: what of it is sent there, and what is done here.

Theory. A session stays where its client is. So of a transaction that is passed on, only what needs data (or is the
leader's business) goes to the leader, with a SELECT before what is of another database; the commands of the session and
of this node (HELLO, CLIENT SETNAME, CONFIG SET …) are executed here. That is done once the leader has answered, since
nothing of a transaction may be done if its watched keys were changed; their replies then take their places in the
leader's array. What they mean for the data is known before: which databases they select, and by which protocol the
array is to be encoded.

A script publishes at the leader. So a PUBLISH that stands before one is sent along, lest it be overtaken; its reply is
still made here, since it counts this node's subscribers.

Where all that was queued goes to the leader as it is, its answer is the client's.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from redraft.commands import parse
from redraft.commands.command import Command
from redraft.commands.table import OwnName
from redraft.commands.traits import GREETS, PUBLISHES, SELECTS
from redraft.errors import CommandError
from redraft.node.clients.hello import protocol_after
from redraft.resp.elements import array, elements, is_array

if TYPE_CHECKING:
    from redraft.config.settings import Settings

PLACEHOLDER = b"UNWATCH"
"""Sent in place of a transaction that needs no data: the leader then only says whether a watched key was changed."""

AGAIN: list[bytes] = [OwnName(b"EXEC")]
"""The command that executes a transaction which was put back into its session's queue, however EXEC is renamed."""

Queued = list[tuple[Command, list[bytes]]]
"""What MULTI has queued."""


class Split:
    """A transaction, divided into the commands that go to the leader and those that this node executes."""

    __slots__ = ("_places", "commands", "own", "protocol", "queued", "sent_along")

    def __init__(self, queued: Queued, database: int, databases: int, protocol: int, settings: Settings) -> None:
        """`database` and `protocol` are the session's, `databases` how many it may select."""
        self.queued = queued
        self.commands: list[list[bytes]] = []
        """The commands that are sent to the leader."""
        self.own: Queued = []
        """The commands that are executed here."""
        self._places: list[int] = []
        """For each queued command, the position of its reply in the leader's array; -1 if it is executed here."""
        self.sent_along: set[int] = set()
        """The positions in the queue of the messages that the leader publishes."""
        last_script = max([at for at, (command, _) in enumerate(queued) if command.tried], default=-1)
        selected = database
        for position, (command, argv) in enumerate(queued):
            if not command.needs_leader:
                if SELECTS in command.traits:
                    database = _selected(argv, databases, database)
                elif GREETS in command.traits:
                    protocol = protocol_after(settings, argv, protocol)
                elif position < last_script and PUBLISHES in command.traits:
                    self.sent_along.add(position)
                    self.commands.append(argv)
                self.own.append((command, argv))
                self._places.append(-1)
                continue
            if database != selected:
                selected = database
                self.commands.append([b"SELECT", b"%d" % database])
            self._places.append(len(self.commands))
            self.commands.append(argv)
        if not self.commands:
            self.commands.append([PLACEHOLDER])
        self.protocol = protocol
        """The protocol by which the leader is to encode its answer."""

    def is_done(self, answer: bytes) -> bool:
        """Whether the leader has executed it."""
        return is_array(answer)

    def whole(self, answer: bytes, own: list[bytes]) -> bytes:
        """The client's answer: the leader's, with the replies to what was executed here. Raises ValueError where the
        leader's has not as many as it was sent commands."""
        if self.queued and not self.own:
            return answer
        found = elements(answer)
        if len(found) != len(self.commands):
            raise ValueError("not as many replies as there were commands")
        here = iter(own)
        return array([next(here) if place < 0 else found[place] for place in self._places])


def _selected(argv: list[bytes], databases: int, database: int) -> int:
    try:
        return parse.database_number(argv[1], databases)
    except CommandError:
        return database

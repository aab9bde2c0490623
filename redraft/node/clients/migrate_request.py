"""MIGRATE, as far as a node knows of it: what is to be moved, and who does it.

The node only understands the command and waits. Keys are moved by a *carrier*, the server's, which is a client of both
sides: it reads and deletes keys as any client of this node would, so it does not matter whether this node leads.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Protocol

from redraft.commands import errors, parse
from redraft.errors import CommandError

DEFAULT_TIMEOUT_MS = 1000
KEY_WITH_KEYS = "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string"
IO_ERROR = "IOERR error or timeout {step}"
CONNECTING = "connecting to the client"
WRITING = "writing to target instance"
READING = "reading to target instance"
REFUSED = "ERR Target instance replied with error: {error}"


@dataclass(frozen=True, slots=True)
class Migration:
    """Keys that are to be moved, or copied, to another server."""

    host: str
    port: int
    source: int
    """The database that they are in here."""
    destination: int
    timeout_ms: int
    """The timeout of each network operation."""
    keys: list[bytes]
    copies: bool = False
    replaces: bool = False
    credentials: tuple[bytes, ...] = ()
    """The arguments of AUTH."""


CARRIER_ADDRESS = "migrate"
"""The address of the internal client that carries out a MIGRATE."""


class Carrier(Protocol):
    """Moves keys to another server."""

    @property
    def cached_connections(self) -> int:
        """Connections that are kept for a next time."""

    def begin(self, migration: Migration, done: Callable[[Any], None]) -> None:
        """Move keys; `done` is called with the reply later, on the node's thread."""


class NoCarrier:
    """A Carrier of a node without a network."""

    cached_connections = 0

    def begin(self, migration: Migration, done: Callable[[Any], None]) -> None:
        """No server can be reached."""
        done(CommandError(IO_ERROR.format(step=CONNECTING)))


def migration_of(argv: list[bytes], database: int) -> Migration:
    """What a MIGRATE asks for. Raises CommandError, in the order of Redis's migrateCommand."""
    keys, words = [argv[3]], set()
    credentials: tuple[bytes, ...] = ()
    at = 6
    while at < len(argv):
        word = argv[at].lower()
        at += 1
        if word in (b"copy", b"replace"):
            words.add(word)
        elif word in (b"auth", b"auth2"):
            end = at + (1 if word == b"auth" else 2)
            if end > len(argv):
                raise CommandError(errors.SYNTAX)
            credentials, at = tuple(argv[at:end]), end
        elif word == b"keys":
            if argv[3]:
                raise CommandError(KEY_WITH_KEYS)
            keys, at = argv[at:], len(argv)
        else:
            raise CommandError(errors.SYNTAX)
    timeout_ms, destination = parse.integer(argv[5]), parse.integer(argv[4])
    return Migration(
        argv[1].decode("latin-1"), _port(argv[2]), database, destination,
        timeout_ms if timeout_ms > 0 else DEFAULT_TIMEOUT_MS, keys, b"copy" in words, b"replace" in words, credentials,
    )  # fmt: skip


def _port(word: bytes) -> int:
    """Parse a port; an invalid one becomes 0, at which nobody listens."""
    return int(word) if word.isdigit() and len(word) <= 5 and int(word) < 1 << 16 else 0

"""Parsing and checking the arguments of HELLO and AUTH, before they take effect."""

from __future__ import annotations

from typing import NamedTuple

from redraft.commands import errors, parse
from redraft.errors import CommandError
from redraft.node.base.user_directory import UserDirectory
from redraft.node.sessions.session import Session

HELLO_NEEDS_AUTH = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH <user> <pass> option"
    " can be used to authenticate the client and select the RESP protocol version at the same time"
)


class HelloArguments(NamedTuple):
    """A HELLO's arguments."""

    protocol: int
    name: bytes | None
    credentials: tuple[bytes, bytes] | None


def parse_hello(argv: list[bytes], protocol: int) -> HelloArguments:
    """Parse HELLO's arguments; `protocol` is the session's current RESP version. Raises CommandError."""
    position = 2
    if len(argv) > 1:
        protocol = parse.integer(argv[1], "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise CommandError(errors.PROTO_VERSION)
    name: bytes | None = None
    credentials: tuple[bytes, bytes] | None = None
    while position < len(argv):
        option = argv[position].lower()
        left = len(argv) - position - 1
        if option == b"auth" and left >= 2:
            credentials = argv[position + 1], argv[position + 2]
            position += 3
        elif option == b"setname" and left >= 1:
            name = argv[position + 1]
            position += 2
        else:
            text = argv[position].decode("latin-1")
            raise CommandError(f"ERR Syntax error in HELLO option '{text}'")
    return HelloArguments(protocol, name, credentials)


def check_authenticated(session: Session) -> None:
    """Raise HELLO's NOAUTH error if the session is not authenticated."""
    if not session.authenticated:
        raise CommandError(HELLO_NEEDS_AUTH)


def checked_name(name: bytes) -> bytes:
    """Validate and return a client name. Raises CommandError for spaces and control characters."""
    if any(byte < 33 or byte > 126 for byte in name):
        raise CommandError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


def protocol_after(users: UserDirectory, argv: list[bytes], protocol: int) -> int:
    """The protocol that an authenticated session speaks after a HELLO."""
    try:
        asked = parse_hello(argv, protocol)
        if asked.credentials is not None and users.authenticate(*asked.credentials) is None:
            return protocol
        if asked.name is not None:
            checked_name(asked.name)
    except CommandError:
        return protocol
    return asked.protocol

"""The COMMAND and COMMAND DOCS replies of Redis and Valkey releases, in a comparable form."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

from oracle.comparing import Typed, TypedConnection
from support.processes import RedisServer
from support.releases import server_program

ORACLES = ("redis7", "redis8", "valkey9")
TEXTS = {b"summary", b"complexity", b"notes", b"history"}
"""Descriptive fields, which redraft words differently."""


class Table(NamedTuple):
    """A server's commands and subcommands by full name, and its option names."""

    entries: dict[bytes, Typed]
    documents: dict[bytes, dict[bytes, Any]]
    options: frozenset[bytes]


def read_table(port: int) -> Table:
    """Query a running server."""
    connection = TypedConnection(port)
    connection("HELLO", 3)
    options = frozenset(fields(connection("CONFIG", "GET", "*")))
    table = Table(entries(connection("COMMAND")), documents(connection("COMMAND", "DOCS")), options)
    connection.close()
    return table


@cache
def release_table(release: str) -> Table:
    """Query a release once per process. Skips the test if it is not installed."""
    with tempfile.TemporaryDirectory() as directory:
        server = RedisServer(Path(directory), program=server_program(release))
        try:
            return read_table(server.port)
        finally:
            server.stop()


def fields(reply: Typed) -> dict[bytes, Typed]:
    """A map's fields."""
    return dict(zip(reply[1][::2], reply[1][1::2], strict=True))


def without_texts(reply: Typed) -> Typed:
    """Reduce a reply's descriptive fields to their presence."""
    if not isinstance(reply, tuple) or not isinstance(reply[1], list):
        return reply
    sign, elements = reply
    if sign != "%":
        return sign, [without_texts(element) for element in elements]
    return sign, [(name, None if name in TEXTS else without_texts(value)) for name, value in fields(reply).items()]


def entries(reply: Typed) -> dict[bytes, Typed]:
    """Return the COMMAND entry of each command and subcommand by full name, without subcommand lists."""
    found: dict[bytes, Typed] = {}
    for sign, entry in reply[1]:
        found[entry[0]] = without_texts((sign, entry[:9]))
        found |= entries(entry[9])
    return found


def documents(reply: Typed) -> dict[bytes, dict[bytes, Any]]:
    """Return the COMMAND DOCS entries by full name, without subcommand lists."""
    found: dict[bytes, dict[bytes, Any]] = {}
    for name, document in fields(reply).items():
        found[name] = fields(document)
        if subcommands := found[name].pop(b"subcommands", None):
            found |= documents(subcommands)
    return found


def tokens(document: dict[bytes, Any], since: bytes = b"") -> Iterator[tuple[bytes, bytes]]:
    """Yield each literal token of a command's arguments, with the version that added it."""
    since = document.get(b"since", since)
    if b"token" in document:
        yield document[b"token"].upper(), since
    for argument in document.get(b"arguments", ("*", []))[1]:
        yield from tokens(fields(argument), since)


def history(document: dict[bytes, Any]) -> set[bytes]:
    """The versions that changed a command."""
    return {change[1][0] for change in document.get(b"history", ("~", []))[1]}

"""Compares COMMAND output with that of redis-server for every command."""

from __future__ import annotations

import shlex
from typing import Any

import pytest

from oracle.comparing import Typed, TypedConnection
from support.processes import RedisServer, Server

TEXTS = {b"summary", b"complexity", b"notes", b"history"}
"""Descriptive fields, which redraft words differently."""


def connections(server: Server, redis_server: RedisServer) -> list[TypedConnection]:
    """A RESP3 connection to each server."""
    found = [TypedConnection(server.port), TypedConnection(redis_server.port)]
    for connection in found:
        connection("HELLO", 3)
    return found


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


def test_every_command_is_declared_as_redis_declares_it(server: Server, redis_server: RedisServer) -> None:
    ours, theirs = connections(server, redis_server)
    mine, real = entries(ours("COMMAND")), entries(theirs("COMMAND"))
    common = sorted(mine.keys() & real.keys())
    assert len(common) > 300
    assert {name: mine[name] for name in common} == {name: real[name] for name in common}


def test_every_command_is_documented_as_redis_documents_it(server: Server, redis_server: RedisServer) -> None:
    ours, theirs = connections(server, redis_server)
    mine, real = documents(ours("COMMAND", "DOCS")), documents(theirs("COMMAND", "DOCS"))
    for name in sorted(mine.keys() & real.keys()):
        one, other = mine[name], real[name]
        for field in TEXTS - {b"history"}:
            one.pop(field, None), other.pop(field, None)
        versions = [{change[1][0] for change in each.pop(b"history", ("~", []))[1]} for each in (one, other)]
        assert versions[0] == versions[1], name
        assert list(one) == list(other), name
        for field, told in other.items():
            assert one[field] == told, f"{name.decode()}, {field.decode()}"


LINES = """
sort k by w_* get o_* store d | sort k store d store e | sort k | sort_ro k by x_* | georadius k 1 1 1 m store a
georadius k 1 1 1 m storedist b store a | georadius k 1 1 1 m storedist | georadiusbymember k m 1 m store a storedist b
georadius_ro k 1 1 1 m store a | xread count 1 streams a b 0 0 | zunionstore d 2 a b | zunionstore d 3 a b
lmpop 1 a left | blmpop 0 1 a left | memory usage k | object help | set a b get | bitfield k get u8 0 | pfcount a b
mset a b c d | ping | nosuch a | get a b | lcs a b | smove a b c | bitop and a b c | xgroup create s g 0 | client list
"""


@pytest.mark.parametrize("line", [line.strip() for line in LINES.replace("\n", "|").split("|") if line.strip()])
def test_command_key_extraction_matches_redis(server: Server, redis_server: RedisServer, line: str) -> None:
    ours, theirs = connections(server, redis_server)
    for question in ("GETKEYS", "GETKEYSANDFLAGS"):
        assert ours("COMMAND", question, *shlex.split(line)) == theirs("COMMAND", question, *shlex.split(line))


@pytest.mark.parametrize(
    "question",
    ["ACLCAT bitmap", "ACLCAT nosuch", "ACLCAT STREAM", "MODULE any", "PATTERN xinfo*", "PATTERN XINFO|S*", "what x"],
)
def test_commands_are_filtered_as_in_redis(server: Server, redis_server: RedisServer, question: str) -> None:
    ours, theirs = connections(server, redis_server)
    mine, real = (each("COMMAND", "LIST", "FILTERBY", *question.split()) for each in (ours, theirs))
    assert (sorted(mine[1]) if isinstance(mine, tuple) else mine) == (
        sorted(real[1]) if isinstance(real, tuple) else real
    )

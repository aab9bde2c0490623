"""Every shared command gives Redis's errors for missing, extra and invalid arguments."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from oracle.commands import Command, has_newer_arity
from oracle.comparing import Typed, TypedConnection, connect
from redraft.assembly.commands import TABLE
from redraft.commands.command import Kind
from support.processes import Connection, RedisServer, ReplyError, Server

pytestmark = [pytest.mark.slow, pytest.mark.redis_server]

ENDS = {"quit", "shutdown", "monitor", "save", "bgsave", "bgrewriteaof", "client|reply", "client|pause", "client|kill"}
ENDS |= {"migrate", "script|debug"}
ENDS |= {f"{kind}{what}" for kind in ("", "p", "s") for what in ("subscribe", "unsubscribe")}
"""Commands that close a connection, stop the server, give no or several replies, conflict with a running operation, or
are forbidden in MULTI."""
OTHERWISE = {"asking", "readonly", "readwrite", "cluster", "debug"}
"""Commands that standalone Redis rejects or implements differently; see docs/reference/commands.md."""
ARGUMENTS: list[Command] = [
    *((b"x",) * count for count in range(8)),
    *((word,) * count for count in (1, 2, 3, 5) for word in (b"1", b"-1", b"")),
    (b"k", b"nan"), (b"k", b"1", b"nan"), (b"k", b"9223372036854775808"), (b"k", b"1", b"x"), (b"k", b"x", b"1"),
    (b"2", b"k"), (b"k", b"1", b"2", b"3", b"x"), (b"k", b"k", b"LIMIT"), (b"k", b"\xff\x00", b"1e400"),
    (b"HELP", b"x"), *((b"k", *(b"a\x00b",) * count) for count in range(4)),
]  # fmt: skip


def names(connection: TypedConnection) -> set[str]:
    """The full names of a server's commands."""
    return {name.decode() for name in connection("COMMAND", "LIST")[1]}


def only_error(reply: Typed) -> Typed:
    """Keep an error unchanged and reduce any other reply to a marker."""
    return reply if isinstance(reply, ReplyError) else "no error"


@pytest.fixture(autouse=True)
def _delete_users(server: Server, oracle: RedisServer) -> Iterator[None]:
    """The sweep creates users on servers that later tests share."""
    yield
    for port in server.port, oracle.port:
        with closing(Connection(port)) as connection:
            for user in {*connection("ACL", "USERS")} - {b"default"}:
                connection("ACL", "DELUSER", user)


def test_invalid_arguments_get_the_same_errors_as_in_redis(
    server: Server, oracle: RedisServer, redis_version: str
) -> None:
    """Uses transactions so that nothing blocks. Commands that cannot be queued fail immediately. With Redis 8.8
    it covers only the data commands."""
    ours, theirs = connect(server.port, 2), connect(oracle.port, 2)
    both = names(ours) & names(theirs)
    assert len(both) > 250
    if redis_version == "auto":
        both = {name for name in both if TABLE.find(name.encode()).kind is not Kind.SESSION}
    differences = []
    for name in sorted(both - ENDS):
        if name.split("|")[0] in OTHERWISE:
            continue
        head = tuple(name.encode().split(b"|"))
        commands: list[Command] = [(b"FLUSHALL",)]
        for arguments in ARGUMENTS:
            if has_newer_arity(head + arguments):
                continue
            if name == "acl|setuser" and arguments[:1] == (b"",):
                continue  # Redis accepts an empty name, which an ACL file cannot hold
            commands += [(b"MULTI",), head + arguments, (b"EXEC",), (b"RESET",)]
        mine, real = ours.pipeline(commands), theirs.pipeline(commands)
        for command, *replies in zip(commands, mine, real, strict=True):
            left, right = map(only_error, replies)
            if command == (b"EXEC",) and "no error" == left == right:
                left, right = ([only_error(each) for each in reply[1]] for reply in replies)
            if left != right:
                differences.append(f"{name}, {command!r}: redraft answers {left!r}, Redis {right!r}")
    ours.close()
    theirs.close()
    assert not differences, "\n".join(differences)

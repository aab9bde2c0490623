"""Differential test of server commands and command categories against redis-server."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle.commands import Command
from oracle.comparing import (
    Allowances,
    Typed,
    TypedConnection,
    agree,
    divided_examples,
    unordered_deeply,
    unordered_pairs,
)
from oracle.node_commands import sequence
from redraft.commands.modules import module_categories
from support.processes import RedisServer, ReplyError, Server

pytestmark = pytest.mark.redis_server


def numbers_apart(reply: Typed) -> Typed:
    """Compare only the type of usage counts and times."""
    return "number" if isinstance(reply, int) else reply


def slow_ones_apart(reply: Typed) -> Typed:
    """Slowlog contents are nondeterministic."""
    return "entries" if isinstance(reply, tuple) and isinstance(reply[1], list) else reply


def without_modules(reply: Typed) -> Typed:
    """Remove the categories of the modules that the oracles lack."""
    if isinstance(reply, tuple) and isinstance(reply[1], list):
        return reply[0], [each for each in reply[1] if each not in map(str.encode, module_categories())]
    return reply


ALLOWANCES: Allowances = {
    b"acl": without_modules,
    b"object": numbers_apart,
    b"slowlog": slow_ones_apart,
    b"config": unordered_pairs,
    b"command": unordered_deeply,
    b"hello": lambda reply: reply if isinstance(reply, Exception) else reply[0],
}


def without_missing_features(reply: Typed) -> Typed:
    """Remove Redis 8.8's array category and LRM policies."""
    if isinstance(reply, ReplyError):
        return ReplyError(re.sub(r", \w+-lrm", "", reply.args[0]))
    if isinstance(reply, tuple) and isinstance(reply[1], list):
        return reply[0], [each for each in reply[1] if each != b"array"]
    return reply


REDIS_8_ALLOWANCES: Allowances = {
    **ALLOWANCES,
    b"acl": lambda reply: without_modules(without_missing_features(reply)),
    b"config": lambda reply: unordered_pairs(without_missing_features(reply)),
}
ONLY_REDIS_7 = re.compile(rb"function dump|client setname .*\0|(object encoding|debug listpack) (list|set)", re.I)
"""Redis 8.8 has a newer RDB version, accepts NUL in a name, and has other encodings."""


@given(protocol=st.sampled_from([2, 3]), commands=sequence(40))
@divided_examples
def test_server_commands_match_redis(
    server: Server, oracle: RedisServer, redis_version: str, protocol: int, commands: list[Command]
) -> None:
    if redis_version == "auto":
        commands = [each for each in commands if not ONLY_REDIS_7.match(b" ".join(each))]
        agree(server.port, oracle.port, protocol, commands, REDIS_8_ALLOWANCES, encodings=False)
    else:
        agree(server.port, oracle.port, protocol, commands, ALLOWANCES)


def test_command_categories_match_redis(server: Server, oracle: RedisServer) -> None:
    ours, theirs = TypedConnection(server.port), TypedConnection(oracle.port)
    known = set(ours("COMMAND", "LIST")[1])
    redis_knows = set(theirs("COMMAND", "LIST")[1])
    for category in theirs("ACL", "CAT")[1]:
        mine, real = set(ours("ACL", "CAT", category)[1]), set(theirs("ACL", "CAT", category)[1])
        if category == b"blocking":
            real -= {b"wait", b"waitaof"}  # a replicated user has the same rights whatever version a node reports
        assert mine & redis_knows == real & known, category
        assert mine == set(ours("COMMAND", "LIST", "FILTERBY", "ACLCAT", category)[1])
    ours.close()
    theirs.close()

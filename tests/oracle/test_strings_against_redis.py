"""Differential test of string and key commands, with RESP2 and RESP3 wire types. See also `test_against_redis`."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle.commands import Command, sequence
from oracle.comparing import Allowances, Typed, agree, divided_examples, scanned, unordered
from support.processes import RedisServer, Server

pytestmark = pytest.mark.redis_server

DATABASES = 16


def time_left(reply: Typed) -> Typed:
    """Compare only whether a TTL exists, since the remaining time varies."""
    return "some time" if isinstance(reply, int) and reply > 0 else reply


def encoding(reply: Typed) -> Typed:
    """Redis keeps an integral INCRBYFLOAT result string-encoded; redraft makes no such distinction."""
    return b"int" if reply == b"embstr" else reply


ALLOWANCES: Allowances = {
    **dict.fromkeys((b"ttl", b"pttl", b"expiretime", b"pexpiretime"), time_left),
    b"keys": unordered,
    b"scan": scanned(unordered),
    b"object": encoding,
    b"hello": lambda reply: reply if isinstance(reply, Exception) else reply[0],
}


@pytest.mark.slow(quick_cases=1)
@given(protocol=st.sampled_from([2, 3]), commands=sequence(40))
@divided_examples
def test_string_and_key_commands_match_redis(
    server: Server, oracle: RedisServer, protocol: int, commands: list[Command]
) -> None:
    agree(server.port, oracle.port, protocol, commands, ALLOWANCES, DATABASES)

"""Differential test of set commands against redis-server: replies and final values."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle.commands import Command
from oracle.comparing import (
    Allowances,
    agree,
    any_size,
    divided_examples,
    only_shape,
    scanned,
    unordered,
)
from oracle.drawing import long_lists
from oracle.set_commands import integer_command, sequence
from support.processes import RedisServer, Server

pytestmark = pytest.mark.redis_server

ALLOWANCES: Allowances = {
    **dict.fromkeys((b"smembers", b"sinter", b"sunion", b"sdiff"), unordered),
    **dict.fromkeys((b"spop", b"srandmember"), only_shape),
    b"object": any_size,
    b"sscan": scanned(unordered),
}


@pytest.mark.slow(quick_cases=1)
@given(protocol=st.sampled_from([2, 3]), commands=sequence(100))
@divided_examples
def test_set_commands_match_redis(server: Server, oracle: RedisServer, protocol: int, commands: list[Command]) -> None:
    agree(server.port, oracle.port, protocol, commands, ALLOWANCES)


@given(protocol=st.sampled_from([2, 3]), commands=long_lists(integer_command, 20, 40))
@divided_examples
def test_small_integer_sets_match_redis_in_order(
    server: Server, oracle: RedisServer, protocol: int, commands: list[Command]
) -> None:
    agree(server.port, oracle.port, protocol, commands, {})

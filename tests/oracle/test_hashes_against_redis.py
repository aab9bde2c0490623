"""Differential test of hash commands against redis-server: replies and final values."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle.commands import Command
from oracle.comparing import (
    Allowances,
    agree,
    divided_examples,
    only_shape,
    scanned,
    unordered,
    unordered_pairs,
)
from oracle.hash_commands import sequence
from support.processes import RedisServer, Server

pytestmark = pytest.mark.redis_server

ALLOWANCES: Allowances = {
    b"hgetall": unordered_pairs,
    b"hkeys": unordered,
    b"hvals": unordered,
    b"hrandfield": only_shape,
    b"hscan": scanned(unordered_pairs),
}


@pytest.mark.slow(quick_cases=1)
@given(protocol=st.sampled_from([2, 3]), commands=sequence(100))
@divided_examples
def test_hash_commands_match_redis(server: Server, oracle: RedisServer, protocol: int, commands: list[Command]) -> None:
    agree(server.port, oracle.port, protocol, commands, ALLOWANCES)

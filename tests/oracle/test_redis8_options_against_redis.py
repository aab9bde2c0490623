"""Differential test of conditional writes and newer options against Redis 8.8."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle import conditional_commands, option_commands
from oracle import test_events_against_redis as events
from oracle.commands import Command, sequences
from oracle.comparing import Allowances, signless
from oracle.drawing import long_lists
from oracle.newer_servers import agree, few_examples
from support.processes import RedisServer, Server

pytestmark = pytest.mark.redis_server

ORACLE = "redis8"
ALLOWANCES: Allowances = dict.fromkeys((b"zunion", b"zinter"), signless)


def sequence(most: int) -> st.SearchStrategy[list[Command]]:
    return sequences(conditional_commands.redis_command, most) | long_lists(
        option_commands.redis_command, most // 2, most
    )


@pytest.mark.slow(quick_cases=1)
@given(protocol=st.sampled_from([2, 3]), commands=sequence(100))
@few_examples
def test_replies_and_keys_match(
    each_server: Server, redis8: RedisServer, protocol: int, commands: list[Command]
) -> None:
    agree(each_server.port, redis8.port, protocol, commands, ALLOWANCES)


@given(commands=sequence(100))
@few_examples
def test_events_match(server: Server, redis8: RedisServer, commands: list[Command]) -> None:
    try:
        events.agree(server.port, redis8.port, commands)
    finally:
        with server.client() as client:
            client.config_set("notify-keyspace-events", "")

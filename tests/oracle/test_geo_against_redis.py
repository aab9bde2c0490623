"""Differential test of geo commands against redis-server: replies and final values."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle.commands import Command
from oracle.comparing import agree, divided_examples
from oracle.geo_commands import sequence
from support.processes import RedisServer, Server

pytestmark = pytest.mark.redis_server


@pytest.mark.slow(quick_cases=1)
@given(protocol=st.sampled_from([2, 3]), commands=sequence(40))
@divided_examples
def test_geo_commands_match_redis(server: Server, oracle: RedisServer, protocol: int, commands: list[Command]) -> None:
    agree(server.port, oracle.port, protocol, commands, {})

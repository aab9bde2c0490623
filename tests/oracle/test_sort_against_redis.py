"""Differential test of SORT and LCS against redis-server: replies and final keys."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle.commands import Command
from oracle.comparing import Allowances, agree, divided_examples, unordered
from oracle.sort_commands import sequence
from support.processes import RedisServer, Server

pytestmark = pytest.mark.redis_server

ALLOWANCES: Allowances = {b"sort": unordered, b"sort_ro": unordered}
"""Unsorted sets and equal weights have no defined order."""


@given(protocol=st.sampled_from([2, 3]), commands=sequence(40))
@divided_examples
def test_sort_and_lcs_match_redis(server: Server, oracle: RedisServer, protocol: int, commands: list[Command]) -> None:
    agree(server.port, oracle.port, protocol, commands, ALLOWANCES)

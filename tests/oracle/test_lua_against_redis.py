"""Differential test of the Lua engine's replies and errors against redis-server."""

from __future__ import annotations

from pathlib import Path

import pytest

from oracle.comparing import connect
from oracle.engine import RedisHost, answered
from redraft.lua.interpreter import Interpreter
from support.processes import RedisServer

pytestmark = pytest.mark.redis_server


SCRIPTS = dict(
    part.split("\n", 1) for part in Path(__file__).with_name("scripts.txt").read_text().removeprefix("# ").split("\n# ")
)
"""Scripts by topic, one per line.

Scripts that break Redis 7.0.15 are excluded: an error table without `err` crashes it, and an endless `load` reader
exhausts its memory.
"""
ONLY_REDIS_7 = (r'error({err="MYCODE foo\r\nbar"})', r'error("foo\r\nbar")', 'return redis.call("blpop","nosuch",0)')
"""Redis 8.8 sends these line breaks as invalid RESP. `test_reported_version` covers its blocking pops."""


@pytest.fixture
def lua(redis_version: str) -> Interpreter:
    return Interpreter(memory_limit=64 * 1024 * 1024, as_redis_8=redis_version == "auto")


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("oracle_name", "protocol"), [("redis_server", 2), ("redis_server", 3), ("redis8", 3)])
@pytest.mark.parametrize("about", SCRIPTS)
def test_script_replies_match_redis(lua: Interpreter, oracle: RedisServer, about: str, protocol: int) -> None:
    theirs, host = connect(oracle.port, protocol), RedisHost(oracle.port)
    for script in SCRIPTS[about].splitlines():
        if not script or (lua.as_redis_8 and script in ONLY_REDIS_7):
            continue
        theirs("FLUSHALL")
        real = theirs("EVAL", script, 0)
        theirs("FLUSHALL")
        assert answered(lua, script, protocol=protocol, host=host) == real, script

"""Differential test of the Lua engine's replies and errors against redis-server."""

from __future__ import annotations

from pathlib import Path

import pytest

from oracle.comparing import connect
from oracle.engine import RedisHost, answered
from redraft.scripting.interpreter import Interpreter
from support.processes import RedisServer

pytestmark = pytest.mark.redis_server


SCRIPTS = dict(
    part.split("\n", 1) for part in Path(__file__).with_name("scripts.txt").read_text().removeprefix("# ").split("\n# ")
)
"""Scripts by topic, one per line.

Scripts that break Redis 7.0.15 are excluded: an error table without `err` crashes it, and an endless `load` reader
exhausts its memory.
"""


@pytest.fixture(scope="module")
def lua() -> Interpreter:
    return Interpreter(memory_limit=64 * 1024 * 1024)


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("about", SCRIPTS)
def test_script_replies_match_redis(lua: Interpreter, redis_server: RedisServer, about: str, protocol: int) -> None:
    theirs, host = connect(redis_server.port, protocol), RedisHost(redis_server.port)
    for script in SCRIPTS[about].splitlines():
        if not script:
            continue
        theirs("FLUSHALL")
        real = theirs("EVAL", script, 0)
        theirs("FLUSHALL")
        assert answered(lua, script, protocol=protocol, host=host) == real, script

"""Comparison with the modules of Redis 8.8, which no package registry has: live, or with recorded replies.

The fixture `redis_modules` is a Redis that has loaded the shared libraries in `REDRAFT_TEST_MODULES`, separated by
colons. Without them, its tests are skipped. Those that call `agree_with_recording` always run. A recording has the
project's own calls and the replies of that server. To make it again, set `REDRAFT_RECORD=1` and run its test.
"""

from __future__ import annotations

import ast
import os
from collections.abc import Callable, Iterable
from contextlib import closing
from pathlib import Path

import pytest

from oracle.commands import Command
from oracle.comparing import Allowances, Typed, assert_alike, connect
from support.processes import ReplyError

RECORDINGS = Path(__file__).with_name("recordings")


def load_options() -> list[str]:
    """The options by which Redis loads the modules. Skips the test if there are none."""
    paths = [path for path in os.environ.get("REDRAFT_TEST_MODULES", "").split(":") if path]
    if not paths:
        pytest.skip("REDRAFT_TEST_MODULES does not name the modules of Redis 8.8")
    return [word for path in paths for word in ("--loadmodule", path)]


def _converted(reply: Typed, convert: Callable[[Typed], Typed]) -> Typed:
    if isinstance(reply, tuple) and isinstance(reply[1], list):
        return reply[0], [_converted(element, convert) for element in reply[1]]
    return convert(reply)


def _as_literal(reply: Typed) -> Typed:
    return ("-", reply.args[0]) if isinstance(reply, ReplyError) else reply


def _from_literal(reply: Typed) -> Typed:
    return ReplyError(reply[1]) if isinstance(reply, tuple) and reply[0] == "-" else reply


def recording(
    request: pytest.FixtureRequest, name: str, make_calls: Callable[[], Iterable[Command]], protocol: int = 2
) -> list[tuple[Command, Typed]]:
    """Each call of a recording, with Redis's reply. They begin on an empty server. `make_calls` is used only to record,
    so a recording stays valid when a generator changes."""
    path = RECORDINGS / f"{name}.txt"
    if os.environ.get("REDRAFT_RECORD"):
        with closing(connect(request.getfixturevalue("redis_modules").port, protocol)) as connection:
            lines = [f"{(call, _converted(connection(*call), _as_literal))!r}\n" for call in map(tuple, make_calls())]
        path.write_text("".join(lines))
    pairs = map(ast.literal_eval, path.read_text().splitlines())
    return [(call, _converted(reply, _from_literal)) for call, reply in pairs]


def agree_with_recording(
    request: pytest.FixtureRequest,
    name: str,
    make_calls: Callable[[], Iterable[Command]],
    port: int,
    protocol: int,
    allowances: Allowances,
) -> None:
    """Flush a server, and assert that it gives the replies of a recording."""
    pairs = recording(request, name, make_calls, protocol)
    with closing(connect(port, protocol)) as connection:
        replies = connection.pipeline([call for call, _ in pairs])
    for line, ((call, real), mine) in enumerate(zip(pairs, replies, strict=True), 1):
        assert_alike(f"line {line} of {name}, {call!r}", call, mine, real, allowances)

"""Runs of commands that are refused alike: they are looked at once, and answered as they would be one by one."""

from __future__ import annotations

import pytest

from support.fleet import Fleet
from support.world import World

CASES = [
    ((), ["NOSUCH a"] * 3),
    ((), ["NOSUCH a", "NOSUCH b", "NOSUCH a"]),
    ((), ["SET a", "SET b", "SET c"]),
    ((), ["SET a", "SET b v", "SET c"]),
    ((), ["SET a", "GET b", "SET c"]),
    ((), ["CLIENT NOSUCH", "CLIENT GETNAME", "CLIENT OTHER"]),
    ((), ["EXEC a"] * 3),
    ((), ["POST /"] * 3),
    (("MULTI",), ["EXEC a"] * 3),
    (("MULTI",), ["NOSUCH"] * 3),
    (("CLIENT REPLY SKIP",), ["NOSUCH"] * 3),
    (("CLIENT REPLY OFF",), ["NOSUCH"] * 3),
    (("SUBSCRIBE c",), ["GET a", "GET b"]),
    (("CONFIG SET maxmemory 1",), ["SET a v", "SET b v"]),
    (("CONFIG SET requirepass p", "RESET"), ["GET a", "GET b"]),
    (("CONFIG SET requirepass p", "RESET"), ["AUTH wrong", "AUTH p"]),
    ((), ["FETCH", "GET", "GET"]),
]


@pytest.mark.parametrize(("before", "run"), CASES)
def test_a_run_is_answered_and_counted_as_its_commands_are(before: tuple[str, ...], run: list[str]) -> None:
    outcomes = []
    for chunks in ([run], [[line] for line in run]):
        world = World()
        if run[0] == "FETCH":
            world.node.table.rename((("get", "fetch"),))
        client = world.connect()
        for chunk in (*([line] for line in before), *chunks, ["EXEC"]):
            client.ask(*chunk)
            world.settle()
        outcomes.append(([*map(str, client.replies())], world.node.statistics.errors, client.session.killed))
    assert outcomes[0] == outcomes[1]


@pytest.mark.parametrize("node", [1, 2], ids=["leader", "follower"])
@pytest.mark.parametrize("line", ["NOSUCH a", "SET key{}"])
def test_hundreds_of_like_refusals_take_one_turn(fleet: Fleet, node: int, line: str) -> None:
    world = fleet[node]
    client = world.connect()
    world.clock.look_ns = 20_000
    client.ask(*(line.format(number) for number in range(500)))
    assert not client.session.backlog
    world.tick()
    assert len(client.replies()) == world.node.statistics.errors["ERR"] == 500

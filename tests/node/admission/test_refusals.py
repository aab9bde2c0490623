"""Pipelined PINGs and rejected commands get the same replies as when sent individually."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from support.fleet import Fleet, say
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
    (("MULTI",), ["NOSUCH", "exec|"]),
    (("CLIENT REPLY SKIP",), ["NOSUCH"] * 3),
    (("CLIENT REPLY OFF",), ["NOSUCH"] * 3),
    (("SUBSCRIBE c",), ["GET a", "GET b"]),
    (("CONFIG SET maxmemory 1",), ["SET a v", "SET b v"]),
    (("CONFIG SET requirepass p", "RESET"), ["GET a", "GET b"]),
    (("CONFIG SET requirepass p", "RESET"), ["AUTH wrong", "AUTH p"]),
    ((), ["FETCH", "GET", "GET"]),
    ((), ["FETCH", "fetch a", "NOSUCH", "HEY", "PING", "HEY", "HEY"]),
    ((), ["NOSUCH", "OTHER a", "OTHER a", "gEt", "OTHER a", "MODULE LIST", "REPLICAOF a b", "gEt a", "SET a", "GET"]),
    ((), ["NOSUCH", "OTHER", "Host: a", "OTHER"]),
    ((), ["SET a v", "NOSUCH", "GET", "INCR a", "PING", "PING b", "GET a", "GET", "SET a"]),
    ((), ["PING", "PING a", "PING a b", "ping", "ECHO a", "ECHO", "ECHO b", "ECHO c", "NOSUCH"]),
    ((), ["NOSUCH", "GET", "MULTI", "PING", "PING", "GET", "NOSUCH", "EXEC a", "NOSUCH", "PING", "PING"]),
    (("CLIENT REPLY SKIP",), ["PING a", "PING b", "PING c"]),
    (("CLIENT REPLY OFF",), ["PING"] * 3),
    (("SUBSCRIBE c",), ["PING", "PING", "ECHO a", "ECHO b", "PING"]),
    (("CONFIG SET maxmemory 1",), ["SET a v", "INCR b", "GET a", "SET b v", "DEL b"]),
    (("CONFIG SET requirepass p", "RESET"), ["GET a", "SET a v", "NOSUCH", "GET", "PING", "EXEC", "AUTH p", "GET a"]),
]


def outcome(world: World, settle: Callable[[], None], chunks: list[list[str]]) -> object:
    """Return the replies and the node's statistics for chunks of commands."""
    client = world.connect()
    for chunk in chunks:
        client.ask(*chunk)
        settle()
    table = world.node.table
    calls = [
        (
            each.name,
            each.statistics.calls + each.statistics.forwarded_calls,
            each.statistics.rejected_calls,
            each.statistics.failed_calls,
        )
        for each in table
    ]
    return (
        client.raw,
        world.node.stats.counters.errors,
        [each for each in calls if any(each[1:])],
        client.session.killed,
    )


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize(("before", "run"), CASES)
def test_a_run_has_the_same_replies_and_statistics_as_single_commands(before: tuple[str, ...], run: list[str]) -> None:
    outcomes = []
    for chunks in ([run], [[line] for line in run]):
        world = World()
        if run[0] == "FETCH":
            world.node.table.rename((("get", "fetch"), ("ping", "hey")))
        outcomes.append(outcome(world, world.settle, [*([line] for line in before), *chunks, ["EXEC"]]))
    assert outcomes[0] == outcomes[1]


def test_runs_stay_in_order_among_forwarded_commands() -> None:
    run = ["NOSUCH", "GET", "SET a v", "OTHER", "SET a", "GET a", "PING a", "PING b", "INCR b", "NOSUCH", "GET"]
    outcomes = []
    for chunks in ([run], [[line] for line in run]):
        fleet = Fleet()
        fleet.elect()
        outcomes.append(outcome(fleet[2], fleet.settle, chunks))
    assert outcomes[0] == outcomes[1]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("before", ["SET a v", "GET a"], ids=["forwarded", "waits for a read index"])
@pytest.mark.parametrize(("line", "name"), [("SET a", b"set"), ("CLIENT GETNAME a", b"client|getname")])
def test_a_follower_counts_a_deferred_invalid_command_once(fleet: Fleet, before: str, line: str, name: bytes) -> None:
    client, command = fleet[2].connect(), fleet[2].node.table.find(name)
    say(fleet, client, before, line)
    assert command is not None
    assert command.statistics.rejected_calls == 1
    assert client.session.last_command is command


@pytest.mark.parametrize("name", ["exec|", "EXEC"])
def test_an_unknown_command_that_resembles_exec_does_not_end_a_transaction(name: str) -> None:
    world = World()
    world.node.table.rename((("exec", "commit"),))
    client = world.connect()
    client.pipeline("MULTI", name)
    assert client("SET a v") == b"QUEUED"
    client("COMMIT now")
    assert client("GET a") is None


def test_newlines_in_an_unknown_command_do_not_split_the_error_reply() -> None:
    client = World().connect()
    client.send(b'x\ny "a\\r\\n+OK" "\\xff\\x00b"\nz\n')
    client.world.settle()
    assert client.raw.splitlines()[1:] == [
        b"-ERR unknown command 'y', with args beginning with: 'a  +OK' '\xff' ",
        b"-ERR unknown command 'z'",
    ]


def test_a_flood_before_auth_is_answered_over_several_time_slices() -> None:
    world = World(requirepass="p")
    client = world.connect()
    world.clock.look_ns = 20_000
    client.ask(*["GET a", "SET a v", "PING"] * 300)
    world.tick()
    assert client.session.has_pending_replies()
    world.settle()
    assert len(client.replies()) == world.node.stats.counters.errors["NOAUTH"] == 900

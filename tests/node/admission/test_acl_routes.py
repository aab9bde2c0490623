"""Every command of the table is denied on every route: by its name, by each of its keys, and by its channels."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from redraft.assembly.commands import TABLE
from redraft.commands.command import Command, Kind
from support.acl import CALL, COMMANDS, Argv, Place, sample, send

LIBRARY = """#!lua name=routes
local function call(keys, args) return redis.call(unpack(args)) end
redis.register_function('call', call)
redis.register_function{function_name='read', callback=call, flags={'no-writes'}}
"""
CARRIERS = {"multi", "exec", "eval", "eval_ro", "fcall", "fcall_ro", "redraft|once", "readonly", "strlen", "append"}
"""The commands that the routes themselves need."""
USERS = {"few_commands": "~* &* +" + " +".join(CARRIERS), "few_keys": "~ok* &ok* +@all", "nobody": "~* &*"}
DATA_WITHOUT_KEYS = {"sync", "psync"} | {
    f"redraft|{name}" for name in ("changes", "entries", "export", "image", "image-read")
}
CHANNEL_COMMANDS = {"publish", "spublish", "subscribe", "ssubscribe", "psubscribe"}
NOPERM = b"-NOPERM "
IN_SCRIPT = b"-ERR ACL failure in script:"
CALLS_PER_CLIENT = 12


class Route(NamedTuple):
    """How to send a call, which commands can be sent like that, and the reply to each denied call."""

    wrap: Callable[[list[bytes]], list[Argv | str]]
    carries: Callable[[Command], bool] = lambda command: True
    denial: bytes = NOPERM
    repeats: int = 1


def is_queued(command: Command) -> bool:
    return "no_multi" not in command.flags


def is_scriptable(command: Command) -> bool:
    return "noscript" not in command.flags


def is_read(command: Command) -> bool:
    return command.kind is Kind.DATA_READ


def is_write(command: Command) -> bool:
    return command.kind is Kind.DATA_WRITE and command.name != "redraft|once"


def script(*words: str | int) -> Route:
    return Route(lambda argv: [[*words, *argv]], is_scriptable, IN_SCRIPT)


CHUNK_ROUTES = {
    "single": Route(lambda argv: [argv]),
    "run": Route(lambda argv: [argv, argv], repeats=2),
    "mixed": Route(lambda argv: ["APPEND ok1 x", argv, "STRLEN ok2"], lambda command: command.has_keys),
    "transaction": Route(lambda argv: ["MULTI", "APPEND ok1 x", argv, "EXEC"], is_queued),
    "stale read": Route(lambda argv: ["READONLY", argv], is_read),
}
"""Routes that depend on the call being alone in its chunk."""
WRAPPED_ROUTES = {
    "once": Route(lambda argv: [["REDRAFT", "ONCE", "name", *argv]], is_write),
    "script": script("EVAL", CALL, 0),
    "read-only script": script("EVAL_RO", CALL, 1, "ok1"),
    "function": script("FCALL", "call", 1, "ok2"),
    "read-only function": script("FCALL_RO", "read", 1, "ok3"),
    "script in once": script("REDRAFT", "ONCE", "name", "EVAL", CALL, 1, "ok4"),
    "cross-shard script": script("EVAL", f"for i = 1, 3 do redis.call('STRLEN', 'ok' .. i) end {CALL}", 0),
}


def forbidden_calls() -> Iterator[tuple[str, Command, list[bytes]]]:
    """Yield a user and a call that it may not make."""
    for command in COMMANDS:
        call = sample(command)
        assert bool(call.keys) == command.has_keys, command.name
        if "no_auth" not in command.flags and command.name not in CARRIERS:
            yield "few_commands", command, call.argv
        for position in call.keys:
            yield "few_keys", command, call.with_key(position, b"secret")
        if command.name in DATA_WITHOUT_KEYS | CHANNEL_COMMANDS:
            yield "few_keys", command, call.argv


FORBIDDEN = list(forbidden_calls())


@pytest.fixture(scope="module", params=Place.KINDS)
def place(request: pytest.FixtureRequest) -> Place:
    found = Place(request.param)
    assert found.run(found.admin, ["FUNCTION", "LOAD", LIBRARY], "SET secret hidden") == [b"routes", b"OK"]
    found.set_users(**USERS)
    return found


def assert_denied(place: Place, route: Route, group_size: int, before: str = "", after: str = "") -> None:
    """Send all forbidden calls at the same time, `group_size` from each client."""
    sent = []
    for user in USERS:
        calls = [argv for name, command, argv in FORBIDDEN if name == user and route.carries(command)]
        for start in range(0, len(calls), group_size):
            client, group = place.connect(user), calls[start : start + group_size]
            send(client, *before.split(), *(line for argv in group for line in route.wrap(argv)), *after.split())
            sent.append((client, group))
    place.fleet.settle()
    for client, group in sent:
        assert client.raw.count(route.denial) == len(group) * route.repeats, (group, client.raw)
        assert b"hidden" not in client.raw
        client.hang_up()
    assert place.run(place.admin, "GET secret", "TTL secret") == [b"hidden", -1]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", CHUNK_ROUTES)
def test_direct_calls_are_denied(place: Place, route: str) -> None:
    assert_denied(place, CHUNK_ROUTES[route], 1)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", WRAPPED_ROUTES)
def test_wrapped_calls_are_denied(place: Place, route: str) -> None:
    assert_denied(place, WRAPPED_ROUTES[route], CALLS_PER_CLIENT)


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("route", ["script", "read-only script"])
def test_calls_of_scripts_in_transactions_are_denied(place: Place, route: str) -> None:
    assert_denied(place, WRAPPED_ROUTES[route], CALLS_PER_CLIENT, "MULTI", "EXEC")


@pytest.mark.slow
def test_pipelines_in_relaxed_order_are_denied() -> None:
    place = Place("8 shards", pipeline_order="relaxed")
    place.run(place.admin, "SET secret hidden")
    place.set_users(**USERS)
    assert_denied(place, CHUNK_ROUTES["mixed"], 1)


@pytest.mark.parametrize("route", WRAPPED_ROUTES)
def test_wrapped_calls_with_permission_are_executed(place: Place, route: str) -> None:
    client, key = place.connect("few_keys"), b"ok" + route.encode()
    argv = [b"STRLEN", key] if "read-only" in route else [b"APPEND", key, b""]
    calls = [[route if word == "name" else word for word in call] for call in WRAPPED_ROUTES[route].wrap(argv)]
    assert place.run(client, *calls * 2) == [0, 0]
    assert place.run(client, "MULTI", *calls, "EXEC")[-1] == [0]
    assert place.run(client, "APPEND ok1 x", *calls)[-1] == 0


def test_the_commands_of_the_routes_can_be_denied_too(place: Place) -> None:
    calls = [sample(command).argv for command in COMMANDS if command.name in CARRIERS]
    replies = place.run(place.connect("nobody"), *calls)
    assert ["NOPERM" in str(reply) for reply in replies] == [True] * len(CARRIERS)


def test_calls_are_denied_while_a_script_is_busy() -> None:
    place = Place("one node")
    place.set_users(**USERS)
    clients = {user: place.connect(user) for user in USERS}
    for user, _, argv in FORBIDDEN:
        session = clients[user].session
        place.world.node.busy_input.receive(session, b" ".join(word or b'""' for word in argv) + b"\r\n")
        assert session.out.pop().startswith(NOPERM), argv


def test_all_of_redrafts_own_commands_but_once_are_dangerous() -> None:
    (container,) = (each for each in TABLE if each.name == "redraft")
    subcommands = container.subcommands.values()
    assert [each.name for each in subcommands if "dangerous" not in each.acl_categories()] == ["redraft|once"]
    without_admin = [each.name for each in subcommands if "admin" not in each.acl_categories()]
    assert without_admin == ["redraft|load-series", "redraft|once"]  # an import needs the first, as it needs RESTORE

"""FUNCTION and SCRIPT on an empty server, as test suites call them between tests."""

from __future__ import annotations

import errno
from unittest import mock

import pytest

from redraft.rdb import payload
from redraft.shard import entry
from support.processes import ReplyError
from support.world import Client, World


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", ["FUNCTION FLUSH", "FUNCTION flush Async", "SCRIPT FLUSH", "SCRIPT FLUSH sync"])
def test_there_is_nothing_to_flush(client: Client, line: str) -> None:
    client("SET key 1")
    assert client(line) == b"OK"
    assert client("GET key") == b"1"


def test_the_library_is_empty(client: Client) -> None:
    assert client("FUNCTION LIST") == client("FUNCTION LIST WITHCODE LIBRARYNAME my*") == []
    assert payload.unseal(client("FUNCTION DUMP")) == b""
    assert client("SCRIPT EXISTS a b") == [0, 0]
    nothing = [b"libraries_count", 0, b"functions_count", 0]
    assert client("FUNCTION STATS") == [b"running_script", None, b"engines", [b"LUA", nothing]]
    client("HELLO 3")
    counts = {b"libraries_count": 0, b"functions_count": 0}
    assert client("FUNCTION STATS") == {b"running_script": None, b"engines": {b"LUA": counts}}


def test_a_read_only_script_stays_cached_until_script_flush(client: Client) -> None:
    sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db"
    for _ in range(3):
        assert client(f"SCRIPT EXISTS {sha}") == [0]
        assert client("EVAL_RO", "return 1", 0) == client(f"EVALSHA_RO {sha} 0") == client(f"EVALSHA {sha} 0") == 1
        assert client(f"SCRIPT EXISTS {sha}") == [1]
        client("SCRIPT FLUSH")
        assert str(client(f"EVALSHA_RO {sha} 0")).startswith("NOSCRIPT ")


NOT_BUSY = "NOTBUSY No scripts in execution right now."


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("FUNCTION KILL", NOT_BUSY),
        ("SCRIPT KILL", NOT_BUSY),
        ("FUNCTION DELETE lib", "ERR Library not found"),
        ("FUNCTION FLUSH now", "ERR FUNCTION FLUSH only supports SYNC|ASYNC option"),
        (
            "FUNCTION FLUSH sync x",
            "ERR unknown subcommand or wrong number of arguments for 'FLUSH'. Try FUNCTION HELP.",
        ),
        ("SCRIPT FLUSH now", "ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
        ("SCRIPT FLUSH sync x", "ERR SCRIPT FLUSH only support SYNC|ASYNC option"),
        ("FUNCTION LIST withcode WITHCODE", "ERR Unknown argument WITHCODE"),
        ("FUNCTION LIST all", "ERR Unknown argument all"),
        ("FUNCTION LIST LIBRARYNAME", "ERR library name argument was not given"),
        ("FUNCTION LOAD code", "ERR Missing library metadata"),
        (
            "SCRIPT LOAD code",
            "ERR Error compiling script (new function): user_script:1: '=' expected near '<eof>'",
        ),
        ("SCRIPT EXISTS", "ERR wrong number of arguments for 'script|exists' command"),
        ("EVAL return x", "ERR value is not an integer or out of range"),
        ("EVALSHA 0 0", "NOSCRIPT No matching script. Please use EVAL."),
    ],
)
def test_errors_match_redis(client: Client, line: str, text: str) -> None:
    assert client(line) == ReplyError(text)


def test_flushes_are_allowed_in_a_transaction(client: Client) -> None:
    replies = client.pipeline("MULTI", "FUNCTION FLUSH", "SCRIPT FLUSH", "FUNCTION DELETE lib", "SET key 1", "EXEC")
    assert replies[-1] == [b"OK", b"OK", ReplyError("ERR Library not found"), b"OK"]


def test_function_flush_is_logged_and_replays_safely(world: World, client: Client) -> None:
    client.pipeline("SET key 1", "FUNCTION FLUSH")
    world.restart()
    assert world.connect()("GET key") == b"1"


def test_scripts_use_the_random_seed_of_their_entry_unless_they_set_one(world: World, client: Client) -> None:
    draws = "return {math.random(1e9), math.random(1e9)}"
    for _ in range(2):
        drawn = client("EVAL", f"redis.call('INCR', 'n') {draws}", 0)
        last = world.log.entries(world.log.last_index(), world.log.last_index() + 1, 1)[0]
        assert drawn[0] != drawn[1]
        assert client("EVAL", f"math.randomseed({entry.header(last.data).seed % 2**32}) {draws}", 0) == drawn


def test_a_script_needs_no_free_file_descriptor(client: Client) -> None:
    with mock.patch("io.open", side_effect=OSError(errno.EMFILE, "Too many open files")):
        replies = client.pipeline("SCRIPT FLUSH", "EVAL return(1) 0")
    assert replies == [b"OK", 1]

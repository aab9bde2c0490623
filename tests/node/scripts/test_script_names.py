"""Name lookup for functions and for the commands that scripts call."""

from __future__ import annotations

from redraft.rdb import functions as payloads
from support.world import Client, World


def library(name: str, function: str) -> bytes:
    return f"#!lua name={name}\nredis.register_function('{function}', function() return '{name}' end)".encode()


def test_function_names_are_case_insensitive(client: Client) -> None:
    client("FUNCTION", "LOAD", library("Lib", "Foo"))
    assert client.pipeline("FCALL foo 0", "FCALL FOO 0", "FCALL FOO 0") == [b"Lib"] * 3
    other = library("other", "FOO")
    assert str(client("FUNCTION", "LOAD", other)) == "ERR Function FOO already exists"
    assert str(client("FUNCTION", "RESTORE", payloads.dump([other]))) == "ERR Function FOO already exists"


def test_libraries_are_listed_whatever_the_case_of_the_pattern(client: Client) -> None:
    client("FUNCTION", "LOAD", library("Lib", "f"))
    assert [each[1] for each in client("FUNCTION LIST LIBRARYNAME lI*")] == [b"Lib"]


def test_functions_from_an_older_version_that_differ_only_in_case_are_kept(world: World, client: Client) -> None:
    keyspace = world.node.shards[0].shard.keyspace
    keyspace.library.functions = {"a": library("a", "Fo"), "b": library("b", "fo")}
    assert client("FUNCTION", "RESTORE", payloads.dump([library("c", "bar")])) == b"OK"
    assert client.pipeline("FCALL Fo 0", "FCALL fo 0") == [b"a", b"b"]


def test_a_read_only_script_can_inspect_channels_but_not_publish(client: Client) -> None:
    assert client("EVAL_RO", "return redis.call('PUBSUB', 'NUMPAT')", 0) == 0
    assert "Write commands are not allowed" in str(client("EVAL_RO", "return redis.call('PUBLISH', 'c', 1)", 0))


def test_acl_check_cmd_checks_only_the_command_name(client: Client) -> None:
    client("CONFIG SET redis-version 7.0.15")
    for words in ("'get'", "'xread', 'block', 0, 'streams', 'a', 0"):
        assert client("EVAL", f"return redis.acl_check_cmd({words})", 0) == 1

"""Minor introspection commands: modules, memory, passwords and unsupported commands."""

from __future__ import annotations

import logging
import string

import pytest

from support.processes import ReplyError
from support.world import Client, World

NOT_ENABLED = (
    'ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you can run it from a local'
    " connection, otherwise you need to set this option in the configuration file, and then restart the server."
)


def test_access_to_debug_is_restricted() -> None:
    world = World(enable_debug_command="no")
    assert world.connect("127.0.0.1:1")("DEBUG SLEEP 0") == ReplyError(NOT_ENABLED)
    world = World(enable_debug_command="local")
    assert world.connect("127.0.0.1:1")("DEBUG JMAP") == b"OK"
    assert world.connect("[::1]:1")("DEBUG JMAP") == b"OK"
    assert world.connect("10.0.0.1:1")("DEBUG JMAP") == ReplyError(NOT_ENABLED)
    client = world.connect("10.0.0.1:2")
    assert client.pipeline("MULTI", "DEBUG JMAP", "EXEC")[1:] == [
        ReplyError(NOT_ENABLED),
        ReplyError("EXECABORT Transaction discarded because of previous errors."),
    ]


def test_lolwut_ends_with_the_version_as_redis_does(client: Client) -> None:
    assert client("LOLWUT").endswith(b"\nRedis ver. 8.6.0\n")


def test_only_the_built_in_modules_are_listed(client: Client) -> None:
    assert [each[1] for each in client("MODULE LIST")] == [b"ReJSON", b"bf", b"search", b"timeseries", b"vectorset"]
    refused = ReplyError(NOT_ENABLED.replace("DEBUG", "MODULE").replace("debug", "module"))
    assert [client("MODULE LOAD x"), client("MODULE UNLOAD x"), client("MODULE LOADEX x")] == [refused] * 3
    willing = World(enable_module_command="yes").connect()
    assert willing("MODULE LOAD x") == ReplyError("ERR Error loading the extension: redraft does not support modules")


def test_genpass_generates_passwords(client: Client) -> None:
    assert len(client("ACL GENPASS")) == 64
    for bits, letters in ((1, 1), (4, 1), (5, 2), (12, 3), (4096, 1024)):
        made = client("ACL", "GENPASS", bits)
        assert len(made) == letters
        assert set(made.decode()) <= set(string.hexdigits.lower())
    text = "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096"
    assert [client("ACL GENPASS 0"), client("ACL GENPASS 4097")] == [ReplyError(text)] * 2


def test_acl_log_lists_failed_logins_newest_first() -> None:
    world = World(requirepass="secret")
    client = world.connect("10.0.0.7:1234")
    client("AUTH wrong")
    client("HELLO 2 AUTH nobody secret")
    client("AUTH wrong")
    assert client("AUTH secret") == b"OK"
    world.advance(1500)
    entries = [dict(zip(entry[::2], entry[1::2], strict=True)) for entry in client("ACL LOG")]
    shown = [(e[b"count"], e[b"reason"], e[b"context"], e[b"object"], e[b"username"]) for e in entries]
    assert shown == [
        (2, b"auth", b"toplevel", b"AUTH", b"default"),
        (1, b"auth", b"toplevel", b"HELLO", b"nobody"),
    ]
    assert entries[0][b"age-seconds"] == b"1.500"
    assert b"addr=10.0.0.7:1234" in entries[0][b"client-info"]
    assert len(client("ACL LOG 1")) == 1
    assert client("ACL LOG RESET") == b"OK"
    assert client("ACL LOG") == []


def test_memory_subcommands_reply(client: Client) -> None:
    assert b"too little memory" in client("MEMORY DOCTOR")
    client.ask("MEMORY PURGE")
    client.world.settle()
    assert client.replies() == []  # it is slow, so it runs in a thread
    client.world.run_jobs()
    client.world.settle()
    assert client.replies() == [b"OK"]
    assert b"blocks" in client("MEMORY MALLOC-STATS")


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("ARGET k", "ERR unknown command 'ARGET': unsupported: redraft has no array type"),
        ("REPLICAOF no one", "ERR unknown command 'REPLICAOF': unsupported: join a Raft cluster instead"),
        ("CONFIG INFO *", "ERR unknown subcommand 'INFO': unsupported: use CONFIG GET"),
        ("acl nosuch x", "ERR unknown subcommand 'nosuch'. Try ACL HELP."),
        ("NOSUCH x", "ERR unknown command 'NOSUCH', with args beginning with: 'x' "),
    ],
)
def test_an_unsupported_command_explains_why(client: Client, line: str, text: str) -> None:
    assert client(line) == ReplyError(text)


def test_setting_an_ignored_option_is_logged(world: World, client: Client, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "redraft.node")
    assert client("CONFIG SET appendonly no timeout 5") == b"OK"
    [reported] = [record.getMessage() for record in caplog.records]
    assert reported.startswith("appendonly has no effect: Every write is in the Raft log")
    caplog.clear()
    client("CONFIG SET timeout 6")
    client("CONFIG SET appendonly yes")
    assert caplog.records == []


def test_peak_memory_never_decreases(client: Client) -> None:
    def peak() -> int:
        info = bytes(client("INFO memory")).decode()
        return int(next(line for line in info.splitlines() if line.startswith("used_memory_peak:")).split(":")[1])

    client("SET", "key", b"v" * 100_000)
    most = peak()
    assert most > 100_000
    client("FLUSHALL")
    assert peak() >= most

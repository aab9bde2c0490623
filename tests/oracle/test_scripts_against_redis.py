"""Differential test of commands called from scripts against redis-server: replies and final keys."""

from __future__ import annotations

import shlex

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle import bit_commands, hash_commands, list_commands
from oracle.commands import Command
from oracle.comparing import TypedConnection, agree, divided_examples
from support.processes import RedisServer, Server

pytestmark = pytest.mark.redis_server

CALL_ALL = b"""
local replies, at = {}, 1
while at <= #ARGV do
  local size = tonumber(ARGV[at])
  replies[#replies + 1] = redis.pcall(unpack(ARGV, at + 1, at + size)) or false
  at = at + size + 1
end
return replies
"""
DRAWN = (b"hrandfield", b"hscan", b"hgetall", b"hkeys", b"hvals")
"""Commands whose reply or reply order is unspecified."""
COMMANDS = st.one_of(list_commands.command, bit_commands.command, hash_commands.command).filter(
    lambda command: command and command[0].lower() not in DRAWN
)


def as_script(commands: list[Command], ends_at_error: bool) -> Command:
    """Build a script call that runs all commands or stops at the first error. Earlier effects persist."""
    words = [word for command in commands for word in (b"%d" % len(command), *command)]
    return (b"EVAL", CALL_ALL.replace(b"pcall", b"call") if ends_at_error else CALL_ALL, b"0", *words)


@pytest.mark.slow(quick_cases=1)
@given(
    protocol=st.sampled_from([2, 3]),
    scripts=st.lists(st.builds(as_script, st.lists(COMMANDS, min_size=1, max_size=5), st.booleans()), max_size=12),
)
@divided_examples
def test_commands_called_by_scripts_match_redis(
    server: Server, oracle: RedisServer, redis_version: str, protocol: int, scripts: list[Command]
) -> None:
    agree(server.port, oracle.port, protocol, scripts, {}, encodings=redis_version != "auto")


LIBRARY = """#!lua name=lib
redis.register_function('write', function(keys, args) return redis.call('INCR', keys[1]) end)
redis.register_function{function_name='read', callback=function(keys, args) return args end, flags={'no-writes'}}
"""
OTHER = LIBRARY.replace("name=lib", "name=other").replace("'write'", "'w'")
WORDS = [
    "EVAL 'return 1' 0", "EVAL 'return 1' -1", "EVAL 'return 1' x", "EVAL 'return 1' 1", "EVAL 'x' 0", "EVAL",
    "EVALSHA x 0", "EVALSHA e0e1f9fabfc9d4800c877a703b823ac0578ff8db 0", "SCRIPT", "SCRIPT NO", "SCRIPT LOAD",
    "SCRIPT LOAD 'return 1'", "SCRIPT EXISTS e0e1f9fabfc9d4800c877a703b823ac0578ff8db a", "SCRIPT FLUSH",
    "SCRIPT FLUSH now", "SCRIPT KILL", "EVAL_RO \"return redis.call('SET', 'a', 'b')\" 0", "SCRIPT DEBUG no",
    "EVAL \"return redis.call('SET', 'a')\" 0", "EVAL \"return redis.call('NO')\" 0", "EVAL \"redis.call()\" 0",
    "EVAL \"return redis.call('BLPOP', 'none', 0)\" 0", "EVAL \"return redis.call('MULTI')\" 0",
    "EVAL \"return redis.call('xRead', 'COUNT', 1, 'STREAMS', 's', 0)\" 0",
    "EVAL_RO \"return redis.pcall('XREAD', 'STREAMS', 'block', 0)\" 0", "XGROUP CREATE block block 0 MKSTREAM",
    "EVAL \"return redis.call('XREADGROUP', 'GROUP', 'block', 'c', 'NOACK', 'STREAMS', 'block', '>')\" 0",
    "EVAL \"return redis.call('XREADGROUP', 'GROUP', 'block', 'c', 'COUNT', 1, 'STREAMS', 'block', '>')\" 0",
    "EVAL \"return redis.call('SELECT', 'x')\" 0", "EVAL \"return redis.call('SELECT', 3)\" 0",
    "EVAL \"return redis.call('PING')\" 0", "EVAL \"return redis.call('ECHO', 'a')\" 0",
    "EVAL \"return redis.call('SCRIPT')\" 0", "EVAL \"return redis.call('OBJECT', 'ENCODING', 'l')\" 0",
    "EVAL \"return redis.call('CLIENT', 'ID')\" 0", "EVAL \"return redis.call('CONFIG', 'GET', 'port')\" 0",
    "EVAL \"return redis.pcall('PUBLISH', 'a', 'b')\" 0", "EVAL_RO \"return redis.pcall('PUBLISH', 'a', 'b')\" 0",
    "EVAL \"return redis.acl_check_cmd('GET', 'a')\" 0", "EVAL \"return redis.acl_check_cmd('NO')\" 0",
    "EVAL '#!lua flags=no-writes\nreturn redis.call(\"SET\", \"a\", 1)' 0", "COMMAND GETKEYS EVAL x 2 a b",
    "FUNCTION LOAD x", "FUNCTION LOAD REPLACEX x", "FUNCTION LOAD a b c", f'FUNCTION LOAD "{LIBRARY}"',
    f'FUNCTION LOAD "{LIBRARY}"', f'FUNCTION LOAD replace "{LIBRARY}"', "FCALL write 1 k", "FCALL read 0 a b",
    f'FUNCTION LOAD "{OTHER}"', "FCALL_RO read 0 a", "FCALL_RO write 1 k",
    "FCALL none 0", "FCALL read x", "FCALL_RO read x", "FCALL read -1", "FCALL read 1",
    "FUNCTION LIST LIBRARYNAME x*", "FUNCTION LIST WITHCODE x",
    "FUNCTION STATS", "FUNCTION STATS x", "FUNCTION KILL", "FUNCTION RESTORE x", "FUNCTION RESTORE x y",
    "FUNCTION RESTORE x replace z", "FUNCTION DELETE none", "FUNCTION DELETE lib", "FCALL read 0", "FUNCTION FLUSH",
    "COMMAND GETKEYS FCALL x 1 a b", "COMMAND INFO FCALL FCALL_RO", "COMMAND GETKEYS EVAL x 0",
    "COMMAND INFO EVAL EVALSHA EVAL_RO EVALSHA_RO",
]  # fmt: skip


@pytest.mark.parametrize("protocol", [2, 3])
def test_errors_match_redis(server: Server, oracle: RedisServer, protocol: int) -> None:
    connections = [TypedConnection(port) for port in (server.port, oracle.port)]
    for connection in connections:
        connection("HELLO", protocol)
        connection("FLUSHALL")
        connection("SCRIPT", "FLUSH")
        connection("FUNCTION", "FLUSH")
    for line in WORDS:
        ours, theirs = [_typed(connection, line) for connection in connections]
        assert ours == theirs, line


def _typed(connection: TypedConnection, line: str) -> object:
    return connection(*shlex.split(line))


@pytest.mark.parametrize("policy", ["", "APPEND", "FLUSH", "REPLACE"])
def test_function_dumps_are_compatible_both_ways(server: Server, oracle: RedisServer, policy: str) -> None:
    connections = [TypedConnection(port) for port in (server.port, oracle.port)]
    for connection in connections:
        connection("FUNCTION", "FLUSH")
        connection("FUNCTION", "LOAD", LIBRARY)
    dumped = [connection("FUNCTION", "DUMP") for connection in connections]
    others = OTHER.replace("'read'", "'r'")
    replies = []
    for connection, payload in zip(connections, reversed(dumped), strict=True):
        connection("FUNCTION", "LOAD", others)
        restored = connection("FUNCTION", "RESTORE", payload, *([policy] if policy else []))
        replies.append((restored, connection("FCALL", "r", 0, "x"), connection("FCALL", "read", 0, "x")))
        connection("FUNCTION", "FLUSH")
    assert replies[0] == replies[1]

"""Compares COMMAND output with that of Redis 7.0, and newer commands and options with Redis 8.8 or Valkey 9.1."""

from __future__ import annotations

import shlex
from typing import Any

import pytest

from oracle import redis_8_10_commands
from oracle.command_tables import ORACLES, TEXTS, history, read_table, release_table, tokens
from oracle.comparing import TypedConnection
from redraft.assembly.commands import TABLE
from redraft.commands.traits import NOT_IN_REDIS
from support.processes import RedisServer, Server

ADDITIONS = {each.name.encode() for each in TABLE.with_subcommands() if NOT_IN_REDIS in each.traits}
OWN = (b"redraft", b"sentinel", b"debug|", b"json.", b"ft.", b"bf.", b"cf.", b"cms.", b"topk.", b"tdigest.", b"ts.")
"""Prefixes of the names that no oracle lists. Redis has SENTINEL only in Sentinel mode, DEBUG as one command, and the
others as modules."""
VECTOR_COMMANDS = {each.name.encode() for each in TABLE if each.group == "vector_set"}
"""Redis lists them as a module's commands, in upper case and without categories."""
OTHER_FLAGS = {b"cluster|myshardid", b"cluster|slot-stats", b"waitaof"}
"""Newer commands with the flags and categories of their relatives in 7.0, which existing ACL rules depend on."""


def is_own(name: bytes) -> bool:
    """Whether no oracle lists a command as one of its core."""
    return name in ADDITIONS | VECTOR_COMMANDS or name in redis_8_10_commands.NAMES or name.startswith(OWN)


def connections(server: Server, redis_server: RedisServer) -> list[TypedConnection]:
    """A RESP3 connection to each server."""
    found = [TypedConnection(server.port), TypedConnection(redis_server.port)]
    for connection in found:
        connection("HELLO", 3)
    return found


@pytest.mark.slow
def test_every_command_is_declared_as_an_oracle_declares_it(server: Server) -> None:
    oracles = [release_table(release).entries for release in ORACLES]
    ours = {name: entry for name, entry in read_table(server.port).entries.items() if not is_own(name)}
    assert len(ours) > 300
    differences = []
    for name, (_, entry) in ours.items():
        for position, field in enumerate(entry):
            expected = [oracle[name][1][position] for oracle in oracles if name in oracle]
            if field not in expected and not (name in OTHER_FLAGS and position in (2, 6)):
                differences.append(f"{name.decode()}: {field} is not in {expected}")
    assert not differences, "\n".join(differences)


def test_command_info_differs_from_redis_8_only_as_documented(server: Server) -> None:
    ours, theirs = read_table(server.port).entries, release_table("redis8").entries
    different = {
        (name, at) for name in ours.keys() & theirs for at in range(9) if ours[name][1][at] != theirs[name][1][at]
    }
    flags = {(name, 2) for name in ours if name.startswith((b"cluster|", b"subscribe", b"psubscribe", b"ssubscribe"))}
    assert different - flags == {(b"wait", 6), (b"waitaof", 6), (b"script|debug", 1)}


def structure(document: dict[bytes, Any]) -> list[Any]:
    """A COMMAND DOCS entry without its prose."""
    return [history(document), *(field for field in document.items() if field[0] not in TEXTS)]


def test_every_command_is_documented_as_an_oracle_documents_it(server: Server) -> None:
    """Releases name and nest arguments differently, so a command that changed after 7.0 is compared by its tokens."""
    oracles = [release_table(release).documents for release in ORACLES]
    differences = []
    for name, ours in read_table(server.port).documents.items():
        if is_own(name):
            continue
        theirs = [oracle[name] for oracle in oracles if name in oracle]
        assert (ours[b"since"], ours[b"group"]) == (theirs[0][b"since"], theirs[0][b"group"]), name
        our_tokens, first_tokens = dict(tokens(ours)).keys(), dict(tokens(theirs[0])).keys()
        known = {token for each in theirs for token, _ in tokens(each)}.union(redis_8_10_commands.OPTIONS)
        if name in oracles[0] and our_tokens == first_tokens and history(ours) <= history(theirs[0]):
            assert structure(ours) == structure(theirs[0]), name
        elif unknown := our_tokens - known:
            differences.append(f"{name.decode()}: no oracle has {unknown}")
        elif missing := first_tokens - our_tokens:
            differences.append(f"{name.decode()}: lacks {missing}")
    assert not differences, "\n".join(differences)


LINES = """
sort k by w_* get o_* store d | sort k store d store e | sort k | sort_ro k by x_* | georadius k 1 1 1 m store a
georadius k 1 1 1 m storedist b store a | georadius k 1 1 1 m storedist | georadiusbymember k m 1 m store a storedist b
georadius_ro k 1 1 1 m store a | xread count 1 streams a b 0 0 | zunionstore d 2 a b | zunionstore d 3 a b
lmpop 1 a left | blmpop 0 1 a left | memory usage k | object help | set a b get | bitfield k get u8 0 | pfcount a b
mset a b c d | ping | nosuch a | get a b | lcs a b | smove a b c | bitop and a b c | xgroup create s g 0 | client list
"""


@pytest.mark.slow(quick_cases=5)
@pytest.mark.parametrize("line", [line.strip() for line in LINES.replace("\n", "|").split("|") if line.strip()])
def test_command_key_extraction_matches_redis(server: Server, redis_server: RedisServer, line: str) -> None:
    ours, theirs = connections(server, redis_server)
    for question in ("GETKEYS", "GETKEYSANDFLAGS"):
        assert ours("COMMAND", question, *shlex.split(line)) == theirs("COMMAND", question, *shlex.split(line))


@pytest.mark.parametrize(
    "question",
    ["ACLCAT bitmap", "ACLCAT nosuch", "ACLCAT STREAM", "MODULE any", "PATTERN xinfo*", "PATTERN XINFO|S*", "what x"],
)
def test_commands_are_filtered_as_in_redis(server: Server, redis_server: RedisServer, question: str) -> None:
    ours, theirs = connections(server, redis_server)
    mine, real = (each("COMMAND", "LIST", "FILTERBY", *question.split()) for each in (ours, theirs))
    if isinstance(real, tuple):
        assert sorted(name for name in mine[1] if name in release_table("redis7").entries) == sorted(real[1])
    else:
        assert mine == real

"""Differential test of hash-field TTLs: replies, deadlines, keyspace events, WATCH, hits and misses."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle import test_changes_against_redis as changes
from oracle import test_events_against_redis as events
from oracle.commands import Command, sequences, weighted
from oracle.comparing import Allowances, Typed, scanned, unordered, unordered_pairs
from oracle.drawing import long_lists
from oracle.hash_expiry_commands import FIELDS, command, relative, valkey_command
from oracle.newer_servers import agree, few_examples
from support.processes import RedisServer, Server

pytestmark = pytest.mark.redis_server

ORACLE = "redis8"
DEADLINES = [(b"HPEXPIRETIME", key, b"FIELDS", b"%d" % len(FIELDS), *FIELDS) for key in (b"h1", b"h2")]


def rounded(digits: int) -> Callable[[Typed], Typed]:
    """Round the TTLs of a reply."""

    def allow(reply: Typed) -> Typed:
        return [ttl if ttl < 0 else round(ttl, -digits) for ttl in reply[1]] if isinstance(reply, tuple) else reply

    return allow


ALLOWANCES: Allowances = {
    b"hgetall": unordered_pairs,
    b"hscan": scanned(unordered),
    b"httl": rounded(3),
    b"hpttl": rounded(6),
    # Redis also converts a hash for a call that sets no TTL.
    b"object": lambda reply: b"listpack" if reply == b"listpackex" else reply,
}


def sequence(most: int) -> st.SearchStrategy[list[Command]]:
    """Sequences with either absolute or relative times."""
    absolute = sequences(command, most).map(lambda commands: commands + DEADLINES)
    return weighted(3, absolute, long_lists(relative(10**6, 10**8), most // 2, most))


@pytest.fixture(scope="module")
def unflushed(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A server that never flushes, since a flush resets the change counter."""
    one = Server(tmp_path_factory.mktemp("redraft"), "--appendfsync", "no", "--notify-keyspace-events", "KEAmn")
    yield one.wait_ready()
    one.kill()


@pytest.mark.slow
@given(protocol=st.sampled_from([2, 3]), commands=sequence(200))
@few_examples
def test_replies_match_redis(each_server: Server, redis8: RedisServer, protocol: int, commands: list[Command]) -> None:
    agree(each_server.port, redis8.port, protocol, commands, ALLOWANCES)


@pytest.mark.slow(quick_cases=1)
@given(commands=long_lists(valkey_command, 30, 60))
@few_examples
def test_key_conditions_match_valkey(each_server: Server, valkey9: RedisServer, commands: list[Command]) -> None:
    agree(each_server.port, valkey9.port, 3, commands + DEADLINES, ALLOWANCES)


@pytest.mark.slow
@given(commands=sequence(100))
@few_examples
def test_events_and_changes_match_redis(unflushed: Server, redis8: RedisServer, commands: list[Command]) -> None:
    commands = [each for each in commands if each[0][:1] in b"Hh"]
    events.agree(unflushed.port, redis8.port, commands)
    changes.agree(unflushed.port, redis8.port, commands)

"""Differential test of stream commands against redis-server: replies and final values."""

from __future__ import annotations

from itertools import pairwise
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oracle.commands import Command
from oracle.comparing import Allowances, Typed, agree, divided_examples, same_examples
from oracle.stream_commands import sequence
from support.processes import RedisServer, Server
from support.tries import tries

pytestmark = pytest.mark.redis_server

NEWER_FIELDS = b"inactive", b"active-time", b"nacked-count"


def without_newer_fields(reply: Typed) -> Typed:
    """Remove the XINFO fields that `test_newer_streams_against_redis` compares."""
    if not isinstance(reply, tuple) or not isinstance(reply[1], list):
        return reply
    pairs = pairwise([None, *reply[1]])
    elements = [each for before, each in pairs if before not in NEWER_FIELDS and each not in NEWER_FIELDS]
    return reply[0], list(map(without_newer_fields, elements))


def without_times(reply: Typed) -> Typed:
    """Remove times and the radix tree shape from an XINFO reply."""
    if not isinstance(reply, tuple) or not isinstance(reply[1], list):
        return reply
    kept: list[Any] = []
    elements = [without_times(each) for each in without_newer_fields(reply)[1]]
    for position, element in enumerate(elements):
        before = elements[position - 1] if position else None
        if before in (b"idle", b"seen-time", b"radix-tree-nodes", b"radix-tree-keys"):
            element = "not compared"
        kept.append(element)
    if len(kept) in (3, 4) and all(isinstance(each, (int, bytes)) for each in kept) and isinstance(kept[-1], int):
        kept[-2] = "not compared"  # a pending entry's time
    return reply[0], kept


def without_revised_state(reply: Typed) -> Typed:
    """Remove from an XINFO reply what is compared with Redis 8 instead: the read counters, and the consumers that an
    empty read may have created."""
    if not isinstance(reply, tuple) or not isinstance(reply[1], list):
        return reply
    kept = []
    for before, element in zip([None, *reply[1]], reply[1], strict=False):
        if before in (b"lag", b"entries-read") or (before == b"consumers" and isinstance(element, int)):
            kept.append("not compared")
        elif not _is_unused_consumer(element):
            kept.append(without_revised_state(element))
    return reply[0], kept


def _is_unused_consumer(reply: Typed) -> bool:
    fields = reply[1] if isinstance(reply, tuple) and isinstance(reply[1], list) else []
    return fields[2:4] == [b"pending", 0] or fields[4:6] == [b"pel-count", 0]


ALLOWANCES: Allowances = {
    b"xinfo": lambda reply: without_revised_state(without_times(reply)),
    b"xpending": without_times,
    b"xgroup": lambda reply: 0 if reply == 1 else reply,  # CREATECONSUMER after an empty read
}


@pytest.mark.slow
@given(protocol=st.sampled_from([2, 3]), commands=sequence(40))
@divided_examples
def test_stream_commands_match_redis(
    server: Server, oracle: RedisServer, protocol: int, commands: list[Command]
) -> None:
    agree(server.port, oracle.port, protocol, commands, ALLOWANCES)


@pytest.mark.slow(quick_cases=1)
@given(entries=st.integers(0, 12), size=st.sampled_from([0, 100, 4096]), commands=sequence(30))
@settings(same_examples, max_examples=tries(8))
def test_trims_remove_whole_nodes_of_the_configured_size(
    server: Server, oracle: RedisServer, entries: int, size: int, commands: list[Command]
) -> None:
    sizes = (b"CONFIG", b"SET", b"stream-node-max-entries", b"%d" % entries, b"stream-node-max-bytes", b"%d" % size)
    added = [(b"XADD", b"s1", b"%d-1" % number, b"f", b"v") for number in range(20, 60)]
    trims = [(b"XTRIM", b"s1", b"MAXLEN", b"~", b"%d" % most, b"LIMIT", b"25") for most in (35, 20, 3)]
    back = (b"CONFIG", b"SET", b"stream-node-max-entries", b"100", b"stream-node-max-bytes", b"4096")
    agree(server.port, oracle.port, 2, [sizes, *added, *trims, *commands, back], ALLOWANCES)

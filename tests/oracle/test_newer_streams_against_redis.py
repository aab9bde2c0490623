"""Differential test of the stream features that are newer than Redis 7.0."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle import newer_stream_commands
from oracle.commands import Command
from oracle.comparing import Allowances, Typed
from oracle.newer_servers import agree, few_examples
from support.tries import tries

ORACLE = "redis8"
IGNORED = (b"idle", b"seen-time", b"radix-tree-keys", b"radix-tree-nodes")  # a trim can leave Redis an empty node


def comparable(reply: Typed) -> Typed:
    """Keep only the special values of times. Redis 8.6 has no `nacked-count`, so redraft omits a zero."""
    if not isinstance(reply, tuple) or not isinstance(reply[1], list):
        return reply
    elements = list(map(comparable, reply[1]))
    if elements[:1] in ([b"length"], [b"name"]):
        fields = {name: value for name, value in zip(elements[::2], elements[1::2], strict=True) if name not in IGNORED}
        times = {name: min(fields[name], 0) for name in fields.keys() & {b"inactive", b"active-time"}}
        return reply[0], [field for field in (fields | times).items() if field != (b"nacked-count", 0)]
    if len(elements) in (3, 4) and isinstance(elements[-1], int):
        elements[-2] = elements[-2] < 0, elements[-2] > 1_000_000
    return reply[0], elements


ALLOWANCES: Allowances = dict.fromkeys([b"xinfo", b"xpending", b"xreadgroup"], comparable)


def sequence(most: int) -> st.SearchStrategy[list[Command]]:
    """Sequences with small stream nodes, so that trims cross their boundaries."""
    small, default = ((b"CONFIG", b"SET", b"stream-node-max-entries", size) for size in (b"3", b"100"))
    return newer_stream_commands.sequence(most).map(lambda commands: [small, *commands, default])


@pytest.mark.slow(quick_cases=1)
@given(protocol=st.sampled_from([2, 3]), commands=sequence(60))
@few_examples
def test_newer_stream_commands_match_redis(each_server, redis8, protocol, commands):
    agree(each_server.port, redis8.port, protocol, commands, ALLOWANCES)


GROUP_CALLS = """
    XADD s 1-* f v | XADD s 1-* f v | XADD s 1-* f v | XDEL s 1-{n} | XTRIM s MAXLEN {n} | XTRIM s MINID 1-{n}
    XREADGROUP GROUP g c{n} COUNT 1 STREAMS s > | XREADGROUP GROUP g c{n} COUNT 2 NOACK STREAMS s >
    XCLAIM s g c{n} 0 1-{m} | XAUTOCLAIM s g c{n} 0 1-{m} | XGROUP CREATECONSUMER s g c{n} | XGROUP DELCONSUMER s g c{n}
    XGROUP SETID s g 1-{n} | XGROUP SETID s g 1-{n} ENTRIESREAD {m} | XGROUP SETID s g 0 | XGROUP DESTROY s h
    XGROUP CREATE s h 1-{n} ENTRIESREAD {m} | XGROUP CREATE s h $
""".strip().replace("\n", "|").split("|")  # fmt: skip


def test_lag_and_consumer_creation_match_redis(server, redis8):
    for random in map(Random, range(tries(8))):
        lines = ["XGROUP CREATE s g 0 MKSTREAM", *["XADD s 1-* f v"] * random.randrange(7)]
        for call in random.choices(GROUP_CALLS, k=40):
            lines += call.format(n=random.randrange(9), m=random.randrange(9)), "XINFO GROUPS s"
        commands = [tuple(line.encode().split()) for line in [*lines, "XINFO STREAM s FULL"]]
        agree(server.port, redis8.port, 2, commands, ALLOWANCES)


def test_the_radix_tree_has_the_size_that_redis_reports(server, redis8):
    random = Random(0)
    ids = sorted({(random.getrandbits(random.choice((1, 9, 40))), random.randrange(1, 600)) for _ in range(100)})
    lines = ["CONFIG SET stream-node-max-entries 1", "XGROUP CREATE s g 0 MKSTREAM", "XINFO STREAM s"]
    for milliseconds, sequence_number in ids:
        lines += f"XADD s {milliseconds}-{sequence_number} f v", "XINFO STREAM s"
    for length in range(90, -1, -3):
        lines += f"XTRIM s MAXLEN {length}", "XINFO STREAM s"
    lines.append("CONFIG SET stream-node-max-entries 100")
    agree(server.port, redis8.port, 2, [tuple(line.encode().split()) for line in lines], {})

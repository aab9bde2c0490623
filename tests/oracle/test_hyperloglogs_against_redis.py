"""Differential test of HyperLogLog commands against redis-server: replies and final bytes.

If PFADD detects corruption midway, redraft leaves the value unchanged but Redis keeps earlier elements. The corrupt
values here therefore fail for almost all elements or almost none.
"""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oracle.commands import Command
from oracle.comparing import agree, divided_examples
from oracle.hyperloglog_commands import sequence
from support.processes import Connection, RedisServer, Server

pytestmark = pytest.mark.redis_server


@pytest.mark.slow(quick_cases=1)
@given(protocol=st.sampled_from([2, 3]), commands=sequence(30))
@divided_examples
def test_hyperloglog_commands_match_redis(
    server: Server, oracle: RedisServer, protocol: int, commands: list[Command]
) -> None:
    agree(server.port, oracle.port, protocol, commands, {})


@pytest.mark.slow(quick_cases=4)
@pytest.mark.parametrize("end", [b"\x7f", b"?", b"\x41", b"\x80"])
@pytest.mark.parametrize("opcodes", [250, 254, 255, 256])
def test_a_value_with_a_truncated_opcode_is_updated_as_in_redis(
    server: Server, oracle: RedisServer, opcodes: int, end: bytes
) -> None:
    forged = b"HYLL\x01" + bytes(10) + b"\x80" + b"?" * opcodes + end
    commands: list[Command] = [(b"SET", b"h", forged), (b"PFADD", b"h", b"x"), (b"GET", b"h"), (b"STRLEN", b"h")]
    agree(server.port, oracle.port, 2, commands, {})


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("elements", [3, 300, 5000])
def test_corrupt_values_get_the_same_replies_as_in_redis(server: Server, oracle: RedisServer, elements: int) -> None:
    """Changes, deletes or inserts a few bytes in short sparse, long sparse and dense values."""
    seed = 20 + elements
    chance = Random(seed)
    client = Connection(oracle.port)
    client(b"DEL", b"h")
    client(b"PFADD", b"h", *(b"%d" % number for number in range(elements)))
    sound = client(b"GET", b"h")
    commands: list[Command] = [(b"PFADD", b"sound", b"a", b"b")]
    for number in range(150):
        value = bytearray(sound)
        for _ in range(chance.choice((1, 1, 2, 5))):
            at = chance.randrange(len(value)) if chance.random() < 0.8 else chance.randrange(20)
            value[at : at + chance.choice((0, 1, 1, 1, 1, 2))] = chance.randbytes(chance.choice((0, 1, 1, 1, 1, 2)))
        commands += [
            (b"SET", b"h", bytes(value)), (b"PFCOUNT", b"h", b"sound"), (b"PFCOUNT", b"h"),
            (b"PFMERGE", b"merged:%d" % number, b"sound", b"h"), (b"PFADD", b"h", b"%d" % number), (b"GET", b"h"),
        ]  # fmt: skip
    print("seed", seed)
    agree(server.port, oracle.port, 2, commands, {})

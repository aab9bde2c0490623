"""Payloads of vector sets in both encodings, and VLOAD."""

from __future__ import annotations

import math
import struct
from random import Random

import pytest

from redraft.commands.command import RefusedWriteError
from redraft.datatypes.vectorset import rdb_form
from redraft.errors import CommandError
from redraft.rdb import module_items, module_values, payload
from redraft.resp.reply import OK
from support.pages import BareShell
from support.tries import tries

BAD_DATA = "ERR Bad data format"
F32, Q8, BIN = (16 << 8 | kind for kind in range(3))


def floats(*numbers: float) -> bytes:
    return struct.pack(f"<{len(numbers)}f", *numbers)


def redis_body(*items: int | bytes) -> bytes:
    encoded = [module_items.string(each) if isinstance(each, bytes) else module_items.unsigned(each) for each in items]
    return module_values.prefix("vectorset", 0) + b"".join(encoded) + module_items.END


def node(number: int, norm: float, largest: float = 0, links: int = 4) -> list[int]:
    """The integers of an element, with links of every length."""
    others = [1 << each % 64 for each in range(links)]
    return [links + 2, number, *others, int.from_bytes(floats(norm, largest), "little")]


OWN_MATRIX = redis_body(
    2, 2, F32, 3, 3, floats(0, 0, 1, 2, 0, 0),
    b"b", b"", floats(0, 1), *node(7, 2, links=150), b"a", b'{"n":1}', floats(1, 0), *node(3, 5),
)  # fmt: skip
BODIES = [
    OWN_MATRIX,
    redis_body(3, 1, Q8, 0, b"12", b"\x7f\x00\x81", *node(1, 2, 0.7)),
    redis_body(3, 1, BIN, 0, b"a", b"\xfd" * 8, *node(1, 2)),
]


def test_an_imported_matrix_keeps_projecting_vectors_and_queries():
    shell = BareShell()
    assert shell("RESTORE", "first", 0, payload.seal(OWN_MATRIX)) == OK
    assert shell("RESTORE", "k", 0, shell("DUMP", "first")) == OK
    assert shell.run("VADD k REDUCE 2 VALUES 3 2 9 3 c NOQUANT") is True
    assert [shell("VEMB", "k", name) for name in "abc"] == [[5, 0], [0, 2], [3, 4]]
    assert shell.run("VSIM k VALUES 3 1 0 0 WITHATTRIBS") == [(b"b", None), (b"c", None), (b"a", b'{"n":1}')]
    with pytest.raises(CommandError, match="REDUCE matrix"):
        next(rdb_form.redis_commands(payload.load(shell("DUMP", "k")), b"k"))


def test_not_a_number_and_padding_bits_do_not_reach_a_row():
    shell = BareShell()
    shell("RESTORE", "f", 0, payload.seal(redis_body(2, 1, F32, 0, b"a", floats(math.nan, 1), *node(1, math.nan))))
    assert shell.run("VEMB f a RAW")[1:] == [floats(0, 1), math.inf]
    shell("RESTORE", "b", 0, payload.seal(BODIES[2]))
    assert shell.run("VSIM b VALUES 3 1 0 1 WITHSCORES") == [(b"a", 1)]


@pytest.mark.parametrize(
    "items",
    [
        (1 << 40, 1, Q8, 0), (0, 1, Q8, 0, b"a", b"", *node(1, 1)), (1, 0, Q8, 0), (1, 1 << 60, Q8, 0),
        (1, 1, Q8 + 2, 0), (1, 1, 1, 0), (1, 1, Q8, 4), (1, 1, Q8, 1, 0), (60_000, 1, Q8, 1, 60_000),
        (1, 1, Q8, 1, 2, b"", b"a", b"x", *node(1, 1)), (2, 1, Q8, 0, b"a", b"x", *node(1, 1)),
        (1, 1, Q8, 0, b"a", b"x", 1 << 60, 1), (1, 1, Q8, 0, b"a", b"x", 1, 1), (1, 1, Q8, 0, b"a", b"x", *node(1, -1)),
        (1, 1, F32, 0, b"a", floats(1e30), *node(1, 1)), (1, 2, Q8, 0, *[b"a", b"x", *node(1, 1)] * 2),
    ],
)  # fmt: skip
def test_an_invalid_payload_is_refused_before_it_is_logged(items):
    sealed = payload.seal(redis_body(*items))
    with pytest.raises(RefusedWriteError, match=BAD_DATA):
        rdb_form.restored_bytes(sealed, len(sealed))
    assert BareShell()("RESTORE", "k", 0, sealed) == BAD_DATA
    assert BareShell()("VLOAD", "k", sealed).startswith("ERR VLOAD takes at most" if items[1] > 10_000 else BAD_DATA)


@pytest.mark.parametrize("seed", range(tries(1)))
def test_a_mutated_payload_is_refused_or_gives_a_working_set(seed):
    shell, random, accepted = BareShell(), Random(seed), 0
    bodies = [*BODIES, *[payload.load(payload.seal(body)).encode() for body in BODIES]]
    for _ in range(1500):
        body = bytearray(random.choice(bodies))
        for _ in range(random.randint(1, 3)):
            at = random.randrange(module_values.PREFIX_BYTES, len(body))
            body[at : at + random.choice([0, 1, 1, 1, 2])] = random.choice([random.randbytes(1), b"\xff", b"\x7f", b""])
        if (reply := shell("RESTORE", "k", 0, payload.seal(bytes(body)), "REPLACE")) != OK:
            assert reply == BAD_DATA
            continue
        accepted += 1
        shell.context.get(b"k").check()
        names = shell.run("VRANGE k - +")
        results = dict(shell("VSIM", "k", "ELE", names[0], "WITHSCORES"))
        assert (sorted(results), all(0 <= score <= 1 for score in results.values())) == (names, True)
        assert payload.dump(payload.load(dumped := shell("DUMP", "k"))) == dumped
    assert accepted > 100


def test_vload_adds_and_replaces_elements_and_can_be_repeated():
    shell = BareShell()
    for line in "source VALUES 2 1 0 a", "source VALUES 2 0 1 b", "k VALUES 2 1 1 a SETATTR 1", "k VALUES 2 1 2 c":
        shell.run(f"VADD {line}")
    assert [shell("VLOAD", "k", shell("DUMP", "source")) for _ in range(2)] == [2, 2]
    assert shell.run("VRANGE k - +") == [b"a", b"b", b"c"]
    assert (shell.run("VEMB k a"), shell.run("VGETATTR k a")) == ([1, 0], None)
    shell.run("VADD other VALUES 2 1 0 a BIN")
    assert "other dimensions" in shell("VLOAD", "other", shell("DUMP", "source"))
    shell.run("SET text 1")
    assert shell("VLOAD", "k", shell("DUMP", "text")) == BAD_DATA

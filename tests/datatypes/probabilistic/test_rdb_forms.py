"""The decoders refuse damaged input with an error, and every command works on what they accept."""

from __future__ import annotations

import math
import struct
from random import Random

import pytest

from oracle import probabilistic_commands
from oracle.drawing import draw
from redraft.commands.dump_contents import content_of
from redraft.datatypes.probabilistic import blocks
from redraft.rdb import module_values, payload, writer
from redraft.rdb.expansion import expanded_bytes
from redraft.resp.reply import OK
from support.pages import BareShell
from support.tries import tries

SAMPLES = {
    "bf1": ("BF.INSERT bf1 CAPACITY 2 ITEMS a b c d", probabilistic_commands.bloom),
    "cf1": ("CF.INSERT cf1 CAPACITY 4 ITEMS a a a b c d e f g", probabilistic_commands.cuckoo),
    "cms1": ("CMS.INITBYDIM cms1 2 2; CMS.INCRBY cms1 a 1", probabilistic_commands.count_min),
    "topk1": ("TOPK.RESERVE topk1 2 1 1 0.5; TOPK.ADD topk1 a", probabilistic_commands.certain_top_k),
    "td1": (
        "TDIGEST.CREATE td1 COMPRESSION 1; TDIGEST.ADD td1 1 2 3 4 5 6",
        probabilistic_commands.t_digest_reads | probabilistic_commands.t_digest_writes,
    ),
}
NUMBERS = [0, 1, 2, 255, 1 << 16, 1 << 31, 1 << 32, (1 << 63) - 1, 1 << 63, (1 << 64) - 1]
DOUBLES = [0.0, -1.0, 0.5, 1.0, 2.0, 5e-324, 1e308, -1e308, 2.0**53, math.inf, math.nan]


def damaged(data, random, start=0):
    """Overwrite, remove or insert a few bytes."""
    for _ in range(random.choice([1, 1, 2])):
        at = random.randrange(start, len(data))
        new = random.choice(
            [
                random.randbytes(1), bytes([random.randrange(4)]), struct.pack("<d", random.choice(DOUBLES)),
                struct.pack("<Q", random.choice(NUMBERS)), writer.length(random.choice(NUMBERS)),
            ]
        )  # fmt: skip
        data = data[:at] + new + data[at + random.choice([len(new), len(new), len(new), 1, 0]) :]
    return data


def exercise(shell, key, random):
    """Run commands on a value, of which none may raise, and check that it can still be dumped and restored."""
    for _ in range(12):
        name, _, *arguments = draw(SAMPLES[key][1], random)
        check_integers(shell(name, key, *arguments))
    assert shell("RESTORE", "copy", 0, shell("DUMP", key), "REPLACE") == OK
    assert content_of(shell.context.get(b"copy")) == content_of(shell.context.get(key.encode()))


def check_integers(reply):
    if isinstance(reply, list | tuple):
        for element in reply:
            check_integers(element)
    assert not isinstance(reply, int) or -(1 << 63) <= reply < 1 << 63


def filled(key):
    shell = BareShell()
    for line in SAMPLES[key][0].split("; "):
        shell.run(line)
    return shell


@pytest.fixture(autouse=True)
def small_limit(monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BYTES", 1 << 20)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("key", SAMPLES)
def test_a_damaged_payload_is_refused_or_usable(key):
    shell, random, accepted = filled(key), Random(key), 0
    body = shell("DUMP", key)[: -payload.FOOTER_BYTES]
    for _ in range(tries(400)):
        reply = shell("RESTORE", key, 0, payload.seal(damaged(body, random, start=10)), "REPLACE")
        if reply == OK:
            accepted += 1
            exercise(shell, key, random)
        else:
            assert reply == "ERR Bad data format"
    assert 0 < accepted < tries(400)


@pytest.mark.parametrize(("key", "prefix"), [("bf1", "BF"), ("cf1", "CF")])
def test_a_damaged_header_chunk_is_refused_or_usable(key, prefix):
    shell, random, accepted = filled(key), Random(key), 0
    _, header = shell(f"{prefix}.SCANDUMP", key, 0)
    for _ in range(tries(400)):
        shell("DEL", key)
        if shell(f"{prefix}.LOADCHUNK", key, 1, damaged(header, random)) == OK:
            accepted += 1
            exercise(shell, key, random)
        else:
            assert shell("EXISTS", key) == 0
    assert 0 < accepted < tries(400)


@pytest.mark.parametrize("end", [b"\0", b"\x09", b""])
def test_a_compressed_string_counts_even_if_the_rest_is_malformed(end):
    compressed = b"\x05\xc3" + writer.length(100) + writer.length(5000) + bytes(100)
    assert expanded_bytes(module_values.prefix("CMSk-TYPE", 0) + b"\x02\x01" + compressed + end) == 5000


@pytest.mark.parametrize("key", SAMPLES)
def test_a_truncated_payload_is_refused(key):
    shell = filled(key)
    body = shell("DUMP", key)[: -payload.FOOTER_BYTES]
    assert {shell("RESTORE", "new", 0, payload.seal(body[:end])) for end in range(1, len(body))} == {
        "ERR Bad data format"
    }

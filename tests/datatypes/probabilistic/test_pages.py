"""A large filter or sketch is paged, so that a call costs what it touches."""

from __future__ import annotations

from random import Random

import pytest

from oracle import probabilistic_commands
from oracle.drawing import draw
from redraft.datatypes.probabilistic.blocks import BLOCK_BYTES
from redraft.values.btree.paged import Paged
from support.pages import BareShell, PagedShell
from support.tries import tries


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("create", "call", "blocks"),
    [
        ("BF.RESERVE k 0.01 8000000", "BF.ADD k a", 8),
        ("CF.RESERVE k 8000000", "CF.ADDNX k a", 2),
        ("CMS.INITBYDIM k 500000 4", "CMS.INCRBY k a 1", 4),
        ("TOPK.RESERVE k 10 250000 4 0.9", "TOPK.ADD k a", 6),
    ],
)
def test_a_write_to_a_cold_value_reads_and_writes_a_few_blocks(create, call, blocks):
    shell = PagedShell(page_bytes=8192, paged_value_bytes=1 << 20)
    shell.run(create)
    shell.restart()
    assert isinstance(shell.stored(b"k"), Paged)
    assert shell.stored(b"k").memory_bytes() > 8_000_000
    shell.image.written_bytes = 0
    reply = shell.run(call)
    shell.image.flush()
    assert 0 < shell.image.read_bytes < 2 * blocks * BLOCK_BYTES
    assert 0 < shell.image.written_bytes < 2 * blocks * BLOCK_BYTES
    plain = BareShell()
    plain.run(create)
    shell.restart()
    assert (reply, shell.run("DUMP k")) == (plain.run(call), plain.run("DUMP k"))


@pytest.mark.parametrize("seed", range(tries(3)))
def test_paged_values_give_the_replies_of_plain_ones(seed):
    random, plain, paged = Random(seed), BareShell(), PagedShell(budget_bytes=1)
    for _ in range(400):
        call = draw(probabilistic_commands.command, random)
        assert repr(comparable(paged(*call))) == repr(comparable(plain(*call))), call
        random.choices([paged.image.settle, paged.image.flush, paged.restart], [20, 2, 1])[0]()
    assert any(isinstance(paged.stored(key), Paged) for key in paged.run("KEYS *"))


def comparable(reply):
    return getattr(reply, "resp3", reply)

"""A small change to a stream costs a few pages, however many consumers and producers it has."""

from __future__ import annotations

import tracemalloc
from functools import cache

import pytest

from redraft.keyspace.undo_log import KeyspaceUndoLog
from support.pages import PagedShell

PAGE_BYTES = 2048
SIZES = (1000, 10_000)
FILLS = {
    "consumers": "XGROUP CREATECONSUMER k g c{}",
    "producers": "XADD k IDMP p{} i * f v",
    "ids": "XADD k IDMP p7 i{} * f v",
}
OPERATIONS = {
    "consumers": "XADD k * f v | XACK k g 1 | XREADGROUP GROUP g c7 STREAMS k > | XCLAIM k g new 0 1"
    " | XGROUP DELCONSUMER k g c7 | XPENDING k g | XINFO GROUPS k | EXPIRE k 900",
    "producers": "XADD k * f v | XADD k IDMP p7 i * f v | XADD k IDMP p7 new * f v | XADD k IDMPAUTO new * f v",
    "ids": "XACK k g 1 | XADD k IDMP p7 new * f v",
}


def new_shell() -> PagedShell:
    return PagedShell(page_bytes=PAGE_BYTES, paged_value_bytes=20_000)


@cache
def filled(kind: str, size: int) -> PagedShell:
    shell = new_shell()
    for line in ("XADD k 1 f v", "XGROUP CREATE k g 0", "XREADGROUP GROUP g c STREAMS k >", "XADD k 2 f v"):
        shell.run(line)
    shell("XCFGSET", "k", "IDMP-MAXSIZE", size)
    for number in range(size):
        shell(*FILLS[kind].format(number).split())
    shell.image.flush()
    return shell


@pytest.mark.parametrize(
    ("kind", "line"), [(kind, line) for kind, lines in OPERATIONS.items() for line in lines.split(" | ")]
)
def test_a_small_operation_touches_a_few_pages(kind: str, line: str) -> None:
    costs = []
    for size in SIZES:
        shell, original = new_shell(), filled(kind, size).image
        shell.image.records, shell.image.meta = original.records, original.meta
        shell.load()
        undo_log = KeyspaceUndoLog(shell.keyspace)
        assert not isinstance(reply := shell.run(line), str)
        undo_log.undo()
        assert shell.run(line) == reply
        read_bytes = shell.image.read_bytes
        shell.image.flush()
        costs.append((read_bytes, shell.image.written_bytes))
    for small, large in zip(*costs, strict=True):
        assert large <= min(2 * small + 2 * PAGE_BYTES, 30 * PAGE_BYTES), costs


@pytest.mark.parametrize("kind", FILLS)
def test_a_snapshot_shares_them(kind: str) -> None:
    stream = filled(kind, SIZES[1]).stored(b"k")
    tracemalloc.start()
    try:
        stream.copy().freeze()
        assert tracemalloc.get_traced_memory()[1] < 20_000
    finally:
        tracemalloc.stop()


def test_the_short_pending_lists_of_many_groups_leave_the_header() -> None:
    shell = new_shell()
    for _ in range(100):
        shell.run("XADD k * f v")
    for group in range(40):
        shell.run(f"XGROUP CREATE k {group} 0")
        shell.run(f"XREADGROUP GROUP {group} c STREAMS k >")
    shell.restart()
    shell.image.written_bytes = 0
    shell.run("XADD k * f v")
    shell.image.flush()
    assert shell.image.written_bytes < 4 * PAGE_BYTES

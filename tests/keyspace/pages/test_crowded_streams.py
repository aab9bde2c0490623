"""A small change to a stream costs a few pages, however many consumers and producers it has."""

from __future__ import annotations

import tracemalloc
from functools import cache

import pytest

from redraft.commands.dump_contents import content_of
from redraft.commands.dump_pieces import pieces_of
from redraft.commands.slot_patches import patches_of
from redraft.keyspace import bulk
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.rdb import encode
from redraft.rdb.formats import FORMATS, REDIS_8_8
from redraft.resp.budget import TOO_LARGE
from redraft.values.paged import header
from redraft.values.paged.comparison import edits_between
from redraft.values.pages.store import PAGE_PREFIX, scanning_store
from redraft.values.parts import part, part_pieces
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


@pytest.mark.parametrize("length", [0, 15, 16, 257, 65_535, 65_536])
def test_a_part_is_the_same_in_pieces(length: int) -> None:
    fields = [b"g", None, {b"%d" % each: each - 1 for each in range(length)}, 3, {}]
    assert b"".join(part_pieces(fields)) == part(fields)


PASSES = {
    "export": lambda stream: pieces_of(stream, REDIS_8_8, 0),
    "migration": lambda stream: bulk.portions(b"0", b"k", stream, None, 50, 9000),
    "digest": lambda stream: stream.freeze().pieces(),
}


@pytest.mark.parametrize("kind", ["consumers", "producers"])
@pytest.mark.parametrize("name", PASSES)
def test_a_pass_over_all_holds_a_few_pages(kind: str, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encode, "PIECE_BYTES", 1000)
    costs = []
    for size in SIZES:
        image = filled(kind, size).image
        store, image.read_bytes = scanning_store(image.read), 0
        store.cache.ceiling_bytes = store.cache.max_live_bytes = 100_000
        (stream,) = [header.decode(each, store)[0] for key, each in image.records.items() if key < PAGE_PREFIX]
        tracemalloc.start()
        try:
            for _ in PASSES[name](stream):
                pass
            costs.append((tracemalloc.get_traced_memory()[1], image.read_bytes))
        finally:
            tracemalloc.stop()
    assert costs[1][0] < costs[0][0] + 250_000
    assert costs[1][1] < 30 * costs[0][1]  # only the small one fits in the cache


@pytest.mark.parametrize("kind", ["consumers", "producers"])
@pytest.mark.parametrize("size", SIZES)
def test_a_patch_has_only_those_that_changed(kind: str, size: int) -> None:
    shell, original = new_shell(), filled(kind, size).image
    shell.image.records, shell.image.meta = original.records, original.meta
    shell.load()
    old = shell.stored(b"k").copy()
    for line in OPERATIONS[kind].split(" | "):
        shell.run(line)
    edits = list(edits_between(old, shell.stored(b"k"), 0, 0))
    assert len(edits) < 50  # with the pauses
    assert len(b"".join(patches_of(edits, None, 20, 1))) < 3 * PAGE_BYTES


@pytest.mark.parametrize("owner", ["nobody", "somebody"])
def test_an_export_equals_that_of_the_plain_form(owner: str) -> None:
    shell = PagedShell()
    shell.run("XGROUP CREATE k g 0 MKSTREAM")
    for number, consumer in enumerate(["z", "", "a\0", owner, "a", "b", "aa", "abc"] * 2, 1):
        shell.now_ms += 1
        shell("XADD", "k", number, "f", "v")
        shell("XREADGROUP", "GROUP", "g", consumer, "STREAMS", "k", ">")
    for line in ("XNACK k g FAIL IDS 3 9 2 14", "XCLAIM k g a 0 1 TIME 0", "XGROUP CREATECONSUMER k g idle"):
        shell.run(line)
    shell.restart()
    stream = shell.stored(b"k")
    for each in FORMATS.values():
        assert b"".join(pieces_of(stream, each, 0)) == encode.encode(content_of(stream.to_plain()), each)


@pytest.mark.parametrize("line", ["XINFO CONSUMERS k g", "XINFO STREAM k FULL"])
def test_a_reply_with_too_many_consumers_is_refused(line: str, monkeypatch: pytest.MonkeyPatch) -> None:
    small, large = (filled("consumers", size) for size in SIZES)
    monkeypatch.setattr(type(large.context.replies), "exceeds_limit", lambda _, size: size > 1 << 20)
    for shell in (small, large):
        monkeypatch.setattr(shell.context, "writes", False)
    assert not isinstance(small.run(line), str)
    assert large.run(line) == TOO_LARGE

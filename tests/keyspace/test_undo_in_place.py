"""Streams, JSON documents and long strings are rolled back without a copy, also while a snapshot shares them."""

from __future__ import annotations

import json
from random import Random

import pytest

from redraft.commands.slot_patches import apply_patch, patches_of
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.values import codec
from redraft.values.paged.comparison import edits_between
from redraft.values.stream import Stream
from support.pages import BareShell, PagedShell
from support.tries import tries

DOCUMENT = json.dumps({"a": [*range(9)], "o": {f"m{each}": each for each in range(9)}, "pad": "x" * 9000}).replace(
    " ", ""
)
WRITES = {
    "stream": (
        "XGROUP CREATE k g0 0 MKSTREAM",
        "XADD k {step} f v | XADD k {step} f v | XADD k {step} f v | XGROUP CREATE k g{0} 0 | XGROUP DESTROY k g{0}"
        " | XREADGROUP GROUP g{0} c{1} COUNT 9 STREAMS k > | XREADGROUP GROUP g{0} c{1} NOACK STREAMS k >"
        " | XGROUP DELCONSUMER k g{0} c{1} | XCLAIM k g{0} c{1} 0 {old} | XGROUP SETID k g{0} {old} | XACK k g{0} {old}"
        " | XDELEX k DELREF IDS 1 {old} | XACKDEL k g{0} ACKED IDS 1 {old} | XTRIM k MINID {old} ACKED"
        " | XIDMPRECORD k p{0} i{1} {old} | COPY k other REPLACE",
    ),
    "document": (
        f"JSON.SET k $ {DOCUMENT}",
        "JSON.SET k $.o.m{0} {1} | JSON.DEL k $.o.m{0} | JSON.DEL k $.a[{0},{1}] | JSON.ARRINSERT k $.a 0 {0} {1}"
        " | JSON.ARRAPPEND k $.a {0} {1} | JSON.ARRTRIM k $.a 1 9 | JSON.MSET k $.o.m{0} 1 k $.o.m{1} 2"
        " | JSON.MSET k $.o.m{0} {1} | JSON.CLEAR k $.o | COPY k other REPLACE | JSON.DEL k $..m{0}"
        ' | JSON.SET k $.m{0} {{"m{1}":1,"x":2}}',
    ),
    "hyperloglog": ("PFADD k a", "PFADD k {step} {old} | PFCOUNT k | PFDEBUG TODENSE k | PFMERGE k k"),
    "string": (
        "SETRANGE k 300 x",
        "APPEND k {0}{1} | SETRANGE k {step} {0}{1} | SETRANGE k 30{0} {0}{1} | SETBIT k {step}{0} 1"
        " | BITFIELD k INCRBY u13 {step}{0} 7 | COPY k other REPLACE",
    ),
}


def assert_references_are_found(stream: Stream, number: int) -> None:
    groups = stream.groups.values()
    is_free = all(number <= group.last_id and number not in group.pending for group in groups)
    assert stream.unreferenced([number]) == [number] * is_free
    holders = {name for name, group in stream.groups.items() if number in group.pending}
    assert holders <= set(stream.groups.maybe_pending(number, number))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(3)))
@pytest.mark.parametrize("paged_value_bytes", [1, 1 << 30])
@pytest.mark.parametrize("kind", WRITES)
def test_a_rollback_leaves_no_trace(kind: str, paged_value_bytes: int, seed: int) -> None:
    random, (first, templates) = Random(seed), WRITES[kind]
    shell, untouched = PagedShell(paged_value_bytes=paged_value_bytes), BareShell()
    for each in shell, untouched:
        each(*first.split())

    def draw(step: int) -> list[str]:
        numbers = random.randrange(5), random.randrange(5)
        return random.choice(templates.split(" | ")).format(*numbers, step=step, old=random.randint(1, step)).split()

    snapshot, record = None, b""
    for step in range(1, 900, 5):
        if random.random() < 0.2:
            assert snapshot is None or codec.encode(snapshot, None) == record
            record = codec.encode(snapshot := shell.stored(b"k").copy(), None)
        undo_log = KeyspaceUndoLog(shell.keyspace)
        for later in range(random.randrange(5)):
            shell(*draw(step + later))
            if kind == "stream":
                assert_references_are_found(shell.stored(b"k"), random.randint(1, step) << 64)
        undo_log.undo()
        for later in range(2):
            words = draw(step + later)
            shell.now_ms = untouched.now_ms = shell.now_ms + 30
            assert shell(*words) == untouched(*words), words
        shell.image.settle()
        shell.keyspace.check()
        assert shell.maybe_contents() == untouched.maybe_contents()


@pytest.mark.parametrize(
    "line",
    [
        "JSON.GET k", "JSON.GET k INDENT _ $.o", "JSON.GET k $..*", "JSON.GET k $[?(@==$.same)]", "JSON.OBJLEN k .o",
        "JSON.OBJKEYS k $.o", "JSON.STRLEN k .o", "JSON.RESP k", "JSON.CLEAR k $.o", "JSON.SET k $.o.m1 7", "DUMP k",
        'JSON.MERGE k $ {"o":{"m0":null,"m1":2}}', "JSON.ARRLEN k .o", "JSON.DEL k $.o", "COPY k other",
        "JSON.GET k $[?length(@)==8]",
    ],
)  # fmt: skip
def test_speculation_sees_objects_without_their_removed_members(line: str) -> None:
    results = []
    for speculates in False, True:
        shell = BareShell()
        shell("JSON.SET", "k", "$", DOCUMENT)
        shell("JSON.SET", "k", "$.same", json.dumps({f"m{each}": each for each in range(9) if each != 1}))
        undo_log = speculates and KeyspaceUndoLog(shell.keyspace)
        assert shell("JSON.DEL", "k", "$.o.m1") == shell("JSON.DEL", "k", "$.a") == 1
        results.append((shell(*line.split()), shell.maybe_contents()))
    undo_log.undo()
    assert results[0] == results[1]


@pytest.mark.parametrize("consumers", [1, 40])
@pytest.mark.parametrize("page_bytes", [64, 8192])
def test_a_rollback_undoes_the_patch_of_a_migrating_stream(page_bytes: int, consumers: int) -> None:
    source, target = PagedShell(page_bytes=page_bytes), PagedShell(page_bytes=page_bytes)
    for shell in source, target:
        shell("XGROUP", "CREATE", "k", "g", 0, "MKSTREAM")
        for number in range(1, 50):
            shell("XADD", "k", number, "f", "v")
        for number in range(consumers):
            shell("XREADGROUP", "GROUP", "g", f"c{number}", "COUNT", 1, "STREAMS", "k", ">")
        shell.image.settle()
    old, before = source.stored(b"k").copy(), target.maybe_contents()
    source("XREADGROUP", "GROUP", "g", "new", "STREAMS", "k", ">")
    (patch,) = patches_of(edits_between(old, source.stored(b"k"), 0, 0), None, 1000, 1 << 20)
    undo_log = KeyspaceUndoLog(target.keyspace)
    apply_patch(target.context, target.keyspace.database(0), b"k", patch, 0)
    assert target.maybe_contents() == source.maybe_contents()
    undo_log.undo()
    assert target.maybe_contents() == before
    target.keyspace.check()

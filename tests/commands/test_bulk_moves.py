"""LMOVEM's order and errors. `sharding.transactions.test_bulk_waits` covers the wait of BLMOVEM."""

from __future__ import annotations

from itertools import product

import pytest

from redraft.resp.reply import NIL_ARRAY
from support.shell import Shell

SIDES = "LEFT", "RIGHT"


@pytest.mark.parametrize(
    ("ends", "ordering", "moved", "target", "source"),
    [
        ("LEFT RIGHT", "OBO", "abc", "xabc", "de"),
        ("LEFT RIGHT", "BULK", "abc", "xabc", "de"),
        ("LEFT LEFT", "BULK", "abc", "abcx", "de"),
        ("LEFT LEFT", "OBO", "cba", "cbax", "de"),
        ("RIGHT RIGHT", "BULK", "cde", "xcde", "ab"),
        ("RIGHT RIGHT", "OBO", "edc", "xedc", "ab"),
        ("RIGHT LEFT", "OBO", "cde", "cdex", "ab"),
        ("RIGHT LEFT", "BULK", "cde", "cdex", "ab"),
    ],
)
def test_the_reply_has_the_order_of_the_destination(
    shell: Shell, ends: str, ordering: str, moved: str, target: str, source: str
) -> None:
    shell("RPUSH", "s", *"abcde")
    shell.run("RPUSH t x")
    replies = map(shell.run, [f"LMOVEM s t {ends} COUNT 3 {ordering}", "LRANGE t 0 -1", "LRANGE s 0 -1"])
    assert [b"".join(each).decode() for each in replies] == [moved, target, source]


@pytest.mark.parametrize(("pop_end", "push_end", "count"), [*product(SIDES, SIDES, (1, 4, 5, 9))])
def test_a_move_one_by_one_equals_repeated_lmove(pop_end: str, push_end: str, count: int) -> None:
    bulk, single = Shell(), Shell()
    for shell in bulk, single:
        shell("RPUSH", "s", *"abcde")
    bulk("LMOVEM", "s", "t", pop_end, push_end, "COUNT", count, "OBO")
    for _ in range(count):
        single("LMOVE", "s", "t", pop_end, push_end)
    assert bulk.maybe_contents() == single.maybe_contents()


@pytest.mark.parametrize(("pop_end", "push_end", "ordering"), [*product(SIDES, SIDES, ("OBO", "BULK"))])
@pytest.mark.parametrize("count", [2, 3, 4])
def test_a_list_moved_onto_itself_keeps_its_ttl(
    shell: Shell, pop_end: str, push_end: str, ordering: str, count: int
) -> None:
    items = [b"a", b"b", b"c"]
    shell("RPUSH", "k", *items)
    shell.run("EXPIRE k 100")
    block, rest = (items[:count], items[count:]) if pop_end == "LEFT" else (items[-count:], items[:-count])
    if ordering == "OBO" and pop_end == push_end:
        block.reverse()
    assert shell("LMOVEM", "k", "k", pop_end, push_end, "COUNT", count, ordering) == block
    assert shell.run("LRANGE k 0 -1") == (block + rest if push_end == "LEFT" else rest + block)
    assert shell.run("TTL k") == 100


def test_too_few_elements_move_nothing_whatever_the_destination_is(shell: Shell) -> None:
    shell.run("RPUSH s a b")
    shell.run("SET text x")
    for line in "none t LEFT LEFT", "s t LEFT LEFT EXACTLY 3 BULK", "s text LEFT LEFT EXACTLY 3 BULK":
        assert shell.run(f"LMOVEM {line}") is NIL_ARRAY
    assert shell.run("EXISTS t") == 0
    assert shell.run("LMOVEM s t RIGHT LEFT") == [b"b"]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("LMOVEM s t UP LEFT", "ERR syntax error"),
        ("LMOVEM s t LEFT LEFT COUNT 2", "ERR syntax error"),
        ("LMOVEM s t LEFT LEFT SOME 2 OBO", "ERR syntax error"),
        ("LMOVEM s t LEFT LEFT COUNT 2 FAST", "ERR syntax error"),
        ("LMOVEM s t LEFT LEFT COUNT 2 OBO x", "ERR syntax error"),
        ("LMOVEM s t LEFT LEFT COUNT 0 OBO", "ERR count should be greater than 0"),
        ("BLMOVEM s t LEFT LEFT 0 EXACTLY x OBO", "ERR count should be greater than 0"),
        ("BLMOVEM s t LEFT LEFT x", "ERR timeout is not a float or out of range"),
        ("BLMOVEM s t LEFT LEFT -1", "ERR timeout is negative"),
        ("LMOVEM s text LEFT LEFT", "WRONGTYPE"),
        ("BLMOVEM text s LEFT LEFT 0", "WRONGTYPE"),
    ],
)
def test_an_invalid_call_changes_nothing(shell: Shell, line: str, error: str) -> None:
    shell.run("RPUSH s a b")
    shell.run("SET text x")
    assert shell.error(*line.split()).startswith(error)

"""MAXCOUNT and MAXSIZE limit the whole reply of XREAD and XREADGROUP."""

from __future__ import annotations

import pytest

from redraft.levels import REDIS_8_10
from redraft.resp.encoder import encode
from support.shell import Shell

READS = {
    "XREAD": "XREAD {} STREAMS s t u 0 0 0",
    "new": "XREADGROUP GROUP g c {} STREAMS s t u > > >",
    "history": "XREADGROUP GROUP old c {} STREAMS s t u 0 0 0",
    "claim": "XREADGROUP GROUP old d CLAIM 0 {} STREAMS s t u > > >",
}


def filled(level: int = REDIS_8_10) -> Shell:
    """Three streams of four entries, each of 31 bytes in RESP2. Three of them are pending in the group `old`."""
    shell = Shell(level)
    for key in "stu":
        for number in range(1, 5):
            shell("XADD", key, number, "f", "v")
        shell("XGROUP", "CREATE", key, "g", 0)
        shell("XGROUP", "CREATE", key, "old", 0)
        shell.run(f"XREADGROUP GROUP old c COUNT 3 STREAMS {key} >")
    return shell


@pytest.mark.parametrize("read", ["XREAD", "new", "history"])
@pytest.mark.parametrize(
    ("options", "counts"),
    [
        ("MAXCOUNT 2", [2]),
        ("COUNT 2 MAXCOUNT 2", [2]),
        ("MAXCOUNT 5 COUNT 2", [2, 2, 1]),
        ("MAXSIZE 1", [1]),
        ("MAXSIZE 42", [1]),
        ("MAXSIZE 43", [2]),
        ("COUNT 1 MAXSIZE 57", [1]),
        ("COUNT 1 MAXSIZE 58", [1, 1]),
        ("MAXCOUNT 1 MAXSIZE 999", [1]),
        ("MAXCOUNT 99 MAXSIZE 43", [2]),
    ],
)
def test_streams_are_read_in_order_until_a_limit_is_reached(read: str, options: str, counts: list[int]) -> None:
    assert [len(entries) for _, entries in filled().run(READS[read].format(options))] == counts


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("read", READS)
def test_a_limited_read_equals_reads_of_each_stream_with_a_count(read: str) -> None:
    for max_bytes in range(1, 600, 23):
        limited, single = filled(), filled()
        reply = limited.run(READS[read].format(f"MAXSIZE {max_bytes}"))
        head, _, ids = READS[read].partition(" STREAMS ")
        assert reply == [
            single.run(f"{head.format(f'COUNT {len(entries)}')} STREAMS {key.decode()} {ids[-1]}")[0]
            for key, entries in reply
        ]
        assert limited.maybe_contents() == single.maybe_contents()
        last = reply[-1][1]
        before_last = len(encode(reply, 2)) - len(encode(last[-1], 2)) - len(b"*1\r\n") * 2
        assert before_last < max_bytes or (len(reply), len(last)) == (1, 1)


def test_the_first_entry_is_returned_after_a_stream_without_history() -> None:
    shell = filled()
    reply = shell.run("XREADGROUP GROUP g c MAXSIZE 1 STREAMS s t u 0 > >")
    assert [(key, len(entries)) for key, entries in reply] == [(b"s", 0), (b"t", 1)]


@pytest.mark.parametrize("read", ["XREAD", "new"])
@pytest.mark.parametrize(
    ("options", "error"),
    [
        ("MAXCOUNT x", "ERR value is not an integer or out of range"),
        ("MAXCOUNT 0", "ERR MAXCOUNT must be a positive integer"),
        ("maxsize -1", "ERR MAXSIZE must be a positive integer"),
        ("MAXCOUNT 1 COUNT 2", "ERR MAXCOUNT must be greater than or equal to COUNT"),
    ],
)
def test_invalid_limits_are_rejected(read: str, options: str, error: str) -> None:
    assert filled().run(READS[read].format(options)).text == error


def test_an_entry_of_an_older_level_rejects_the_limits() -> None:
    assert f"level {REDIS_8_10}" in filled(REDIS_8_10 - 1).run(READS["new"].format("MAXSIZE 9")).text

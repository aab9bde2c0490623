"""Random calls of the commands and options of Redis 8.10, for which the tests have no server, and of CLUSTERSCAN."""

from __future__ import annotations

from hypothesis import strategies as st

from oracle.blocking_commands import a_list, a_stream, consumer, element, side
from oracle.commands import Command, extended, joined, weighted, with_options, words
from oracle.set_commands import key as a_set

NAMES = (b"lmovem", b"blmovem", b"sunioncard", b"sdiffcard")
OPTIONS = (b"MAXCOUNT", b"MAXSIZE")

count = weighted(12, st.sampled_from([b"1", b"2", b"2", b"3", b"5"]), st.sampled_from([b"0", b"x"]))
amount = weighted(
    5, words(st.sampled_from([b"COUNT", b"exactly"]), count, st.sampled_from([b"OBO", b"bulk"])), st.just(())
)
total = words("MAXCOUNT", count) | words("MAXSIZE", st.sampled_from([b"1", b"50", b"90", b"150"]))
group_ids = st.sampled_from([(b">", b">"), (b">", b">"), (b"0", b">"), (b"0", b"0")])


def _reads(*block: bytes) -> st.SearchStrategy[Command]:
    options = with_options(joined(st.just(block), total), total, words("COUNT", count))
    streams = words("STREAMS", a_stream, a_stream)
    return st.one_of(
        joined(words("XREAD"), options, streams, words("0", "0")),
        joined(words("XREADGROUP"), consumer, options, streams, group_ids),
    )


def waits(seconds: bytes, milliseconds: bytes) -> st.SearchStrategy[Command]:
    """The blocking calls, with this timeout."""
    move = joined(words("BLMOVEM", a_list, a_list, side, side, st.just(seconds)), amount)
    return weighted(3, move, _reads(b"BLOCK", milliseconds))


setup = st.one_of(
    extended(words("RPUSH", a_list, element), st.tuples(element)),
    extended(words("SADD", a_set, element), st.tuples(element)),
    words("XADD", a_stream, st.sampled_from([b"1-*", b"2-*"]), element, element),
    words("XGROUP", "CREATE", a_stream, st.just(b"g"), "0", "MKSTREAM"),
)
"""Older commands that give the others something to find."""
_numkeys = weighted(9, st.just(b"2"), count)
command: st.SearchStrategy[Command] = st.one_of(
    joined(words("LMOVEM", a_list, a_list, side, side), amount),
    with_options(words("SUNIONCARD", _numkeys, a_set, a_set), words("LIMIT", count), words("APPROX")),
    with_options(words("SDIFFCARD", _numkeys, a_set, a_set), words("LIMIT", count)),
    _reads(),
)
cluster_scan = with_options(
    words("CLUSTERSCAN", st.sampled_from([b"0", b"0", b"0-{l1}-0", b"r1-{s2}-99", b"5"])),
    words("COUNT", count), words("MATCH", st.just(b"l*")), words("TYPE", st.just(b"list")), words("SLOT", count),
)  # fmt: skip

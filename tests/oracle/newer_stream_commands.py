"""Random calls of the stream features that are newer than Redis 7.0, among older commands that set up their state.

No result depends on the clock: idle times are 0 or far in the past, and generated ids follow one in the far future.
"""

from __future__ import annotations

from hypothesis import strategies as st

from oracle.commands import Command, joined, weighted, with_options, words
from oracle.drawing import long_lists

FUTURE_MS = 9_000_000_000_000
STREAMS, GROUPS, CONSUMERS = [b"s1", b"s2"], [b"g1", b"g2"], [b"c1", b"c2"]
IDS = [b"%d-%d" % (FUTURE_MS, number) for number in range(12)]

stream = st.sampled_from([b"s1", b"s1", b"s2"])
key = weighted(8, stream, st.sampled_from([b"text", b"none"]))
group = weighted(10, st.sampled_from([b"g1", *GROUPS]), st.just(b"none"))
consumer = st.sampled_from(CONSUMERS)
number = weighted(20, st.sampled_from(IDS), st.sampled_from([b"0", b"1-1", b"x", b"-"]))
count = st.sampled_from([b"0", b"1", b"1", b"2", b"2", b"3", b"5", b"7", b"-1", b"x", b"99999999999"])
idle = st.sampled_from([b"0", b"0", b"1000000", b"1000000", b"%d" % FUTURE_MS, b"-1", b"x"])
name = st.sampled_from([b"a", b"a", b"a", b"b", b"b", b"ab", b""])
policy = st.sampled_from([(b"KEEPREF",), (b"delref",), (b"ACKED",), (b"ACKED",), ()])
ids = weighted(
    6,
    st.one_of(words("IDS", "1", number), words("IDS", "3", number, number, number)),
    words("IDS", count, number, number),
)
trim = st.one_of(
    words("MAXLEN", count), words("MINID", number), words("MAXLEN", "~", count), words("MINID", "~", number),
    words("MAXLEN", "~", count, "LIMIT", count),
)  # fmt: skip
idempotence = st.one_of(words("IDMP", name, name), words("IDMPAUTO", name))
entry = st.one_of(words("*", name, name), words("*", name, "v", name, "v"))
add = words("XADD", key, "NOMKSTREAM")
mode = st.sampled_from([b"SILENT", b"silent", b"FAIL", b"FAIL", b"FATAL", b"x"])
read = words("XREADGROUP", "GROUP", group, consumer)
streams = st.one_of(words("STREAMS", key, ">"), words("STREAMS", key, key, ">", st.sampled_from([b">", b"0"])))

command: st.SearchStrategy[Command] = st.one_of(
    joined(add, entry),
    joined(add, idempotence, entry),
    joined(add, policy, idempotence, trim, entry),
    joined(with_options(add, idempotence, idempotence, policy, policy), entry | words(number, name, name)),
    joined(words("XTRIM", key), trim, policy),
    joined(words("XDELEX", key), policy, ids),
    joined(words("XACKDEL", key, group), policy, ids),
    with_options(words("XDELEX", key) | words("XACKDEL", key, group), policy, policy, ids, ids),
    joined(words("XNACK", key, group, mode), ids),
    with_options(words("XNACK", key, group, mode, "FORCE"), ids, ids, words("RETRYCOUNT", count)),
    with_options(words("XCFGSET", key), words("IDMP-MAXSIZE", count), words("IDMP-DURATION", idle | st.just(b"900"))),
    words("XIDMPRECORD", key, name, name, number),
    joined(read, words("COUNT", count), streams),
    joined(read, words("CLAIM", idle, "COUNT", count), streams),
    joined(with_options(joined(read, words("CLAIM", idle)), words("NOACK")), streams),
    joined(
        with_options(words("XREAD"), words("COUNT", count), words("CLAIM", idle)), words("STREAMS", key, key, "+", "+")
    ),
    words("XACK", key, group, number, number, number),
    with_options(words("XCLAIM", key, group, consumer, idle, number, number), words("TIME", count), words("JUSTID")),
    words("XAUTOCLAIM", key, group, consumer, idle, "0", "COUNT", "2"),
    words("XPENDING", key, group) | words("XPENDING", key, group, "IDLE", idle, "-", "+", "20"),
    words("XINFO", "STREAM", key) | words("XINFO", "STREAM", key, "FULL") | words("XINFO", "CONSUMERS", key, group),
    words("XGROUP", "SETID", key, group, number) | words("COPY", stream, stream, "REPLACE"),
)

SETUP: list[Command] = [
    (b"SET", b"text", b"v"),
    *[(b"XADD", each, entry_id, b"f", b"v") for each in STREAMS for entry_id in IDS[:9]],
    *[(b"XGROUP", b"CREATE", each, *start) for each in STREAMS for start in zip(GROUPS, [b"0", IDS[6]], strict=True)],
    *[(b"XGROUP", b"CREATECONSUMER", each, of, new) for each in STREAMS for of in GROUPS for new in CONSUMERS],
    (b"XREADGROUP", b"GROUP", b"g1", b"c1", b"COUNT", b"7", b"STREAMS", *STREAMS, b">", b">"),
    (b"XACK", b"s1", b"g1", *IDS[1:7:2]),
]

ALL_STATE = [
    *[f"XADD s {number} f v" for number in range(1, 5)], "XCFGSET s IDMP-DURATION 9000 IDMP-MAXSIZE 7",
    "XADD s IDMP p i * f v", "XADD s IDMP p i * f v", "XADD s IDMPAUTO q * f v", "XGROUP CREATE s g 0",
    "XREADGROUP GROUP g c STREAMS s >", "XREADGROUP GROUP g inactive STREAMS s >", "XNACK s g FAIL IDS 2 3 1",
]  # fmt: skip
"""Gives the stream `s` each kind of state that Redis 7.0 lacks."""
STATE_PROBES = ["XADD s IDMP p i * f v", "XADD s IDMPAUTO q * f v", "XREADGROUP GROUP g c CLAIM 0 COUNT 2 STREAMS s >"]
"""Reveal what XINFO omits: the idempotent ids, and the order of released entries."""


def sequence(most: int) -> st.SearchStrategy[list[Command]]:
    """Generate between `most` / 2 and `most` commands on two prepared streams, and then read their whole state."""
    reads = [(b"XINFO", b"STREAM", each, b"FULL", b"COUNT", b"0") for each in STREAMS]
    return long_lists(command, most // 2, most).map(lambda commands: [*SETUP, *commands, *reads])

"""Strategies for the conditional string writes of Redis 8.8, and for Valkey's DELIFEQ."""

from __future__ import annotations

from hypothesis import strategies as st

from oracle.commands import FLOATS, FUTURE_MS, FUTURE_S, INTEGERS, Command, cased, joined, with_options, words
from redraft.commands.conditions import digest_of

VALUES = [b"", b"7", b"get", b"ex", b"x" * 300]
DIGESTS = [*map(digest_of, VALUES), digest_of(b"7").upper(), b"z" * 16]

key = st.sampled_from([b"a", b"b", b"c", b"d"])
value, digest = st.sampled_from(VALUES), st.sampled_from(DIGESTS)
counter = st.sampled_from([b"a", b"n", b"n", b"m"])
integer = st.sampled_from([b"0", b"1", b"3", b"-2", b"10"] * 4 + INTEGERS)
number = st.sampled_from([b"0.1", b"2.5", b"-3", b"1e20"] * 4 + FLOATS)
by_value, by_digest = cased("IFEQ") | cased("IFNE"), cased("IFDEQ") | cased("IFDNE")
comparison = words(by_value, value) | words(by_digest, digest)
expiry = st.sampled_from([
    (b"EX", b"100000"), (b"px", b"100000000"), (b"EXAT", FUTURE_S), (b"PXAT", FUTURE_MS), (b"EX", b"0"), (b"PX", b"x"),
    (b"EX", b"9223372036854775807"),
])  # fmt: skip
past = st.just((b"PXAT", b"1"))
set_options = (words("NX"), words("XX"), words("KEEPTTL"), expiry)
pairs = st.lists(words(key, value), min_size=1, max_size=3).map(
    lambda drawn: (b"%d" % len(drawn), *(word for pair in drawn for word in pair))
)


def _increx(head: st.SearchStrategy[Command], bound: st.SearchStrategy[bytes]) -> st.SearchStrategy[Command]:
    bounded = with_options(head, words("LBOUND", bound), words("UBOUND", bound), words("SATURATE"))
    return bounded | with_options(head | bounded, expiry, past, words("PERSIST"), words("ENX"))


setup = st.one_of(
    words("SET", key, value), words("SET", key, value, "EXAT", st.just(FUTURE_S)), words("APPEND", key, value),
    words("SET", counter, integer), words("RPUSH", key, value), words("PERSIST", key | counter),
)  # fmt: skip
redis_command = st.one_of(
    setup, words("DIGEST", key), words("DELEX", key), joined(words("DELEX", key), comparison),
    words("DELEX", key, by_digest | value, value),
    with_options(joined(words("SET", key, value), comparison), *set_options, words("GET"), past),
    with_options(words("SET", key, value), *set_options, comparison),
    # Without GET, because Redis then sends two replies for a malformed digest.
    words("SET", key, value, by_digest, value),
    with_options(joined(words("MSETEX"), pairs), *set_options),
    with_options(words("MSETEX", integer, key, value), words("GET"), comparison),
    _increx(words("INCREX", counter), integer), _increx(words("INCREX", counter, "BYINT", integer), integer),
    _increx(words("INCREX", counter, "BYFLOAT", number), number),
)  # fmt: skip
valkey_command = st.one_of(setup, words("DELIFEQ", key, value))
command = redis_command | valkey_command

"""Strategies for the bitmap, sorted set and geospatial options that Redis 7.0 lacks."""

from __future__ import annotations

from hypothesis import strategies as st

from oracle.commands import cased, extended, joined, small, with_options, words

string, zset = st.sampled_from([b"b1", b"b2", b"b3"]), st.sampled_from([b"z1", b"z2", b"z3"])
source = st.sampled_from([b"z1", b"z2", b"z3", b"set"] * 3 + [b"b1"])
member = st.sampled_from([b"a", b"b", b"c", b"d", b"e", b"f", b"g"])
score = st.sampled_from([b"1", b"2.5", b"-3", b"0", b"inf", b"-inf"])
operation = st.one_of([cased(name) for name in ("DIFF", "DIFF1", "ANDOR", "ONE")])
inputs = with_options(
    words("2", source, source, "AGGREGATE", "COUNT"), words("WEIGHTS", score, score), words("AGGREGATE", "MAX")
)
places = st.just(b"places")
degrees = st.floats(-20, 30).map(lambda number: b"%.3f" % number)
polygon = st.lists(words(degrees, degrees), min_size=2, max_size=6).map(
    lambda drawn: (b"BYPOLYGON", b"%d" % len(drawn), *(word for vertex in drawn for word in vertex))
)
search_options = (words("ASC"), words("DESC"), words("COUNT", "2"), words("COUNT", "1", "ANY"), words("WITHDIST"))
other_shape = st.one_of(words("BYRADIUS", "1", "km"), words("FROMLONLAT", "1", "1"), words("BYPOLYGON", small, "1"))

setup = st.one_of(
    words("SET", string, st.binary(max_size=4)), words("ZADD", zset, score, member, score, member),
    words("SADD", st.just(b"set"), member),
)  # fmt: skip
redis_command = st.one_of(
    setup, setup.map(tuple), extended(words("BITOP", operation, string), words(string)),
    words("BITOP", operation, string, string, source),
    words(cased("ZRANK") | cased("ZREVRANK"), source, member, "WITHSCORE"), words("ZRANK", source, member, member),
    joined(words(cased("ZUNION") | cased("ZINTER")), inputs, words("WITHSCORES")),
    joined(words(cased("ZUNIONSTORE") | cased("ZINTERSTORE"), zset), inputs),
)  # fmt: skip
valkey_command = st.one_of(
    setup, words("BITCOUNT", string, small),
    with_options(words("ZSCAN", source, "0", "NOSCORES"), words("MATCH", member), words("COUNT", small)),
    extended(words("GEOADD", places), words(degrees, degrees, member)),
    with_options(joined(words("GEOSEARCH", places), polygon), *search_options, words("WITHHASH")),
    with_options(joined(words("GEOSEARCHSTORE", st.just(b"found"), places), polygon), *search_options),
    joined(words("GEOSEARCH", places), joined(polygon, other_shape) | joined(other_shape, polygon)),
)  # fmt: skip
command = redis_command | valkey_command

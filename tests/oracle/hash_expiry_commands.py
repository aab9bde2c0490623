"""Random commands on hash-field TTLs, mixed with those that must keep or clear them."""

from __future__ import annotations

from hypothesis import strategies as st

from oracle.commands import Command, joined, weighted, with_options, words
from oracle.hash_commands import scan_options

FIELDS = [b"a", b"b", b"", b"fields", b"\x00\xff"]
INVALID = [b"-1", b"x", b"1.5", b"", b"70368744177664", b"9223372036854775807", b"9223372036854775808"]
STRAY_WORDS = b"FIELDS 0 1 2 -1 x gt LT FNX FXX PXAT KEEPTTL PERSIST 2147483647 2147483648 9223372036854775807".split()

key = weighted(8, st.sampled_from([b"h1", b"h2"]), st.just(b"text"))
field = weighted(40, st.sampled_from(FIELDS), st.just(b"f" * 65))
value = weighted(40, st.sampled_from([b"1", b"2", b"v", b"1.5"]), st.just(b"v" * 65))
nothing: st.SearchStrategy[Command] = st.just(())


def _counted(each: st.SearchStrategy[Command]) -> st.SearchStrategy[Command]:
    groups = st.lists(each, min_size=1, max_size=3)
    return joined(words("FIELDS"), groups.map(lambda drawn: sum(drawn, (b"%d" % len(drawn),))))


def _time(*valid: int) -> st.SearchStrategy[bytes]:
    return weighted(8, st.sampled_from([b"%d" % each for each in valid]), st.just(b"0"), st.sampled_from(INVALID))


def _damage(whole: Command, position: int, removed: int, added: list[bytes]) -> Command:
    position = 2 + position % (len(whole) - 1)
    return (*whole[:position], *added, *whole[position + removed :])


def _call(
    head: st.SearchStrategy[Command], options: st.SearchStrategy[Command], items: st.SearchStrategy[Command]
) -> st.SearchStrategy[Command]:
    return weighted(6, joined(head, options, items), joined(head, items, options), with_options(head, options, items))


fields, pairs = _counted(words(field)), _counted(words(field, value))
at_s = _time(1, 33177117420, 33177117421, 70368744177, 70368744178)
at_ms = _time(1, 33177117420000, 33177117420001, 33177117421000, 70368744177663)
deadline = st.one_of(words("EXAT", at_s), words("PXAT", at_ms))
condition = weighted(3, nothing, *map(words, ("NX", "XX", "GT", "LT")))
field_condition = weighted(3, nothing, words("FNX"), words("FXX"))

_absolute = st.one_of(
    _call(words("HEXPIREAT", key, at_s), condition, fields), _call(words("HPEXPIREAT", key, at_ms), condition, fields),
    _call(words("HSETEX", key), joined(field_condition, deadline), pairs),
    _call(words("HSETEX", key), joined(st.one_of(nothing, words("KEEPTTL")), field_condition), pairs),
    _call(words("HGETEX", key), st.one_of(nothing, deadline, words("PERSIST")), fields),
    *[joined(words(name, key), fields) for name in ("HPERSIST", "HGETDEL", "HEXPIRETIME", "HPEXPIRETIME")],
)  # fmt: skip
_damaged = st.builds(
    _damage, _absolute, st.integers(0, 99), st.integers(0, 1), st.lists(st.sampled_from(STRAY_WORDS), max_size=1)
)
_older = st.one_of(
    words("HSET", key, field, value), words("HMSET", key, field, value, field, value), words("HDEL", key, field),
    words("HSETNX", key, field, value), words("HINCRBY", key, field, value), words("HINCRBYFLOAT", key, field, value),
    words("HGETALL", key), words("HLEN", key), words("OBJECT", "ENCODING", key), words("RENAME", key, key),
    words("COPY", key, key, "REPLACE"), words("SET", st.just(b"text"), value), words("DEL", key),
    with_options(words("HSCAN", key, st.just(b"0"), "NOVALUES"), words("NOVALUES"), *scan_options[1:3]),
)  # fmt: skip

command = st.one_of(weighted(2, _absolute, _damaged), weighted(2, _older, _absolute))
"""Commands of Redis 8 whose results do not depend on the time."""

valkey_command = weighted(
    3,
    joined(
        words("HSETEX", key), with_options(nothing, words("NX"), words("XX")), field_condition,
        st.sampled_from([(), (b"KEEPTTL",), (b"PXAT", b"33177117420000")]), pairs,
    ),
    words("DEL", key), words("SET", st.just(b"text"), value), joined(words("HPEXPIRETIME", key), fields),
)  # fmt: skip
"""HSETEX with the key conditions that only Valkey has."""


def relative(*ttls_ms: int) -> st.SearchStrategy[Command]:
    """Commands that set or report a relative TTL."""
    seconds, milliseconds = _time(*[each // 1000 for each in ttls_ms]), _time(*ttls_ms)
    ttl = st.one_of(words("EX", seconds), words("PX", milliseconds))
    # GT and LT would compare the moments at which two commands ran.
    presence = weighted(2, nothing, words("NX"), words("XX"))
    return st.one_of(
        _call(words("HEXPIRE", key, seconds), presence, fields), _call(words("HGETEX", key), ttl, fields),
        _call(words("HPEXPIRE", key, milliseconds), presence, fields), joined(words("HTTL", key), fields),
        _call(words("HSETEX", key), joined(field_condition, ttl), pairs), joined(words("HPTTL", key), fields),
    )  # fmt: skip

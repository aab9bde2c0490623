"""Random commands for the comparison with Redis: strategies over a few keys and awkward values."""

from __future__ import annotations

from hypothesis import strategies as st

from oracle.drawing import long_lists

Command = tuple[bytes, ...]

KEYS = [b"a", b"b", b"key:1", b"key:2", b"\x00\xff\r\n", b""]
INTEGERS = [
    b"0", b"1", b"-1", b"5", b"10", b"-3", b"9223372036854775807", b"-9223372036854775808", b"9223372036854775808",
    b"007", b"+1", b" 1", b"1.5", b"", b"x", b"12345678901234567890",
]  # fmt: skip
FLOATS = [
    b"0.1",
    b"-2.5",
    b"1e3",
    b"3.0e-5",
    b"inf",
    b"-inf",
    b"nan",
    b"10",
    b"0x10",
    b"1.",
    b".5",
    b"1e400",
    b" 1",
    b"a",
]
VALUES = [b"", b"v", b"hello world", b"10", b"-5", b"3.0e3", b"x" * 100, b"\x00\x01\r\n\xff", b"9223372036854775807"]
TIMES = [b"100", b"1000", b"0", b"-1", b"9223372036854775807", b"99999999999999", b"abc", b"1.5", b"100000000"]
STEP = 2000
_LONG_TIMES = (b"100", b"1000", b"100000", b"1000000", b"100000000")
FUTURE_S, FUTURE_MS = b"33177117420", b"33177117420000"
PATTERNS = [b"*", b"key:*", b"k?y:1", b"[ab]", b"[^a]*", b"\\a", b"key:[1-2]", b"a*a", b"", b"[a", b"*:*", b"\x00*"]

key = st.sampled_from(KEYS)
value = st.sampled_from(VALUES) | st.binary(max_size=8)
integer = st.sampled_from(INTEGERS)
small = st.sampled_from([b"0", b"1", b"-1", b"3", b"-4", b"100", b"-100"])
number = st.sampled_from(FLOATS)
time = st.sampled_from(TIMES)
database = st.sampled_from([b"0", b"1", b"2", b"15", b"16", b"-1", b"x"])


def cased(word: str) -> st.SearchStrategy[bytes]:
    return st.sampled_from([word.encode(), word.lower().encode(), word.title().encode()])


def words(*parts: str | st.SearchStrategy[bytes]) -> st.SearchStrategy[Command]:
    """Generate a command from fixed and random arguments."""
    return st.tuples(*(cased(part) if isinstance(part, str) else part for part in parts))


def with_options(head: st.SearchStrategy[Command], *options: st.SearchStrategy[Command]) -> st.SearchStrategy[Command]:
    """`head` followed by up to three of `options`."""
    tail = st.lists(st.one_of(options), max_size=3)
    return st.builds(lambda first, rest: first + tuple(word for option in rest for word in option), head, tail)


def several(name: str, each: st.SearchStrategy[Command], most: int = 4) -> st.SearchStrategy[Command]:
    """Generate a command name followed by zero or more argument groups."""
    return st.builds(
        lambda first, rest: (first, *(word for group in rest for word in group)),
        cased(name),
        st.lists(each, max_size=most),
    )


def extended(
    head: st.SearchStrategy[Command], each: st.SearchStrategy[Command], most: int = 4
) -> st.SearchStrategy[Command]:
    """Generate `head` followed by zero or more argument groups."""
    tail = st.lists(each, max_size=most)
    return st.builds(lambda first, rest: first + tuple(word for group in rest for word in group), head, tail)


def joined(*parts: st.SearchStrategy[Command]) -> st.SearchStrategy[Command]:
    """Concatenate the parts of a command."""
    return st.tuples(*parts).map(lambda drawn: tuple(word for part in drawn for word in part))


def weighted[T](times: int, usual: st.SearchStrategy[T], *others: st.SearchStrategy[T]) -> st.SearchStrategy[T]:
    """Choose `usual` with a higher weight than the others. `one_of` cannot, because it deduplicates strategies."""
    rows = [usual, *others]
    return st.sampled_from([0] * times + list(range(1, len(rows)))).flatmap(lambda number: rows[number])


def has_newer_arity(command: Command) -> bool:
    """Whether only releases after Redis 7.0 accept this number of arguments."""
    name = command[0].upper()
    return (name == b"BITCOUNT" and len(command) == 3) or (name in (b"ZRANK", b"ZREVRANK") and len(command) > 3)


def slipping(command: st.SearchStrategy[Command]) -> st.SearchStrategy[Command]:
    """Occasionally drop or add an argument. SPOP is exempt because its random result would differ."""

    def slip(whole: Command, change: int) -> Command:
        if whole[0].upper() == b"SPOP" or not change:
            return whole
        changed = whole[:-1] if change < 0 and len(whole) > 1 else (*whole, b"x")
        return whole if has_newer_arity(changed) else changed

    return st.builds(slip, command, st.sampled_from([0] * 30 + [-1, 1]))


def _with_long_life(command: Command) -> Command:
    """Avoid TTLs of a few milliseconds, which could expire between the requests to the two servers."""
    name = command[0].upper()
    return tuple(
        word + b"000"
        if word in (b"100", b"1000")
        and ((place == 2 and name in (b"PEXPIRE", b"PSETEX")) or (place > 2 and command[place - 1].upper() == b"PX"))
        else word
        for place, word in enumerate(command)
    )


def with_times_apart(commands: list[Command]) -> list[Command]:
    """Avoid giving a key the same TTL twice, which would make GT and LT depend on timing."""
    commands = [_with_long_life(command) for command in commands]
    return [
        (*command[:2], b"%d" % (int(command[2]) + STEP * position), *command[3:])
        if command[0].upper() in (b"EXPIRE", b"PEXPIRE") and len(command) > 3 and command[2] in _LONG_TIMES
        else command
        for position, command in enumerate(commands, 1)
    ]


def sequences(command: st.SearchStrategy[Command], most: int) -> st.SearchStrategy[list[Command]]:
    """Generate between `most` / 2 and `most` commands."""
    return long_lists(slipping(command), most // 2, most)


expiry = st.one_of(
    words("EX", time), words("PX", time), words("EXAT", st.just(FUTURE_S) | time),
    words("PXAT", st.just(FUTURE_MS) | time), words("EX"),
)  # fmt: skip
condition = st.one_of(words("NX"), words("XX"), words("GT"), words("LT"), words("what"))

strings = [
    words("GET", key), words("SET", key, value), words("SET", key, integer),
    with_options(words("SET", key, value), words("NX"), words("XX"), words("GET"), words("KEEPTTL"), expiry),
    words("SETNX", key, value), words("SETEX", key, time, value), words("PSETEX", key, time, value),
    words("GETSET", key, value), words("GETDEL", key), with_options(words("GETEX", key), words("PERSIST"), expiry),
    several("MGET", st.tuples(key)), several("MSET", st.tuples(key, value)),
    several("MSETNX", st.tuples(key, value)), several("MSET", st.tuples(key)), words("APPEND", key, value),
    words("STRLEN", key), words("GETRANGE", key, small, small), words("SUBSTR", key, small, integer),
    words("SETRANGE", key, small, value), words("INCR", key), words("DECR", key), words("INCRBY", key, integer),
    words("DECRBY", key, integer), words("INCRBYFLOAT", key, number),
]  # fmt: skip
generic = [
    several("DEL", st.tuples(key)), several("UNLINK", st.tuples(key)), several("EXISTS", st.tuples(key)),
    several("TOUCH", st.tuples(key)), words("TYPE", key), words("RENAME", key, key), words("RENAMENX", key, key),
    with_options(words("COPY", key, key), words("REPLACE"), words("DB", database)), words("MOVE", key, database),
    words("KEYS", st.sampled_from(PATTERNS)), words("DBSIZE"), words("OBJECT", st.just(b"ENCODING"), key),
    words("OBJECT", st.just(b"FREQ"), key),
    words("OBJECT", st.just(b"nothing"), key), words("OBJECT"), words("FLUSHDB"), words("FLUSHALL", value),
    words("SWAPDB", database, database), words("SELECT", database), words("PERSIST", key), words("TTL", key),
    words("PTTL", key), words("EXPIRETIME", key), words("PEXPIRETIME", key),
    with_options(words("EXPIRE", key, time), condition), with_options(words("PEXPIRE", key, time), condition),
    with_options(words("EXPIREAT", key, st.just(FUTURE_S) | time), condition),
    with_options(words("PEXPIREAT", key, st.just(FUTURE_MS) | time), condition),
]  # fmt: skip
transactions = [
    words("MULTI"), words("MULTI"), words("EXEC"), words("EXEC"), words("DISCARD"), several("WATCH", st.tuples(key)),
    words("UNWATCH"),
]  # fmt: skip
# Redis 8.8 accepts NUL in a client name, and omits the reply to a wrong password within a pipeline.
client_name = value.map(lambda name: name.replace(b"\0", b""))
others = [
    words("PING"), words("PING", value), words("PING", value, value), words("ECHO", value), words("ECHO"),
    words("CLIENT", st.just(b"GETNAME")), words("CLIENT", st.just(b"SETNAME"), client_name), words("CLIENT"),
    words("CLIENT", st.just(b"REPLY"), value), words("CLIENT", st.just(b"TRACKINGINFO")),
    words("CLIENT", st.just(b"GETREDIR")), words("CLIENT", st.just(b"UNBLOCK"), st.just(b"999")),
    words("NOSUCH"), words("nosuch", value, key), words("CONFIG", st.just(b"SET"), st.just(b"nosuch"), value),
    words("CONFIG", st.just(b"GET"), st.just(b"appendfilename")), words("OBJECT", st.just(b"ENCODING")),
    words("HELLO", st.sampled_from([b"2", b"3", b"4", b"x"])), words("SLOWLOG", st.just(b"LEN"), key),
    words("COMMAND", st.just(b"GETKEYS"), st.just(b"MSET"), key, value), words("COMMAND", st.just(b"COUNT"), key),
    words("COMMAND", st.just(b"GETKEYS"), st.just(b"PING"), key), words("LATENCY", st.just(b"HISTORY"), key),
    words("RESET"), words("AUTH", value), words("AUTH", st.just(b"default"), value), words("SCAN", st.just(b"x")),
    words("SCAN", st.just(b"0"), st.just(b"COUNT"), st.sampled_from([b"100", b"0", b"-1", b"x"])),
    words("DEBUG", st.just(b"SET-ACTIVE-EXPIRE"), st.just(b"1")),
]  # fmt: skip

command: st.SearchStrategy[Command] = st.one_of(
    *[slipping(st.one_of(each)) for each in (strings, strings, generic)], st.one_of(transactions), st.one_of(others)
)


def sequence(most: int) -> st.SearchStrategy[list[Command]]:
    """Generate between `most` / 2 and `most` commands."""
    return long_lists(command, most // 2, most).map(with_times_apart)

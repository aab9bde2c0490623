"""Generic key commands: deleting, renaming, copying, moving and listing keys, and whole-database operations."""

from __future__ import annotations

import pytest

from redraft.errors import CommandError
from redraft.keyspace.lazy_free import LARGE_MEMBERS
from redraft.resp.reply import OK, Status
from redraft.values.set import Set
from support.shell import AnyShell, Shell, words

FAR_MS = 33_000_000_000_000
SYNTAX = "ERR syntax error"
NOT_AN_INTEGER = "ERR value is not an integer or out of range"
OUT_OF_INT = "ERR value is out of range, value must between -2147483648 and 2147483647"
NO_DATABASE = "ERR DB index is out of range"
NO_SUCH_KEY = "ERR no such key"
SAME = "ERR source and destination objects are the same"
BINARY = [b"", b"\x00", b"\r\n*", b"\xff[a]\\", b"?"]


def arity(name: str) -> str:
    return f"ERR wrong number of arguments for '{name}' command"


@pytest.mark.parametrize(
    ("line", "text"),
    [
        ("DEL", arity("del")),
        ("UNLINK", arity("unlink")),
        ("EXISTS", arity("exists")),
        ("TOUCH", arity("touch")),
        ("TYPE", arity("type")),
        ("TYPE k l", arity("type")),
        ("DBSIZE k", arity("dbsize")),
        ("RENAME k", arity("rename")),
        ("RENAME none l", NO_SUCH_KEY),
        ("RENAME none none", NO_SUCH_KEY),
        ("RENAME due l", NO_SUCH_KEY),
        ("RENAMENX none k", NO_SUCH_KEY),
        ("RENAMENX k", arity("renamenx")),
        ("COPY k", arity("copy")),
        ("COPY k l what", SYNTAX),
        ("COPY k l DB", SYNTAX),
        ("COPY k l REPLACE what", SYNTAX),
        ("COPY k l DB x", NOT_AN_INTEGER),
        ("COPY k l DB 16", NO_DATABASE),
        ("COPY k l DB -1", NO_DATABASE),
        ("COPY k l DB 2147483648", OUT_OF_INT),
        ("COPY k l DB x DB", NOT_AN_INTEGER),
        ("COPY k k", SAME),
        ("COPY none none", SAME),
        ("COPY k k DB 0", SAME),
        ("COPY k k REPLACE", SAME),
        ("MOVE k", arity("move")),
        ("MOVE k x", NOT_AN_INTEGER),
        ("MOVE k 16", NO_DATABASE),
        ("MOVE k -1", NO_DATABASE),
        ("MOVE k -2147483649", OUT_OF_INT),
        ("MOVE k 0", SAME),
        ("MOVE none 0", SAME),
        ("FLUSHDB now", SYNTAX),
        ("FLUSHDB ASYNC SYNC", SYNTAX),
        ("FLUSHALL now", SYNTAX),
        ("SWAPDB 0", arity("swapdb")),
        ("SWAPDB x 0", "ERR invalid first DB index"),
        ("SWAPDB x x", "ERR invalid first DB index"),
        ("SWAPDB 0 x", "ERR invalid second DB index"),
        ("SWAPDB 2147483648 0", "ERR invalid first DB index"),
        ("SWAPDB 0 16", NO_DATABASE),
        ("SWAPDB -1 0", NO_DATABASE),
        ("KEYS", arity("keys")),
        ("KEYS a b", arity("keys")),
        ("RANDOMKEY k", arity("randomkey")),
        ("SCAN", arity("scan")),
        ("SCAN x", "ERR invalid cursor"),
        ("SCAN 18446744073709551616", "ERR invalid cursor"),
        ("SCAN 0 what", SYNTAX),
        ("SCAN 0 what x", SYNTAX),
        ("SCAN 0 COUNT", SYNTAX),
        ("SCAN 0 COUNT 0", SYNTAX),
        ("SCAN 0 COUNT -1", SYNTAX),
        ("SCAN 0 COUNT x", NOT_AN_INTEGER),
        ("SCAN 0 MATCH", SYNTAX),
        ("SCAN 0 COUNT x MATCH", NOT_AN_INTEGER),
    ],
)
def test_errors_match_redis(either: AnyShell, line: str, text: str) -> None:
    either("SET", "k", "v")
    either("SET", "due", "v", "PXAT", 1)
    assert either.error(*words(line)) == text
    assert either("GET", "k") == b"v"


# Querying and deleting.


@pytest.mark.slow
@pytest.mark.parametrize("name", ["DEL", "UNLINK"])
def test_del_counts_existing_keys(either: AnyShell, name: str) -> None:
    either("MSET", "a", 1, "b", 2, "c", 3)
    either("SET", "due", "v", "PXAT", 1)
    either.put_collection(b"collection")
    assert either(name, "a", "none", "b", "a", "due", "collection") == 3
    assert either("EXISTS", "a", "b", "c", "due", "collection") == 1
    assert either(name, "a") == 0


@pytest.mark.parametrize("name", ["EXISTS", "TOUCH"])
def test_a_key_that_is_named_twice_is_counted_twice(either: AnyShell, name: str) -> None:
    either("MSET", "a", 1, "b", 2)
    either("SET", "due", "v", "PXAT", 1)
    assert either(name, "a", "a", "b", "none", "due") == 3


def test_a_key_has_the_type_of_its_value(either: AnyShell) -> None:
    either("SET", "s", "v")
    either("SET", "due", "v", "PXAT", 1)
    either("APPEND", "s", "w")
    either.put_collection(b"c")
    assert [either("TYPE", key) for key in ("s", "c", "none", "due")] == [
        Status(b"string"), Status(b"list"), Status(b"none"), Status(b"none"),
    ]  # fmt: skip


def test_dbsize_counts_only_the_selected_database(either: AnyShell) -> None:
    assert either("DBSIZE") == 0
    either("MSET", "a", 1, "b", 2)
    either.select(1)
    either("SET", "c", 3)
    assert either("DBSIZE") == 1
    either.select(0)
    assert either("DBSIZE") == 2


def test_keys_are_binary_safe(either: AnyShell) -> None:
    for number, key in enumerate(BINARY):
        either("SET", key, number)
    assert sorted(either("KEYS", "*")) == sorted(BINARY)
    for number, key in enumerate(BINARY):
        other = key + b"'"
        assert either("RENAME", key, other) == OK
        assert either("COPY", other, key) == 1
        assert either("MOVE", key, 3) == 1
        either.select(3)
        assert either("GET", key) == b"%d" % number
        assert either("TYPE", key) == Status(b"string")
        either.select(0)
        assert either("DEL", other) == 1
    assert either("DBSIZE") == 0


LOSSES = [
    "DEL large", "UNLINK large", "SET large x", "MSET large x", "SETEX large 10 x", "PEXPIRE large -1",
    "RENAME small large", "COPY small large REPLACE", "SUNIONSTORE large small", "ZUNIONSTORE large 1 small",
    "SORT small STORE large", "BITOP AND large none", "FLUSHDB", "FLUSHALL",
]  # fmt: skip


@pytest.mark.slow(quick_cases=6)
@pytest.mark.parametrize("line", LOSSES)
def test_a_discarded_large_collection_is_freed_incrementally(shell: Shell, line: str) -> None:
    large = crowded(shell)
    shell("SADD", "small", "1")
    assert not isinstance(shell.run(line), CommandError)
    assert len(large) == LARGE_MEMBERS + 1
    assert free_some(shell) >= 10
    assert len(large) == 0


def test_an_expired_large_collection_is_freed_incrementally(shell: Shell) -> None:
    large = crowded(shell)
    shell("PEXPIRE", "large", 100)
    shell.now_ms += 100
    assert shell("INCR", "large") == 1
    assert free_some(shell) >= 10
    assert len(large) == 0


@pytest.mark.parametrize("line", ["RENAME large other", "MOVE large 1", "SORT large BY nosort", "COPY large other"])
def test_a_large_collection_still_in_use_stays_intact(shell: Shell, line: str) -> None:
    large = crowded(shell)
    shell.run(line)
    free_some(shell)
    assert len(large) == LARGE_MEMBERS + 1


def crowded(shell: Shell) -> Set:
    """Return the contents of `large`."""
    shell("SADD", "large", *range(LARGE_MEMBERS + 1))
    large = shell.context.get(b"large")
    assert isinstance(large, Set)
    return large


def free_some(shell: Shell) -> int:
    """Run lazy free in steps of 1,000 members and return the number of steps."""
    rounds = 0
    while shell.keyspace.lazy_free:
        shell.keyspace.free_some(1000)
        rounds += 1
    return rounds


# Renaming, copying, moving.


def test_rename_keeps_the_deadline_and_overwrites_the_destination(either: AnyShell) -> None:
    either("SET", "a", "1", "PXAT", FAR_MS)
    either("SET", "b", "2", "PXAT", FAR_MS + 9)
    assert either("RENAME", "a", "b") == OK
    assert either("EXISTS", "a") == 0
    assert either("GET", "b") == b"1"
    assert either("PEXPIRETIME", "b") == FAR_MS
    either("SET", "forever", "3")
    assert either("RENAME", "forever", "b") == OK
    assert either("PTTL", "b") == -1


def test_renaming_a_key_to_itself_does_nothing(either: AnyShell) -> None:
    either("SET", "a", "1", "PXAT", FAR_MS)
    assert either("RENAME", "a", "a") == OK
    assert either("RENAMENX", "a", "a") == 0
    assert either("GET", "a") == b"1"
    assert either("PEXPIRETIME", "a") == FAR_MS


def test_renamenx_keeps_a_live_key_and_replaces_an_expired_one(either: AnyShell) -> None:
    either("MSET", "a", 1, "b", 2)
    either("SET", "due", "v", "PXAT", 1)
    assert either("RENAMENX", "a", "b") == 0
    assert either("MGET", "a", "b") == [b"1", b"2"]
    assert either("RENAMENX", "a", "due") == 1
    assert either("MGET", "a", "due") == [None, b"1"]
    assert either("PTTL", "due") == -1


@pytest.mark.parametrize("name", ["RENAME", "RENAMENX"])
def test_rename_preserves_a_collection(either: AnyShell, name: str) -> None:
    either.put_collection(b"c")
    either(name, "c", "d")
    assert either("TYPE", "d") == Status(b"list")
    assert either("EXISTS", "c") == 0


def test_a_copy_is_independent_and_keeps_the_value_and_deadline(either: AnyShell) -> None:
    either("APPEND", "a", "x")
    either("APPEND", "a", "y")
    either("PEXPIREAT", "a", FAR_MS)
    assert either("COPY", "a", "b") == 1
    either("APPEND", "a", "z")
    assert either("MGET", "a", "b") == [b"xyz", b"xy"]
    assert either("PEXPIRETIME", "b") == FAR_MS
    assert either("OBJECT", "ENCODING", "b") == b"raw"


def test_copy_overwrites_only_with_replace(either: AnyShell) -> None:
    either("SET", "a", "1")
    either("SET", "b", "2", "PXAT", FAR_MS)
    either("SET", "due", "v", "PXAT", 1)
    assert either("COPY", "a", "b") == 0
    assert either("GET", "b") == b"2"
    assert either("COPY", "a", "b", "replace") == 1
    assert either("GET", "b") == b"1"
    assert either("PTTL", "b") == -1, "the deadline is the source's: none"
    assert either("COPY", "a", "due") == 1
    assert either("PTTL", "due") == -1
    assert either("COPY", "none", "b", "REPLACE") == 0
    assert either("GET", "b") == b"1"


def test_an_expired_key_is_not_copied(either: AnyShell) -> None:
    either("SET", "due", "v", "PXAT", 1)
    assert either("COPY", "due", "b") == 0
    assert either("EXISTS", "b") == 0


def test_copy_to_another_database_may_keep_the_name(either: AnyShell) -> None:
    either("SET", "a", "1", "PXAT", FAR_MS)
    assert either("COPY", "a", "a", "DB", 5) == 1
    assert either("COPY", "a", "a", "db", 5) == 0
    assert either("COPY", "a", "b", "DB", 7, "REPLACE", "DB", 5) == 1, "the last DB counts"
    either.select(5)
    assert either("MGET", "a", "b") == [b"1", b"1"]
    assert either("PEXPIRETIME", "a") == FAR_MS
    either.select(7)
    assert either("DBSIZE") == 0


def test_a_collection_is_copied_not_shared(shell: Shell) -> None:
    shell.put_collection(b"c")
    shell("COPY", "c", "d")
    original, twin = shell.context.get(b"c"), shell.context.get(b"d")
    assert original is not twin
    original.members.clear()  # type: ignore[union-attr]
    assert len(twin) == 3  # type: ignore[arg-type]


def test_move_keeps_the_deadline(either: AnyShell) -> None:
    either("SET", "a", "1", "PXAT", FAR_MS)
    assert either("MOVE", "a", 2) == 1
    assert either("EXISTS", "a") == 0
    either.select(2)
    assert either("GET", "a") == b"1"
    assert either("PEXPIRETIME", "a") == FAR_MS


def test_move_does_not_overwrite_an_existing_key(either: AnyShell) -> None:
    either("MSET", "a", "new", "b", "new")
    either("SET", "due", "v", "PXAT", 1)
    either.select(2)
    either("SET", "a", "old")
    either("SET", "b", "old", "PXAT", 1)
    either.select(0)
    assert [either("MOVE", key, 2) for key in ("a", "b", "due", "none")] == [0, 1, 0, 0]
    assert either("GET", "a") == b"new"
    either.select(2)
    assert either("MGET", "a", "b", "due") == [b"old", b"new", None]
    assert either("PTTL", "b") == -1


# Whole databases.


def fill(shell: AnyShell) -> None:
    for database in range(3):
        shell.select(database)
        shell("MSET", "k", database, f"only in {database}", "v")
    shell("SET", "deadline", "v", "PXAT", FAR_MS)
    shell.select(0)


@pytest.mark.parametrize("mode", ["", "SYNC", "async"])
def test_flushdb_empties_the_selected_database_only(either: AnyShell, mode: str) -> None:
    fill(either)
    either.select(2)
    assert either.run(f"FLUSHDB {mode}") == OK
    assert either("DBSIZE") == 0
    assert either("KEYS", "*") == []
    assert either("SET", "k", "again") == OK
    assert either("PTTL", "deadline") == -2
    assert either("DBSIZE") == 1
    either.select(1)
    assert either("GET", "k") == b"1"


@pytest.mark.parametrize("mode", ["", "SYNC", "async"])
def test_flushall_empties_every_database(either: AnyShell, mode: str) -> None:
    fill(either)
    assert either.run(f"FLUSHALL {mode}") == OK
    for database in range(16):
        either.select(database)
        assert either("DBSIZE") == 0
    assert either("SET", "k", "again") == OK
    assert either("GET", "k") == b"again"


def test_swapdb_exchanges_the_keys(either: AnyShell) -> None:
    fill(either)
    assert either("SWAPDB", 0, 2) == OK
    assert either("MGET", "k", "only in 2", "only in 0") == [b"2", b"v", None]
    assert either("PEXPIRETIME", "deadline") == FAR_MS
    either.select(2)
    assert either("MGET", "k", "only in 2", "only in 0") == [b"0", None, b"v"]
    assert either("SWAPDB", 1, 2) == OK, "a database may be swapped with the selected one"
    assert either("GET", "k") == b"1"
    assert either("SWAPDB", 5, 5) == OK


# Listing keys.


def test_keys_are_returned_in_order_without_expired_ones(shell: Shell) -> None:
    for key in (b"b", b"a", b"\xff", b"", b"B"):
        shell("SET", key, "v")
    shell("SET", "due", "v", "PX", 1)
    shell.now_ms += 1
    assert shell("KEYS", "*") == [b"", b"B", b"a", b"b", b"\xff"]


@pytest.mark.parametrize("pattern", ["*", "user:*", "user:1*", "*:1", "u[r-t]er:?", "user:\\*", "", "nothing", "user"])
def test_a_pattern_chooses_the_same_keys_as_in_redis(either: AnyShell, pattern: str) -> None:
    names = ["user", "user:", "user:1", "user:2", "user:10", "user:*", "uzer:1", "uxer:1", "v:1", ""]
    expected = {
        "*": set(names),
        "user:*": {"user:", "user:1", "user:2", "user:10", "user:*"},
        "user:1*": {"user:1", "user:10"},
        "*:1": {"user:1", "uzer:1", "uxer:1", "v:1"},
        "u[r-t]er:?": {"user:1", "user:2", "user:*"},
        "user:\\*": {"user:*"},
        "": {""},
        "nothing": set(),
        "user": {"user"},
    }
    either("MSET", *(word for name in names for word in (name, "v")))
    either("SET", "user:due", "v", "PXAT", 1)
    assert {key.decode() for key in either("KEYS", pattern)} == expected[pattern]
    cursor, found = either("SCAN", 0, "MATCH", pattern, "COUNT", 1000)
    assert cursor == b"0"
    assert {key.decode() for key in found} == expected[pattern]


def test_randomkey_returns_an_existing_key(either: AnyShell) -> None:
    assert either("RANDOMKEY") is None
    either("MSET", "a", 1, "b", 2)
    either("SET", "due", "v", "PXAT", 1)
    assert {either("RANDOMKEY") for _ in range(60)} == {b"a", b"b"}
    either("DEL", "a", "b")
    assert either("RANDOMKEY") is None, "what is due is not there"


def test_randomkey_finds_the_only_live_key_among_expired_ones(shell: Shell) -> None:
    for number in range(2000):
        shell.context.db.put(b"%d" % number, b"")
        shell.context.db.set_deadline(b"%d" % number, shell.now_ms)
    shell("SET", "one", "v")
    assert shell("RANDOMKEY") == b"one"
    shell("DEL", "one")
    assert shell("RANDOMKEY") is None

"""SCAN and the collection scans return every element that exists for the whole iteration."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from redraft.commands import key_scans
from redraft.keyspace import key_order, scan_index
from redraft.keyspace.scan_index import scan_position
from redraft.values import scan_order
from support.shell import AnyShell, Shell
from support.tries import tries


def scan(shell: AnyShell, *options: object) -> Iterator[list[bytes]]:
    """Return the reply to each call of a full scan."""
    cursor = b"0"
    while True:
        cursor, found = shell("SCAN", cursor, *options)
        yield found
        if cursor == b"0":
            return


def fill(shell: AnyShell, count: int) -> list[bytes]:
    """Create keys and return them in scan order."""
    names = [b"%03d" % number for number in range(count)]
    shell("MSET", *(word for key in names for word in (key, "v")))
    return sorted(names, key=scan_position)


@pytest.mark.parametrize("count", [1, 3, 10, 99, 100, 101, 10_000])
def test_a_full_scan_returns_every_key_once(either: AnyShell, count: int) -> None:
    expected = fill(either, 100)
    found = [key for keys in scan(either, "COUNT", count) for key in keys]
    assert sorted(found) == sorted(expected)


def test_a_call_returns_count_keys(shell: Shell) -> None:
    fill(shell, 100)
    assert [len(keys) for keys in scan(shell)] == [10] * 10
    assert [len(keys) for keys in scan(shell, "COUNT", 30)] == [30, 30, 30, 10]


@pytest.mark.slow
def test_a_call_does_bounded_extra_work_if_few_keys_match(shell: Shell) -> None:
    for number in range(5000):
        shell.context.db.put(b"%d" % number, b"v")
    found = [len(keys) for keys in scan(shell, "MATCH", "*77")]
    assert sum(found) == 50
    assert len(found) < 15
    assert 5 <= len(list(scan(shell, "MATCH", "*nobody*"))) < 15


def test_a_selective_prefix_pattern_completes_in_one_call(shell: Shell) -> None:
    for number in range(5000):
        shell.context.db.put(b"%d" % number, b"v")
    shell("MSET", "user:1", "v", "user:2", "v", "user", "v", "uses", "v", b"\xff\xff1", "v")
    assert shell("SCAN", 0, "MATCH", "user:*", "COUNT", 1) == [b"0", [b"user:1", b"user:2"]]
    assert shell("SCAN", 0, "MATCH", b"\xff\xff*", "COUNT", 1) == [b"0", [b"\xff\xff1"]]
    assert shell("SCAN", 0, "MATCH", "zebra*", "COUNT", 1) == [b"0", []]


def test_a_scan_can_filter_by_type(either: AnyShell) -> None:
    either("MSET", "a", 1, "b", 2)
    either.put_collection(b"c")
    either("SET", "due", "v", "PXAT", 1)
    assert sorted(key for keys in scan(either, "TYPE", "string") for key in keys) == [b"a", b"b"]
    assert sorted(key for keys in scan(either, "type", "LIST", "MATCH", "*") for key in keys) == [b"c"]
    assert [key for keys in scan(either, "TYPE", "nothing") for key in keys] == []


@pytest.mark.parametrize("cursor", ["18446744073709551615", "-01", str(scan_index.POSITIONS)])
def test_an_unknown_cursor_restarts_the_scan(shell: Shell, cursor: str) -> None:
    shell("MSET", "a", 1, "b", 2)
    assert shell("SCAN", cursor)[1] == [b"a", b"b"]


@pytest.mark.parametrize("cursor", ["x", "1x", "18446744073709551616", "1.5"])
def test_an_invalid_cursor_is_rejected(either: AnyShell, cursor: str) -> None:
    assert either.error("SCAN", cursor) == "ERR invalid cursor"


def test_a_cursor_can_be_used_again(shell: Shell) -> None:
    names = fill(shell, 30)
    cursor, _ = shell("SCAN", 0)
    assert shell("SCAN", cursor)[1] == shell("SCAN", cursor)[1] == sorted(names[10:20])


def test_the_keys_around_a_cursor_may_be_deleted(shell: Shell) -> None:
    names = fill(shell, 30)
    cursor, found = shell("SCAN", 0)
    shell("DEL", *found, names[10])
    assert shell("SCAN", cursor)[1] == sorted(names[11:20])


def test_a_scan_continues_after_the_database_is_flushed(shell: Shell) -> None:
    fill(shell, 30)
    cursor, _ = shell("SCAN", 0)
    shell("FLUSHDB")
    assert shell("SCAN", cursor) == [b"0", []]


class FakeCollection:
    """A database modified during a scan, which tracks the surviving keys."""

    def __init__(self, shell: Shell, rng: random.Random) -> None:
        self._shell = shell
        self._rng = rng
        self._universe = [rng.choice([b"a:", b"b:", b"{a}:", b"a:{b}"]) + b"%d" % number for number in range(300)]
        self.keys: set[bytes] = set()
        self.throughout: set[bytes] = set()

    def begin(self) -> None:
        """Start tracking in `throughout` the keys that are never deleted."""
        self.throughout = self.keys.copy()

    def change(self) -> None:
        """Run one command."""
        rng, keys = self._rng, self.keys
        key, other = rng.choices(self._universe, k=2)
        chance = rng.random()
        if chance < 0.01:
            self._shell("FLUSHDB")
            keys.clear()
        elif chance < 0.03:
            self._shell("SWAPDB", 0, 1)
            self._shell("MSET", key, "v", other, "v")  # in the swapped-in database
            self._shell("SWAPDB", 1, 0)
        elif chance < 0.2 and key in keys:
            self._shell("RENAME", key, other)
            keys.remove(key)
            keys.add(other)
        elif chance < 0.3:
            many = rng.sample(self._universe, 50)
            self._shell("MSET", *(word for key in many for word in (key, "v")))
            keys.update(many)
        elif chance < 0.65:
            self._shell("SET", key, "v")
            keys.add(key)
        else:
            self._shell("DEL", key, other)
            keys -= {key, other}
        self.throughout &= keys


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(4)))
def test_a_scan_returns_every_key_that_exists_throughout(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """This holds under concurrent changes and varying COUNT. No missing key may be returned."""
    rng = random.Random(seed)
    monkeypatch.setattr(key_order, "RUN_KEYS", rng.choice([8, 1024]))
    monkeypatch.setattr(scan_index, "SINGLE_BUCKET_KEYS", rng.choice([30, 1024]))
    monkeypatch.setattr(scan_index, "MAX_BUCKET_KEYS", rng.choice([10, 100]))
    monkeypatch.setattr(scan_index, "DELETIONS_PER_SWEEP", 5)
    monkeypatch.setattr(scan_index, "SWEPT_KEYS", 20)
    monkeypatch.setattr(key_scans, "SCAN_BUDGET_KEYS", rng.choice([1, 60]))
    crowd = FakeCollection(shell, rng)
    for _ in range(60):
        crowd.change()
    pattern, first = rng.choice([(b"*", b""), (b"a:*", b"a:"), (b"{a}*", b"{a}")])
    for _ in range(2):
        crowd.begin()
        answered: set[bytes] = set()
        cursor = b"0"
        for _ in range(1000):
            cursor, found = shell("SCAN", cursor, "MATCH", pattern, "COUNT", rng.choice([5, 10, 50]))
            assert set(found) <= crowd.keys
            answered.update(found)
            if cursor == b"0":
                break
            for _ in range(rng.randrange(6)):
                crowd.change()
            shell.keyspace.maintain_indexes(rng.randrange(20))
        assert cursor == b"0", "it ends"
        assert {key for key in crowd.throughout if key.startswith(first)} <= answered


SCANNED = {"SSCAN": ("SADD", "SREM", 1), "HSCAN": ("HSET", "HDEL", 2), "ZSCAN": ("ZADD", "ZREM", 2)}
"""For each collection scan: the add and remove commands, and the reply elements per member."""


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("seed", range(tries(3)))
@pytest.mark.parametrize("name", SCANNED)
def test_a_collection_scan_returns_every_member_that_exists_throughout(
    shell: Shell, monkeypatch: pytest.MonkeyPatch, name: str, seed: int
) -> None:
    """This holds even if the collection is rebuilt in a different order."""
    add, remove, width = SCANNED[name]
    rng = random.Random(seed)
    monkeypatch.setattr(scan_order, "INDEXED_MEMBERS", rng.choice([9, 8192]))
    monkeypatch.setattr(scan_order, "BUCKET_MEMBERS", rng.choice([4, 128]))
    universe = [b"%065d" % number for number in range(100)]  # too long for a listpack

    def put(member: bytes) -> None:
        shell(add, "k", *{"SADD": [member], "HSET": [member, "1"], "ZADD": ["1", member]}[add])

    members = set(rng.sample(universe, 70))
    for member in sorted(members):
        put(member)
    throughout, answered, cursor = members.copy(), set(), b"0"
    while True:
        cursor, found = shell(name, "k", cursor, "COUNT", rng.choice([1, 3, 10]))
        assert set(found[::width]) <= members
        answered.update(found[::width])
        if cursor == b"0":
            break
        if rng.random() < 0.2:
            shell("DEL", "k")
            for member in rng.sample(sorted(members), len(members)):
                put(member)
        for member in rng.sample(universe, rng.randrange(6)):
            if member in members:
                shell(remove, "k", member)
                members.remove(member)
                throughout.discard(member)
            else:
                put(member)
                members.add(member)
    assert throughout <= answered

"""SCAN in key order."""

from __future__ import annotations

from random import Random

import pytest

from redraft.keyspace import key_cursors
from redraft.keyspace.key_cursors import KeyCursors
from support.world import Client, World

KEYS = sorted(b"%s:%d" % (prefix, number) for prefix in (b"a", b"b", b"c") for number in range(30))


@pytest.fixture
def client(world: World) -> Client:
    client = world.connect()
    client("MSET", *(word for key in reversed(KEYS) for word in (key, 1)))
    client("CONFIG", "SET", "scan-order", "key")
    return client


def finish(client: Client, cursor: bytes = b"0", *options: str) -> list[bytes]:
    found = []
    while True:
        cursor, keys = client("SCAN", cursor, *options)
        assert int(cursor) < 2**53
        found += keys
        if cursor == b"0":
            return found


def test_a_single_reply_is_sorted_in_slot_order_too(client: Client) -> None:
    client("CONFIG", "SET", "scan-order", "slot")
    assert client("SCAN", 0, "COUNT", 100) == [b"0", KEYS]


def test_keys_ascend_across_calls(client: Client) -> None:
    client("SET", "", 1)
    client("RPUSH", "list", 1)
    assert finish(client, b"0", "COUNT", "1") == [b"", *KEYS, b"list"]
    assert finish(client, b"0", "TYPE", "list") == [b"list"]
    assert finish(client, b"0", "MATCH", "b:*5") == [b"b:15", b"b:25", b"b:5"]
    assert client("SCAN", 0, "MATCH", "b:*", "COUNT", 30) == [b"0", KEYS[30:60]]


def test_a_cursor_outlives_its_key_and_works_in_scripts(client: Client) -> None:
    cursor, keys = client("SCAN", 0)
    client("DEL", *keys[5:])
    assert client("EVAL", "redis.call('DEL', 'x') return redis.call('SCAN', ARGV[1])", 0, cursor)[1] == KEYS[10:20]
    assert finish(client, cursor) == KEYS[10:]


@pytest.mark.parametrize(("before", "after"), [("key", "slot"), ("slot", "key")])
def test_changing_the_order_during_a_scan_misses_no_key(client: Client, before: str, after: str) -> None:
    client("CONFIG", "SET", "scan-order", before)
    cursor, keys = client("SCAN", 0)
    client("CONFIG", "SET", "scan-order", after)
    assert {*keys, *finish(client, cursor)} == {*KEYS}


def test_a_scan_starts_over_after_a_restart(world: World, client: Client) -> None:
    cursor, _ = client("SCAN", 0)
    world.restart()
    assert finish(world.connect(), cursor) == KEYS


@pytest.mark.parametrize("limit", ["MAX_CURSORS", "MAX_KEY_BYTES"])
def test_the_oldest_cursors_are_dropped(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(key_cursors, limit, 2)
    cursors = KeyCursors(Random(0), lambda: True)
    issued = [cursors.add(key) for key in (b"a", b"b", b"c")]
    assert [cursors.last_key(cursor) for cursor in issued] == [None, b"b", b"c"]

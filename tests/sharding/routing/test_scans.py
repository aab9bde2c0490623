"""A SCAN cursor is valid on every node, across restarts and leader changes. A call can span shards."""

from __future__ import annotations

import random

import pytest

from redraft.resp.budget import ReplyBudget
from redraft.sharding.routing import scan
from support.cross_shard import LAYOUTS, A, B, C, D, sharded_fleet
from support.fleet import Fleet, say
from support.tries import tries


def test_a_cursor_is_valid_on_every_node(fleet: Fleet) -> None:
    say(fleet, fleet[1].connect(), *[f"SET key:{number} x" for number in range(60)])
    clients = [fleet[node].connect() for node in (1, 2, 3)]
    [[cursor, first]] = say(fleet, clients[0], "SCAN 0 COUNT 20")  # type: ignore[misc]
    rest = [say(fleet, client, f"SCAN {cursor.decode()} COUNT 100") for client in clients]
    assert rest[0] == rest[1] == rest[2]
    [[end, found]] = rest[0]  # type: ignore[misc]
    assert (end, len(first), len(found), len({*first, *found})) == (b"0", 20, 40, 60)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(2)))
def test_a_scan_outlives_leaders_restarts_and_other_scans(fleet: Fleet, seed: int) -> None:
    rng = random.Random(seed)
    keys = {f"key:{number}" for number in range(100)}
    say(fleet, fleet[1].connect(), "MSET " + " ".join(f"{key} x" for key in sorted(keys)))
    throughout, answered, cursor = keys.copy(), set(), "0"
    for _ in range(200):
        client = fleet[rng.randrange(1, 4)].connect()
        [[after, found]] = say(fleet, client, f"SCAN {cursor} COUNT {rng.choice([1, 10, 20])}")  # type: ignore[misc]
        cursor = after.decode()
        answered.update(key.decode() for key in found)
        if cursor == "0":
            break
        key, other = f"key:{rng.randrange(200)}", f"key:{rng.randrange(200)}"
        say(fleet, client, f"DEL {key}", f"SET {other} x", "SCAN 0")
        throughout.discard(key)
        client.hang_up()
        if rng.random() < 0.2:
            node = rng.randrange(1, 4)
            fleet.kill(node)
            fleet.pass_time(3000)  # the others elect a new leader if this node led
            fleet.start(node)
            fleet.pass_time(200)
    assert cursor == "0"
    assert throughout <= answered


def pages_of(fleet: Fleet, options: str = "") -> list[list[str]]:
    client, cursor, pages = fleet[1].connect(), b"0", []
    while cursor != b"0" or not pages:
        [[cursor, keys]] = say(fleet, client, f"SCAN {cursor.decode()} {options}")
        pages.append([key.decode() for key in keys])
    return pages


def one_key_per_shard(layout: str) -> Fleet:
    fleet = sharded_fleet(layout)
    assert say(fleet, fleet[1].connect(), f"MSET {A} 1 {B} 1 {C} 1 {D} 1") == [b"OK"]
    return fleet


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", LAYOUTS)
def test_a_call_continues_into_the_next_shard_until_count_is_met(layout: str) -> None:
    fleet = one_key_per_shard(layout)
    assert pages_of(fleet) == [sorted([A, B, C, D])]
    assert pages_of(fleet, "COUNT 1 count 3") == [sorted([A, B, C]), [D]]
    assert pages_of(fleet, f"MATCH *{C}") == pages_of(fleet, f"MATCH {C}*") == [[C]]
    assert pages_of(fleet, "TYPE list") == [[]]
    client = fleet[1].connect()
    assert b"cmdstat_scan:calls=6," in say(fleet, client, "INFO commandstats")[0]
    assert "syntax" in str(say(fleet, client, "SCAN 0 COUNT")[0])
    say(fleet, client, *[f"SET other:{number} x" for number in range(91)])
    assert [*map(len, pages_of(fleet, "COUNT 30"))] == [30, 30, 30, 5]


def test_a_call_ends_at_the_maximum_of_ranges_or_the_reply_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    fleet = one_key_per_shard("one node")
    monkeypatch.setattr(scan, "MAX_RANGES", 2)
    assert pages_of(fleet) == [sorted([A, B]), sorted([C, D])]
    monkeypatch.setattr(ReplyBudget, "exceeds_limit", lambda _, size: size > 40)
    assert pages_of(fleet) == [[A], [B], [C], [D]]


def test_the_keys_before_an_unavailable_shard_are_returned() -> None:
    fleet = one_key_per_shard("remote")
    fleet.kill(3)
    client = fleet[1].connect()
    client.ask("SCAN 0")
    fleet.pass_time(8000)
    [[cursor, keys]] = client.replies()
    assert keys == sorted([A.encode(), B.encode()])
    client.ask(f"SCAN {cursor.decode()}")
    fleet.pass_time(8000)
    assert "CLUSTERDOWN" in str(client.replies()[0])


def test_a_client_may_close_between_two_shards() -> None:
    fleet = one_key_per_shard("replicated")
    for ticks in range(1, 10):
        client = fleet[1].connect()
        client.ask("SCAN 0")
        for _ in range(ticks):
            fleet.tick_all()
        client.hang_up()
        fleet.settle()
        assert not fleet[1].node.registry.sub_sessions


def scan_atomically(fleet: Fleet, how: str, arguments: str) -> list:
    """The reply to a SCAN in a transaction or a script."""
    if how == "transaction":
        return say(fleet, fleet[1].connect(), "MULTI", f"SCAN {arguments}", "EXEC")[-1][0]
    return say(fleet, fleet[1].connect(), f"EVAL return(redis.call('SCAN',unpack(ARGV))) 0 {arguments}")[0]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("layout", LAYOUTS)
@pytest.mark.parametrize("how", ["transaction", "script"])
@pytest.mark.parametrize("pattern", ["*", "key:*"])
def test_a_page_of_a_transaction_or_script_has_count_keys_in_total(layout: str, how: str, pattern: str) -> None:
    fleet = sharded_fleet(layout)
    keys = [f"key:{number}" for number in range(1900)]
    say(fleet, fleet[1].connect(), "MSET " + " ".join(f"{key} x" for key in keys))
    cursor, pages = b"0", []
    while cursor != b"0" or not pages:
        cursor, page = scan_atomically(fleet, how, f"{cursor.decode()} MATCH {pattern} COUNT 800")
        pages.append(page)
    assert [*map(len, pages)] == [800, 800, 300]
    assert sorted(key.decode() for page in pages for key in page) == sorted(keys)


@pytest.mark.parametrize("how", ["transaction", "script"])
def test_a_few_keys_with_a_prefix_come_in_one_page_from_all_shards(how: str) -> None:
    fleet = sharded_fleet()
    keys = sorted(f"key:{number}" for number in range(100))
    say(fleet, fleet[1].connect(), "MSET " + " ".join(f"{key} x" for key in keys))
    assert scan_atomically(fleet, how, "0 MATCH key:* COUNT 5") == [b"0", [key.encode() for key in keys]]

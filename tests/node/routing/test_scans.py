"""A SCAN cursor is valid on every node, across restarts and leader changes."""

from __future__ import annotations

import random

import pytest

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

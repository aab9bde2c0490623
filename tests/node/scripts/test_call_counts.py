"""INFO commandstats counts each call of a script once."""

from __future__ import annotations

import re

from support.cross_shard import sharded_fleet
from support.fleet import say
from support.world import World


def counts(client, name):
    found = re.search(rf"cmdstat_{name}:calls=(\d+).*failed_calls=(\d+)", client("INFO commandstats").decode())
    return tuple(map(int, found.groups())) if found else (0, 0)


def test_reads_and_writes_without_effect_are_counted():
    client = World().connect()
    client("EVAL", "for _ = 1, 3 do redis.call('SETNX', 'a', 'x') end redis.pcall('INCR', 'a')", 0)
    for name in "EVAL", "EVAL_RO":
        client(name, "redis.call('GET', 'a') redis.pcall('LLEN', 'a')", 0)
    assert [counts(client, name) for name in ("setnx", "incr", "get", "llen")] == [(3, 0), (1, 1), (2, 0), (2, 2)]


def test_a_cross_shard_script_is_counted_at_the_node_of_its_client():
    fleet = sharded_fleet()
    clients = [world.connect() for world in fleet.worlds.values()]
    script = "return{redis.call('STRLEN',KEYS[1]),redis.call('STRLEN',KEYS[2]),redis.call('INCR',KEYS[2])}"
    assert say(fleet, clients[0], f"EVAL {script} 2 a b") == [[0, 0, 1]]
    first, *others = (counts(client, "strlen") for client in clients)
    assert (first, set(others)) == ((2, 0), {(0, 0)})

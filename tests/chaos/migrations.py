"""Migrates the slots of keys that cross-shard transactions lock while every node reads them one by one."""

from __future__ import annotations

import random
import time
from collections import Counter

from chaos.load import Load
from chaos.nodes import Nodes
from redraft.slots import key_slot

SECONDS = 10.0
READERS = 2
READERS_AT_GATEWAY = 6
WRITERS = 1
"""Additional clients for each node."""
ROUTES = ("replicas", "other members", "gateways")


def move_contended(nodes: Nodes, load: Load, random_: random.Random) -> str:
    """Move one slot after another under additional load, and report how many reads of a moving key each kind of node
    answered. Raises TimeoutError."""
    readers = [*nodes.ids * READERS, *nodes.gateways * READERS_AT_GATEWAY]
    moves, reads, end = 0, Counter[str](), time.monotonic() + SECONDS
    with load.contending(readers, nodes.serving * WRITERS):
        while time.monotonic() < end:
            key, asked = random_.choice(load.contended_keys()), random_.choice(nodes.ids)
            slot, shards = key_slot(key.encode()), nodes.shards.reported(asked)
            source = nodes.shards.owner(asked, slot)
            others = [shard["id"] for shard in shards if shard["id"] != source]
            if source is None or not others:
                load.wait(0.1)
                continue
            replicas = next((shard["replicas"] for shard in shards if shard["id"] == source), [])
            before = {node: load.single_reads[node, key] for node in nodes.serving}
            moves += isinstance(nodes.ask(asked, "REDRAFT", "MOVE", str(slot), str(random_.choice(others))), list)
            nodes.shards.wait_until_no_slots_move()
            for node, count in before.items():
                route = ROUTES[2 if node in nodes.gateways else nodes.id_of(node) not in replicas]
                reads[route] += load.single_reads[node, key] - count
    return f"{moves} migrations; reads of a moving key: {', '.join(f'{reads[each]} at {each}' for each in ROUTES)}"

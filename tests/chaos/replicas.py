"""Moves replicas between nodes and kills nodes during the moves."""

from __future__ import annotations

import random
from collections.abc import Callable

from chaos.nodes import Nodes
from chaos.shards import COPIES

ROUNDS = 3
SHARDS = 4
"""So many are given away at once."""
ASKING_SECONDS = 0.05
"""Nobody waits for the answer, which comes when a shard has arrived."""
PAUSES_SECONDS = (0.05, 0.3, 1.0)


def shuffle(nodes: Nodes, random_: random.Random, wait: Callable[[float], None]) -> str:
    """Have several shards held by other nodes, and kill a node a moment later; again and again, before they have
    arrived. Every disk is kept, so nothing that was acknowledged may be lost."""
    killed = []
    for _ in range(ROUNDS):
        there = nodes.shards.there()
        for shard in random_.sample(range(1, there + 1), min(there, SHARDS)):
            chosen = [str(nodes.id_of(node)) for node in random_.sample(nodes.ids, min(COPIES, len(nodes.ids)))]
            nodes.ask(random_.choice(nodes.ids), "REDRAFT", "REPLICAS", str(shard), *chosen, seconds=ASKING_SECONDS)
        wait(random_.choice(PAUSES_SECONDS))
        node = random_.choice(nodes.ids)
        nodes.kill(node)
        killed.append(node)
        wait(random_.choice(PAUSES_SECONDS))
        nodes.start_all()
    return f"nodes {killed}"

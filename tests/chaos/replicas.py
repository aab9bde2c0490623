"""Moves replicas between nodes, changes their number, and kills nodes during the moves."""

from __future__ import annotations

import random
from collections.abc import Callable

from chaos.nodes import Nodes
from chaos.shards import COPIES

ROUNDS, RESTORE_ATTEMPTS = 3, 30
SHARDS = 4
"""Shards reassigned per round."""
ASKING_SECONDS = 0.05
"""A short timeout: the reply comes only when the move completes and is not needed."""
PAUSES_SECONDS = (0.05, 0.3, 1.0)


def shuffle(nodes: Nodes, random_: random.Random, wait: Callable[[float], None]) -> str:
    """Repeatedly reassign replicas and kill a node before the moves finish. All disks survive, so no acknowledged write
    may be lost."""
    killed = []
    for _ in range(ROUNDS):
        there = nodes.shards.there()
        nodes.ask(random_.choice(nodes.ids), "CONFIG", "SET", "replicas", random_.choice(("2", str(COPIES), "all")))
        for shard in random_.sample(range(1, there + 1), min(there, SHARDS)):
            chosen = [str(nodes.id_of(node)) for node in random_.sample(nodes.ids, min(COPIES, len(nodes.ids)))]
            nodes.ask(
                random_.choice(nodes.ids), "REDRAFT", "REPLICAS", str(shard), *chosen, "FORCE", seconds=ASKING_SECONDS
            )
        wait(random_.choice(PAUSES_SECONDS))
        node = random_.choice(nodes.ids)
        nodes.kill(node)
        killed.append(node)
        wait(random_.choice(PAUSES_SECONDS))
        nodes.start_all()
    for _ in range(RESTORE_ATTEMPTS):
        if nodes.ask(random_.choice(nodes.ids), "CONFIG", "SET", "replicas", str(COPIES), seconds=10) == b"OK":
            break
        wait(1)
    return f"nodes {killed}"

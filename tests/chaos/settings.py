"""Varies settings between nodes, on restart and by CONFIG SET. No guarantee depends on them."""

from __future__ import annotations

from random import Random

LIVE = {
    "heartbeat-interval": ("30", "50", "100"),
    "election-timeout": ("400", "500", "1000", "2000"),
    "max-clock-drift": ("50", "100", "200"),
    "flush-dirty-keys": ("50", "500", "100000"),
    "log-retain-entries": ("0", "300", "10000"),
    "max-uncommitted-bytes": ("1mb", "64mb"),
    "list-max-listpack-size": ("-2", "3"),
    "hash-max-listpack-entries": ("1", "512"),
    "hz": ("1", "10", "500"),
}
"""The options and values for CONFIG SET."""
AT_START = {**LIVE, "databases": ("16", "20", "64")}
DIFFERS = 0.2
"""Probability that a node overrides an option."""


def arguments(random: Random) -> list[str]:
    """Return random option overrides for one node start."""
    chosen = [name for name in AT_START if random.random() < DIFFERS]
    return [word for name in chosen for word in (f"--{name}", random.choice(AT_START[name]))]


def change(random: Random) -> list[str]:
    """Return random arguments for CONFIG SET."""
    return [word for name in random.sample(list(LIVE), 3) for word in (name, random.choice(LIVE[name]))]

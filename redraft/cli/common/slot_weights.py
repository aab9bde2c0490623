"""What each slot weighs for `redraft rebalance`: its keys, their bytes, or the time that its commands take.

The shards' leaders tell keys and bytes. Load is asked of every node, since followers execute reads too; and twice,
since CLUSTER SLOT-STATS counts from when it was turned on, and only what clients ask for now matters.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager

from redraft.cli.common.client import Asked, maps, pairs
from redraft.errors import UserError
from redraft.ids import SLOT_COUNT

SLOTS_AT_ONCE = 512
"""So many slots' keys are counted at a time: that takes a leader few milliseconds for each million of its keys."""
LOAD_SECONDS = 10.0
"""How long the load is watched."""
LEAST_LOAD_US = 20_000
"""Less time than this, spent on all slots together, says nothing of where the load is."""
NEAR_LOAD = 0.1
"""By this fraction a shard's load may miss its share: two measurements of the same load differ."""

Reach = Callable[[str], AbstractContextManager[Asked]]
"""Connects to the node of an address."""


def told_by_slot(node: Asked, command: str) -> dict[int, int]:
    """What REDRAFT SLOT-KEYS or SLOT-BYTES says of all slots that have keys. Raises UserError."""
    found: dict[int, int] = {}
    for first in range(0, SLOT_COUNT, SLOTS_AT_ONCE):
        counts = iter(node("REDRAFT", command, str(first), str(first + SLOTS_AT_ONCE - 1)))
        found |= dict(zip(counts, counts, strict=True))
    return found


def load_by_slot(node: Asked, reach: Reach) -> Counter[int]:
    """The microseconds that all nodes spend on each slot in `LOAD_SECONDS`. Raises UserError."""
    addresses = [each["address"] for each in maps(pairs(node("REDRAFT", "TABLE"))["nodes"])]
    before = {address: _spent_us(address, reach) for address in addresses}
    time.sleep(LOAD_SECONDS)
    load = Counter[int]()
    for address in addresses:
        load += _spent_us(address, reach) - before[address]
    if load.total() < LEAST_LOAD_US:
        spent = f"{load.total() / 1000:.0f} ms in {LOAD_SECONDS:.0f} s"
        raise UserError(f"redraft: commands took {spent}, too little to go by; say --by keys or bytes", exit_code=4)
    return load


def _spent_us(address: str, reach: Reach) -> Counter[int]:
    with reach(address) as node:
        told = {slot: pairs(row) for slot, row in node("CLUSTER", "SLOT-STATS", "SLOTSRANGE", "0", str(SLOT_COUNT - 1))}
    if any("cpu-usec" not in row for row in told.values()):
        advice = "say CONFIG SET cluster-slot-stats-enabled yes to every node"
        raise UserError(f"redraft: {address} does not count the load of slots: {advice}", exit_code=4)
    return Counter({slot: row["cpu-usec"] for slot, row in told.items()})

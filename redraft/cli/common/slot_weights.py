"""Per-slot weights for `redraft rebalance`: key count, bytes or CPU time.

Shard leaders report keys and bytes. CPU time is collected from every node, since followers also execute reads. It is
sampled twice, because CLUSTER SLOT-STATS is cumulative and only the current load matters.
"""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager

from redraft.cli.common.client import CommandSender, maps, pairs
from redraft.errors import EXIT_REFUSED, UserError
from redraft.ids import SLOT_COUNT

BATCH_SLOTS = 512
"""Slots per request. One request costs a leader a few milliseconds per million keys that it holds."""
LOAD_SECONDS = 10.0
"""The interval between the two load samples."""
MIN_LOAD_US = 20_000
"""The minimum total CPU time for a meaningful load measurement."""
LOAD_TOLERANCE = 0.1
"""The tolerated relative deviation from an even load, which allows for measurement noise."""

Connect = Callable[[str], AbstractContextManager[CommandSender]]
"""Connects to the node at an address."""


def weights_by_slot(node: CommandSender, command: str) -> dict[int, int]:
    """The REDRAFT SLOT-KEYS or SLOT-BYTES value of every non-empty slot. Raises UserError."""
    found: dict[int, int] = {}
    for first in range(0, SLOT_COUNT, BATCH_SLOTS):
        counts = iter(node("REDRAFT", command, str(first), str(first + BATCH_SLOTS - 1)))
        found |= dict(zip(counts, counts, strict=True))
    return found


def load_by_slot(node: CommandSender, connector: Connect) -> Counter[int]:
    """The microseconds that all nodes spend on each slot in `LOAD_SECONDS`. Raises UserError."""
    addresses = [each["address"] for each in maps(pairs(node("REDRAFT", "TABLE"))["nodes"])]
    before = {address: _spent_us(address, connector) for address in addresses}
    time.sleep(LOAD_SECONDS)
    load = Counter[int]()
    for address in addresses:
        load += _spent_us(address, connector) - before[address]
    if load.total() < MIN_LOAD_US:
        spent = f"{load.total() / 1000:.0f} ms in {LOAD_SECONDS:.0f} s"
        raise UserError(
            f"commands took {spent}, too little load to measure; use --by keys or bytes", exit_code=EXIT_REFUSED
        )
    return load


def _spent_us(address: str, connector: Connect) -> Counter[int]:
    with connector(address) as node:
        stats = {
            slot: pairs(row) for slot, row in node("CLUSTER", "SLOT-STATS", "SLOTSRANGE", "0", str(SLOT_COUNT - 1))
        }
    if any("cpu-usec" not in row for row in stats.values()):
        advice = "run CONFIG SET cluster-slot-stats-enabled yes on every node"
        raise UserError(f"slot statistics are disabled at {address}; {advice}", exit_code=EXIT_REFUSED)
    return Counter({slot: row["cpu-usec"] for slot, row in stats.items()})

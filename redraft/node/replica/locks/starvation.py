"""Lets a request through that needs the keys of many busy queues, of which one is always reserved.

After an election timeout it is *starved*. Other requests may then not write those of its keys that are awaited, so the
reservations end and no new ones begin. Waiters and other starved requests are exempt, which rules out deadlock.
"""

from __future__ import annotations

from collections.abc import Hashable

from redraft.keyspace.key_set import KeySet
from redraft.keyspace.waiters import DbKey
from redraft.node.replica.locks.waiter_keys import WaiterKeys

LEASE_TICKS = 3


class StarvedRequests:
    """The starved requests of one shard. A transaction stays among them while it gives up its lock for a waiter."""

    def __init__(self, waiter_keys: WaiterKeys) -> None:
        self._waiter_keys = waiter_keys
        self.leases: dict[Hashable, tuple[KeySet, int]] = {}
        """By turn or transaction id, the keys and the remaining heartbeat intervals."""

    def renew(self, request: Hashable, keys: KeySet) -> None:
        """Count a request as starved for `LEASE_TICKS`. Without keys, it no longer is."""
        if keys:
            self.leases[request] = keys, LEASE_TICKS
        else:
            self.leases.pop(request, None)

    def tick(self) -> None:
        """End the leases that were not renewed."""
        self.leases = {request: (keys, ticks - 1) for request, (keys, ticks) in self.leases.items() if ticks > 1}

    def withheld(self) -> set[DbKey]:
        """The keys that others may not write."""
        awaited, found = self._waiter_keys.awaited(), set[DbKey]()
        for keys, _ in self.leases.values():
            found |= awaited if keys.is_whole else awaited & keys.names()
        return self._waiter_keys.linked(found)

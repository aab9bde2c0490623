"""Numbers for transactions and lock requests."""

from __future__ import annotations

from itertools import count
from random import Random


class Tickets:
    """A random start keeps the numbers unique across nodes and restarts."""

    def __init__(self, seed: str) -> None:
        self.numbers = count(Random(seed).getrandbits(62) + 1)
        self.owners: dict[int, int] = {}
        """The transaction of each current lock request."""

    def issue(self, transaction_id: int) -> int:
        """Number a transaction's lock request."""
        ticket = next(self.numbers)
        self.owners[ticket] = transaction_id
        return ticket

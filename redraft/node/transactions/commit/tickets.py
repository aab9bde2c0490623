"""Numbers for transactions and lock requests."""

from __future__ import annotations

from itertools import count
from random import Random

from redraft.keyspace.reply_cache import RequestId


class Tickets:
    """A random start keeps the numbers unique across nodes and restarts."""

    def __init__(self, seed: str) -> None:
        self.numbers = count(Random(seed).getrandbits(62) + 1)
        self._sender = next(self.numbers)
        self._sessions = count()
        self._free_sessions: list[int] = []
        self.owners: dict[int, int] = {}
        """The transaction of each current lock request."""

    def open_request(self) -> RequestId:
        """Name a transaction's recorded replies. They replace those of one that has ended."""
        session = self._free_sessions.pop() if self._free_sessions else next(self._sessions)
        return RequestId(self._sender, session, next(self.numbers) - self._sender)

    def close_request(self, request: RequestId) -> None:
        """Allow a transaction's replies to be replaced."""
        self._free_sessions.append(request.session)

    def issue(self, transaction_id: int) -> int:
        """Number a transaction's lock request."""
        ticket = next(self.numbers)
        self.owners[ticket] = transaction_id
        return ticket

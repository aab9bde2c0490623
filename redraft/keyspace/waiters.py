"""Waiters: blocked commands that wait for keys and are served in FIFO order.

Every replica must give a pushed element to the same client, so waiters are replicated state. The BLPOP entry registers
a waiter and the push entry serves it. A timeout, CLIENT UNBLOCK or a disconnect cancels it with another entry. The
leader picks the waiter's token in advance, so it can cancel a wait whose entry has not been applied yet.

A blocked XREAD consumes nothing, so it is a *local* waiter: it is not logged and exists on one node only, in the same
queue as the others.

A command whose keys span shards has a *placeholder* in each of them. It holds the command's queue position, but the
shard never executes it: the client's node does (`node.transactions.blocking`).

While there are waiters, the keyspace reports each key before it changes (`touch`), and that key's waiters are retried
after the command. Without waiters this costs nothing.

After a failover, the command is retried on the new leader with its original start time and keeps its queue position.

Invariants (`check`): `by_token` is ordered by `began_ms`, then by arrival; `by_key` indexes exactly the keys of those
waiters, in the same order.

`shard.executor` serves waiters, and `node.replica.access.blocking` manages their clients.
"""

from __future__ import annotations

import msgspec

ListEnd = tuple["DbKey", bool]
"""A list, and whether its left end is meant."""
DbKey = tuple[int, bytes]
"""(database, key)"""


class Waiter(msgspec.Struct, array_like=True):
    """One blocked command."""

    token: int
    database: int
    keys: list[bytes]
    """The keys to wait for. Any one of them can unblock the command."""
    argv: list[bytes]
    """The command to try again; arguments that meant "now" (XREAD's `$`) are replaced with fixed values."""
    type_name: bytes
    """The key type that can unblock the command (`list`, `zset`, `stream`)."""
    timeout_ms: int
    """The client's timeout; 0 means none."""
    needs_key: bool = False
    """Whether deleting a key unblocks the command (XREADGROUP)."""
    local: bool = False
    began_ms: int = 0
    """The time on the replicated clock when the client started waiting."""
    node: int = 0
    """For a placeholder, the client's node; otherwise 0."""


class Waiters(msgspec.Struct, eq=False):
    """The waiters of one shard."""

    by_token: dict[int, Waiter] = {}
    by_key: dict[DbKey, dict[int, Waiter]] = {}
    placeholders: dict[int, Waiter] = {}
    """The placeholders by token, in no particular order."""
    version: object = msgspec.field(default_factory=object)
    """Replaced whenever a waiter is added or removed."""
    _touched: dict[DbKey, bool] = {}
    _claim_keys: set[DbKey] = set()
    claim_changes: dict[DbKey, None] = {}
    """The keys given to `watch_claims` whose value or waiters have changed. This is not replicated state."""

    def __len__(self) -> int:
        return len(self.by_token)

    def add(self, waiter: Waiter) -> None:
        """Queue a waiter behind all that have waited at least as long. Its token must be new."""
        is_last = not self.by_token or next(reversed(self.by_token.values())).began_ms <= waiter.began_ms
        self.by_token[waiter.token] = waiter
        self.version = object()
        if waiter.node:
            self.placeholders[waiter.token] = waiter
        if not is_last:
            self.by_token = _in_order(self.by_token)
        for key in waiter.keys:
            db_key = (waiter.database, key)
            queue = self.by_key.setdefault(db_key, {})
            queue[waiter.token] = waiter
            if not is_last:
                self.by_key[db_key] = _in_order(queue)

    def remove(self, token: int) -> Waiter | None:
        """Remove and return the waiter with this token; None if there is none."""
        waiter = self.by_token.pop(token, None)
        if waiter is None:
            return None
        self.placeholders.pop(token, None)
        self.version = object()
        for key in dict.fromkeys(waiter.keys):
            db_key = (waiter.database, key)
            others = self.by_key[db_key]
            del others[token]
            if db_key in self._claim_keys:
                self.claim_changes[db_key] = None
            if not others:
                self._claim_keys.discard(db_key)
                del self.by_key[db_key]
                self._touched.pop(db_key, None)
            elif waiter.node:
                self._touched.setdefault(db_key, False)  # the waiters behind it may be next
        return waiter

    def copy(self) -> Waiters:
        """An independent copy with the same waiters in the same order."""
        clone = Waiters()
        if self.by_token:
            clone.version = self.version
            clone.by_token = self.by_token.copy()
            clone.placeholders = self.placeholders.copy()
            clone.by_key = {db_key: waiters.copy() for db_key, waiters in self.by_key.items()}
            clone._claim_keys = self._claim_keys.copy()
            clone.claim_changes = self.claim_changes.copy()
        return clone

    def at(self, db_key: DbKey) -> list[Waiter]:
        """The waiters for a key, in FIFO order."""
        return list(self.by_key.get(db_key, {}).values())

    def touch(self, database: int, key: bytes) -> None:
        """Record that a key is about to change."""
        db_key = (database, key)
        if db_key in self.by_key:
            self._touched[db_key] = True
            if db_key in self._claim_keys:
                self.claim_changes[db_key] = None

    def touch_state(self, db_key: DbKey) -> bool | None:
        """A key's value in `take_touched`; None if it is untouched."""
        return self._touched.get(db_key)

    def untouch(self, db_key: DbKey, state: bool | None) -> None:
        """Restore an earlier `touch_state`. A queue with a placeholder is scanned all the same."""
        if state is None and self.placeholders.keys().isdisjoint(self.by_key.get(db_key, {}).keys()):
            self._touched.pop(db_key, None)
        elif db_key in self._touched:
            self._touched[db_key] = bool(state)

    def watch_claims(self, waiter: Waiter) -> None:
        """Report the keys of a blocked XREADGROUP CLAIM in `claim_changes`, for as long as they have waiters."""
        for key in waiter.keys:
            self._claim_keys.add((waiter.database, key))
            self.claim_changes[waiter.database, key] = None

    def take_claim_changes(self) -> dict[DbKey, None]:
        """Return and reset `claim_changes`."""
        changes, self.claim_changes = self.claim_changes, {}
        return changes

    def touch_database(self, database: int) -> None:
        """Touch all awaited keys of a database. To be deterministic, the order depends only on the current waiters, and
        local waiters come last because other replicas do not have them."""
        for waiter in sorted(self.by_token.values(), key=lambda waiter: waiter.local):
            if waiter.database == database:
                for key in waiter.keys:
                    self.touch(database, key)

    def take_touched(self) -> dict[DbKey, bool]:
        """Return and reset the awaited keys touched since the last call, in order. The value is False if a key has
        no new data, and only its reservations may have changed."""
        touched, self._touched = self._touched, {}
        return touched

    def replicated(self) -> list[Waiter]:
        """The waiters that are part of the replicated state."""
        return [waiter for waiter in self.by_token.values() if not waiter.local]

    def check(self) -> None:
        """Assert the invariants."""
        db_keys: dict[DbKey, dict[int, Waiter]] = {}
        for waiter in self.by_token.values():
            for key in waiter.keys:
                db_keys.setdefault((waiter.database, key), {})[waiter.token] = waiter
        began = [waiter.began_ms for waiter in self.by_token.values()]
        assert began == sorted(began)
        assert self.placeholders == {token: waiter for token, waiter in self.by_token.items() if waiter.node}
        assert db_keys == self.by_key
        assert [list(each) for each in db_keys.values()] == [list(self.by_key[db_key]) for db_key in db_keys]


def _in_order(waiters: dict[int, Waiter]) -> dict[int, Waiter]:
    return dict(sorted(waiters.items(), key=lambda item: item[1].began_ms))

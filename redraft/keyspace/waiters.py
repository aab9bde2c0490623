"""Waiters: blocked commands that wait for keys and are served in FIFO order.

Every replica must give a pushed element to the same client, so waiters are replicated state. The BLPOP entry registers
a waiter and the push entry serves it. A timeout, CLIENT UNBLOCK or a disconnect cancels it with another entry. The
leader picks the waiter's token in advance, so it can cancel a wait whose entry has not been applied yet.

A blocked XREAD consumes nothing, so it is a *local* waiter: it is not logged and exists on one node only, in the same
queue as the others.

A command whose keys span shards has a *placeholder* in each of them. It holds the command's queue position, but the
shard never executes it: the client's node does (`sharding.transactions.blocking`).

While there are waiters, the keyspace reports each key before it changes (`touch`), and that key's waiters are retried
after the command. Without waiters this costs nothing.

After a failover, the command is retried on the new leader with its original start time and keeps its queue position.

A key's queue is divided into *lanes* of waiters that want the same from it. Once one of them gets nothing, the rest of
its lane need not be visited, so a write costs the same however many others wait. For the same reason, a change that
adds no data concerns only the lanes of its consumer group. BLMOVEM EXACTLY may wait on a list that is not empty. It has
a lane for each count, so those who need fewer elements pass it.

Invariants (`check`): `by_key` indexes exactly the keys of all waiters; a lane is in order of `began_ms` and arrival,
and one of XREADs first in order of their stream ids.

`shard.executor` serves waiters, and `node.replica.access.blocking` manages their clients.
"""

from __future__ import annotations

import re
from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterator
from heapq import heappop, heapreplace, merge
from operator import itemgetter
from typing import NamedTuple

import msgspec

MAX_SHORT_LANE = 8
"""Redis 8 retries every reader of a stream, since one may find something in its other keys. That is done for lanes up
to this length. It affects how entries are applied."""

ListEnd = tuple["DbKey", bool]
"""A list, and whether its left end is meant."""
DbKey = tuple[int, bytes]
"""(database, key)"""
Groups = frozenset[bytes | None] | None
"""The consumer groups that a change concerns, among which None stands for the pops. Instead of a set, None means that
the key may have new data for any waiter."""
_STREAM_ID = re.compile(rb"(\d{1,20})-(\d{1,20})")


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
    is_shared: bool = False
    """Whether it is a placeholder for any number of commands. From feature level 32."""

    @property
    def consumes(self) -> bool:
        """Whether others cannot get the same elements. Only XREAD does not consume."""
        return self.needs_key or self.type_name != b"stream"


class Lane(NamedTuple):
    """What a waiter wants from one key."""

    type_name: bytes
    are_placeholders: bool
    group: bytes | None = None
    claim_ms: int | None = None
    after: bytes | None = None
    """Set for XREAD, which is the only waiter that consumes nothing: empty for one plain id, otherwise its ids."""
    minimum: int = 1
    """The length that a list must have."""


_Place = tuple[int, int, Waiter]
"""A waiter behind its `began_ms` and the number of its arrival. In a lane, an XREAD has its id in the higher bits."""


def _lanes_of(place: _Place) -> dict[bytes, tuple[Lane, _Place]]:
    """A waiter's lane at each of its keys, and its place there."""
    began_ms, arrival, waiter = place
    if waiter.consumes:
        return dict.fromkeys(waiter.keys, (_consumer_lane(waiter), place))
    ids: dict[bytes, bytes] = {}
    for key, after in zip(waiter.keys, waiter.argv[-len(waiter.keys) :], strict=True):
        ids[key] = ids[key] + b" " + after if key in ids else after
    lanes = {}
    for key, after in ids.items():
        plain = _STREAM_ID.fullmatch(after)
        rank = int(plain[1]) << 128 | int(plain[2]) << 64 | began_ms if plain else began_ms
        lanes[key] = Lane(waiter.type_name, bool(waiter.node), after=b"" if plain else after), (rank, arrival, waiter)
    return lanes


def _consumer_lane(waiter: Waiter) -> Lane:
    """It must agree with `commands.blocking_calls.parse_blocking`, which is in a higher layer."""
    argv, type_name, is_placeholder = waiter.argv, waiter.type_name, bool(waiter.node)
    if type_name != b"stream":
        if len(argv) == 9 and argv[0].lower() == b"blmovem" and argv[6].lower() == b"exactly":
            return Lane(type_name, is_placeholder, minimum=int(argv[7]))
        return Lane(type_name, is_placeholder)
    options, at = {}, 1
    while (word := argv[at].lower()) != b"streams":
        options[word] = argv[at + 1]
        at += {b"noack": 1, b"group": 3}.get(word, 2)
    claim_ms = int(options[b"claim"]) if b"claim" in options else None
    return Lane(type_name, is_placeholder, options[b"group"], claim_ms)


def _mark(changes: dict[DbKey, Groups], db_key: DbKey, groups: Groups) -> None:
    earlier = changes.get(db_key, groups)
    changes[db_key] = None if earlier is None or groups is None else earlier | groups


class Waiters(msgspec.Struct, eq=False):
    """The waiters of one shard."""

    by_token: dict[int, Waiter] = {}
    """In no particular order."""
    by_key: dict[DbKey, dict[Lane, list[_Place]]] = {}
    by_group: dict[tuple[DbKey, bytes | None], dict[Lane, list[_Place]]] = {}
    """The consuming lanes again, by their consumer group."""
    placeholders: dict[int, Waiter] = {}
    placeholder_counts: dict[DbKey, int] = {}
    """The keys that have placeholders."""
    version: object = msgspec.field(default_factory=object)
    """Replaced whenever a waiter is added or removed."""
    added: dict[int, Waiter] = {}
    removed: dict[int, None] = {}
    """The net changes since an index (`node.replica.locks.waiter_keys`) last cleared these two."""
    is_lane_exhausted: bool = False
    """Set while a waiter from `at` is handled, if the key has nothing for the rest of its lane in case it stays."""
    changed_groups: Groups = None
    """What `touch` reports. A change of a stream that adds no entry sets it for its duration."""
    claim_changes: dict[DbKey, Groups] = {}
    """The keys given to `watch_claims` with a changed value or a new waiter. This is not replicated state."""
    _claim_keys: set[DbKey] = set()
    _touched: dict[DbKey, Groups] = {}
    _places: dict[int, _Place] = {}
    _arrivals: int = 0
    _saved: tuple[object, dict[DbKey, Groups], dict[DbKey, Groups]] | None = None
    _journal: list[_Place] = []
    """The waiters that were added or removed since `save`."""

    def __len__(self) -> int:
        return len(self.by_token)

    def add(self, waiter: Waiter) -> None:
        """Queue a waiter behind all that have waited at least as long. Its token must be new."""
        self._arrivals += 1
        self._insert((waiter.began_ms, self._arrivals, waiter))

    def _insert(self, place: _Place) -> None:
        waiter, counts = place[2], self.placeholder_counts
        self.by_token[waiter.token] = self.added[waiter.token] = waiter
        self._places[waiter.token], self.version = place, object()
        if self._saved is not None:
            self._journal.append(place)
        if waiter.node:
            self.placeholders[waiter.token] = waiter
        for key, (lane, in_lane) in _lanes_of(place).items():
            db_key = (waiter.database, key)
            insort(places := self.by_key.setdefault(db_key, {}).setdefault(lane, []), in_lane)
            if len(places) == 1 and lane.after is None:
                self.by_group.setdefault((db_key, lane.group), {})[lane] = places
            if waiter.node:
                counts[db_key] = counts.get(db_key, 0) + 1

    def remove(self, token: int) -> Waiter | None:
        """Remove and return the waiter with this token; None if there is none."""
        waiter = self.by_token.pop(token, None)
        if waiter is None:
            return None
        self.placeholders.pop(token, None)
        place, counts, self.version = self._places.pop(token), self.placeholder_counts, object()
        if self.added.pop(token, None) is None:
            self.removed[token] = None
        if self._saved is not None:
            self._journal.append(place)
        for key, (lane, in_lane) in _lanes_of(place).items():
            db_key = (waiter.database, key)
            lanes = self.by_key[db_key]
            if len(places := lanes[lane]) > 1:
                del places[bisect_left(places, in_lane)]
            else:
                del lanes[lane]
                if lane.after is None and len(rivals := self.by_group.pop((db_key, lane.group))) > 1:
                    del rivals[lane]
                    self.by_group[db_key, lane.group] = rivals
            if waiter.node and (others := counts.pop(db_key) - 1):
                counts[db_key] = others
            if not lanes:
                if db_key in self._claim_keys:
                    self._claim_keys.remove(db_key)
                    self.claim_changes[db_key] = None
                del self.by_key[db_key]
                self._touched.pop(db_key, None)
            elif waiter.node:
                _mark(self._touched, db_key, frozenset([lane.group]))  # the waiters behind it may be next
        return waiter

    def save(self) -> None:
        """Record the changes from now on, for `restore`."""
        self._saved = self.version, self._touched, self.claim_changes
        self._touched, self.claim_changes = {}, {}

    def restore(self) -> None:
        """Undo the changes since `save`."""
        saved, self._saved = self._saved, None
        assert saved is not None
        while self._journal:
            waiter = (place := self._journal.pop())[2]
            if self.remove(waiter.token) is None:
                self._insert(place)
                if waiter.needs_key and _consumer_lane(waiter).claim_ms is not None:
                    self.watch_claims(waiter)
        self.version, self._touched, self.claim_changes = saved

    def at(self, db_key: DbKey, groups: Groups = None) -> Iterator[Waiter]:
        """Yield the waiters that a key may serve, in order. The caller handles each before it asks for the next.
        A pop that stays ends its lane. So does a consuming placeholder: the shard's leader wakes those behind it."""
        heads = sorted([(places[0], lane, places) for lane, places in self.lanes(db_key, groups).items()])
        while heads:
            place, lane, places = heads[0]
            self.is_lane_exhausted = place[2].local
            yield place[2]
            if lane.after is None and (lane.group is None or lane.are_placeholders):
                ends = True
            else:
                ends = self.is_lane_exhausted and len(places) > MAX_SHORT_LANE
            is_unserved = place[2].token in self.by_token or lane.are_placeholders
            if (ends and is_unserved) or places[-1] <= place:
                heappop(heads)
            else:
                heapreplace(heads, (places[bisect_right(places, place)], lane, places))

    def lanes(self, db_key: DbKey, groups: Groups) -> dict[Lane, list[_Place]]:
        """The lanes that a change of a key concerns, in no particular order."""
        if groups is None:
            return self.by_key.get(db_key, {})
        return {lane: places for group in groups for lane, places in self.by_group.get((db_key, group), {}).items()}

    def queued(self, db_key: DbKey) -> list[Waiter]:
        """All waiters for a key. The consumers are in FIFO order."""
        return [place[2] for place in merge(*self.by_key.get(db_key, {}).values())]

    def from_first_placeholder(self, db_key: DbKey, lanes: list[Lane]) -> Iterator[Waiter]:
        """The waiters in some lanes of a key, in FIFO order, without those ahead of all their placeholders."""
        queue = self.by_key[db_key]
        if (first := min([queue[lane][0] for lane in lanes if lane.are_placeholders], default=None)) is None:
            return iter(())
        tails = [
            map(places.__getitem__, range(bisect_left(places, first), len(places)))
            for places in map(queue.__getitem__, lanes)
        ]
        return map(itemgetter(2), tails[0] if len(tails) == 1 else merge(*tails))

    def is_at_ends(self, db_key: DbKey, token: int) -> tuple[bool, bool]:
        """Whether a consuming placeholder has no rival placeholder ahead, and whether it is behind all its rivals."""
        if (waiter := self.placeholders.get(token)) is None:
            return db_key not in self.placeholder_counts, False
        lanes, own = self.by_group.get((db_key, _consumer_lane(waiter).group), {}), self._places[token]
        first = min([places[0] for lane, places in lanes.items() if lane.are_placeholders], default=own)
        return first is own, max([places[-1] for places in lanes.values()], default=None) is own

    def in_order(self) -> list[Waiter]:
        """All waiters, in FIFO order."""
        return [place[2] for place in sorted(self._places.values())]

    def touch(self, database: int, key: bytes) -> None:
        """Record that a key is about to change."""
        db_key = (database, key)
        if db_key in self.by_key:
            if (groups := self.changed_groups) is None:
                self._touched[db_key] = None
            elif db_key in self.placeholder_counts or db_key in self._touched:
                _mark(self._touched, db_key, groups)
            if db_key in self._claim_keys:
                _mark(self.claim_changes, db_key, groups)

    def watch_claims(self, waiter: Waiter) -> None:
        """Report the keys of a blocked XREADGROUP CLAIM in `claim_changes`, for as long as they have waiters."""
        for key in waiter.keys:
            self._claim_keys.add((waiter.database, key))
            _mark(self.claim_changes, (waiter.database, key), frozenset([_consumer_lane(waiter).group]))

    def take_claim_changes(self) -> dict[DbKey, Groups]:
        """Return and reset `claim_changes`."""
        changes, self.claim_changes = self.claim_changes, {}
        return changes

    def touch_database(self, database: int) -> None:
        """Touch all awaited keys of a database. To be deterministic, the order depends only on the current waiters, and
        local waiters come last because other replicas do not have them."""
        for waiter in sorted(self.in_order(), key=lambda waiter: waiter.local):
            if waiter.database == database:
                for key in waiter.keys:
                    self.touch(database, key)

    def take_touched(self) -> dict[DbKey, Groups]:
        """Return and reset the awaited keys touched since the last call, in order."""
        touched, self._touched = self._touched, {}
        return touched

    def replicated(self) -> list[Waiter]:
        """The waiters that are part of the replicated state."""
        return [waiter for waiter in self.in_order() if not waiter.local]

    def check(self) -> None:
        """Assert the invariants."""
        rebuilt = Waiters()
        for place in sorted(self._places.values()):
            rebuilt._insert(place)
        assert (self.by_token, self.by_key, self.by_group) == (rebuilt.by_token, rebuilt.by_key, rebuilt.by_group)
        assert (self.placeholders, self.placeholder_counts) == (rebuilt.placeholders, rebuilt.placeholder_counts)
        assert self.added.keys() <= self.by_token.keys()

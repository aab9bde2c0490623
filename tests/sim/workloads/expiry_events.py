"""Lets keys and hash fields expire during migrations, and checks that each expiry is reported and counted once.

Events are taken from the first application of each entry, so the check holds under any fault.
`sim.workloads.keyspace_events` checks that the other replicas agree, and that the events are delivered.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from redraft.commands.events import Event
from redraft.levels import OWNER_EXPIRY
from redraft.raft.messages import Entry
from redraft.shard.shard import Shard
from sim.checkers.invariants import require
from sim.checkers.stored_values import deadline_of
from sim.machines.events import MS
from sim.workloads.continuous_workload import ContinuousWorkload
from sim.workloads.scripted_client import Command, Script, ScriptedClient

if TYPE_CHECKING:
    from sim.workloads.clients import Clients

PREFIX = b"reported:"
KEYS_PER_BURST = 12
MAX_TTL_MS = 2500
LARGE_BYTES = 2000


class ExpiryEvents(ContinuousWorkload):
    """Gives each key a TTL once, and follows its events in all shards' logs."""

    works_before_upgrade = True

    def __init__(self, clients: Clients) -> None:
        super().__init__(clients, -7)
        self._applied: dict[int, int] = {}
        self._pending: set[bytes] = set()
        """The keys that have got their TTL, and whose expiry has not been reported."""
        self._expired: list[str] = []
        """Reported hashes, which may have a field left to delete."""
        self.verified = 0
        self._cluster.around_entry = self._observe

    def _work(self, client: ScriptedClient) -> Script:
        while not self._clients.stopped:
            nodes = [machine.node for machine in self._cluster.up()]
            is_moving = any(node.config.metadata.moves for node in nodes)
            if is_moving and all(node.table.level >= OWNER_EXPIRY for node in nodes) and self._connect(client):
                expired, self._expired = self._expired, []
                writes = [command for _ in range(KEYS_PER_BURST) for command in self._new_key()]
                yield [*writes, *(("DEL", key) for key in expired)]
            yield self._random.randint(0, 600 * MS)

    def _new_key(self) -> list[Command]:
        random, key = self._random, f"{PREFIX.decode()}{next(self._elements)}"
        ttl_ms, value = random.randint(1, MAX_TTL_MS), "v" * (LARGE_BYTES if random.random() < 0.1 else 1)
        field: Command = ("HSETEX", key, "PX", ttl_ms, "FIELDS", 1, "expiring", value)
        kinds: list[list[Command]] = [
            [("SET", key, value, "PX", ttl_ms)],
            [field],
            [field, ("HSET", key, "other", value)],
        ]
        return random.choices(kinds, (3, 1, 1))[0]

    @contextmanager
    def _observe(self, shard: Shard, entry: Entry) -> Iterator[None]:
        if entry.index <= self._applied.get(shard.group, 0):
            yield
            return
        before = _expired_keys(shard)
        with _captured(shard) as events:
            yield
        if shard.applied.index < entry.index:
            return
        self._applied[shard.group] = entry.index
        if shard.executor.write_context.level >= OWNER_EXPIRY:
            reported = sum(event.name == b"expired" for event in events)
            require(_expired_keys(shard) - before <= reported, f"shard {shard.group} counts an unreported expiry")
        for _, name, _, key in (event for event in events if event.key.startswith(PREFIX)):
            if name in (b"expire", b"hexpire"):
                self._pending.add(key)
            elif name in (b"expired", b"hexpired"):
                require(key in self._pending, f"shard {shard.group} reports the expiry of {key!r} a second time")
                self._pending.remove(key)
                self.verified += 1
                if name == b"hexpired":
                    self._expired.append(key.decode())

    def verify(self) -> None:
        """Check that each unreported key still has its TTL. The cluster must have settled."""
        replicas = [
            (machine.disk.images[shard_ctx.shard.group], shard_ctx.shard.keyspace.databases[0])
            for machine in self._cluster.up()
            for shard_ctx in machine.node.shards
            if shard_ctx.shard.keyspace.databases[0].size
        ]
        for key in sorted(self._pending):
            has_ttl = any(
                deadline_of(image, database, key) is not None or key in database.field_deadlines
                for image, database in replicas
            )
            require(has_ttl, f"{key!r} expired without an event")


def _expired_keys(shard: Shard) -> int:
    return sum(database.expired for database in shard.keyspace.databases.values())


@contextmanager
def _captured(shard: Shard) -> Iterator[list[Event]]:
    """Collect a shard's events, whether or not its node listens to them too."""
    events: list[Event] = []
    executor = shard.executor
    if (emitter := executor.event_emitter) is None:
        executor.set_event_listener(events.extend)
        yield events
        if executor.event_emitter is not None and executor.event_emitter._listener == events.extend:
            executor.set_event_listener(None)
        return
    listener = emitter._listener

    def tee(new: list[Event]) -> None:
        events.extend(new)
        listener(new)

    emitter._listener = tee
    yield events
    emitter._listener = listener

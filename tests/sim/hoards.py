"""Large values that change, and have to go as by an eviction, while their slots move: each is whole or gone.

A *hoard* is a hash that is written at once, always with the same fields, and that moves in several portions. No history
is about it, so it may go at any moment; also when its slots are sealed, and no client can ask for it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Any

from redraft.levels import EVICTIONS
from redraft.slots import in_ranges, key_slot
from sim.asking import Asking
from sim.events import MS, SECOND
from support.processes import ReplyError

if TYPE_CHECKING:
    from random import Random

    from redraft.ids import GroupId
    from sim.cluster import Cluster

FIELDS = 9
MOST = 20
"""Hoards of a run at a time."""
FEW = 3
"""Hoards of the slots of one move."""
PAUSE_NS = SECOND


class Hoards:
    """Those of one run."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._random = cluster.random("hoards")
        self._keys: list[str] = []
        self._stopped = False
        self.evicted = 0

    def start(self) -> None:
        """Begin."""
        self._cluster.on_each_move.append(self._hear)
        self._look(None)

    def stop(self) -> None:
        """End."""
        self._stopped = True

    def _look(self, _: object) -> None:
        """See whether one is whole."""
        if not self._stopped:
            if self._keys:
                self._ask("HLEN", self._random.choice(self._keys))
            self._cluster.events.after(int(self._random.expovariate(1.0) * PAUSE_NS), self._look)

    def _ask(self, *command: Any) -> None:
        up = [machine for machine in self._cluster.up() if not machine.paused]
        if up:
            Asking(self._cluster, self._random.choice(up), command, lambda reply: self._check(command, reply))

    @staticmethod
    def _check(command: tuple[Any, ...], reply: Any) -> None:
        if command[0] == "HLEN" and not isinstance(reply, ReplyError):
            assert reply in (0, FIELDS), f"{reply} of the {FIELDS} fields of {command[1]} are left"

    def _hear(self, word: bytes, number: int, is_logged: bool) -> None:
        """A move says a word: have hoards of its slots change until these are sealed, and go from then on."""
        if self._stopped or not is_logged or word not in (b"RECEIVE", b"BULK", b"BRING", b"SEAL"):
            return
        tables = [machine.node.config.table for machine in self._cluster.up()]
        move = next((table.moves[number] for table in tables if number in table.moves), None)
        if move is None:
            return
        slots = in_ranges(move.slots)
        keys = [key for key in self._keys if key_slot(key.encode()) in slots]
        if word == b"RECEIVE" and len(keys) < FEW:
            keys = [name_in("hoard", slots, self._random)]
            self._keys = [*self._keys[1 - MOST :], *keys]
        if word == b"SEAL":
            for _ in range(3):
                group = self._random.choice((move.source, move.source, move.to))
                self._cluster.events.after(self._random.randint(0, 10 * MS), self._evict, (group, keys))
        elif keys and self._random.random() < 0.5:
            fields = [word for number in range(FIELDS) for word in (f"field {number}", self._random.random())]
            self._ask("HSET", self._random.choice(keys), *fields)

    def _evict(self, what: tuple[GroupId, list[str]]) -> None:
        """The leader of a shard makes room by one of these keys."""
        group, keys = what
        cluster, machine = self._cluster, self._cluster.leader(group)
        if machine is None or not machine.running or not machine.shard_ctx(group).is_effective_leader():
            return
        shard_ctx = machine.shard_ctx(group)
        held = [key.encode() for key in keys if shard_ctx.shard.keyspace.databases[0].peek(key.encode()) is not None]
        if shard_ctx._node.table.level < EVICTIONS or not held:
            return
        command, key = shard_ctx._node.table.find(b"redraft|evict"), self._random.choice(held)
        assert command is not None
        cluster.tell(machine, f"{key.decode()} has to go")
        cluster.before(machine)
        shard_ctx.shard.add_write(None, command, [b"REDRAFT", b"EVICT", b"ANY", key], 0)
        shard_ctx.activate()
        cluster.changed(machine)
        machine.wake()
        self.evicted += 1


def name_in(prefix: str, slots: Collection[int], random: Random) -> str:
    """A new key in one of these slots."""
    name = ""
    while not name or key_slot(name.encode()) not in slots:
        name = f"{prefix}:{random.randrange(10**9)}"
    return name

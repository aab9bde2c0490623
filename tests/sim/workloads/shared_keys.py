"""Counters that last for the whole run, and that all kinds of requests use at once.

The other workloads each have their own keys, mostly short-lived, so their requests rarely wait for one another. Here
single commands, cross-shard transactions, scripts and searches race on the same few keys, at any node. The keys live
long enough to migrate, to become cold or paged, and to outlast an upgrade. Requests come in bursts: at random times,
when the migration of a key begins, so that its seal may meet a lock, and when its slot is sealed.

Every reply that shows a counter is checked. The value is at least the highest that was seen before the request, and at
most the number of increments that may have executed. No two increments return the same value. With eviction, only the
upper bound holds.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count
from typing import TYPE_CHECKING, Any, NamedTuple

from linearizability.list_append import Outcome

from redraft.levels import FIRST, JSON_AND_SEARCH
from redraft.slots import in_ranges, key_slot
from sim.checkers.invariants import require
from sim.machines.events import MS, SECOND
from sim.runs.profiles import parameter
from sim.workloads.clients import CALL
from sim.workloads.scripted_client import Command, Script, ScriptedClient
from sim.workloads.transaction_round import TransactionRound, in_multi

if TYPE_CHECKING:
    from sim.workloads.clients import Clients

FIRST_ROUND = 2_000_000
"""Keeps the clients' numbers apart from those of other rounds."""
KEYS_OF_A_KIND = 4
MAX_ROUNDS = 2
"""Limits the random bursts that pile up during an outage. Migrations are rare, and always get theirs."""
PADDING = [word for number in range(12) for word in (number, f"padding-{number}")]
"""Members that spread a collection over several pages."""


class Kind(NamedTuple):
    """How one value type stores a counter. Commands are given without their key."""

    name: str
    increment: Command
    read: Command
    create: Command = ()
    """Repeating it does not change the counter."""
    schema: str = ""
    """The arguments of FT.CREATE for the index with the kind's name."""
    level: int = FIRST


KINDS = (
    Kind("string", ("INCR",), ("GET",)),
    Kind("hash", ("HINCRBY", "n", 1), ("HGET", "n"), ("HSET", *PADDING), "PREFIX 1 shared:hash: SCHEMA n NUMERIC"),
    Kind("zset", ("ZINCRBY", 1, "n"), ("ZSCORE", "n"), ("ZADD", *PADDING)),
)
JSON = Kind(
    "json", ("JSON.NUMINCRBY", ".n", 1), ("JSON.GET", ".n"), ("JSON.SET", "$", '{"n":0}', "NX"),
    "ON JSON PREFIX 1 shared:json: SCHEMA $.n AS n NUMERIC", JSON_AND_SEARCH,
)  # fmt: skip


@dataclass(eq=False)
class SharedKey:
    """A key, and the bounds of its counter."""

    name: str
    kind: Kind
    is_created: bool
    least: int = 0
    most: int = 0
    returned: set[int] = field(default_factory=set)
    """The replies to increments."""

    def command(self, without_key: Command) -> Command:
        """Insert the key into a command."""
        return (without_key[0], self.name, *without_key[1:])


class Access(NamedTuple):
    """One command of a request, and the counters that its reply shows."""

    command: Command
    keys: list[SharedKey]
    values: Callable[[Any], list[Any]] = lambda reply: [reply]
    increments: bool = False


class SharedKeys:
    """The keys of one run. Starts the bursts until the clients stop."""

    def __init__(self, clients: Clients, *, transactions: bool, search: bool, evicts: bool) -> None:
        self._clients, self._cluster = clients, clients.cluster
        self._random = random = clients.cluster.random("shared keys")
        self.has_transactions, self.evicts = transactions, evicts
        kinds = (*KINDS, JSON) if search else KINDS
        self.keys = [
            SharedKey(f"shared:{kind.name}:{number}:{random.randrange(1000)}", kind, is_created=not kind.create)
            for kind in kinds
            for number in range(KEYS_OF_A_KIND)
        ]
        self.is_indexed = {kind: False for kind in kinds if search and kind.schema}
        self._numbers = count(FIRST_ROUND)
        self._rounds: list[SharedRound] = []

    @property
    def waits(self) -> bool:
        """Whether any burst is unfinished."""
        return any(each.active for each in self._rounds)

    def start(self) -> None:
        """Start the workload."""
        self._cluster.on_each_move.append(self._on_migration_command)
        self._clients.after(SECOND, self._on_due)

    def _on_due(self, _: object) -> None:
        if not self._clients.stopped:
            if sum(bool(each.active) for each in self._rounds) < MAX_ROUNDS:
                self._begin_round(self.keys)
            mean_ns = parameter("burst_interval_ns", 2 * SECOND * self._clients.slowdown)
            self._clients.after(int(self._random.expovariate(1.0) * mean_ns), self._on_due)

    def _on_migration_command(self, word: bytes, number: int, is_logged: bool) -> None:
        if word in (b"RECEIVE", b"SEAL") and is_logged:
            self._cluster.events.after(0, self._on_migration_step, number)

    def _on_migration_step(self, number: int) -> None:
        tables = [machine.node.config.metadata for machine in self._cluster.up()]
        slots = next((in_ranges(each.moves[number].slots) for each in tables if number in each.moves), frozenset())
        moving = [each for each in self.keys if key_slot(each.name.encode()) in slots]
        if moving and not self._clients.stopped and self._cluster.events.now_ns >= self._clients.idle_until_ns:
            self._begin_round(moving)

    def _begin_round(self, candidates: list[SharedKey]) -> None:
        self._rounds = [each for each in self._rounds if each.active]
        self._rounds.append(SharedRound(self._clients, next(self._numbers), self, self._random.choice(candidates)))
        self._rounds[-1].start()


class SharedRound(TransactionRound):
    """One burst. Its clients are many and brief, since each waits only once for a seal. Most use the `hot` key."""

    works_before_upgrade = True
    operations = (1, 2)

    def __init__(self, clients: Clients, number: int, shared: SharedKeys, hot: SharedKey) -> None:
        super().__init__(clients, number)
        self._shared, self._hot = shared, hot
        self._pause_ns = self._random.choice((MS, 10 * MS, 100 * MS))

    def start(self) -> None:
        self._spawn(self._create)
        for _ in range(self._random.randint(6, 14)):
            self._spawn(self._work)

    def _finish(self, client: ScriptedClient) -> Script:
        yield from ()

    def _create(self, client: ScriptedClient) -> Script:
        """Create the missing keys and indexes that the cluster's feature level allows."""
        if not self._connect(client):
            return
        keys = [each for each in self._shared.keys if not each.is_created and self._has_level(client, each.kind.level)]
        kinds = [kind for kind, exists in self._shared.is_indexed.items() if not exists]
        kinds = kinds if self._has_level(client, JSON_AND_SEARCH) else []
        commands = [each.command(each.kind.create) for each in keys]
        commands += [("FT.CREATE", each.name, *each.schema.split()) for each in kinds]
        replies = (yield commands) if commands else []
        for key, reply in zip(keys, replies, strict=False):
            key.is_created |= self._classify(client, reply) is Outcome.DONE
        for kind, reply in zip(kinds, replies[len(keys) :], strict=True):
            exists = str(reply) == "Index already exists"
            self._shared.is_indexed[kind] |= exists or self._classify(client, reply) is Outcome.DONE

    def _has_level(self, client: ScriptedClient, level: int) -> bool:
        return client.machine.node.table.level >= level

    def _classify(self, client: ScriptedClient, reply: Any) -> Outcome:
        return Outcome.FAILED if self._is_too_new([reply], JSON_AND_SEARCH) else self._outcome(client, reply)

    def _operation(self, client: ScriptedClient) -> Script:
        random = self._random
        usable = [each for each in self._shared.keys if each.is_created and self._has_level(client, each.kind.level)]
        first = self._hot if self._hot in usable and random.random() < 0.8 else random.choice(usable)
        if self._shared.has_transactions and self._has_transactions(client.machine) and random.random() < 0.4:
            keys = [first, *random.sample(usable, random.randint(1, 2))]
            return self._request(client, [self._access(client, each, write_share=0.75) for each in keys])
        return self._request(client, [self._access(client, first, write_share=0.2)])

    def _access(self, client: ScriptedClient, key: SharedKey, write_share: float) -> Access:
        random, kind = self._random, key.kind
        if random.random() < write_share:
            return Access(key.command(kind.increment), [key], increments=True)
        if self._shared.is_indexed.get(kind) and self._has_level(client, JSON_AND_SEARCH) and random.random() < 0.3:
            keys = [each for each in self._shared.keys if each.kind is kind]
            return Access(("FT.SEARCH", kind.name, "*", "RETURN", 1, "n"), keys, lambda reply: _found(keys, reply))
        return Access(key.command(kind.read), [key])

    def _request(self, client: ScriptedClient, accesses: list[Access]) -> Script:
        """Send one command, or several as a transaction, and check the reply."""
        commands = [each.command for each in accesses]
        # A script is refused within its transaction if memory or a disk is full, so only reads are wrapped there.
        for position, each in enumerate(accesses):
            if (len(accesses) == 1 or not each.increments) and self._may_be_script(client):
                declared = [each.keys[0].name] if len(each.keys) == 1 else []
                commands[position] = ("EVAL", CALL, len(declared), *declared, *each.command)
        floors = {key: key.least for each in accesses for key in each.keys}
        written = [each.keys[0] for each in accesses if each.increments]
        for key in written:
            key.most += 1
        reply = (yield commands if len(commands) == 1 else in_multi(commands))[-1]
        outcome = self._classify(client, reply)
        if outcome is Outcome.FAILED:
            for key in written:
                key.most -= 1
        elif outcome is Outcome.DONE:
            for access, part in zip(accesses, reply if len(commands) > 1 else [reply], strict=True):
                for key, value in zip(access.keys, access.values(part), strict=True):
                    floors[key] = self._observe(client, access, key, int(value or 0), floors[key])

    def _may_be_script(self, client: ScriptedClient) -> bool:
        return self._random.random() < 0.15 and self._has_transactions(client.machine)

    def _observe(self, client: ScriptedClient, access: Access, key: SharedKey, value: int, floor: int) -> int:
        """Check a counter's value against its bounds, and return it."""
        text = f"{access.command[0]} at m{client.machine.number} shows {value} for {key.name}"
        require(value <= key.most, f"{text}, which has had at most {key.most} increments")
        if not self._shared.evicts:
            require(value >= floor + access.increments, f"{text}, which was {floor} before")
            require(not (access.increments and value in key.returned), f"{text}, as an earlier increment did")
        if access.increments:
            key.returned.add(value)
        key.least = max(key.least, value)
        return value


def _found(keys: list[SharedKey], reply: list[Any]) -> list[Any]:
    """The counters in the reply to a search; None for a key that it lacks."""
    values = {name.decode(): fields[1] for name, fields in zip(reply[1::2], reply[2::2], strict=True) if fields}
    return [values.get(each.name) for each in keys]

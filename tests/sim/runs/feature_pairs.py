"""Counts how often each pair of features was exercised together, which is by one request that succeeded.

A request is a command or a whole transaction with keys; the others in its pipeline do not count. The keys of a search
are those of its index. Each function in `FEATURES` tells whether the request involves a feature, and is asked both when
the request is sent and when it is answered. To add a feature, add a function there.

The functions only read the nodes' state, so that measuring changes no run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import combinations_with_replacement
from typing import TYPE_CHECKING, Any

from upgrade.releases import RELEASES

from redraft.assembly.commands import TABLE
from redraft.commands.command import Command
from redraft.errors import CommandError
from redraft.ids import FIRST_SHARD_GROUP, GroupId
from redraft.keyspace.cold.marker import Cold
from redraft.node.shard_context import ShardContext
from redraft.slots import key_slot
from redraft.values.btree.paged import Paged
from sim.workloads.clients import CALL, as_word
from support.processes import ReplyError

if TYPE_CHECKING:
    from sim.machines.machine import Machine
    from sim.runs.cluster import Cluster

Pair = tuple[str, str]
"""Two features in the order of `FEATURES`, or one twice for all its requests."""


class Request:
    """A client's command or transaction, from when it is sent until it is answered."""

    def __init__(self, machine: Machine, calls: list[list[bytes]]) -> None:
        self.machine, self.cluster = machine, machine.cluster
        self.commands: list[Command] = []
        self.keys: list[bytes] = []
        for argv in calls:
            self._add(argv)
        self.is_answered = False
        self.first_seal = len(self.cluster.invariants.owners.seals)
        """The number of seals before it was sent."""
        self.terms = {group: len(facts.leaders) for group, facts in self.cluster.invariants.groups.items()}
        """The number of leaders that each group had had by then."""
        self.groups: dict[bytes, GroupId] = {}
        """The shard of each key, as of the last `observe`. While a slot is sealed, this is its former owner."""
        self.features: set[str] = set()

    def _add(self, argv: list[bytes]) -> None:
        if (command := TABLE.find(argv[0])) is None or not command.accepts(len(argv)):
            return
        self.commands.append(command)
        if command.is_scripting and argv[1] == CALL.encode():
            self._add(argv[3 + int(argv[2]) :])
        elif command.name in ("ft.search", "ft.aggregate"):
            self.keys += _indexed_keys(self.cluster, argv[1])
        else:
            with suppress(CommandError):
                self.keys += [argv[position] for position in command.key_positions(argv)]

    def observe(self) -> None:
        """Add the features that the request involves now."""
        owners = self.cluster.invariants.owners
        self.groups = {key: group for key in self.keys if (group := owners.last_owner(key_slot(key))) is not None}
        if self.groups:
            self.features.update(name for name, involves in FEATURES.items() if involves(self))

    def machines(self) -> list[Machine]:
        """The client's machine, and those with a replica of one of the request's shards."""
        groups = {*self.groups.values()}
        return [self.machine, *(each for each in self.cluster.up() if any(_replica(each, group) for group in groups))]

    def at_leaders(self) -> Iterator[tuple[bytes, ShardContext]]:
        """Each key whose shard has a leader, with the leader's replica."""
        for key, group in self.groups.items():
            if (leader := self.cluster.leader(group)) is not None:
                yield key, leader.shard_ctx(group)

    def values(self) -> Iterator[object]:
        """The values of its keys, as their leaders store them."""
        for key, replica in self.at_leaders():
            if (database := replica.shard.keyspace.databases.get(0)) is not None:
                yield database.resident(key)


def _replica(machine: Machine, group: GroupId) -> bool:
    shards = machine.node.shards
    return group - FIRST_SHARD_GROUP < len(shards) and machine.shard_ctx(group).shard.has_data


def _indexed_keys(cluster: Cluster, index: bytes) -> Iterator[bytes]:
    for group in cluster.groups[1:]:
        if (leader := cluster.leader(group)) is not None:
            keyspace = leader.shard_ctx(group).shard.keyspace
            if index in keyspace.library.indexes:
                prefixes = keyspace.library.indexes[index].prefixes
                yield from (key for each in keyspace.databases[0].segments for key in each if key.startswith(prefixes))


def _at_gateway(request: Request) -> bool:
    """It is sent to a gateway."""
    return request.machine.number in request.cluster.gateways


def _without_replica(request: Request) -> bool:
    """It needs a shard that only some members replicate, and is sent to another node."""
    node = request.machine.node  # its disk may have been wiped since
    table = node.config.metadata
    records = [table.shards[group] for group in request.groups.values() if group in table.shards]
    is_elsewhere = (len(each.replicas) < len(table.nodes) and node.id not in each.replicas for each in records)
    return table.copies > 0 and any(is_elsewhere)


def _across_seal(request: Request) -> bool:
    """A migration has the slot of one of its keys sealed while it is outstanding."""
    owners, slots = request.cluster.invariants.owners, {*map(key_slot, request.groups)}
    return any(slot in each for each in (owners.sealed, *owners.seals[request.first_seal :]) for slot in slots)


def _across_shards(request: Request) -> bool:
    """Its keys are in several shards."""
    return request.is_answered and len({*request.groups.values()}) > 1


def _behind_lock(request: Request) -> bool:
    """Another cross-shard transaction holds one of its keys, to write it, when it is sent."""
    return not request.is_answered and any(
        lock.keys.uses({(0, key)}) and not lock.is_read_only
        for key, replica in request.at_leaders()
        for lock in replica.access.locks.holders
    )


def _of_paged_value(request: Request) -> bool:
    """One of its values is paged."""
    return any(isinstance(each, Paged) for each in request.values())


def _of_cold_value(request: Request) -> bool:
    """One of its values is cold when it is sent."""
    return not request.is_answered and any(isinstance(each, Cold) for each in request.values())


def _calls(group: str) -> Callable[[Request], bool]:
    """It calls a command of this group."""
    return lambda request: any(each.group == group for each in request.commands)


def _between_versions(request: Request) -> bool:
    """Some of its nodes run a released version, and others a later one."""
    levels = {each.node.config.supported_level for each in request.machines()}
    return len(levels) > 1 and any(each.level == min(levels) for each in RELEASES)


def _across_election(request: Request) -> bool:
    """The leader of one of its shards is replaced while it is outstanding."""
    facts = request.cluster.invariants.groups
    return any(0 < request.terms.get(group, 0) < len(facts[group].leaders) for group in request.groups.values())


def _beside_sick_node(request: Request) -> bool:
    """One of its nodes has a lasting fault of its disk, its CPU or its links."""
    return any(each.is_sick for each in request.machines())


FEATURES: dict[str, Callable[[Request], bool]] = {
    "gateway": _at_gateway,
    "partial replication": _without_replica,
    "migration": _across_seal,
    "transaction": _across_shards,
    "locked key": _behind_lock,
    "paged value": _of_paged_value,
    "cold value": _of_cold_value,
    "JSON": _calls("json"),
    "search": _calls("search"),
    "script": _calls("scripting"),
    "mixed versions": _between_versions,
    "leader change": _across_election,
    "sick node": _beside_sick_node,
}


class FeaturePairs:
    """The counts of one cluster."""

    def __init__(self) -> None:
        self.counts: Counter[Pair] = Counter()

    def on_sent(self, machine: Machine, pipeline: Sequence[Sequence[object]]) -> Callable[[Sequence[Any]], None]:
        """Observe a pipeline for database 0. Returns the function to call with its replies."""
        requests: dict[int, Request] = {}
        queued: list[list[bytes]] | None = None
        for position, argv in enumerate([*map(as_word, each)] for each in pipeline):
            if argv[0] == b"MULTI":
                queued = []
            elif queued is not None and argv[0] != b"EXEC":
                queued.append(argv)
            else:
                requests[position], queued = Request(machine, queued or [argv]), None
                requests[position].observe()

        def on_replies(replies: Sequence[Any]) -> None:
            for position, request in requests.items():
                if not isinstance(replies[position], ReplyError):
                    request.is_answered = True
                    request.observe()
                    names = [name for name in FEATURES if name in request.features]
                    self.counts.update(combinations_with_replacement(names, 2))

        return on_replies


def missing_pairs(counts: Mapping[Pair, int]) -> list[Pair]:
    """The pairs of different features that no request exercised together."""
    return [pair for pair in combinations_with_replacement(FEATURES, 2) if pair[0] != pair[1] and not counts.get(pair)]


def report(counts: Mapping[Pair, int]) -> list[str]:
    """Return the lines of a triangular table of the counts, and one that names the pairs at zero."""
    names = list(FEATURES)
    name_width, width = max(map(len, names)), len(str(max(counts.values(), default=0))) + 2
    lines = ["requests that exercised two features together (diagonal: all requests with the feature):"]
    lines.append(" " * (name_width + 3) + "".join(f"{number:{width}}" for number in range(1, len(names) + 1)))
    for number, name in enumerate(names, 1):
        cells = "".join(f"{counts.get((other, name), 0):{width}}" for other in names[:number])
        lines.append(f"{number:2} {name:{name_width}}{cells}")
    missing = "; ".join(map(" and ".join, missing_pairs(counts)))
    return [*lines, f"pairs at zero: {missing or 'none'}"]

"""Which nodes shall hold which shards, where each shard has so many replicas and not one on every node. Pure functions
of the config table: whoever asks finds the same.

The goals, in order of priority:

1. each shard has as many replicas as the table says, or as there are nodes that can hold one;
2. they are in different zones, as far as there are any;
3. all nodes hold the same number of replicas, give or take one;
4. as few replicas move as that takes: a replica goes from a fuller node to an emptier one, and never back.

A replica is moved by a step that names the shard's new nodes (`changes.Place`); the shard's leader brings the group in
line (`placement.next_step_of_shard`). Leaders are spread as well: each shard has a *home*, one of its nodes, and no
node is the home of two shards more than another to which it could give one.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Protocol

from redraft.ids import GroupId, NodeId


class Record(Protocol):
    """What is asked of a shard's record."""

    @property
    def replicas(self) -> tuple[NodeId, ...]: ...


def first_replicas(nodes: Collection[NodeId], shards: int, copies: int) -> list[tuple[NodeId, ...]]:
    """The nodes of each shard of a new cluster, dealt out in turn; all of them where `copies` is 0.

    >>> first_replicas([1, 2, 3, 4], 3, 2)
    [(1, 2), (3, 4), (1, 2)]
    """
    order = sorted(nodes)
    if not copies or copies >= len(order):
        return [tuple(order)] * shards
    return [
        tuple(sorted(order[each % len(order)] for each in range(place * copies, (place + 1) * copies)))
        for place in range(shards)
    ]


class Spreading:
    """A working copy of the placement of all replicas, on which moves are planned.

    `able` are the nodes that may hold replicas, with their zones; `busy` names the nodes that cannot be given a shard
    yet, and `members` those that still have its data."""

    def __init__(
        self,
        shards: Mapping[GroupId, Sequence[NodeId]],
        able: Mapping[NodeId, str],
        copies: int,
        busy: Mapping[GroupId, Collection[NodeId]],
        members: Mapping[GroupId, Collection[NodeId]],
    ) -> None:
        self._shards = {group: [node for node in shards[group] if node in able] for group in sorted(shards)}
        self._able = able
        self._copies = min(copies, len(able))
        self._busy = busy
        self._members = members
        self._loads = Counter(dict.fromkeys(able, 0))
        for replicas in self._shards.values():
            self._loads.update(replicas)

    def replicas(self, group: GroupId) -> tuple[NodeId, ...]:
        """The nodes of a shard, as it was moved so far."""
        return tuple(sorted(self._shards[group]))

    def give(self, group: GroupId, node: NodeId) -> None:
        """Have a node hold a shard, if it can."""
        if self._may_hold(group, node):
            self._shards[group].append(node)
            self._loads[node] += 1

    def fill(self, group: GroupId) -> None:
        """Add or remove replicas of a shard until it has as many as it should."""
        replicas = self._shards[group]
        while len(replicas) < self._copies:
            others = [node for node in self._able if self._may_hold(group, node)]
            if not others:
                return
            members = self._members[group]
            node = min(
                others,
                key=lambda each: (
                    self._zone_is_taken(replicas, each), each not in members, self._loads[each], each,
                ),
            )  # fmt: skip
            replicas.append(node)
            self._loads[node] += 1
        while len(replicas) > self._copies:
            node = max(replicas, key=lambda each: (self._shares_zone(replicas, each), self._loads[each], each))
            replicas.remove(node)
            self._loads[node] -= 1

    def improve(self) -> GroupId | None:
        """Move one replica to spread zones or load better; return its shard, or None if no move would do that."""
        for group, replicas in self._shards.items():
            for old in sorted(replicas):
                if not self._shares_zone(replicas, old):
                    continue
                rest = [node for node in replicas if node != old]
                new = [
                    node for node in self._able if self._may_hold(group, node) and not self._zone_is_taken(rest, node)
                ]
                if new:
                    return self._move(group, old, min(new, key=lambda each: (self._loads[each], each)))
        by_load = sorted(self._able, key=lambda each: (self._loads[each], each))
        for old in reversed(by_load):
            for new_node in by_load:
                if self._loads[old] - self._loads[new_node] < 2:
                    break
                for group, replicas in self._shards.items():
                    if old in replicas and self._may_hold(group, new_node):
                        rest = [node for node in replicas if node != old]
                        if self._shares_zone(replicas, old) or not self._zone_is_taken(rest, new_node):
                            return self._move(group, old, new_node)
        return None

    def _move(self, group: GroupId, old: NodeId, new: NodeId) -> GroupId:
        replicas = self._shards[group]
        replicas[replicas.index(old)] = new
        self._loads[old] -= 1
        self._loads[new] += 1
        return group

    def _may_hold(self, group: GroupId, node: NodeId) -> bool:
        return node not in self._shards[group] and node not in self._busy.get(group, ())

    def _zone_is_taken(self, replicas: Iterable[NodeId], node: NodeId) -> bool:
        """Whether a node is in the zone of one of the others. Those without a zone are each in one of their own."""
        zone = self._able[node]
        return bool(zone) and any(self._able[each] == zone for each in replicas)

    def _shares_zone(self, replicas: Iterable[NodeId], node: NodeId) -> bool:
        return self._zone_is_taken([each for each in replicas if each != node], node)


def homes(shards: Mapping[GroupId, Record], able: Collection[NodeId]) -> dict[GroupId, NodeId]:
    """The node that should lead each shard, of those that are `able` to; shards without such a node have none."""
    found: dict[GroupId, NodeId] = {}
    loads = Counter(dict.fromkeys(able, 0))
    may_lead = {group: [node for node in shards[group].replicas if node in loads] for group in sorted(shards)}
    for group, nodes in may_lead.items():
        if nodes:
            found[group] = min(nodes, key=lambda node: (loads[node], node))
            loads[found[group]] += 1
    while (path := _path_to_less(found, may_lead, loads)) is not None:
        for group, node in path:
            loads[found[group]] -= 1
            loads[node] += 1
            found[group] = node
    return found


def _path_to_less(
    found: Mapping[GroupId, NodeId], may_lead: Mapping[GroupId, list[NodeId]], loads: Counter[NodeId]
) -> list[tuple[GroupId, NodeId]] | None:
    """A chain of shards, each with its new home, by which a node is the home of one shard less, and a node with at
    least two fewer is the home of one more; None if there is no such chain."""
    for start in sorted(loads, key=lambda node: (-loads[node], node)):
        came: dict[NodeId, tuple[GroupId, NodeId]] = {}
        queue = deque([start])
        while queue:
            at = queue.popleft()
            if loads[start] - loads[at] >= 2:
                path = []
                while at != start:
                    group, before = came[at]
                    path.append((group, at))
                    at = before
                return path[::-1]
            for group, home in found.items():
                if home == at:
                    for node in may_lead[group]:
                        if node not in came and node != start:
                            came[node] = (group, at)
                            queue.append(node)
    return None

"""Queries the nodes for their shards, places leaders, and checks that replicas agree."""

from __future__ import annotations

import re
from collections.abc import Iterable
from itertools import count
from typing import TYPE_CHECKING, Any

from redraft.cli.common.client import read_ranges
from redraft.ids import GroupId
from redraft.slots import SlotRanges, key_slot
from redraft.testing import wait_until

if TYPE_CHECKING:
    from chaos.nodes import Nodes

COPIES = 3
"""Replicas per shard in a multi-shard cluster."""
SETTLE_SECONDS = 60.0
TRANSFER_SECONDS = 6.0
"""A node waits five seconds for a leadership transfer."""


class Shards:
    """The shards of one cluster."""

    def __init__(self, nodes: Nodes, count: int) -> None:
        self._nodes = nodes
        self.count = count

    def reported(self, node: int) -> list[dict[str, Any]]:
        """Return a node's REDRAFT SHARDS reply; empty if it does not respond."""
        nodes = self._nodes
        reply = nodes.ask(node, "REDRAFT", "SHARDS") if nodes.runs(node) and node not in nodes.paused else None
        if not isinstance(reply, list):
            return []
        return [{key.decode(): value for key, value in zip(row[::2], row[1::2], strict=True)} for row in reply]

    def there(self) -> int:
        """Return the highest shard number known to exist. Lower numbers may be retired."""
        return max([self.count, *self._listed()])

    def _listed(self) -> set[int]:
        return {shard["id"] for node in self._nodes.ids for shard in self.reported(node)}

    def owned(self, node: int) -> dict[GroupId, SlotRanges]:
        """Return the slots of each non-empty shard according to a node."""
        return {shard["id"]: slots for shard in self.reported(node) if (slots := read_ranges([shard["slots"]]))}

    def owner(self, node: int, slot: int) -> GroupId | None:
        """Return the shard of a slot according to a node; None if it does not respond."""
        return _owner(self.owned(node), slot)

    def key_in_each(self, prefix: str) -> dict[int, str]:
        """Return a key for each shard that owns slots. Raises TimeoutError."""
        owned = self.owned(self._nodes.wait_for_leader())
        if not owned:
            raise TimeoutError("the leader does not list the shards")
        found: dict[int, str] = {}
        keys = (f"{prefix}:{number}" for number in count())
        while len(found) < len(owned):
            if shard := _owner(owned, key_slot((key := next(keys)).encode())):
                found.setdefault(shard, key)
        return found

    def led(self, node: int) -> list[int]:
        """Return the shards that a node believes it leads."""
        number = self._nodes.id_of(node)
        return [shard["id"] for shard in self.reported(node) if shard["leader-id"] == number]

    def awake(self, node: int) -> int:
        """Return the number of shards that are not quiesced at a node, whether or not it holds them."""
        reply = self._nodes.ask(node, "INFO", "shards")
        found = re.search(rb"shards_at_rest:(\d+)", reply) if isinstance(reply, bytes) else None
        return len(self.reported(node)) - (int(found[1]) if found else 0)

    def choose_leaders(self, node: int, *, leads: bool) -> None:
        """Ask that a node lead all the shards that it holds, or none. They stay pinned until `unpin_leaders`."""
        number = self._nodes.id_of(node)
        for shard in self.reported(node):
            wanted = [each for each in shard["replicas"] if (each == number) == leads]
            if number in shard["replicas"] and wanted:
                leader = shard["leader-id"] if shard["leader-id"] in wanted else wanted[0]
                words = "REDRAFT", "TRANSFER-SHARD", str(shard["id"]), str(leader)
                self._nodes.ask(node, *words, seconds=TRANSFER_SECONDS)

    def unpin_leaders(self) -> None:
        """Return all shards to automatic leader balancing."""
        for node in self._nodes.ids:
            self._nodes.ask(node, "REDRAFT", "BALANCE-LEADERS")

    def wait_until_no_slots_move(self) -> None:
        """Wait for all slot migrations to finish. Raises TimeoutError."""
        nodes = self._nodes
        wait_until(
            lambda: all(nodes.status(node).get("moves") == 0 for node in nodes.ids), "slots still move", SETTLE_SECONDS
        )

    def applied(self, node: int) -> dict[int, int]:
        """Return the applied index of each replica on a node."""
        shards = self.reported(node)
        return {shard["id"]: shard["applied-index"] for shard in shards if shard["applied-index"] is not None}

    def furthest(self, nodes: Iterable[int]) -> dict[int, int]:
        """Return each shard's highest applied index on any of the nodes."""
        found: dict[int, int] = {}
        for node in nodes:
            for shard, index in self.applied(node).items():
                found[shard] = max(found.get(shard, 0), index)
        return found

    def wait_until_whole(self) -> None:
        """Wait until every shard has its full set of voters and so tolerates losing one. Raises TimeoutError."""
        if self.count > 1:
            wait_until(self._are_whole, "not all shards are where they should be", SETTLE_SECONDS)

    def _are_whole(self) -> bool:
        copies = min(COPIES, len(self._nodes.ids))
        numbers = {self._nodes.id_of(node): node for node in self._nodes.ids}
        reported = {node: self.reported(node) for node in self._nodes.ids}
        table = self._nodes.ask(self._nodes.ids[0], "REDRAFT", "TABLE")
        if not isinstance(table, list) or not all(reported.values()):
            return False
        rows = table[table.index(b"shards") + 1]
        if any([each["id"] for each in view] != [row[1] for row in rows] for view in reported.values()):
            return False  # a split or merge that some node has not seen yet
        for shard, row in enumerate(rows):
            wanted = dict(zip(row[::2], row[1::2], strict=True))
            leader = numbers.get(reported[self._nodes.ids[0]][shard]["leader-id"])
            if leader is None or wanted[b"leaving"] or wanted[b"left"] or len(wanted[b"replicas"]) != copies:
                return False
            led = reported[leader][shard]
            if led["replicas"] != wanted[b"replicas"] or led["learners"]:
                return False
        return True

    def differences(self, seconds: float = SETTLE_SECONDS) -> list[str]:
        """Wait for each shard's replicas to reach the same index and return their differences. Raises TimeoutError."""
        found: list[str] = []
        for shard in sorted(self._listed()) or range(1, self.count + 1):
            by_node: dict[int, Any] = {}

            def agree(shard: int = shard, by_node: dict[int, Any] = by_node) -> bool:
                holding = [node for node in self._nodes.ids if shard in self.applied(node)]
                by_node.clear()
                by_node.update(
                    {node: self._nodes.ask(node, "REDRAFT", "DIGEST", str(shard), seconds=30.0) for node in holding}
                )
                answers = [*by_node.values()]
                return bool(answers) and all(isinstance(each, list) and each[:4] == answers[0][:4] for each in answers)

            wait_until(agree, f"the replicas of shard {shard} are not equally far", seconds)
            if len({answer[-1] for answer in by_node.values()}) != 1:
                found.append(f"the replicas of shard {shard} differ: {by_node}")
        return found


def _owner(owned: dict[GroupId, SlotRanges], slot: int) -> GroupId | None:
    return next((shard for shard, ranges in owned.items() if any(low <= slot <= high for low, high in ranges)), None)

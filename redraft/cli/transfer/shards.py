"""The shards of a target: which one a key belongs to, and the way to each. A Redis has one."""

from __future__ import annotations

from contextlib import suppress
from typing import Any
from zlib import crc32

from redraft.cli.commands.slots import read_ranges
from redraft.cli.common.client import NodeClient, Reacher, RefusedError, maps, pairs
from redraft.errors import UserError
from redraft.ids import SLOT_COUNT
from redraft.slots import in_ranges, key_slot


class Shards:
    """The target's shards as they were when this object was made. Slots that have moved since are reached all the same:
    nodes pass on what is for others."""

    def __init__(self, reach: Reacher) -> None:
        """Raises UserError."""
        self._reach = reach
        with reach() as node:
            shards = _shards(node)
        self.numbers = [shard["id"] for shard in shards] or [0]
        """The shards' ids; a single 0 where the target is no redraft."""
        self._slots: list[int] = []
        """For each slot, the index of its shard in `numbers`; empty where there is only one shard."""
        if len(shards) > 1:
            found = {slot: index for index, shard in enumerate(shards) for slot in shard["slots"]}
            self._slots = [found.get(slot, 0) for slot in range(SLOT_COUNT)]
        self.layout = crc32(repr(self._slots).encode())
        """A checksum of which shard has which slots."""

    @property
    def count(self) -> int:
        """How many there are."""
        return len(self.numbers)

    def index_of(self, key: bytes) -> int:
        """Which of them a key belongs to, from 0 on."""
        return self._slots[key_slot(key)] if self._slots else 0

    def key_in(self, index: int, name: bytes) -> bytes:
        """A key of that name, with a hash tag that makes it one of a shard's."""
        keys = (b"%b:{%d}" % (name, number) for number in range(1 << 30))
        return next(key for key in keys if self.index_of(key) == index)

    def connect(self, index: int) -> NodeClient:
        """A connection to a shard's current leader, or to another node, which passes on what it is told. Raises
        UserError."""
        node = self._reach()
        shard = self.numbers[index]
        with suppress(UserError):  # the leader is on its way to another node, or only reached by the others
            address = _leader_of(node, shard) if shard else ""
            if address:
                leader = self._reach(address)
                node.close()
                node = leader
        with suppress(RefusedError):  # by a Redis
            node("CLIENT", "ON-UNKNOWN-OUTCOME", "CLOSE")
        return node


def _shards(node: NodeClient) -> list[dict[str, Any]]:
    """The shards of a cluster of redraft, and the slots of each; none of what is no redraft."""
    try:
        found = maps(node("REDRAFT", "SHARDS"))
    except RefusedError:
        return []
    return [{**each, "slots": in_ranges(read_ranges([each["slots"].encode()]))} for each in found]


def _leader_of(node: NodeClient, shard: int) -> str:
    """The address of the node that leads a shard; empty if that is the node that is asked, or nobody."""
    leader = next((each["leader-id"] for each in maps(node("REDRAFT", "SHARDS")) if each["id"] == shard), 0)
    if not leader or leader == pairs(node("REDRAFT", "STATUS"))["node-id"]:
        return ""
    return next((each["address"] for each in maps(node("REDRAFT", "MEMBERS")) if each["id"] == leader), "")


def see_database(node: NodeClient, database: int) -> None:
    """Select a database. Raises UserError where there is none of that number."""
    try:
        node("SELECT", str(database))
    except RefusedError as error:
        if "out of range" not in str(error):
            raise
        raise UserError(
            f"redraft: the target has no database {database}. Give its nodes more (the option databases), or say where"
            f" the keys shall go, as in --db {database}:1",
            exit_code=2,
        ) from error

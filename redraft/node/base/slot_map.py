"""Which of a node's sides has each slot, as far as this node knows.

Theory. The config table says which shard owns each slot. A move is decided by the logs of two
shards (`keyspace.ownership`), and the table hears of it after that. So where this node holds one of the two shards, it
goes by that shard's log: a slot that was sealed and is not given yet is *shut*, and commands for it wait. A slot is
also shut if a local replica has given it away while the table, or a move in it, still leads there: the table is behind,
and a later version will name the owner. A seal outlasts a move that has ended without moving anything, and its slots
stay shut until it is undone. After a recovery all slots are shut until it is settled who has each (`settling`).

What this leaves out: what waits while a slot is shut (`switch`), and how slots move (`moving`).
"""

from __future__ import annotations

from collections.abc import Set as AbstractSet

from redraft.cluster.records import first_slots, slot_ranges
from redraft.ids import FIRST_SHARD_GROUP, SLOT_COUNT, GroupId
from redraft.keyspace.ownership import Ownership
from redraft.node.base.state import NodeState, ShardState
from redraft.shard.shard import Shard
from redraft.slots import SlotRanges, bits_of, in_ranges, ranges_in, ranges_of

SHUT = -2
"""Stands for the place of a slot that nobody has for now."""


def place_of(group: GroupId) -> int:
    """The position of a shard's side."""
    return group - FIRST_SHARD_GROUP


class SlotMap:
    """The slots of one node's sides."""

    def __init__(self, node: NodeState[ShardState], shards: int) -> None:
        """`shards`: how many the cluster was founded with."""
        self._node = node
        self._first_shards = shards
        self.version = 1
        """Rises when a slot is another side's, or shut, or open again; and when a shard that is led here has others."""
        self.places = [0] * SLOT_COUNT
        """The position of each slot's side, or SHUT."""
        self.owners = self.places
        """Like `places`, but with the last owner in place of SHUT."""
        self._ranges: list[SlotRanges] = []
        self._ranges_of = (0, 0)
        """The map version and the number of sides for which the ranges were cached."""
        self.done: set[int] = set()
        """Moves that this node has carried out, and of which the config table says nothing yet."""
        self._logged: dict[GroupId, SlotRanges | None] = {}
        """The slots of each shard by its log here, as of the last `refresh`."""
        self._epochs: dict[GroupId, int] = {}
        self._made_of: tuple[list[tuple[int, SlotRanges]], int, int] | None = None
        """The inputs of the last `refresh`: the slots of each place (later pairs override earlier ones), the shut slots
        as bits, and the number of sides."""
        for place, (first, last) in enumerate(slot_ranges(shards)):
            self.places[first : last + 1] = [place] * (last + 1 - first)

    def ranges(self) -> list[SlotRanges]:
        """The slots of each side. To find them takes some milliseconds, so they are kept until there are others."""
        if self._ranges_of != (self.version, len(self._node.sides)):
            self._ranges_of, self._ranges = (self.version, len(self._node.sides)), self._find_ranges()
        return self._ranges

    def _find_ranges(self) -> list[SlotRanges]:
        slots: list[list[int]] = [[] for _ in self._node.sides]
        for slot, place in enumerate(self.owners):
            if place < len(slots):
                slots[place].append(slot)
        return list(map(ranges_of, slots))

    def began_with(self, group: GroupId) -> SlotRanges:
        """The slots that a shard had when it was made. A node may lead it before the config table has arrived."""
        table = self._node.config.table
        return table.began_with(group) if table.shards else first_slots(group, self._first_shards)

    def slots_by_log(self, shard: Shard) -> AbstractSet[int]:
        """The slots that a shard has, as far as its log was applied here."""
        ownership = shard.keyspace.ownership
        return in_ranges(self.began_with(shard.group) if ownership is None else ownership.slots)

    def is_any_shut(self) -> bool:
        """Whether commands for some slots wait."""
        return self.places is not self.owners

    def epoch_of(self, group: GroupId) -> int:
        """The shard epoch by which commands are routed; 0 if unknown. The leader trusts the routing unless it has a
        later epoch."""
        return self._epochs.get(group, 0)

    def refresh(self) -> bool:
        """Update the map after a change of the table, of a shard's slots, or of whether this node holds a shard.
        Returns whether the version has risen, so that waiting commands must be routed again."""
        has_changed = self._refresh_places()
        if self._have_led_slots_changed() and not has_changed:
            self.version += 1
            return True
        return has_changed

    def _have_led_slots_changed(self) -> bool:
        """Whether the log of a shard that this node leads has changed its slots since the last call. The map may have
        known that before; but guests are let in by the log, of which a new leader has not applied everything."""
        has_changed = False
        for side in self._node.sides:
            shard = side.shard
            slots = None if shard.keyspace.ownership is None else shard.keyspace.ownership.slots
            if slots != self._logged.get(shard.group):
                self._logged[shard.group] = slots
                has_changed |= shard.raft.leader is not None
        return has_changed

    def _refresh_places(self) -> bool:
        node = self._node
        table = node.config.table
        if not table.shards:
            return self._refresh_without_table()
        self._epochs = {group: record.epoch for group, record in table.shards.items()}
        owned, moved, shut = list[tuple[int, SlotRanges]](), 0, 0
        arrived: dict[GroupId, int] = {}
        self.done &= table.moves.keys()
        for group, record in table.shards.items():
            owned.append((place_of(group), record.slots))
        for number, move in table.moves.items():
            coming = self._ownership_of(move.to)
            leaving = self._ownership_of(move.source)
            given = leaving.leaving.get(number) if leaving is not None else None
            taken = coming.coming.get(number) if coming is not None else None
            is_given = number in self.done or (given is not None and given.is_given)
            if is_given or (taken is not None and taken.is_owned):
                owned.append((place_of(move.to), move.slots))
                moved |= bits_of(move.slots)
                arrived[move.to] = arrived.get(move.to, 0) | bits_of(move.slots)
            elif given is not None:
                shut |= bits_of(given.slots)
        for side in node.sides:
            if side.shard.closed:
                shut |= bits_of(ranges_of(side.shard.closed))
            ownership = self._ownership_of(side.shard.group)
            if ownership is None:
                continue
            told = table.shards.get(side.shard.group)
            if told is not None and ownership.epoch > told.epoch:
                routed_here = bits_of(told.slots) & ~moved | arrived.get(side.shard.group, 0)
                shut |= routed_here & ~bits_of(ownership.slots)
            is_current = told is not None and ownership.epoch >= told.epoch
            for number, each in ownership.leaving.items():
                is_to_be_undone = is_current and not each.is_given and number not in table.moves
                if number > table.last_move or is_to_be_undone:
                    shut |= bits_of(each.slots)
        if table.recovery:
            shut = bits_of(((0, SLOT_COUNT - 1),))
        sides = len(node.sides)
        if self._made_of == (owned, shut, sides):
            return False
        self._made_of = (owned, shut, sides)
        owners = [0] * SLOT_COUNT
        for place, ranges in owned:
            _give(owners, ranges, place)
        places = owners
        if any(place >= sides for place, _ in owned) and max(owners) >= sides:  # it will be made here in a moment
            places = [place if place < sides else SHUT for place in owners]
        if shut:
            places = places.copy()
            _give(places, ranges_in(shut), SHUT)
        if places == self.places:
            return False
        self.places, self.owners = places, owners
        self.version += 1
        return True

    def _refresh_without_table(self) -> bool:
        """Update the map while the config table has not arrived. The initial places are right for a new cluster; if
        slots may have moved, their owners are unknown until it arrives."""
        if self.is_any_shut() or all(self._ownership_of(side.shard.group) is None for side in self._node.sides):
            return False
        self.places = [SHUT] * SLOT_COUNT
        self.version += 1
        return True

    def _ownership_of(self, group: GroupId) -> Ownership | None:
        """What a shard's replica here knows of its slots."""
        if place_of(group) >= len(self._node.sides):
            return None
        shard = self._node.sides[place_of(group)].shard
        return shard.keyspace.ownership if shard.is_held else None

    def check(self) -> None:
        """Assert that the map has followed every change."""
        has_changed = self.refresh()
        assert not has_changed, "the map of slots is out of date"


def _give(places: list[int], ranges: SlotRanges, place: int) -> None:
    for first, last in ranges:
        places[first : last + 1] = [place] * (last + 1 - first)

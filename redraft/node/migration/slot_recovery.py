"""Who owns which slots, after all other nodes of the cluster were lost (`redraft recover`).

Theory. A move of slots is decided in two logs, and the config table hears of it in a third (`keyspace.ownership`). A
survivor's three logs may end at different moments of a move. So a slot may have two owners in them, where the source's
log ends before the seal, or none, where the destination's ends before it became the owner. Until it is settled who has
what, all slots are shut, moves rest and nothing is deleted:

1. Once this node leads all shards and has applied all that their logs hold, it decides (`owners`), and has the config
   table say so (`Settle`).
2. Each shard's log is told what the shard owns (SETTLE); all else that it has is deleted later, as what a move leaves.
   Libraries of functions that one shard has are loaded in all.
3. The table says that it is done (`Settled`).

Each step may be repeated after a crash: what was decided stands in the table.

Only the ownership of slots is settled; no keys are copied between shards.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping

from redraft.cluster.changes import Change
from redraft.cluster.records import Recovery
from redraft.cluster.slot_moves import Settle, Settled
from redraft.commands.slot_moves import pack_slots
from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT, GroupId
from redraft.keyspace.ownership import Ownership
from redraft.levels import SETTLING
from redraft.node.base.state import NodeState
from redraft.node.clients.registry import Desk
from redraft.node.migration.internal_client import Said, Steps, Talk, expect
from redraft.node.peers.metadata_proposals import ConfigChanges
from redraft.node.shards.context import Side
from redraft.slots import SlotRanges, in_ranges, ranges_of

Claim = tuple[()] | tuple[int, int]
"""How good a shard's claim to slots is: the higher one wins."""


class Settling:
    """One node's part in putting its shards in order."""

    def __init__(self, node: NodeState[Side], changes: ConfigChanges, desk: Desk) -> None:
        self._node = node
        self._changes = changes
        self._desk = desk
        self._talk: Talk | None = None

    def tick(self) -> None:
        """A Raft tick: do the next step, where there was a recovery."""
        node = self._node
        table = node.config.table
        if not table.recovery or self._changes.pending() or table.level < SETTLING:
            return
        if len(node.sides) < len(table.shards) or not all(side.governs for side in node.sides):
            return
        if self._talk is not None:
            self._talk.step()
            if self._talk.is_over:
                self._talk = None
        elif table.recovery is Recovery.DECIDED:
            self._talk = Talk(self._node, self._desk, self._steps(), node.sides[0].shard.raft.term)
            self._talk.step()
        elif table.last_move or self._differs():
            self._ask(self._decision())
        else:
            self._ask(Settled())

    def _differs(self) -> bool:
        """Whether a shard has taken part in a move, or has other functions than the first."""
        keyspaces = [side.shard.keyspace for side in self._node.sides]
        functions = keyspaces[0].library.functions
        return any(each.ownership or each.library.functions != functions for each in keyspaces)

    def _decision(self) -> Settle:
        table = self._node.config.table
        held = {
            side.shard.group: side.shard.keyspace.ownership or Ownership(table.began_with(side.shard.group))
            for side in self._node.sides
        }
        epochs = *(each.epoch for each in table.shards.values()), *(each.epoch for each in held.values())
        moves = [number for each in held.values() for number in (*each.leaving, *each.coming, each.over)]
        told = {group: record.slots for group, record in table.shards.items()}
        return Settle(owners(held, told, self._count), max(epochs) + 1, max(table.last_move, *moves) + 1)

    def _count(self, group: GroupId, slots: SlotRanges) -> int:
        """How many keys a shard has in some slots."""
        (keyspace,) = (side.shard.keyspace for side in self._node.sides if side.shard.group == group)
        wanted, counts = in_ranges(slots), [each.count_by_slot() for each in keyspace.databases.values()]
        return sum(count for each in counts for slot, count in each.items() if slot in wanted)

    def _steps(self) -> Steps:
        """Log in each shard which slots it owns, and the libraries of functions that it lacks."""
        table = self._node.config.table
        for group, record in table.shards.items():
            words = b"%d" % table.last_move, b"%d" % record.epoch, pack_slots(record.slots)
            answer = yield Said(group, [b"REDRAFT", b"SETTLE", *words])
            expect(answer)
        functions: dict[str, bytes] = {}
        for side in self._node.sides:
            functions = {**side.shard.keyspace.library.functions, **functions}
        for side in self._node.sides:
            known = side.shard.keyspace.library.functions
            for name, code in functions.items():
                if known.get(name) != code:
                    answer = yield Said(side.shard.group, [b"REDRAFT", b"FUNCTIONS", name.encode("latin-1"), code])
                    expect(answer)
        self._ask(Settled())

    def _ask(self, change: Change) -> None:
        def on_decided(error: CommandError | None) -> None:
            """If it was not made, the next tick asks again."""

        self._changes.ask(change, on_decided)


def owners(
    held: Mapping[GroupId, Ownership],
    told: Mapping[GroupId, SlotRanges],
    count: Callable[[GroupId, SlotRanges], int],
) -> dict[GroupId, SlotRanges]:
    """The slots that each shard shall own, by what all of them hold at the end of their logs.

    A slot stays with its owner. Of several owners it goes to the one whose log has heard of the latest move, since each
    shard takes part in its moves in order. A slot without an owner goes back to the shard that lost it last, whose keys
    are whole, unless that one has begun to delete them: then it goes to the shard that has more of them. `told` is what
    the config table says, and `count` how many keys a shard has in some slots."""
    nobody: tuple[Claim, GroupId] = (), min(held)
    best = [nobody] * SLOT_COUNT
    for group, ownership in held.items():
        for slots, claim in ((told.get(group, ()), (0, 0)), *_claims(group, ownership, count)):
            for slot in in_ranges(slots):
                best[slot] = max(best[slot], (claim, group))
    found: dict[GroupId, set[int]] = {group: set() for group in held}
    for slot, (_, group) in enumerate(best):
        found[group].add(slot)
    return {group: ranges_of(slots) for group, slots in found.items()}


def _claims(
    group: GroupId, ownership: Ownership, count: Callable[[GroupId, SlotRanges], int]
) -> Iterator[tuple[SlotRanges, Claim]]:
    leaving, coming = ownership.leaving, ownership.coming
    yield ownership.slots, (3, max((ownership.over, *leaving, *coming)))
    for number, left in leaving.items():
        yield left.slots, (1, count(group, left.slots)) if number in coming else (2, number)
    for number, come in coming.items():
        if number not in leaving and not come.is_owned:
            yield come.slots, (1, count(group, come.slots))

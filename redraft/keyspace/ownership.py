"""Which slots a shard owns, and which are on their way to it or from it: a part of its replicated state.

Theory. When slots move, two logs decide, and nothing else. At the source an entry *seals* them:
what stands behind it in that log finds them gone. At the destination, which was brought their keys meanwhile, an entry
makes it their *owner*. Between the two nobody has them, and commands for them wait. Until the second entry the move may
still be given up: then the destination *declines* it by an entry of its own, so that a late one cannot make it the
owner after all, and the source takes its slots back. Each step names its move, and each attempt at bringing the keys
has a higher number than the last, so that a former leader's commands are recognised as stale.

A shard takes part in its moves in the order of their numbers, one after the other. So when one is over, all before it
are, and nothing that is said of them counts any more: it comes from a node whose config table is old.

Keys in slots that the shard does not own are *hidden*: clients neither see nor count them.

A shard that has never taken part in a move has no record of all this, and owns what the config table says.
"""

from __future__ import annotations

from functools import cached_property, reduce
from operator import or_
from typing import Any

import msgspec
from msgspec import structs

from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT
from redraft.slots import SlotRanges, bits_of, in_ranges, ranges_in, ranges_of

ALL_SLOTS = frozenset(range(SLOT_COUNT))
STALE = "ERR the move goes on otherwise"


class Leaving(msgspec.Struct, frozen=True, array_like=True):
    """Slots that were taken from the shard."""

    slots: SlotRanges
    is_given: bool = False
    """Whether the other shard owns them; else that is not decided."""


class Coming(msgspec.Struct, frozen=True, array_like=True):
    """Slots whose keys are brought to the shard."""

    slots: SlotRanges
    attempt: int
    next: int = 0
    """The number of the next part that is brought; negative once nothing more is taken by this attempt."""
    is_owned: bool = False


class Ownership(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """What a shard owns at one point of its log. Each change makes another one."""

    slots: SlotRanges
    epoch: int = 1
    """Rises with each move that is done, like that of the shard's record in the config table."""
    leaving: dict[int, Leaving] = {}
    """The outgoing moves by number; each stays until all keys of its slots are deleted here."""
    coming: dict[int, Coming] = {}
    """The incoming moves by number; each stays until it is over."""
    over: int = 0
    """The highest number of a move that is over and forgotten here (`forget`); steps up to that number are stale."""

    @cached_property
    def hidden(self) -> frozenset[int]:
        """Slots that have or may have keys here, and are not the shard's."""
        return in_ranges(ranges_in(self._hidden_bits()))

    def _hidden_bits(self) -> int:
        moving = [each.slots for each in self.leaving.values()]
        moving += [each.slots for each in self.coming.values() if not each.is_owned]
        return reduce(or_, map(bits_of, moving), 0) & ~bits_of(self.slots)

    @cached_property
    def elsewhere(self) -> frozenset[int]:
        """The hidden slots that another shard serves to clients: changes of their keys here cause no events."""
        undecided = [in_ranges(each.slots) for each in self.leaving.values() if not each.is_given]
        return self.hidden.difference(*undecided)

    def whole(self) -> SlotRanges:
        """Slots that have all their keys here: those that the shard owns, and those that were taken from it and are not
        being deleted yet."""
        left = [each.slots for move, each in self.leaving.items() if move not in self.coming]
        return ranges_of(frozenset().union(*map(in_ranges, (self.slots, *left))))

    def owns(self, slot: int) -> bool:
        """Whether a slot is the shard's."""
        return slot in in_ranges(self.slots)

    def is_known_by(self, epoch: int) -> bool:
        """Whether a node that routes by `epoch` knows of all finished moves, and no move away from here is
        undecided."""
        return epoch >= self.epoch and all(each.is_given for each in self.leaving.values())

    # At the source.

    def seal(self, move: int, slots: SlotRanges) -> Ownership:
        """Stop owning the slots of a move. Raises CommandError."""
        if move <= self.over or move in self.leaving or bits_of(slots) & ~bits_of(self.slots):
            raise CommandError(STALE)
        left = ranges_in(bits_of(self.slots) & ~bits_of(slots))
        return structs.replace(self, slots=left, leaving={**self.leaving, move: Leaving(slots)})

    def unseal(self, move: int) -> Ownership:
        """Take back the slots of a move that the destination has declined."""
        leaving = self.leaving.get(move)
        if leaving is None or leaving.is_given:
            raise CommandError(STALE)
        slots = ranges_in(bits_of(self.slots) | bits_of(leaving.slots))
        return structs.replace(self, slots=slots, leaving=_without(self.leaving, move))

    def give(self, move: int) -> Ownership:
        """Record that the destination now owns the slots of a move."""
        leaving = self.leaving.get(move)
        if leaving is None or leaving.is_given:
            return self
        given = {**self.leaving, move: structs.replace(leaving, is_given=True)}
        return structs.replace(self, epoch=self.epoch + 1, leaving=given)

    # At the destination.

    def receive(self, move: int, attempt: int, slots: SlotRanges) -> Ownership:
        """Take parts from now on, of this attempt alone. Raises CommandError."""
        earlier = self.coming.get(move)
        others = [self.slots, *(each.slots for each in self.leaving.values())]
        others += [each.slots for number, each in self.coming.items() if number != move]
        if (
            move <= self.over
            or (earlier is not None and earlier.attempt >= attempt)
            or any(bits_of(slots) & bits_of(each) for each in others)
        ):
            raise CommandError(STALE)
        return self._with_coming(move, Coming(slots, attempt))

    def bring(self, move: int, attempt: int, number: int) -> Ownership:
        """Take the part of this number. Raises CommandError."""
        coming = self.coming.get(move)
        if coming is None or (coming.attempt, coming.next) != (attempt, number):
            raise CommandError(STALE)
        return self._with_coming(move, structs.replace(coming, next=number + 1))

    def own(self, move: int) -> Ownership:
        """Own the slots of a move, whose last part was brought."""
        coming = self.coming[move]
        owned = self._with_coming(move, structs.replace(coming, next=-1, is_owned=True))
        slots = ranges_in(bits_of(self.slots) | bits_of(coming.slots))
        return structs.replace(owned, slots=slots, epoch=self.epoch + 1)

    def decline(self, move: int, attempt: int, slots: SlotRanges) -> Ownership:
        """Take nothing more by this attempt or an earlier one; nothing changes if the slots are owned already. Raises
        CommandError."""
        if move <= self.over:
            raise CommandError(STALE)
        coming = self.coming.get(move) or Coming(slots, 0)
        if coming.is_owned or bits_of(slots) & bits_of(self.slots):
            return self
        return self._with_coming(move, structs.replace(coming, attempt=max(coming.attempt, attempt), next=-1))

    def after_flush(self) -> Ownership:
        """FLUSHDB has deleted keys here that a move's source may still have: all attempts must begin anew."""
        coming = {move: each if each.is_owned else structs.replace(each, next=-1) for move, each in self.coming.items()}
        return self if coming == self.coming else structs.replace(self, coming=coming)

    # At both.

    def end(self, move: int) -> Ownership:
        """The config table says that the move is over. If it was still undecided here, the destination has declined it
        for good, and this shard takes the slots back."""
        leaving = self.leaving.get(move)
        return self if leaving is None or leaving.is_given else self.unseal(move)

    def left_by(self, move: int) -> SlotRanges:
        """The slots whose keys are here because of a move that is over, and of no other."""
        return ranges_in(self._hidden_bits() & ~self.forget(move)._hidden_bits())

    def forget(self, move: int) -> Ownership:
        """The move is over, and nothing of what it leaves behind is here."""
        leaving, coming = _without(self.leaving, move), _without(self.coming, move)
        return structs.replace(self, leaving=leaving, coming=coming, over=max(self.over, move))

    def settle(self, move: int, slots: SlotRanges, epoch: int) -> Ownership:
        """Own exactly these slots, whatever was under way: a recovery has decided so, under the number `move`."""
        if move <= self.over or move in self.leaving:
            return self
        others = ranges_of(ALL_SLOTS - in_ranges(slots))
        return Ownership(slots, epoch, {move: Leaving(others, is_given=True)}, over=move - 1)

    def _with_coming(self, move: int, coming: Coming) -> Ownership:
        return structs.replace(self, coming={**self.coming, move: coming})

    def check(self) -> None:
        """Assert the invariants."""
        slots = in_ranges(self.slots)
        assert all(slots.isdisjoint(in_ranges(each.slots)) for each in self.leaving.values() if not each.is_given)
        assert all(slots.isdisjoint(in_ranges(each.slots)) for each in self.coming.values() if not each.is_owned)


def _without(moves: dict[int, Any], move: int) -> dict[int, Any]:
    return {number: each for number, each in moves.items() if number != move}

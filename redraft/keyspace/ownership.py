"""Replicated slot ownership: the slots that a shard owns, and those migrating in or out.

Only the two shards' logs decide ownership. An entry at the source *seals* the slots, so later entries there no longer
see them. Once the keys are copied, an entry at the destination makes it the owner. In between, the slots have no owner
and commands for them wait.

Until that second entry the migration can be aborted. The destination logs that it *declines* the migration, so that a
delayed entry cannot make it the owner, and the source takes the slots back. Every step carries the migration number,
and each copy attempt has a higher number than the last, which fences off commands from former leaders.

A shard runs its migrations one at a time in numerical order. When one has finished, so have all earlier ones, and any
step that refers to them comes from a node with stale cluster metadata.

Keys in slots that the shard does not own are *hidden*: clients cannot see or count them, and expiry does not remove
them. A shard that has never taken part in a migration has no ownership record, and owns the slots that the cluster
metadata assigns to it.
"""

from __future__ import annotations

from functools import cached_property, reduce
from operator import or_
from typing import Any

import msgspec
from msgspec import structs

from redraft.error_codes import STALE_MIGRATION
from redraft.errors import CommandError
from redraft.ids import SLOT_COUNT
from redraft.slots import SlotRanges, bits_of, in_ranges, ranges_in, ranges_of

ALL_SLOTS = frozenset(range(SLOT_COUNT))


def first_attempt(term: int) -> int:
    """The lowest attempt number of the source's leader in a term."""
    return term << 32


class OutgoingMigration(msgspec.Struct, frozen=True, array_like=True):
    """The sealed slots of an outgoing migration."""

    slots: SlotRanges
    is_transferred: bool = False
    """Whether the destination has taken ownership. If not, the outcome is undecided."""
    attempt: int = 0
    """The one that sealed them, if the cluster is recording its outgoing stream."""


class IncomingMigration(msgspec.Struct, frozen=True, array_like=True):
    """The state of an incoming migration."""

    slots: SlotRanges
    attempt: int
    next: int = 0
    """The number of the next expected chunk; negative once this attempt accepts no more."""
    is_owned: bool = False


class Ownership(msgspec.Struct, frozen=True, array_like=True, dict=True):
    """A shard's slot ownership at one log index. Immutable: each transition returns a new object."""

    slots: SlotRanges
    epoch: int = 1
    """Incremented by each completed migration, like the shard's epoch in the cluster metadata."""
    leaving: dict[int, OutgoingMigration] = {}
    """Outgoing migrations by number. Each is kept until its keys have been deleted from this shard."""
    coming: dict[int, IncomingMigration] = {}
    """Incoming migrations by number. Each is kept until it finishes."""
    over: int = 0
    """The highest migration number passed to `forget`. Steps of migrations up to this number are stale."""

    @cached_property
    def hidden(self) -> frozenset[int]:
        """The slots that the shard may store keys for but does not own."""
        return in_ranges(ranges_in(self._hidden_bits()))

    def _hidden_bits(self) -> int:
        moving = [each.slots for each in self.leaving.values()]
        moving += [each.slots for each in self.coming.values() if not each.is_owned]
        return reduce(or_, map(bits_of, moving), 0) & ~bits_of(self.slots)

    @cached_property
    def elsewhere(self) -> frozenset[int]:
        """The hidden slots that another shard serves. Local changes to their keys emit no events."""
        return self.hidden - self.sealed

    @cached_property
    def sealed(self) -> frozenset[int]:
        """The slots of outgoing migrations whose outcome is undecided."""
        return frozenset().union(*[in_ranges(each.slots) for each in self.leaving.values() if not each.is_transferred])

    def whole(self) -> SlotRanges:
        """The slots whose data is complete here: owned slots, and sealed slots whose deletion has not started."""
        left = [each.slots for move, each in self.leaving.items() if move not in self.coming]
        return ranges_of(frozenset().union(*map(in_ranges, (self.slots, *left))))

    def owns(self, slot: int) -> bool:
        """Whether the shard owns a slot."""
        return slot in in_ranges(self.slots)

    def is_routable_with(self, epoch: int) -> bool:
        """Whether routing by `epoch` is up to date and no outgoing migration is undecided."""
        return epoch >= self.epoch and all(each.is_transferred for each in self.leaving.values())

    # At the source.

    def seal(self, move: int, slots: SlotRanges, attempt: int = 0) -> Ownership:
        """Give up ownership of a migration's slots. Raises CommandError if the step is stale."""
        if move <= self.over or move in self.leaving or bits_of(slots) & ~bits_of(self.slots):
            raise CommandError(STALE_MIGRATION)
        left = ranges_in(bits_of(self.slots) & ~bits_of(slots))
        leaving = {**self.leaving, move: OutgoingMigration(slots, attempt=attempt)}
        return structs.replace(self, slots=left, leaving=leaving)

    def unseal(self, move: int) -> Ownership:
        """Take back the slots of a migration that the destination declined."""
        leaving = self.leaving.get(move)
        if leaving is None or leaving.is_transferred:
            raise CommandError(STALE_MIGRATION)
        slots = ranges_in(bits_of(self.slots) | bits_of(leaving.slots))
        return structs.replace(self, slots=slots, leaving=_without(self.leaving, move))

    def give(self, move: int) -> Ownership:
        """Record that the destination now owns a migration's slots."""
        leaving = self.leaving.get(move)
        if leaving is None or leaving.is_transferred:
            return self
        given = {**self.leaving, move: structs.replace(leaving, is_transferred=True)}
        return structs.replace(self, epoch=self.epoch + 1, leaving=given)

    # At the destination.

    def receive(self, move: int, attempt: int, slots: SlotRanges) -> Ownership:
        """Start accepting chunks from this attempt only. Raises CommandError if the step is stale."""
        earlier = self.coming.get(move)
        others = [self.slots, *(each.slots for each in self.leaving.values())]
        others += [each.slots for number, each in self.coming.items() if number != move]
        if (
            move <= self.over
            or (earlier is not None and earlier.attempt >= attempt)
            or any(bits_of(slots) & bits_of(each) for each in others)
        ):
            raise CommandError(STALE_MIGRATION)
        return self._with_incoming(move, IncomingMigration(slots, attempt))

    def bring(self, move: int, attempt: int, number: int) -> Ownership:
        """Accept chunk `number`. Raises CommandError if it is stale or out of order."""
        coming = self.coming.get(move)
        if coming is None or (coming.attempt, coming.next) != (attempt, number):
            raise CommandError(STALE_MIGRATION)
        return self._with_incoming(move, structs.replace(coming, next=number + 1))

    def own(self, move: int) -> Ownership:
        """Take ownership of a migration's slots after its last chunk."""
        coming = self.coming[move]
        owned = self._with_incoming(move, structs.replace(coming, next=-1, is_owned=True))
        slots = ranges_in(bits_of(self.slots) | bits_of(coming.slots))
        return structs.replace(owned, slots=slots, epoch=self.epoch + 1)

    def decline(self, move: int, attempt: int, slots: SlotRanges) -> Ownership:
        """Reject further chunks from this and earlier attempts, unless the slots are already owned. Raises CommandError
        if the step is stale."""
        if move <= self.over:
            raise CommandError(STALE_MIGRATION)
        coming = self.coming.get(move) or IncomingMigration(slots, 0)
        if coming.is_owned or bits_of(slots) & bits_of(self.slots):
            return self
        return self._with_incoming(move, structs.replace(coming, attempt=max(coming.attempt, attempt), next=-1))

    def after_flush(self) -> Ownership:
        """Invalidate running imports, because FLUSHDB has deleted keys that the source may still have."""
        coming = {move: each if each.is_owned else structs.replace(each, next=-1) for move, each in self.coming.items()}
        return self if coming == self.coming else structs.replace(self, coming=coming)

    # At both.

    def end(self, move: int) -> Ownership:
        """Handle the end of a migration in the cluster metadata. If it is still undecided here, the destination has
        permanently declined it and this shard takes the slots back."""
        leaving = self.leaving.get(move)
        return self if leaving is None or leaving.is_transferred else self.unseal(move)

    def leftover_slots(self, move: int) -> SlotRanges:
        """The slots that hold leftover keys of this finished migration and belong to no other migration."""
        return ranges_in(self._hidden_bits() & ~self.forget(move)._hidden_bits())

    def forget(self, move: int) -> Ownership:
        """Drop the record of a finished migration whose leftover keys have been deleted."""
        leaving, coming = _without(self.leaving, move), _without(self.coming, move)
        return structs.replace(self, leaving=leaving, coming=coming, over=max(self.over, move))

    def settle(self, move: int, slots: SlotRanges, epoch: int) -> Ownership:
        """Own exactly `slots`, overriding running migrations. Ownership recovery logs this under the number `move`."""
        if move <= self.over or move in self.leaving:
            return self
        others = ranges_of(ALL_SLOTS - in_ranges(slots))
        return Ownership(slots, epoch, {move: OutgoingMigration(others, is_transferred=True)}, over=move - 1)

    def _with_incoming(self, move: int, coming: IncomingMigration) -> Ownership:
        return structs.replace(self, coming={**self.coming, move: coming})

    def check(self) -> None:
        """Assert the invariants."""
        slots = in_ranges(self.slots)
        assert all(slots.isdisjoint(in_ranges(each.slots)) for each in self.leaving.values() if not each.is_transferred)
        assert all(slots.isdisjoint(in_ranges(each.slots)) for each in self.coming.values() if not each.is_owned)


def has_slots(ownership: Ownership | None) -> bool:
    """Whether a shard owns slots, or may have to take some back."""
    return (
        ownership is None
        or bool(ownership.slots)
        or not all(each.is_transferred for each in ownership.leaving.values())
    )


def _without(moves: dict[int, Any], move: int) -> dict[int, Any]:
    return {number: each for number, each in moves.items() if number != move}

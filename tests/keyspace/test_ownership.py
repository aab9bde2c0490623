"""Slot ownership of a shard during migrations."""

from __future__ import annotations

import pytest

from redraft.errors import CommandError
from redraft.keyspace.ownership import Ownership

LOWER, UPPER = ((0, 99),), ((100, 199),)


def test_late_commands_of_a_finished_migration_are_rejected() -> None:
    taker = Ownership(LOWER).receive(3, 1, UPPER).forget(3)
    giver = Ownership(UPPER).seal(3, UPPER).give(3).forget(3)
    for move in (2, 3):
        with pytest.raises(CommandError):
            taker.receive(move, 1 << 40, UPPER)
        with pytest.raises(CommandError):
            taker.decline(move, 1 << 40, UPPER)
        with pytest.raises(CommandError):
            Ownership(UPPER, over=giver.over).seal(move, UPPER)
    assert taker.receive(4, 1, UPPER).coming.keys() == {4}


def test_a_slot_is_imported_by_one_migration_at_a_time() -> None:
    cancelled = Ownership(LOWER).receive(1, 1, UPPER).decline(1, 2, UPPER)
    with pytest.raises(CommandError):
        cancelled.receive(2, 1, UPPER)
    assert cancelled.leftover_slots(1) == ((100, 199),)
    assert cancelled.forget(1).receive(2, 1, UPPER).coming.keys() == {2}


def test_slots_migrated_onward_are_not_leftovers_of_the_earlier_migration() -> None:
    passing = Ownership(LOWER).receive(1, 1, UPPER).own(1).seal(2, UPPER)
    assert passing.leftover_slots(1) == ()
    assert passing.leftover_slots(2) == ((100, 199),)


def test_a_shard_reclaims_sealed_slots_after_an_aborted_migration() -> None:
    sealed = Ownership(LOWER).seal(1, LOWER)
    assert not sealed.owns(5)
    assert sealed.end(1).slots == LOWER
    assert sealed.give(1).end(1).slots == ()

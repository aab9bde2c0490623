"""Which slots a shard owns, and whom it believes when slots move."""

from __future__ import annotations

import pytest

from redraft.errors import CommandError
from redraft.keyspace.ownership import Ownership

LOWER, UPPER = ((0, 99),), ((100, 199),)


def test_what_is_said_late_of_a_move_that_is_over_is_refused() -> None:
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


def test_keys_of_a_slot_are_brought_by_one_move_at_a_time() -> None:
    cancelled = Ownership(LOWER).receive(1, 1, UPPER).decline(1, 2, UPPER)
    with pytest.raises(CommandError):
        cancelled.receive(2, 1, UPPER)
    assert cancelled.leftover_slots(1) == ((100, 199),)
    assert cancelled.forget(1).receive(2, 1, UPPER).coming.keys() == {2}


def test_what_came_by_one_move_and_leaves_by_the_next_is_not_left_by_the_first() -> None:
    passing = Ownership(LOWER).receive(1, 1, UPPER).own(1).seal(2, UPPER)
    assert passing.leftover_slots(1) == ()
    assert passing.leftover_slots(2) == ((100, 199),)


def test_a_shard_takes_back_what_it_had_sealed_when_the_move_ended_without_it() -> None:
    sealed = Ownership(LOWER).seal(1, LOWER)
    assert not sealed.owns(5)
    assert sealed.end(1).slots == LOWER
    assert sealed.give(1).end(1).slots == ()

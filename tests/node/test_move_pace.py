"""Moves rest between their pieces of work while a node is busy, and only then."""

from __future__ import annotations

from redraft.node.move_pace import MovePace


def test_a_busy_node_does_forty_pieces_a_second_and_goes_on_at_once_when_its_clients_are_gone() -> None:
    pace = MovePace()
    pace.look(5000, 1000)
    assert not pace.is_quiet()
    assert sum(map(pace.take_turn, range(1000, 2000))) == 40
    pace.look(5010, 2000)
    assert pace.is_quiet()
    assert all(map(pace.take_turn, range(2000, 2100)))

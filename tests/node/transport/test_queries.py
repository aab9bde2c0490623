"""Queries between nodes complete exactly once, whichever peers answer."""

import pytest

from redraft.node.transport.framing import FrameError
from redraft.node.transport.messages import Query
from redraft.node.transport.queries import QueryKind
from support.fleet import Fleet

MULTIPLY = QueryKind("multiply", int, int)


@pytest.fixture
def fleet():
    """Three nodes, of which the first two serve MULTIPLY."""
    fleet = Fleet(3)
    fleet.elect()
    fleet.pass_time(500)
    fleet[1].node.network.queries.serve(MULTIPLY, lambda sender, number: number)
    fleet[2].node.network.queries.serve(MULTIPLY, lambda sender, number: number * 2)
    return fleet


def ask(fleet, nodes):
    results = []
    fleet[1].node.network.queries.ask(MULTIPLY, 7, nodes, results.append, timeout_ms=200)
    fleet.settle()
    return results


def test_nodes_that_are_unknown_or_do_not_serve_the_kind_are_left_out(fleet):
    assert ask(fleet, [9, 3, 2, 1]) == [{1: 7, 2: 14}]
    assert ask(fleet, [9]) == [{}]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("end_wait", [lambda fleet: fleet.cut(3), lambda fleet: fleet.pass_time(300)])
def test_a_lost_link_or_a_timeout_ends_the_wait_and_a_late_answer_is_ignored(fleet, end_wait):
    held = []
    fleet[3].node.network.queries.serve_later(MULTIPLY, lambda sender, number, respond: held.append(respond))
    results = ask(fleet, [2, 3])
    assert results == []
    end_wait(fleet)
    fleet.heal()
    held[0](21)
    fleet.settle()
    assert results == [{2: 14}]


def test_one_way_messages_arrive_in_order(fleet):
    received = []
    fleet[3].node.network.queries.serve(MULTIPLY, lambda *message: received.append(message))
    for number in (5, 6):
        fleet[1].node.network.queries.tell(MULTIPLY, number, [3])
    fleet.settle()
    assert received == [(1, 5), (1, 6)]


def test_a_body_of_the_wrong_type_is_a_frame_error(fleet):
    with pytest.raises(FrameError, match="malformed query"):
        fleet[1].node.network.queries.receive(2, Query("multiply", 1, b"\xa1x"))

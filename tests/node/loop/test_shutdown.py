"""A node that is to stop hands over first."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.ids import NodeId
from redraft.node.loop.shutdown import ANSWER_MS, LINGER_MS, Stopping
from redraft.raft.progress import ProgressState
from redraft.shard.shard import UNKNOWN_OUTCOME
from support.fleet import Fleet, deaf, say
from support.processes import ReplyError
from support.world import World


def test_a_node_alone_stops_at_once() -> None:
    assert World().node.stopping.may_stop()


def test_a_leader_hands_both_groups_over_and_lingers() -> None:
    fleet = Fleet()
    fleet.elect()
    fleet.pass_time(1000)
    client = fleet[2].connect()
    stopping = fleet[1].node.stopping
    assert not stopping.may_stop()
    client.ask("INCR n")
    fleet.settle()
    fleet.pass_time(100)
    assert client.replies() == [1]
    assert fleet.leader() != 1
    assert fleet[1].node.config.raft.leader is None
    assert not stopping.may_stop(), "others may not have heard yet"
    fleet.pass_time(LINGER_MS)
    assert stopping.may_stop()


def stop(fleet: Fleet, node: int) -> Stopping:
    """Have a node stop, up to where it hears its clients no more."""
    stopping = fleet[node].node.stopping
    assert not stopping.may_stop()
    fleet.pass_time(LINGER_MS)
    return stopping


def test_a_node_stops_when_its_clients_have_the_answers_to_what_others_have_executed() -> None:
    """Else they would send it again to another node, and it would be done twice."""
    fleet = Fleet()
    fleet.elect()
    client = fleet[2].connect()
    stopping = stop(fleet, 2)
    client.ask("INCR n")
    fleet.tick_all()
    assert not stopping.may_stop()
    fleet.settle()
    assert client.replies() == [1]
    assert stopping.may_stop()


def test_who_waits_at_a_node_that_stops_takes_no_element_that_he_does_not_get() -> None:
    fleet = Fleet()
    fleet.elect()
    lucky, late, other = fleet[2].connect(), fleet[2].connect(), fleet[1].connect()
    for client, command in (lucky, "BLPOP a 0"), (late, "BLPOP b 0"):
        assert say(fleet, client, command) == []
    stopping = stop(fleet, 2)
    other.ask("RPUSH a 1")
    fleet.tick_all()
    assert not stopping.may_stop()
    fleet.settle()
    assert other.replies() == [1]
    assert lucky.replies() == [[b"a", b"1"]]
    assert late.replies() == []
    assert late.closed
    assert stopping.may_stop()
    assert say(fleet, other, "RPUSH b 2", "LLEN b") == [1, 1]


def test_a_node_waits_for_answers_that_do_not_come_for_a_while_only() -> None:
    fleet = Fleet()
    fleet.elect()
    client = fleet[2].connect()
    stopping = stop(fleet, 2)
    fleet.cut(2)
    client.ask("INCR n")
    fleet.settle()
    assert not stopping.may_stop()
    fleet.pass_time(ANSWER_MS)
    assert stopping.may_stop()


@pytest.mark.parametrize("command", ["INCR n", "BLPOP list 0", "MSET a 1"])
def test_who_gets_no_answer_in_time_is_told_that_the_outcome_is_not_known(
    fleet: Fleet, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A library takes a connection that ends without an answer for a command that was not executed. This one was."""
    client = fleet[2].connect()
    say(fleet, fleet[3].connect(), "RPUSH list a")
    stopping = stop(fleet, 2)
    monkeypatch.setattr(fleet[1].node.peers, "send_answer", lambda to, answer: None)
    client.ask(command, "INCR behind")
    fleet.settle()
    assert not stopping.may_stop()
    fleet.pass_time(ANSWER_MS)
    assert stopping.may_stop()
    fleet.settle()
    was_begun = say(fleet, fleet[3].connect(), "EXISTS behind") == [1]
    assert client.replies() == [ReplyError(UNKNOWN_OUTCOME)] * (1 + was_begun)
    assert client.closed


def test_so_is_who_waits_at_a_leader_that_is_lost_as_it_stops(fleet: Fleet) -> None:
    client = fleet[1].connect()
    say(fleet, client, "BLPOP list 0")
    fleet.cut(1)
    stopping = stop(fleet, 1)
    assert not stopping.may_stop()
    fleet.pass_time(ANSWER_MS)
    assert stopping.may_stop()
    fleet.settle()
    assert client.replies() == [ReplyError(UNKNOWN_OUTCOME)]
    assert client.closed


def test_a_node_stops_when_it_has_answered_the_writes_that_other_nodes_passed_on(fleet: Fleet) -> None:
    """It hears late that the write is committed."""
    fleet.pass_time(1000)
    client, stopping, raft = fleet[2].connect(), fleet[1].node.stopping, fleet[1].node.sides[0].shard.raft
    fleet[2].hold = fleet[3].hold = True
    assert say(fleet, client, "INCR n") == []
    with deaf(raft):
        fleet[2].release()
        fleet[3].release()
        fleet.settle()
        with mock.patch.object(fleet[1].node.sides[0].leadership, "heirs", return_value=[]):
            assert not stopping.may_stop()
        fleet.pass_time(LINGER_MS)
        assert not stopping.may_stop()
    fleet.pass_time(100)
    assert client.replies() == [1]
    assert stopping.may_stop()


def test_a_leader_whom_nobody_can_follow_stops_all_the_same() -> None:
    fleet = Fleet()
    fleet.elect()
    fleet.cut(1)
    stopping = fleet[1].node.stopping
    assert not stopping.may_stop()
    fleet.pass_time(LINGER_MS)
    assert stopping.may_stop()


def test_two_that_stop_at_once_do_not_send_leadership_to_and_fro() -> None:
    fleet = Fleet(2)
    fleet.elect()
    fleet.pass_time(1000)
    first_term = fleet[1].node.sides[0].shard.raft.term
    stopped: set[int] = set()
    for _ in range(40):
        stopped |= {node for node in (1, 2) if fleet[node].node.stopping.may_stop()}
        fleet.pass_time(50)
    assert stopped == {1, 2}
    assert fleet[1].node.sides[0].shard.raft.term <= first_term + 2


def test_a_leader_does_not_hand_over_to_who_has_forgotten_what_it_promised() -> None:
    fleet = Fleet()
    fleet.elect()
    raft = fleet[1].node.sides[0].shard.raft
    raft.distrust(NodeId(3), knows_it=True)
    assert say(fleet, fleet[1].connect(), "SET k v") == [b"OK"]
    assert raft.leader is not None
    assert raft.leader.followers[NodeId(3)].state is ProgressState.REPLICATE
    assert [heir for _, heir in fleet[1].node.sides[0].leadership.heirs(raft)] == [2]

"""Founding by a list: who has forgotten what it promised founds nothing, who has not met all others does nothing."""

from __future__ import annotations

import pytest

from redraft.ids import NodeId
from redraft.node.peers.dialer import Call, OutcastError
from redraft.node.transport.handshake import NONCE_BYTES, Introduction
from redraft.raft.status import Role
from support.fleet import Fleet, say
from support.greeting import ask
from support.processes import ReplyError
from support.world import World


class Founders:
    """Three nodes that begin with one list; their links are made by greetings."""

    def __init__(self) -> None:
        self.fleet = Fleet()
        self.founded: list[int] = []
        for number in (1, 2, 3):
            self.begin(number, "first")

    def begin(self, number: int, incarnation: str) -> None:
        """A node with nothing in its directory."""
        node = self.fleet[number].node
        node.members.incarnation = incarnation
        node.door.introduction = Introduction(f"life of {number} {incarnation}")
        others = [each for each in self.fleet.worlds if each != number]
        node.founding.begin(others, lambda: self.founded.append(number))

    def wipe(self, number: int) -> None:
        """Its directory is emptied, and it is started by its old command."""
        world = self.fleet[number]
        fresh = Fleet()[number]
        world.log, world.config_log, world.image = fresh.log, fresh.config_log, fresh.image
        self.fleet.kill(number)
        self.fleet.start(number)
        self.begin(number, "again")

    def greet(self, caller: int, answerer: int) -> None:
        """One node dials another. Raises OutcastError."""
        call = Call(self.fleet[caller].node.caller, NodeId(answerer), b"FRAMES", b"n" * NONCE_BYTES)
        client = self.fleet[answerer].connect()
        reply = ask(client, call.on_answered(ask(client, call.greeting())))
        if isinstance(reply, ReplyError):
            call.on_refused(str(reply))
        call.on_accepted()
        client.hang_up()

    def meet(self, *nodes: int) -> None:
        """All of them dial each other."""
        for caller in nodes:
            for answerer in nodes:
                if caller != answerer:
                    self.greet(caller, answerer)


def roles(fleet: Fleet) -> list[Role]:
    return [fleet[number].node.sides[0].shard.raft.role for number in (1, 2, 3) if NodeId(number) not in fleet.down]


def test_founders_that_have_all_met_elect_a_leader() -> None:
    founders = Founders()
    fleet = founders.fleet
    fleet.pass_time(3000)
    assert roles(fleet) == [Role.FOLLOWER] * 3
    founders.meet(1, 2, 3)
    assert sorted(founders.founded) == [1, 2, 3]
    fleet.pass_time(3000)
    assert fleet.leader() in (1, 2, 3)


def test_two_of_three_founders_do_nothing() -> None:
    """A majority of the list would do for an election; but the third may know better."""
    founders = Founders()
    fleet = founders.fleet
    fleet.kill(3)
    founders.meet(1, 2)
    client = fleet[1].connect()
    client.ask("SET k v")
    fleet.pass_time(8000)
    assert roles(fleet) == [Role.FOLLOWER] * 2
    assert str(client.replies()[0]).startswith("CLUSTERDOWN")
    fleet.start(3)
    founders.begin(3, "first")
    founders.meet(1, 2, 3)
    fleet.pass_time(3000)
    assert fleet.leader()


def test_a_founder_that_another_has_come_to_is_known_to_it() -> None:
    """Node 3 cannot reach node 1, and need not: else it would stand still for ever once node 1 is gone, beside one that
    has what was acknowledged."""
    founders = Founders()
    fleet = founders.fleet
    for caller, answerer in ((1, 2), (1, 3), (2, 3)):
        founders.greet(caller, answerer)
    assert sorted(founders.founded) == [1, 2, 3]
    fleet.elect(1)
    assert say(fleet, fleet[1].connect(), "SET k v") == [b"OK"]
    fleet.kill(1)
    fleet.pass_time(5000)
    assert say(fleet, fleet[fleet.leader()].connect(), "GET k") == [b"v"]


def test_two_founders_that_were_emptied_elect_nobody_and_the_third_tells_them() -> None:
    founders = Founders()
    fleet = founders.fleet
    founders.meet(1, 2, 3)
    fleet.elect(1)
    fleet.pass_time(1000)
    assert fleet[2].connect()("PING") == b"PONG"
    fleet.kill(1)
    for number in (2, 3):
        founders.wipe(number)
    founders.meet(2, 3)
    fleet.pass_time(5000)
    assert roles(fleet) == [Role.FOLLOWER] * 2
    fleet.start(1)
    for number in (2, 3):
        with pytest.raises(OutcastError, match=f"node 1 says: node {number} has other data than it had"):
            founders.greet(number, 1)


def test_an_emptied_founder_shows_nobody_that_it_has_nothing() -> None:
    """Not even where old data would do."""
    founders = Founders()
    reader = founders.fleet[1].connect()
    assert reader("READONLY") == b"OK"
    reader.ask("GET k")
    founders.fleet.settle()
    assert reader.replies() == []
    founders.meet(1, 2, 3)
    founders.fleet.elect(2)
    assert reader.replies() == [None]


def test_one_founder_that_was_emptied_takes_no_part_before_all_have_let_it_in() -> None:
    """Not even for a leader that it hears, and that does not know it: one of the list does."""
    founders = Founders()
    fleet = founders.fleet
    founders.meet(1, 2, 3)
    fleet.elect(1)
    fleet.pass_time(1000)
    founders.wipe(3)
    fleet.pass_time(2000)
    raft = fleet[3].node.sides[0].shard.raft
    assert (raft.term, raft.last_index) == (0, 0)
    with pytest.raises(OutcastError):
        founders.greet(3, 2)


def test_who_takes_part_later_than_the_others_has_heard_what_they_were_then(caplog: pytest.LogCaptureFixture) -> None:
    """It would else know their promises by their votes alone, and take those of their first lives for forgotten."""
    fleet = Fleet()
    third = fleet[3].node
    third.founding.begin([NodeId(1)], lambda: None)
    fleet.pass_time(200)
    third.founding.on_let_in(NodeId(1))
    fleet.elect(3)
    fleet.pass_time(200)
    assert not any(fleet[node].node.memory.is_forgetful(NodeId(other)) for node in (1, 2, 3) for other in (1, 2, 3))
    assert "has forgotten" not in caplog.text


def test_who_was_told_of_nodes_that_cannot_be_met_says_what_to_do() -> None:
    world = World()
    client = world.connect()
    command = "REDRAFT FOUND 1 1=a:1,2=b:1 1 1"
    [error] = client.pipeline(command)
    assert "this node is of another cluster" in str(error)
    world.node.founding.begin([NodeId(2)], lambda: None)
    [error] = client.pipeline(command)
    assert "waits for those: start it anew on an empty directory if that was a mistake" in str(error)


def test_who_is_of_a_cluster_joins_no_other() -> None:
    [error] = World().connect().pipeline("REDRAFT INVITE 10.0.0.1:6379")
    assert str(error).startswith("ERR this is node 1 of a cluster already: who joins was started with --await-cluster")


def test_a_founder_that_has_not_noted_the_founding_does_not_wait_for_one_that_was_removed_since() -> None:
    """Its disk was put back to before it had met all, or it had stopped just then."""
    fleet = Fleet()
    fleet.elect(1)
    fleet.pass_time(1000)
    client = fleet[1].connect()
    client.ask("REDRAFT REMOVE 2")
    fleet.pass_time(3000)
    assert client.replies() == [b"OK"]
    fleet.kill(2)
    fleet.kill(3)
    fleet.start(3)
    founded = []
    fleet[3].node.founding.begin([NodeId(2)], lambda: founded.append(True))
    fleet.pass_time(3000)
    assert founded == [True]
    assert say(fleet, fleet[3].connect(), "SET k v") == [b"OK"]

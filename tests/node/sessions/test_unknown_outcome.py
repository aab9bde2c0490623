"""`on-unknown-outcome close` disconnects instead of replying -UNKNOWN, after delivering all earlier replies."""

from __future__ import annotations

import pytest

from support.fleet import Fleet, say
from support.world import Client


def connect(fleet: Fleet, node: int) -> Client:
    client = fleet[node].connect()
    assert say(fleet, client, "CONFIG SET on-unknown-outcome close") == [b"OK"]
    return client


def test_a_write_forwarded_to_a_dying_leader_closes_the_connection(fleet: Fleet) -> None:
    client = connect(fleet, 2)
    client.ask("PING", "INCR n", "INCR n", "PING")
    fleet.tick_all()
    fleet.kill(1)
    fleet.settle()
    assert client.replies() == [b"PONG"]
    assert client.closed


def test_the_mode_can_be_set_per_connection(fleet: Fleet) -> None:
    clients = [connect(fleet, 2) for _ in range(3)]
    assert say(fleet, clients[0], "CLIENT ON-UNKNOWN-OUTCOME error") == [b"OK"]
    assert (
        say(fleet, clients[1], "CONFIG SET on-unknown-outcome error", "CLIENT ON-UNKNOWN-OUTCOME CLOSE") == [b"OK"] * 2
    )
    assert say(fleet, clients[2], "CLIENT ON-UNKNOWN-OUTCOME close", "RESET") == [b"OK", b"RESET"]
    assert str(say(fleet, clients[2], "CLIENT ON-UNKNOWN-OUTCOME maybe")[0]) == "ERR syntax error"
    for client in clients:
        client.ask("INCR n")
    fleet.tick_all()
    fleet.kill(1)
    fleet.settle()
    assert [client.closed for client in clients] == [False, True, False]
    assert [[str(each)[:8] for each in client.replies()] for client in clients] == [["UNKNOWN "], [], ["UNKNOWN "]]


@pytest.mark.slow
def test_writes_to_a_leader_without_quorum_close_the_connection(fleet: Fleet) -> None:
    """The pipeline spans several batches, and a client of another node gets its own reply."""
    client, other = connect(fleet, 1), fleet[1].connect()
    say(fleet, client, "SET k v")
    fleet.cut(1)
    client.ask("GET k", "INCR n", "GET k")
    fleet.tick_all()
    client.ask("INCR n", "PING")
    fleet.pass_time(8000)
    assert client.replies() == [b"v"]
    assert client.closed
    assert not other.closed
    fleet.heal()
    fleet.pass_time(500)
    assert say(fleet, other, "PING") == [b"PONG"]


@pytest.mark.parametrize(("node", "command"), [(1, "BLPOP l 0"), (2, "WAIT 9 0")])
def test_a_blocking_command_lost_with_its_leader_closes_the_connection(fleet: Fleet, node: int, command: str) -> None:
    client = connect(fleet, node)
    assert say(fleet, client, command) == []
    fleet.cut(1)
    fleet.pass_time(7000)
    assert client.replies() == []
    assert client.closed


def test_a_blocking_command_resumes_on_the_next_leader(fleet: Fleet) -> None:
    client = connect(fleet, 2)
    say(fleet, client, "BLPOP l 0")
    fleet.kill(1)
    fleet.pass_time(2000)
    say(fleet, fleet[3].connect(), "RPUSH l x")
    assert client.replies() == [[b"l", b"x"]]
    assert not client.closed


def test_reads_are_unaffected(fleet: Fleet) -> None:
    client = connect(fleet, 2)
    client.ask("GET k")
    fleet.tick_all()
    fleet.kill(1)
    fleet.pass_time(2000)
    assert client.replies() == [None]
    assert not client.closed

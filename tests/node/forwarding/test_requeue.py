"""What becomes of the writes that a leader has taken when it is lost, and lives: it hears that from the next one."""

from __future__ import annotations

import pytest

from redraft.node.clients.unknown_outcome import NO_LEADER
from redraft.node.forwarding.forwarder import HOLD_MS
from redraft.node.replica.blocking import FOLLOW_MS
from redraft.shard.shard import NOT_PROPOSED, UNKNOWN_OUTCOME
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.processes import ReplyError
from support.shards import know_each_other
from support.world import Client


def gather(fleet: Fleet, *sent: tuple[Client, tuple[str, ...]]) -> Client:
    """Have the first node gather what clients send while its disk holds up a write of another one, who is returned."""
    first = fleet[1].connect()
    fleet[1].hold = True
    first.ask("INCR first")
    fleet.tick_all()
    for client, commands in sent:
        client.ask(*commands)
    for _ in range(3):
        fleet.tick_all()
    return first


def lose(fleet: Fleet) -> None:
    """The first node is held up until another one leads, and hears of it."""
    while not (fleet[2].node.sides[0].serves or fleet[3].node.sides[0].serves):
        fleet.pass_time(RAFT_TICK_MS, paused=(1,))
    fleet[1].release()
    fleet.pass_time(500)
    assert fleet.leader() != 1


@pytest.mark.parametrize("place", [1, 2])
@pytest.mark.parametrize(
    ("commands", "replies"),
    [
        (("INCR n",), [1]),
        (("INCR n", "GET n", "APPEND n 0", "GET n"), [1, b"1", 2, b"10"]),
        (("MULTI", "INCR n", "GET n", "EXEC"), [b"OK", b"QUEUED", b"QUEUED", [1, b"1"]]),
        (("EVAL return{redis.call('INCR',KEYS[1])} 1 n",), [[1]]),
        (("SET n 1", "BLPOP list 0"), [b"OK"]),
    ],
)
def test_the_next_leader_does_what_was_gathered(
    fleet: Fleet, place: int, commands: tuple[str, ...], replies: list[object]
) -> None:
    know_each_other(fleet)
    client = fleet[place].connect()
    first = gather(fleet, (client, commands))
    lose(fleet)
    assert first.replies() == [1], "the log has told it"
    assert client.replies() == replies
    assert say(fleet, fleet[3].connect(), "GET n") == [b"10" if "APPEND n 0" in commands else b"1"]


@pytest.mark.parametrize("place", [1, 2])
def test_it_does_no_transaction_that_relies_on_keys_which_the_last_one_has_watched(fleet: Fleet, place: int) -> None:
    client = fleet[place].connect()
    assert say(fleet, client, "WATCH n", "MULTI", "INCR n") == [b"OK", b"OK", b"QUEUED"]
    gather(fleet, (client, ("EXEC",)))
    lose(fleet)
    assert client.replies() == [None]
    assert say(fleet, client, "MULTI", "INCR n", "EXEC") == [b"OK", b"QUEUED", [1]]


@pytest.mark.parametrize("place", [1, 2])
def test_who_was_about_to_wait_for_an_element_waits_at_the_next_leader(fleet: Fleet, place: int) -> None:
    client, other = fleet[place].connect(), fleet[3].connect()
    gather(fleet, (client, ("BLPOP list 0",)))
    lose(fleet)
    assert client.replies() == []
    assert say(fleet, other, "RPUSH list a", "LLEN list") == [1, 0]
    assert client.replies() == [[b"list", b"a"]]


def test_a_write_that_only_the_last_leader_has_logged_is_done_by_the_next_one(fleet: Fleet) -> None:
    client = fleet[1].connect()
    fleet.cut(1)
    client.ask("INCR n", "INCR n")
    fleet.tick_all()
    assert fleet[1].node.sides[0].shard.has_in_flight()
    while not (fleet[2].node.sides[0].serves or fleet[3].node.sides[0].serves):
        fleet.pass_time(RAFT_TICK_MS, paused=(1,))
    fleet.heal()
    fleet.pass_time(500)
    assert client.replies() == [1, 2]
    assert say(fleet, fleet[3].connect(), "GET n") == [b"2"]


@pytest.mark.parametrize("command", ["INCR n", "BLPOP list 0"])
def test_where_nobody_tells_in_time_the_outcome_is_not_known(fleet: Fleet, command: str) -> None:
    client = fleet[1].connect()
    fleet.cut(1)
    client.ask(command)
    while fleet[1].node.sides[0].shard.raft.leader is not None:
        fleet.pass_time(RAFT_TICK_MS)
    assert client.replies() == []
    fleet.pass_time(FOLLOW_MS + RAFT_TICK_MS)
    assert client.replies() == [ReplyError(UNKNOWN_OUTCOME)]


def test_what_a_client_has_sent_behind_a_write_that_is_under_way_is_refused(fleet: Fleet) -> None:
    first = gather(fleet)
    first.ask("INCR n")
    fleet.tick_all()
    lose(fleet)
    assert first.replies() == [1, ReplyError(NOT_PROPOSED)]
    assert say(fleet, first, "GET n") == [None]


def test_where_nobody_leads_in_time_it_is_refused(fleet: Fleet) -> None:
    client = fleet[1].connect()
    gather(fleet, (client, ("INCR n",)))
    fleet.cut(1)
    fleet.pass_time(HOLD_MS)
    assert fleet[1].node.sides[0].shard.raft.leader is None
    assert client.replies() == []
    fleet.pass_time(HOLD_MS)
    assert client.replies() == [ReplyError(NO_LEADER)]


def test_the_next_leader_does_a_transaction_though_exec_was_renamed(fleet: Fleet) -> None:
    know_each_other(fleet)
    fleet[1].node.table.rename((("exec", "commit"),))
    client = fleet[1].connect()
    gather(fleet, (client, ("MULTI", "INCR n", "COMMIT")))
    lose(fleet)
    assert client.replies() == [b"OK", b"QUEUED", [1]]

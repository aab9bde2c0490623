"""Which commands fail behind a write that failed with CLUSTERDOWN."""

from __future__ import annotations

import pytest

from redraft.error_codes import EARLIER_WRITE_FAILED, NO_LEADER, NOT_PROPOSED
from redraft.errors import CommandError
from redraft.levels import NEWEST
from redraft.node.forwarding import retry
from redraft.node.sessions.blocked import Blocked, WaitKind
from redraft.slots import key_slot
from support.cross_shard import A, B, C, sharded_fleet
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.processes import ReplyError

FAILED, REFUSED = ReplyError(NO_LEADER), ReplyError(EARLIER_WRITE_FAILED)
OK, QUEUED = b"OK", b"QUEUED"


@pytest.fixture
def fleet():
    return sharded_fleet()


def stalled(fleet, *setup, node=1):
    """A client whose first write waits for a pause at node 1."""
    client = fleet[node].connect()
    say(fleet, client, *setup, "PING")
    fleet.pass_time(200)
    client.replies()
    fleet[1].node.clients.pause.begin(60_000, writes_only=True)
    return client


def fail_first(fleet, session):
    """Fail a paused session's first command, and end the pause."""
    session.backlog.popleft()
    session.reply(CommandError(NO_LEADER))
    fleet[1].node.registry.refuse_queued_writes(session)
    fleet[1].node.clients.pause.end()


@pytest.mark.parametrize("setup", [(), ("HELLO 3", "CLIENT TRACKING ON OPTIN")])
def test_queued_writes_fail_and_other_commands_run(fleet, setup):
    client = stalled(fleet, *setup)
    expected = [
        (f"SET {A} 1", FAILED), (f"INCR {A}", REFUSED), (f"GET {B}", None), (f"INCR {B}", REFUSED), ("PING", b"PONG"),
        (f"MSET {A} 1 {C} 1", REFUSED), (f"BLPOP {B} 0", REFUSED), ("FLUSHALL", REFUSED),
        ("EVAL return(1) 0", REFUSED), ("EVAL_RO return(1) 0", 1),
        ("MULTI", OK), (f"INCR {A}", QUEUED), (f"INCR {B}", QUEUED), ("EXEC", REFUSED),
        ("MULTI", OK), (f"GET {B}", QUEUED), ("EXEC", [None]), (f"INCR {A}", REFUSED),
    ]  # fmt: skip
    say(fleet, client, *[line for line, _ in expected])
    client.send(b'EVAL "#!lua flags=no-writes\\nreturn 2" 0\r\n')
    fleet.settle()
    fail_first(fleet, client.session)
    client.ask(f"INCR {A}", "DBSIZE")
    fleet.pass_time(200)
    assert client.replies() == [*[reply for _, reply in expected], 2, 1, 1]
    assert client.session.fast_path


def test_unparsed_writes_fail_but_not_those_that_arrive_meanwhile(fleet):
    client = stalled(fleet)
    say(fleet, client, *[f"SET {A} {'x' * 1000}"] * 200)
    assert client.session.unread
    fail_first(fleet, client.session)
    assert say(fleet, client, f"INCR {A}") == [FAILED, *[REFUSED] * 199, 1]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("received", [1, 2, 3])
@pytest.mark.parametrize(("end", "reply"), [("EXEC", REFUSED), ("DISCARD", OK)])
def test_a_partly_received_transaction_fails_as_a_whole(fleet, received, end, reply):
    client, lines = stalled(fleet), ["MULTI", f"INCR {A}", f"INCR {A}", end, f"INCR {A}"]
    say(fleet, client, f"SET {A} 5", *lines[:received])
    fail_first(fleet, client.session)
    fleet.settle()
    assert say(fleet, client, *lines[received:]) == [FAILED, OK, QUEUED, QUEUED, reply, 1]


@pytest.mark.parametrize("setup", ["CONFIG SET pipeline-order relaxed", "CLIENT REDIRECT MOVED"])
def test_relaxed_and_cluster_aware_pipelines_continue(fleet, setup):
    client = stalled(fleet, setup)
    say(fleet, client, f"SET {A} 5", f"INCR {A}")
    fail_first(fleet, client.session)
    fleet.settle()
    assert client.replies() == [FAILED, 1]


@pytest.mark.slow
def test_a_refused_write_does_not_wait_for_a_frozen_slot(fleet):
    client = stalled(fleet)
    say(fleet, client, f"SET {A} 5", f"INCR {B}")
    fleet[1].node.shards[1].shard.closed = frozenset({key_slot(B.encode())})
    fleet[1].node.routing.refresh()
    fail_first(fleet, client.session)
    fleet.settle()
    assert client.replies() == [FAILED, REFUSED]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("closes", [False, True])
def test_a_proxy_refuses_only_the_rest_of_its_request(fleet, closes):
    client = stalled(fleet, *["CLIENT ON-UNKNOWN-OUTCOME CLOSE"] * closes, node=2)
    lines = [f"INCR {A}", f"INCR {A}", f"EXISTS {A}"]
    say(fleet, client, *lines)
    fail_first(fleet, *fleet[1].node.shards[0].proxies.unanswered)
    fleet.settle()
    assert (client.replies(), client.closed) == ([] if closes else [FAILED, REFUSED, 0], closes)
    assert say(fleet, fleet[2].connect() if closes else client, *lines) == [1, 2, 1]


@pytest.mark.parametrize("line", ["INCR n", "EVAL return(1) 0"])
def test_writes_fail_behind_a_refused_batch(line, monkeypatch):
    monkeypatch.setattr(retry, "EXACTLY_ONCE", NEWEST + 1)
    fleet = Fleet()
    fleet.elect()
    fleet.pass_time(1000)
    client = fleet[1].connect()
    fleet[1].hold = True
    for lines in (["INCR first"], [line, "CLIENT REPLY ON", "INCR later"]):
        client.ask(*lines)
        for _ in range(3):
            fleet.tick_all()
    while not any(fleet[node].node.shards[0].holds_lease for node in (2, 3)):
        fleet.pass_time(RAFT_TICK_MS, paused=(1,))
    fleet[1].release()
    fleet.pass_time(500)
    assert client.replies() == [1, ReplyError(NOT_PROPOSED), OK, REFUSED]
    assert say(fleet, client, "INCR later") == [1]


def test_a_deposed_leader_forwards_no_write_before_the_outcome_of_an_earlier_one():
    fleet = Fleet()
    fleet.elect()
    client = fleet[1].connect()
    fleet.cut(1)
    client.ask("INCR n", "PING")
    while fleet[1].node.shards[0].shard.raft.leader is not None or not any(
        fleet[node].node.shards[0].holds_lease for node in (2, 3)
    ):
        fleet.pass_time(RAFT_TICK_MS)
    say(fleet, client, "INCR later")
    fleet.heal()
    fleet.pass_time(500)
    assert client.replies() == [ReplyError(NOT_PROPOSED), b"PONG", REFUSED]


def test_a_wait_for_a_lock_does_not_count_as_a_blocked_client(fleet):
    session = fleet[1].connect().session
    fleet[1].node.registry.block(session, Blocked(WaitKind.LOCK))
    assert not session.is_waiting()

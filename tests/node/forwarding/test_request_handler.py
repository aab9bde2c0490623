"""Proxy sessions, in which a leader executes requests forwarded by other nodes."""

from __future__ import annotations

import pytest

from redraft.ids import NodeId
from redraft.node.transport.outbox import Request, decode_frame
from redraft.shard.entry import pack
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.processes import ReplyError
from support.shards import fleet_of_four

SECOND = NodeId(2)


def test_the_response_to_an_abandoned_request_is_dropped() -> None:
    """The network delays the request until the client has been told that the outcome is unknown. It then arrives just
    before the client's next request."""
    fleet = Fleet()
    fleet.elect()
    leader = fleet[1]
    leader.node.shards[0].request_handler.on_request(SECOND, Request(5, 1, 0, 2, pack((b"INCR", b"n"))))
    leader.node.shards[0].request_handler.on_request(SECOND, Request(5, 2, 0, 2, pack((b"ECHO", b"next"))))
    answers = []
    for _ in range(5):
        fleet.tick_all()
        answers += [
            answer
            for sender, to, data in fleet.frames
            if (sender, to) == (1, 2)
            for answer in decode_frame(data).answers
        ]
    assert [(answer.number, answer.data) for answer in answers] == [(2, b"$4\r\nnext\r\n")]
    assert leader.connect()("GET n") == b"1"


def test_a_leader_without_outbound_links_survives_replying_to_a_proxy_session() -> None:
    """It still receives from its peers, since each direction has its own connection."""
    fleet = Fleet()
    fleet.elect()
    leader = fleet[1]
    leader.node.shards[0].request_handler.on_request(SECOND, Request(5, 1, 0, 2, pack((b"INCR", b"n"))))
    fleet.tick_all()
    fleet.tick_all()  # the others have acknowledged the entry
    for other in (SECOND, NodeId(3)):
        leader.node.on_link_lost(other)
    fleet.tick_all()
    assert leader.connect()("GET n") == b"1"


def test_replies_too_large_for_a_frame_become_one_error_per_command(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("redraft.node.replica.access.proxy_sessions.MAX_ANSWER_BYTES", 100)
    fleet = Fleet()
    fleet.elect()
    client = fleet[2].connect()
    assert say(fleet, client, "SET k " + "x" * 80, "GET k") == [b"OK", b"x" * 80]
    replies = say(fleet, client, "SET n 1", "GET k", "GET k")
    assert len(replies) == 3
    assert all(isinstance(reply, ReplyError) and "too large to be passed on" in str(reply) for reply in replies)
    (reply,) = say(fleet, client, "MULTI", "SET n 2", "GET k", "GET k", "EXEC")[-1:]
    assert isinstance(reply, ReplyError)
    assert say(fleet, client, "GET n") == [b"2"], "they were executed all the same"


def test_the_local_bulk_length_limit_does_not_apply_to_forwarded_requests() -> None:
    fleet = Fleet(proto_max_bulk_len="1mb")
    fleet.elect()
    parser = fleet[1].node.shards[0].proxies.open(SECOND, 1).parser
    assert parser.feed(b"*2\r\n$3\r\nGET\r\n$%d\r\n" % (600 << 20)) == []
    assert parser.error is None


@pytest.mark.parametrize("waits_for", ["turns", "a pause"])
def test_a_proxy_session_on_an_idle_later_shard_gets_its_reply(waits_for: str) -> None:
    fleet = fleet_of_four()
    leader, follower = fleet[2], fleet[3]
    client = follower.connect()
    if waits_for == "turns":
        leader.clock.look_ns = 500_000
    else:
        leader.connect()("CLIENT PAUSE 100000")
    shard_ctx = leader.node.shards[3]
    shard_ctx.activate()
    shard_ctx.request_handler.on_request(
        follower.id, Request(client.id, 1, 0, 2, pack((b"GET", b"a")) * 40, group=shard_ctx.shard.group)
    )
    for _ in range(15):
        leader.tick()
    leader.connect()("CLIENT UNPAUSE")
    answers = [answer.data for _, data in leader.frames for answer in decode_frame(data).answers]
    assert answers == [b"$-1\r\n" * 40]


def paused_fleet(mode: str) -> Fleet:
    """Three nodes, of which the first leads and pauses its clients."""
    fleet = Fleet()
    fleet.elect()
    assert say(fleet, fleet[1].connect(), f"CLIENT PAUSE 100000 {mode}") == [b"OK"]
    return fleet


@pytest.mark.parametrize("mode", ["WRITE", "ALL"])
@pytest.mark.parametrize(
    ("lines", "last"), [(["INCR n"], 1), (["MULTI", "INCR n", "SELECT 1", "INCR n", "EXEC"], [1, b"OK", 1])]
)
def test_the_leaders_pause_holds_the_writes_that_other_nodes_forward(mode: str, lines: list[str], last: object) -> None:
    fleet = paused_fleet(mode)
    client, applied = fleet[2].connect(), fleet[1].node.shards[0].shard.applied.index
    assert len(say(fleet, client, *lines)) == len(lines) - 1
    assert fleet[1].node.shards[0].shard.applied.index == applied
    say(fleet, fleet[1].connect(), "CLIENT UNPAUSE")
    assert client.replies() == [last]


@pytest.mark.parametrize(("mode", "replies"), [("WRITE", [[None]]), ("ALL", [])])
def test_only_a_pause_of_all_holds_a_forwarded_transaction_that_reads(mode: str, replies: list[object]) -> None:
    fleet = paused_fleet(mode)
    assert say(fleet, fleet[2].connect(), "MULTI", "GET k", "EXEC") == [b"OK", b"QUEUED", *replies]


def test_a_paused_transaction_aborts_if_a_watched_key_changes_during_the_pause() -> None:
    fleet = paused_fleet("WRITE")
    client, other = fleet[2].connect(), fleet[1].connect()
    assert say(fleet, client, "WATCH k") + say(fleet, other, "SET k theirs") == [b"OK"]
    assert say(fleet, client, "MULTI", "SET k mine", "EXEC") == [b"OK", b"QUEUED"]
    say(fleet, fleet[1].connect(), "CLIENT UNPAUSE")
    assert client.replies() + say(fleet, client, "GET k") == [None, b"theirs"]


@pytest.mark.parametrize(
    ("lines", "replies"),
    [(["INCR n"], [1]), (["INCR n", "INCRBY n 0"], [1, 1]), (["MULTI", "INCR n", "EXEC"], [b"OK", b"QUEUED", [1]])],
)
def test_paused_writes_go_to_the_next_leader(lines: list[str], replies: list[object]) -> None:
    fleet = paused_fleet("WRITE")
    client, leader = fleet[2].connect(), fleet[1].node
    early = say(fleet, client, *lines)
    assert len(early) < len(lines)
    leader.shards[0].leadership.transfer_leadership(leader.shards[0].shard.raft, NodeId(3))
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert early + client.replies() == replies
    leader.clients.pause.end()
    assert say(fleet, client, "GET n") == [b"1"]


@pytest.mark.parametrize(
    ("mode", "line", "is_paused", "reply"),
    [("WRITE", "INCR n", True, 1), ("ALL", "GET n", True, None), ("WRITE", "GET n", False, None)],
)
def test_a_pause_holds_a_transaction_that_waited_for_a_leader_when_it_began(
    mode: str, line: str, is_paused: bool, reply: object
) -> None:
    fleet = Fleet()
    client, node = fleet[1].connect(), fleet[1].node
    assert say(fleet, client, "MULTI", line, "EXEC", "ECHO behind") == [b"OK", b"QUEUED"]
    assert say(fleet, fleet[1].connect(), f"CLIENT PAUSE 100000 {mode}") == [b"OK"]
    fleet.elect()
    if is_paused:
        assert client.replies() == []
        node.clients.pause.end()
        fleet.settle()
    assert client.replies() == [[reply], b"behind"]


def test_a_client_is_unblocked_while_the_leaders_pause_holds_its_command() -> None:
    fleet = paused_fleet("WRITE")
    waiting, other = fleet[2].connect(), fleet[2].connect()
    assert say(fleet, waiting, "BLPOP list 0") == []
    assert say(fleet, other, f"CLIENT UNBLOCK {waiting.id}") == [1]
    assert waiting.replies() == [None]
    say(fleet, fleet[1].connect(), "CLIENT UNPAUSE")
    assert say(fleet, other, "RPUSH list element", "LLEN list") == [1, 1]


def test_a_disconnect_closes_the_proxy_sessions_on_all_shards() -> None:
    fleet = fleet_of_four()
    client = fleet[3].connect()
    for key in "abcd":  # one of each shard
        assert say(fleet, client, f"WATCH {key}", "MULTI", f"SET {key} v", "EXEC")[-1] == [b"OK"]
        assert say(fleet, client, f"BLPOP {{{key}}}list 0.01") == []
        fleet.pass_time(2 * RAFT_TICK_MS)
        client.replies()
    assert [len(fleet[node].node.registry.proxies) for node in (1, 2)] == [1, 3]
    client.hang_up()
    fleet.settle()
    assert [len(fleet[node].node.registry.proxies) for node in (1, 2)] == [0, 0]


@pytest.mark.parametrize("is_monitored", [False, True])
def test_only_the_node_of_the_client_counts_and_shows_a_forwarded_exec(is_monitored):
    fleet = Fleet()
    fleet.elect()
    monitor, client = fleet[1].connect(), fleet[2].connect()
    say(fleet, monitor, "MONITOR" if is_monitored else "PING")
    say(fleet, client, "WATCH key")
    assert say(fleet, client, "MULTI", "INCR key", "EXEC")[-1] == [1]
    assert [b"cmdstat_exec" in fleet[node].connect()("INFO commandstats") for node in (1, 2)] == [False, True]
    assert b'"EXEC"' not in monitor.raw

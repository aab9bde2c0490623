"""How a leader change affects blocked, watching and monitoring clients, and proxy sessions."""

from __future__ import annotations

import pytest

from redraft.levels import WAITER_ORDER
from redraft.node.transport.outbox import Request, decode_frame
from redraft.shard.entry import pack
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.overview import spread_fleet
from support.processes import ReplyError

CHANGED = ReplyError("UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)")
UNBLOCKED = ReplyError("UNBLOCKED client unblocked via CLIENT UNBLOCK")


def transfer_leadership(fleet: Fleet, to: int) -> None:
    """Transfer leadership without a partition."""
    fleet[fleet.leader()].node.shards[0].shard.raft.transfer_leader(fleet[to].node.id)
    fleet.pass_time(150)
    assert fleet.leader() == to


# Leader history.


def reasons(fleet: Fleet, node: int) -> list[tuple[int, str]]:
    """Return a node's leader history for the shard, newest first."""
    (changes,) = say(fleet, fleet[node].connect(), "REDRAFT LEADERS")
    rows = [dict(zip(each[::2], each[1::2], strict=True)) for each in changes]  # type: ignore[attr-defined]
    return [(row[b"leader-id"], row[b"reason"].decode()) for row in rows]


def test_nodes_record_the_reason_for_each_leader_change(fleet: Fleet) -> None:
    fleet[1].node.shards[0].leadership.transfer_leadership(fleet[1].node.shards[0].shard.raft, fleet[2].node.id)
    fleet.pass_time(150)
    assert reasons(fleet, 1) == [(2, "node 1 transferred leadership"), (1, "no previous leader known")]
    assert reasons(fleet, 3)[0] == (2, "node 1 transferred leadership")
    fleet.cut(2)
    fleet.pass_time(3000)
    leader = fleet.leader()
    assert leader != 2
    (found, reason), *_ = reasons(fleet, 4 - leader)
    assert found == leader
    assert reason.startswith("node 2 was silent for ")
    fleet.heal()
    fleet.pass_time(1000)
    assert reasons(fleet, 2)[0] == (leader, "node 2 lost its quorum")


def test_a_node_without_the_shard_does_not_report_a_crash_as_a_step_down() -> None:
    fleet = spread_fleet()
    fleet.kill(1)
    fleet.pass_time(3000)
    context = fleet[4].node.shards[0]
    assert not context.shard.has_data
    assert context.leadership.changes.recent[-1].reason == "node 1 failed or lost its quorum"


# WATCH.


@pytest.mark.parametrize("node", [1, 2, 3])
def test_exec_fails_when_the_leader_has_changed_since_watch(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    say(fleet, client, "SET k v")
    assert say(fleet, client, "WATCH k", "MULTI", "SET k w") == [b"OK", b"OK", b"QUEUED"]
    transfer_leadership(fleet, 2)
    assert say(fleet, client, "EXEC", "GET k") == [None, b"v"]
    assert say(fleet, client, "WATCH k", "MULTI", "SET k w", "EXEC") == [b"OK", b"OK", b"QUEUED", [b"OK"]]


@pytest.mark.parametrize("node", [1, 2, 3])
def test_exec_fails_when_the_same_node_leads_again_in_another_term(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    say(fleet, client, "WATCH k", "MULTI", "INCR k")
    transfer_leadership(fleet, 2)
    transfer_leadership(fleet, 1)
    assert say(fleet, client, "EXEC", "GET k") == [None, None]


@pytest.mark.parametrize("place", [1, 2])
def test_a_resumed_leader_checks_watched_keys_at_execution_time(fleet: Fleet, place: int) -> None:
    """It holds both transactions until a quorum confirms its leadership, and only one may succeed."""
    clients = [fleet[place].connect() for _ in range(2)]
    for client in clients:
        say(fleet, client, "WATCH k", "GET k")
    fleet[1].clock.ns += 450_000_000
    for number, client in enumerate(clients):
        client.ask("MULTI", f"SET k {number}", "EXEC")
    fleet.settle()
    fleet.pass_time(500)
    assert fleet.leader() == 1
    executed = [client.replies()[-1] for client in clients]
    assert sorted(executed, key=repr) == [None, [b"OK"]]
    assert say(fleet, clients[0], "GET k") == [b"%d" % executed.index([b"OK"])]


@pytest.mark.parametrize("place", [1, 2])
def test_a_watch_set_during_a_quorum_check_is_enforced(fleet: Fleet, place: int) -> None:
    """WATCH was held as if for forwarding but ran locally, so EXEC must check it locally."""
    clients = [fleet[place].connect() for _ in range(2)]
    fleet[1].clock.ns += 450_000_000
    for client in clients:
        client.ask("WATCH k", "GET k")
    fleet.settle()
    assert [client.replies() for client in clients] == [[b"OK", None]] * 2
    fleet[1].clock.ns += 450_000_000
    for number, client in enumerate(clients):
        client.ask("MULTI", f"SET k {number}", "EXEC")
    fleet.settle()
    fleet.pass_time(500)
    assert fleet.leader() == 1
    executed = [client.replies()[-1] for client in clients]
    assert sorted(executed, key=repr) == [None, [b"OK"]]
    assert say(fleet, clients[0], "GET k") == [b"%d" % executed.index([b"OK"])]


@pytest.mark.parametrize("place", [1, 3])
def test_a_transaction_held_for_the_successor_fails_if_it_watches(fleet: Fleet, place: int) -> None:
    """The new leader does not know the old leader's watches."""
    client, other = fleet[place].connect(), fleet[1].connect()
    say(fleet, client, "WATCH k", "GET k")
    fleet[1].clock.ns += 450_000_000
    other.ask("REDRAFT TRANSFER 2")
    client.ask("MULTI", "SET k 1", "EXEC")
    fleet.settle()
    fleet.pass_time(500)
    assert fleet.leader() == 2
    assert client.replies() == [b"OK", b"QUEUED", None]
    assert say(fleet, client, "GET k", "MULTI", "GET k", "EXEC") == [None, b"OK", b"QUEUED", [None]]


def test_exec_that_meets_a_leader_which_has_just_stepped_down_fails(fleet: Fleet) -> None:
    """The watch was on that leader, and no other node may run the transaction without it."""
    client = fleet[3].connect()
    say(fleet, client, "WATCH k", "MULTI", "SET k v")
    fleet[1].node.shards[0].shard.raft.transfer_leader(fleet[2].node.id)
    late = []
    for _ in range(20):
        late += [frame for frame in fleet.frames if frame[1] == 3]
        fleet.frames = [frame for frame in fleet.frames if frame[1] != 3]
        fleet.tick_all()
    assert fleet[2].node.shards[0].shard.raft.leader is not None
    client.ask("EXEC")
    fleet.tick_all()
    fleet.tick_all()
    refusal = [frame for frame in fleet.frames if frame[:2] == (1, 3)]
    fleet.frames = [frame for frame in late if frame[0] == 1] + refusal
    fleet.tick_all()
    assert client.replies() == [None]
    fleet.frames += [frame for frame in late if frame[0] == 2]
    fleet.pass_time(200)
    assert say(fleet, client, "GET k") == [None]


@pytest.mark.slow
def test_an_invalidated_watch_can_be_cleared(fleet: Fleet) -> None:
    for node in (1, 3):
        client = fleet[node].connect()
        say(fleet, client, "WATCH k")
        transfer_leadership(fleet, 2)
        assert say(fleet, client, "UNWATCH", "MULTI", "SET k v", "EXEC") == [b"OK", b"OK", b"QUEUED", [b"OK"]]
        say(fleet, client, "WATCH k")
        transfer_leadership(fleet, 1)
        assert say(fleet, client, "MULTI", "DISCARD", "MULTI", "SET k v", "EXEC") == [
            b"OK", b"OK", b"OK", b"QUEUED", [b"OK"],
        ]  # fmt: skip


def test_a_queued_transaction_is_executed_by_the_next_leader(fleet: Fleet) -> None:
    for node in (1, 3):
        client = fleet[node].connect()
        say(fleet, client, "MULTI", "INCR n", "INCR n")
        transfer_leadership(fleet, 2)
        assert say(fleet, client, "EXEC", "DEL n") == [[1, 2], 1]
        transfer_leadership(fleet, 1)


def test_commands_pipelined_after_discard_are_executed(fleet: Fleet) -> None:
    client = fleet[2].connect()
    assert say(fleet, client, "WATCH k", "MULTI", "DISCARD", "SET k v", "GET k") == [b"OK", b"OK", b"OK", b"OK", b"v"]


@pytest.mark.parametrize("end", ["DISCARD", "RESET", "EXEC"])
def test_a_watch_at_the_leader_ends_with_its_transaction(fleet: Fleet, end: str) -> None:
    client, other = fleet[2].connect(), fleet[3].connect()
    say(fleet, client, "WATCH k", "MULTI", "NOPE", end)
    say(fleet, other, "SET k other")
    assert say(fleet, client, "WATCH j", "MULTI", "SET j v", "EXEC")[-1] == [b"OK"]


# Leadership transfer.


@pytest.mark.slow
def test_no_command_fails_during_a_leadership_transfer(fleet: Fleet) -> None:
    """New commands are held and forwarded to the transferee; those already proposed get their replies."""
    clients = [fleet[node].connect() for node in (1, 2, 3)]
    counts = dict.fromkeys(range(3), 0)
    for to in (2, 3, 1, 2):
        leader = fleet[fleet.leader()]
        for tick in range(30):
            if tick == 5:
                leader.connect().ask(f"REDRAFT TRANSFER {to}")
            for number, client in enumerate(clients):
                client.ask(f"INCR n{number}", f"GET n{number}")
            fleet.tick_all()
        fleet.pass_time(500)
        assert fleet.leader() == to
        for number, client in enumerate(clients):
            replies = client.replies()
            expected = range(counts[number] + 1, counts[number] + 31)
            assert replies == [reply for count in expected for reply in (count, b"%d" % count)]
            counts[number] += 30


def test_a_failed_leadership_transfer_changes_nothing(fleet: Fleet) -> None:
    client = fleet[1].connect()
    fleet[3].hold = True
    say(fleet, client, "SET k v")
    assert say(fleet, client, "REDRAFT TRANSFER 3", "SET k w") == [b"OK"]
    fleet.pass_time(1000)
    assert client.replies() == [b"OK"]
    assert fleet.leader() == 1


# Blocked clients.


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize("node", [1, 2, 3])
@pytest.mark.parametrize("command", ["BLPOP l 0", "BLMPOP 0 1 l LEFT"])
def test_a_blocked_pop_survives_two_leader_changes(fleet: Fleet, node: int, command: str) -> None:
    client = fleet[node].connect()
    assert say(fleet, client, command, "PING") == []
    transfer_leadership(fleet, 2)
    transfer_leadership(fleet, 3)
    assert client.replies() == []
    assert say(fleet, fleet[3].connect(), "RPUSH l x", "LRANGE l 0 -1") == [1, []]
    assert client.replies() == [[b"l", b"x" if command.startswith("BLPOP") else [b"x"]], b"PONG"]


@pytest.mark.parametrize("leader", [2, 3])
def test_the_new_leader_serves_the_longest_blocked_client_first(fleet: Fleet, leader: int) -> None:
    for node in (1, 2, 3):
        fleet[node].node.table.allow(WAITER_ORDER)
    transfer_leadership(fleet, 2)
    transfer_leadership(fleet, 1)
    clients = [fleet[node].connect() for node in (3, 1, 2, 3, 2, 1)]
    for client in clients:
        say(fleet, client, "BLPOP l 0")
        fleet.pass_time(50)
    transfer_leadership(fleet, leader)
    late = fleet[leader].connect()
    say(fleet, late, "BLPOP l 0")
    for number, client in enumerate([*clients, late]):
        say(fleet, fleet[1].connect(), f"RPUSH l {number}")
        assert client.replies() == [[b"l", b"%d" % number]]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_blocked_pop_keeps_its_remaining_timeout_on_the_new_leader(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    say(fleet, client, "BLPOP l 3")
    fleet.pass_time(2000)
    transfer_leadership(fleet, 2)
    fleet.pass_time(500)
    assert client.replies() == []
    fleet.pass_time(500)
    assert client.replies() == [None]


@pytest.mark.parametrize("node", [1, 2, 3])
def test_an_element_that_the_next_leader_commits_reaches_its_client(fleet: Fleet, node: int) -> None:
    """The push is in the log of a majority when the leader is lost, and nobody knows yet that it is committed."""
    client, pusher = fleet[node].connect(), fleet[1].connect()
    say(fleet, client, "BLPOP l 0")
    pusher.ask("RPUSH l x")
    fleet[1].tick()
    fleet.frames += [(fleet[1].node.id, to, data) for to, data in fleet[1].frames]
    fleet[1].frames.clear()
    fleet.tick_all()
    fleet.cut(1)
    fleet.pass_time(2000)
    assert pusher.replies() == []
    assert client.replies() == ([[b"l", b"x"]] if node != 1 else [])
    fleet.heal()
    fleet.pass_time(500)
    assert client.replies() == ([[b"l", b"x"]] if node == 1 else [])
    assert pusher.replies() == [1]
    assert say(fleet, fleet[3].connect(), "LLEN l") == [0]


@pytest.mark.parametrize("node", [2, 3])
def test_an_element_that_was_popped_at_once_reaches_its_client_though_the_answer_is_lost(
    fleet: Fleet, node: int
) -> None:
    client = fleet[node].connect()
    say(fleet, client, "RPUSH l x")
    client.ask("BLPOP l 0")
    fleet.tick_all()
    fleet.tick_all()
    fleet.tick_all()
    fleet.kill(1)
    fleet.pass_time(2000)
    [reply] = client.replies()
    left = say(fleet, client, "LRANGE l 0 -1")
    assert (reply, left) in (([b"l", b"x"], [[]]), (CHANGED, [[b"x"]]))


@pytest.mark.slow
def test_a_blocked_pop_is_never_lost_whenever_the_leader_dies() -> None:
    """The leader dies at each tick of a push that serves another node's blocked client."""
    outcomes = set()
    for ticks in range(8):
        fleet = Fleet()
        fleet.elect()
        client, pusher = fleet[2].connect(), fleet[3].connect()
        say(fleet, client, "BLPOP l 0")
        pusher.ask("RPUSH l x")
        for _ in range(ticks):
            fleet.tick_all()
        fleet.kill(1)
        fleet.pass_time(2500)
        replies, [pushed] = client.replies(), pusher.replies()
        assert replies in ([], [[b"l", b"x"]])
        if not replies:
            assert pushed != 1
            assert say(fleet, pusher, "RPUSH l y", "LLEN l") == [1, 0]
            assert client.replies() == [[b"l", b"y"]]
        outcomes.add(bool(replies))
    assert outcomes == {True, False}, "both ends were seen"


def test_a_wait_that_reached_no_leader_starts_on_the_next_one(fleet: Fleet) -> None:
    client = fleet[2].connect()
    fleet.kill(1)
    assert say(fleet, client, "BLPOP l 0") == []
    fleet.pass_time(2000)
    assert say(fleet, fleet[3].connect(), "RPUSH l x") == [1]
    assert client.replies() == [[b"l", b"x"]]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", [
    "XREADGROUP GROUP g c BLOCK x STREAMS s >", "XREADGROUP GROUP g c s s BLOCK", "BLPOP l x", "BLMPOP x 1 l LEFT",
])  # fmt: skip
def test_a_wait_with_an_invalid_timeout_is_rejected_by_the_next_leader(fleet: Fleet, line: str) -> None:
    client = fleet[2].connect()
    client.ask(line)
    fleet.tick_all()
    fleet.kill(1)
    fleet.pass_time(2000)
    [reply] = client.replies()
    assert str(reply).startswith("ERR ")


@pytest.mark.slow
def test_a_wait_without_any_response_has_an_unknown_outcome(fleet: Fleet) -> None:
    client = fleet[1].connect()
    say(fleet, client, "BLPOP l 0")
    fleet.cut(1)
    fleet.pass_time(7000)
    [reply] = client.replies()
    assert str(reply).startswith("UNKNOWN ")


def test_a_leader_takes_a_wait_only_in_the_term_that_the_clients_node_knows(fleet: Fleet) -> None:
    """Once the log has ended that term's waits, the client's node would no longer track this one."""
    node = fleet[1].node
    for term, refused in ((node.shards[0].shard.raft.term + 1, True), (node.shards[0].shard.raft.term, False)):
        commands = pack((b"BLPOP", b"l", b"0"))
        node.shards[0].request_handler.on_request(
            fleet[3].node.id, Request(7, term, 0, 2, commands, token=9, term=term)
        )
        fleet[1].tick()
        answers = [answer for _, data in fleet[1].frames for answer in decode_frame(data).answers]
        assert [answer.refused for answer in answers] == [True] * refused
        fleet[1].frames.clear()


def test_a_stream_reader_on_the_leader_misses_nothing_in_a_leader_change(fleet: Fleet) -> None:
    client = fleet[1].connect()
    say(fleet, client, "XADD s 1-1 a 1")
    assert say(fleet, client, "XREAD BLOCK 0 STREAMS s $") == []
    transfer_leadership(fleet, 3)
    assert client.replies() == []
    say(fleet, fleet[3].connect(), "XADD s 2-1 b 2")
    assert client.replies() == [[[b"s", [[b"2-1", [b"b", b"2"]]]]]]


def test_a_stream_reader_on_a_follower_blocks_locally_under_any_leader(fleet: Fleet) -> None:
    clients = [fleet[2].connect() for _ in range(4)]
    say(fleet, clients[0], "XADD s 1-1 a 1")
    say(fleet, clients[0], "XREAD BLOCK 0 STREAMS s $")
    say(fleet, clients[1], "XREAD BLOCK 3000 STREAMS t $", "PING")
    say(fleet, clients[2], "XREAD BLOCK 0 STREAMS t $")
    transfer_leadership(fleet, 3)
    fleet.kill(3)
    assert say(fleet, clients[3], "XREAD BLOCK 0 STREAMS s 1-1") == []
    fleet.pass_time(2000)
    assert [client.replies() for client in clients] == [[], [], [], []]
    say(fleet, fleet[1].connect(), "XADD s 2-1 b 2")
    entry = [[b"s", [[b"2-1", [b"b", b"2"]]]]]
    assert [client.replies() for client in clients] == [[entry], [], [], [entry]]
    fleet.pass_time(1000)
    assert clients[1].replies() == [None, b"PONG"]
    assert say(fleet, clients[0], f"CLIENT UNBLOCK {clients[2].id}") == [1]
    assert clients[2].replies() == [None]


def test_a_stream_reader_does_not_spin_on_a_deposed_leader(fleet: Fleet) -> None:
    """Node 3 does not learn of the change. Retrying after every rejection would loop forever."""
    client = fleet[3].connect()
    with deaf(fleet[3].node.shards[0].shard.raft):
        transfer_leadership(fleet, 2)
        assert say(fleet, client, "XREAD BLOCK 0 STREAMS s 0") == []
        fleet.pass_time(2 * RAFT_TICK_MS)
        assert fleet[3].node.shards[0].shard.raft.leader_id == 1
    say(fleet, fleet[2].connect(), "XADD s 1-1 a 1")
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert client.replies() == [[[b"s", [[b"1-1", [b"a", b"1"]]]]]]


def test_a_stream_reader_of_a_node_that_gets_a_snapshot_misses_nothing(fleet: Fleet) -> None:
    client, writer = fleet[3].connect(), fleet[1].connect()
    say(fleet, writer, "XADD s 1-1 a 1")
    assert say(fleet, client, "XREAD BLOCK 0 STREAMS s $") == []
    fleet[3].node.shards[0].blocking.retry_reads()
    assert len(fleet[3].node.shards[0].shard.keyspace.waiters) == 0
    say(fleet, writer, "XADD s 2-1 b 2")
    assert client.replies() == [[[b"s", [[b"2-1", [b"b", b"2"]]]]]]


def test_a_dead_session_is_not_served_by_the_next_leader(fleet: Fleet) -> None:
    """The entry that began the wait is committed only by the next leader, which must end it all the same."""
    client = fleet[1].connect()
    client.ask("BLPOP l 0")
    fleet[1].tick()
    fleet.frames += [(fleet[1].node.id, to, data) for to, data in fleet[1].frames]
    fleet[1].frames.clear()
    fleet.tick_all()
    fleet.kill(1)
    fleet.pass_time(2000)
    assert say(fleet, fleet[3].connect(), "RPUSH l x", "LRANGE l 0 -1") == [1, [b"x"]]


# Sessions of other nodes.


def test_client_unblock_ends_a_wait_at_the_leader(fleet: Fleet) -> None:
    client, other = fleet[2].connect(), fleet[2].connect()
    for reason, reply in (("", None), (" TIMEOUT", None), (" ERROR", UNBLOCKED)):
        say(fleet, client, "BLPOP l 0")
        assert say(fleet, other, f"CLIENT UNBLOCK {client.id}{reason}") == [1]
        assert client.replies() == [reply]
    assert say(fleet, other, f"CLIENT UNBLOCK {client.id}") == [0]
    assert say(fleet, other, "RPUSH l x", "LLEN l") == [1, 1]


def test_client_unblock_ends_a_wait_that_no_leader_has(fleet: Fleet) -> None:
    client, other = fleet[2].connect(), fleet[2].connect()
    fleet.kill(1)
    fleet.kill(3)
    say(fleet, client, "BLPOP l 0")
    assert say(fleet, other, f"CLIENT UNBLOCK {client.id} ERROR") == [1]
    assert client.replies() == [UNBLOCKED]


@pytest.mark.parametrize(("reason", "reply"), [("", None), (" ERROR", UNBLOCKED)])
@pytest.mark.parametrize("is_lost_first", [True, False])
def test_client_unblock_ends_a_wait_whose_leader_is_lost(
    fleet: Fleet, reason: str, reply: object, is_lost_first: bool
) -> None:
    client, other = fleet[2].connect(), fleet[2].connect()
    say(fleet, client, "BLPOP l 0")
    if is_lost_first:
        fleet.kill(1)
        fleet.settle()
    other.ask(f"CLIENT UNBLOCK {client.id}{reason}")
    fleet[2].tick()  # the leader does not hear of it
    fleet[2].frames.clear()
    if not is_lost_first:
        fleet.kill(1)
    fleet.pass_time(2000)
    assert other.replies() == [1]
    assert client.replies() == [reply]
    assert say(fleet, other, "RPUSH l x", "LLEN l") == [1, 1]


def test_client_unblock_ends_a_wait_whose_leader_hands_over(fleet: Fleet) -> None:
    client, other = fleet[1].connect(), fleet[1].connect()
    say(fleet, client, "BLPOP l 0")
    fleet[1].node.shards[0].leadership.transfer_leadership(fleet[1].node.shards[0].shard.raft, fleet[2].node.id)
    assert say(fleet, other, f"CLIENT UNBLOCK {client.id}") == [1]
    fleet.pass_time(500)
    assert client.replies() == [None]


@pytest.mark.parametrize(("reason", "reply"), [("", None), (" ERROR", UNBLOCKED)])
def test_client_unblock_ends_a_read_that_has_not_begun_to_wait(fleet: Fleet, reason: str, reply: object) -> None:
    client, other = fleet[2].connect(), fleet[2].connect()
    client.ask("XREAD BLOCK 0 STREAMS s $", "PING")
    other.ask(f"CLIENT UNBLOCK {client.id}{reason}")
    fleet.settle()
    assert other.replies() == [1]
    assert client.replies() == [reply, b"PONG"]


def test_a_client_that_is_served_while_it_is_unblocked_gets_the_element(fleet: Fleet) -> None:
    client, other = fleet[2].connect(), fleet[2].connect()
    say(fleet, client, "BLPOP l 0")
    fleet[1].connect().ask("RPUSH l x")
    other.ask(f"CLIENT UNBLOCK {client.id}")
    fleet.settle()
    assert other.replies() == [1]
    assert client.replies() == [[b"l", b"x"]]


def test_a_killed_client_takes_no_element_with_it(fleet: Fleet) -> None:
    client, other = fleet[2].connect(), fleet[2].connect()
    say(fleet, client, "BLPOP l 0", "SET never executed")
    assert say(fleet, other, f"CLIENT KILL ID {client.id}") == [1]
    assert client.closed
    assert say(fleet, other, "RPUSH l x", "LRANGE l 0 -1", "EXISTS never") == [1, [b"x"], 0]


def test_a_client_that_is_served_while_it_is_killed_gets_the_element_before_it_is_closed(fleet: Fleet) -> None:
    client, other = fleet[2].connect(), fleet[2].connect()
    say(fleet, client, "BLPOP l 0")
    fleet[1].connect().ask("RPUSH l x")
    other.ask(f"CLIENT KILL ID {client.id}")
    fleet.settle()
    assert client.closed
    assert client.replies() == [[b"l", b"x"]]


def test_proxy_sessions_are_not_listed_as_clients_of_the_leader(fleet: Fleet) -> None:
    local, remote = fleet[1].connect(), fleet[2].connect()
    say(fleet, remote, "SET k v", "WATCH k", "CLIENT SETNAME far")
    say(fleet, fleet[2].connect(), "BLPOP l 0")
    [listing] = say(fleet, local, "CLIENT LIST")
    assert len(listing.splitlines()) == 1  # type: ignore[attr-defined]
    assert b"connected_clients:1\r\n" in say(fleet, local, "INFO clients")[0]  # type: ignore[operator]
    assert say(fleet, local, "CLIENT KILL TYPE normal SKIPME yes") == [0]
    [listing] = say(fleet, remote, "CLIENT LIST")
    assert len(listing.splitlines()) == 2  # type: ignore[attr-defined]
    assert b"name=far" in listing  # type: ignore[operator]


@pytest.mark.parametrize("node", [1, 2])
def test_monitor_shows_local_clients_and_survives_a_leader_change(fleet: Fleet, node: int) -> None:
    monitor, client = fleet[node].connect(), fleet[node].connect()
    assert say(fleet, monitor, "MONITOR") == [b"OK"]
    say(fleet, client, "SET k v", "GET k", "MULTI", "INCR n", "EXEC")
    shown = [line.split(b"] ", 1)[1] for line in monitor.replies()]
    assert shown == [b'"SET" "k" "v"', b'"GET" "k"', b'"MULTI"', b'"INCR" "n"', b'"EXEC"']
    transfer_leadership(fleet, 3)
    assert say(fleet, client, "GET k") == [b"v"]
    assert [line.split(b"] ", 1)[1] for line in monitor.replies()] == [b'"GET" "k"']


@pytest.mark.parametrize("node", [1, 2])
def test_session_state_survives_a_leader_change(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    say(fleet, client, "SELECT 2", "CLIENT SETNAME me", "CLIENT NO-TOUCH ON")
    transfer_leadership(fleet, 3)
    assert say(fleet, client, "SET k v", "CLIENT GETNAME", "CLIENT TRACKINGINFO") == [
        b"OK", b"me", [b"flags", [b"off"], b"redirect", -1, b"prefixes", []],
    ]  # fmt: skip
    assert say(fleet, fleet[3].connect(), "SELECT 2", "GET k") == [b"OK", b"v"]


# Links.


def test_a_response_lost_to_a_link_failure_does_not_hang_the_client(fleet: Fleet) -> None:
    """The leader's link to the client's node breaks and recovers before any election."""
    reader, writer = fleet[2].connect(), fleet[2].connect()
    say(fleet, writer, "SET k v")
    reader.ask("GET k")
    writer.ask("INCR n")
    fleet.tick_all()
    fleet.tick_all()
    fleet.frames = [frame for frame in fleet.frames if frame[:2] != (1, 2)]
    fleet[1].node.on_link_lost(fleet[2].node.id)
    fleet[2].node.on_link_lost(fleet[1].node.id, is_inbound=True)
    fleet[1].node.on_link_opened(fleet[2].node.id)
    fleet.settle()
    fleet.pass_time(200)
    assert reader.replies() == [b"v"]
    assert str(writer.replies()[0]).startswith("UNKNOWN ")
    assert fleet.leader() == 1


def test_no_request_is_sent_while_its_answer_could_be_lost_unnoticed(fleet: Fleet) -> None:
    """The client's node has seen the leader's link close, but the leader still writes to it."""
    client = fleet[2].connect()
    fleet.cuts.add((fleet[1].id, fleet[2].id))
    fleet[2].node.on_link_lost(fleet[1].id, is_inbound=True)
    assert say(fleet, client, "INCR n") == []
    fleet[1].node.on_link_lost(fleet[2].id)
    fleet.heal()
    fleet.settle()
    assert client.replies() == [1]


# Removed nodes.


@pytest.mark.slow
def test_a_node_removed_during_a_partition_does_not_disrupt_the_cluster(fleet: Fleet) -> None:
    """It campaigns repeatedly and gets no votes."""
    fleet.pass_time(1000)
    inside, outside = fleet[3].connect(), fleet[1].connect()
    fleet.cut(3)
    outside.ask("REDRAFT REMOVE 3")
    fleet.pass_time(3000)
    assert outside.replies() == [b"OK"]
    terms = [fleet[node].node.shards[0].shard.raft.term for node in (1, 2)]
    fleet.heal()
    fleet.pass_time(5000)
    assert [fleet[node].node.shards[0].shard.raft.term for node in (1, 2)] == terms
    assert fleet.leader() == 1
    assert say(fleet, outside, "SET k v") == [b"OK"]
    inside.ask("GET k")
    fleet.pass_time(6000)
    assert str(inside.replies()[0]).startswith("CLUSTERDOWN ")


def test_commands_held_behind_a_leadership_transfer_go_to_the_transferee(fleet: Fleet) -> None:
    """A resumed leader holds commands until a quorum confirms it; the first of them starts a transfer."""
    first, second, third = (fleet[1].connect() for _ in range(3))
    say(fleet, first, "SET k 1")
    fleet[1].clock.ns += 450_000_000
    first.ask("REDRAFT TRANSFER 2")
    second.ask("MULTI", "INCR k", "INCR k", "EXEC")
    third.ask("INCR k")
    fleet.settle()
    fleet.pass_time(500)
    assert fleet.leader() == 2
    assert first.replies() == [b"OK"]
    assert second.replies() == [b"OK", b"QUEUED", b"QUEUED", [2, 3]]
    assert third.replies() == [4]

"""A read needs a permit issued after it arrived, because an earlier permit may miss a newer leader's writes."""

from __future__ import annotations

import hiredis
import pytest

from redraft.ids import NodeId
from redraft.node.base.read_permit import StalePermitError
from redraft.node.transport.outbox import decode_frame
from redraft.raft.messages import HeartbeatReply
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.world import Client

OTHERS = (NodeId(2), NodeId(3))
GET = hiredis.pack_command((b"GET", b"k"))


@pytest.fixture
def fleet() -> Fleet:
    fleet = Fleet()
    fleet.elect()
    return fleet


def end_the_lease(fleet: Fleet) -> None:
    """Advance time past the lease without ticking Raft."""
    for world in fleet.worlds.values():
        world.clock.ns += 450_000_000


def tick_others(fleet: Fleet) -> list[tuple[NodeId, bytes]]:
    """Tick nodes 2 and 3, which are connected; return their messages to node 1."""
    frames, fleet.frames = fleet.frames, []
    for sender, to, data in frames:
        fleet[to].node.peer_input.receive_frame(sender, decode_frame(data))
    for node in OTHERS:
        fleet[node].tick()
        fleet.frames += [(node, to, data) for to, data in fleet[node].frames]
        fleet[node].frames.clear()
    to_first = [(sender, data) for sender, to, data in fleet.frames if to == 1]
    fleet.frames = [frame for frame in fleet.frames if frame[1] != 1]
    return to_first


def lead_without_the_first(fleet: Fleet) -> None:
    """Suspend node 1 while another node is elected and acknowledges a write."""
    while not any(fleet[node].node.shards[0].holds_lease for node in OTHERS):
        for node in OTHERS:
            fleet[node].clock.ns += RAFT_TICK_MS * 1_000_000
            fleet[node].node.raft_tick()
        tick_others(fleet)
    writer = fleet[next(node for node in OTHERS if fleet[node].node.shards[0].holds_lease)].connect()
    writer.ask("SET k new")
    for _ in range(6):
        tick_others(fleet)
    assert writer.replies() == [b"OK"]
    fleet[1].clock.ns = fleet[2].clock.ns


def deliver(fleet: Fleet, frames: list[tuple[NodeId, bytes]]) -> None:
    for sender, data in frames:
        fleet[1].node.peer_input.receive_frame(sender, decode_frame(data))
    fleet[1].tick()


def ask_a_majority(fleet: Fleet, client: Client, *lines: str) -> list[tuple[NodeId, bytes]]:
    """Send a request to node 1, which has no lease; return its peers' undelivered responses."""
    client.ask(*lines)
    fleet[1].tick()
    frames = [(NodeId(1), to, data) for to, data in fleet[1].frames]
    fleet[1].frames.clear()
    fleet.frames += frames
    answers = tick_others(fleet)
    assert len(answers) == len(OTHERS)
    assert client.replies() == []
    return answers


def test_a_read_queued_behind_a_quorum_check_needs_its_own(fleet: Fleet) -> None:
    client = fleet[1].connect()
    assert say(fleet, client, "SET k old") == [b"OK"]
    end_the_lease(fleet)
    answers = ask_a_majority(fleet, client, "GET k")
    lead_without_the_first(fleet)
    client.ask("GET k")
    fleet[1].tick()
    deliver(fleet, answers)
    # The first read may return the old value; the read sent after the new leader's write may not.
    assert client.replies() == [b"old"]


def test_a_later_read_from_another_client_needs_its_own_permit(fleet: Fleet) -> None:
    """The first client's command, executed under a read index, lifts the pause that blocks the second."""
    client, other = fleet[1].connect(), fleet[1].connect()
    say(fleet, client, "SET k old", "CLIENT PAUSE 1000000 WRITE")
    say(fleet, other, "DEL nothing")
    end_the_lease(fleet)
    answers = ask_a_majority(fleet, client, "WATCH k", "CLIENT UNPAUSE")
    lead_without_the_first(fleet)
    other.ask("GET k")
    fleet[1].tick()
    deliver(fleet, answers)
    assert b"old" not in other.replies()


def test_a_read_late_in_a_long_tick_rechecks_the_lease(fleet: Fleet) -> None:
    """A slow command, or a pause, makes a tick last longer than the lease."""
    client = fleet[1].connect()
    say(fleet, client, "SET k old")
    first = fleet[1]
    first.node.begin_tick()
    assert first.node.shards[0].holds_lease
    lead_without_the_first(fleet)
    first.node.receive(client.session, GET)
    next(first.node.finish_tick(first, has_input=True), None)
    assert client.replies() == []


def test_a_restarted_node_ignores_responses_to_requests_from_before_the_restart(fleet: Fleet) -> None:
    """Request IDs start at 1 after every restart."""
    fleet.settle()
    end_the_lease(fleet)
    leader = fleet[1].node
    leader.shards[0].leadership.refresh()
    leader.shards[0].reads.on_read_index_request(NodeId(2), 1)
    fleet[1].tick()
    round_ = leader.shards[0].shard.raft.leader._rounds.newest  # type: ignore[union-attr]
    leader.on_link_lost(NodeId(2), is_inbound=True)
    leader.shards[0].shard.raft.step(HeartbeatReply(NodeId(3), NodeId(1), leader.shards[0].shard.raft.term, round_))
    fleet[1].frames.clear()
    fleet[1].tick()
    reported = [index for to, data in fleet[1].frames if to == 2 for index in decode_frame(data).read_indexes]
    assert reported == []


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("place", [1, 2])
def test_commands_that_waited_for_a_read_index_get_a_new_time_slice(fleet: Fleet, place: int) -> None:
    """The previous time slice has long expired, but the pipeline still continues as one batch."""
    client = fleet[place].connect()
    end_the_lease(fleet)
    client.ask("GET k", "GET j", "STRLEN k", "EXISTS k")
    fleet.tick_all()
    for world in fleet.worlds.values():
        world.clock.ns += 10_000_000
    fleet.settle()
    assert client.replies() == [None, None, 0, 0]
    assert fleet[place].node.shards[0].reads._next_number <= 2
    assert fleet[place].node.shards[0].reads._next_context <= 3


@pytest.mark.parametrize("clients", [1, 8], ids=["alone", "in a crowd"])
def test_a_lease_check_does_not_cover_later_client_input(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch, clients: int
) -> None:
    """No time passes between the two. A read batch checks the lease again when it executes."""
    node = fleet[1].node
    sessions = [fleet[1].connect().session for _ in range(clients)]
    earlier = node.shards[0].leadership.permit()
    assert earlier is not None
    node.input.expect(clients)
    for session in sessions[1:]:
        node.receive(session, GET)
    monkeypatch.setattr(node.shards[0].leadership, "permit", lambda: earlier)
    with pytest.raises(StalePermitError):
        node.shards[0].read_batcher.execute() if node.shards[0].read_batcher.queued else node.receive(sessions[0], GET)
    assert not any(session.out for session in sessions)


def test_a_lease_check_does_not_cover_later_forwarded_requests(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    """The follower forwards the whole transaction."""
    earlier = fleet[1].node.shards[0].leadership.permit()
    monkeypatch.setattr(fleet[1].node.shards[0].leadership, "permit", lambda: earlier)
    with pytest.raises(StalePermitError):
        say(fleet, fleet[2].connect(), "MULTI", "GET k", "EXEC")


def test_a_permit_does_not_cover_later_input_of_a_blocked_session(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, node = fleet[1].connect(), fleet[1].node
    say(fleet, client, "BLPOP list 0")
    earlier = node.shards[0].leadership.permit()
    say(fleet, client, "GET k")
    node.registry.release(client.session)
    monkeypatch.setattr(node.shards[0].leadership, "permit", lambda: earlier)
    with pytest.raises(StalePermitError):
        node.registry.resume(client.session)


def test_a_read_index_does_not_cover_a_read_that_arrived_after_it_was_requested(fleet: Fleet) -> None:
    """The test injects the late read into the round in progress."""
    reads = fleet[2].node.shards[0].reads
    for client in (fleet[2].connect(), fleet[2].connect()):
        client.ask("GET k")
        fleet[2].tick()
    (under_way,) = reads.rounds.values()
    under_way.reads.append(reads.queued.pop())
    with pytest.raises(StalePermitError):
        fleet.settle()


@pytest.mark.parametrize("line", ["BLPOP list 0", "XREAD BLOCK 0 STREAMS stream $"])
def test_a_read_index_round_skips_reads_ended_by_an_earlier_command_of_the_round(fleet: Fleet, line: str) -> None:
    client, other = fleet[1].connect(), fleet[1].connect()
    end_the_lease(fleet)
    client.ask("GET k", f"CLIENT UNBLOCK {other.id}")
    other.ask(line, "PING")
    fleet.tick_all()
    end_the_lease(fleet)  # the responses arrive too late to renew the lease
    fleet.settle()
    assert client.replies() == [None, 1]
    assert other.replies() == [None, b"PONG"]

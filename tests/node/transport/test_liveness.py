"""When keepalives suppress failure detection, and what a node publishes to its keepalive process."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.ids import FIRST_SHARD_GROUP, METADATA_GROUP, NodeId, Term
from redraft.node.transport.framing import FrameError, framed
from redraft.node.transport.keepalive import MAX_SENDERS, Keepalive, LeaderView, SharedStatus, encode_keepalive
from support.fleet import RAFT_TICK_MS, Fleet
from support.links import keepalive_link

ELECTION_MS = 500
ONE, TWO = NodeId(1), NodeId(2)
MS = 1_000_000


def leading() -> Fleet:
    fleet = Fleet(election_timeout=ELECTION_MS, heartbeat_interval=RAFT_TICK_MS)
    fleet.elect(1)
    return fleet


def pulse(fleet: Fleet, progress: int, stalled_ms: int, *, receiving: bool = False) -> Keepalive:
    """A keepalive from node 1."""
    raft = fleet[1].node.shards[0].shard.raft
    belief = LeaderView(FIRST_SHARD_GROUP, raft.term, raft.leader_id)
    return Keepalive(progress, stalled_ms, receiving, [belief])


def follows(fleet: Fleet, pulses: list[Keepalive]) -> bool:
    """Whether node 2 still follows node 1 after receiving only these keepalives."""
    fleet.cut(1)
    for each in pulses:
        fleet.pass_time(RAFT_TICK_MS, paused=(1, 3))
        fleet[2].node.network.liveness.on_keepalive(ONE, each)
    return fleet[2].node.shards[0].shard.raft.leader_id == ONE


def test_keepalives_prevent_the_replacement_of_a_stalled_leader() -> None:
    fleet = leading()
    assert follows(fleet, [pulse(fleet, 1, 100 + 50 * n) for n in range(60)])


def test_a_leader_that_is_not_stalled_must_send_raft_heartbeats() -> None:
    fleet = leading()
    assert not follows(fleet, [pulse(fleet, n, 0) for n in range(60)])


@pytest.mark.slow
def test_repeated_stalls_without_heartbeats_are_not_tolerated_forever() -> None:
    fleet = leading()
    assert not follows(fleet, [pulse(fleet, n // 2, 150) for n in range(60)])


def test_keepalives_read_together_count_as_one_round() -> None:
    """A node that was itself stalled reads them after the Raft messages from the same period."""
    fleet = leading()
    liveness = fleet[2].node.network.liveness
    liveness.on_frame(ONE)
    for number in range(100):
        liveness.on_keepalive(ONE, pulse(fleet, number, 150))
    assert follows(fleet, [pulse(fleet, 100, 150) for _ in range(60)])


def test_a_stall_beyond_the_timeout_is_not_tolerated() -> None:
    fleet = leading()
    assert not follows(fleet, [pulse(fleet, 1, 30_000) for n in range(60)])


def test_receiving_a_large_frame_proves_liveness_in_both_directions() -> None:
    fleet = leading()
    fleet.cut(1)
    node = fleet[2].node
    for _ in range(60):
        fleet.pass_time(RAFT_TICK_MS, paused=(1, 3))
        node.network.liveness.on_bytes(ONE)
    assert node.shards[0].shard.raft.leader_id == ONE
    now_ns = node.clock.monotonic_ns()
    assert node.network.liveness.shared_status.keepalive_for(ONE, now_ns).receiving
    assert not node.network.liveness.shared_status.keepalive_for(NodeId(3), now_ns).receiving
    assert not node.network.liveness.shared_status.keepalive_for(ONE, now_ns + 1000 * MS).receiving


@pytest.mark.parametrize(("sender", "wake_ups"), [(2, 3), (4, 0)], ids=["member", "other node"])
def test_the_reads_of_a_large_frame_wake_only_the_senders_groups_and_once_per_heartbeat(
    sender: int, wake_ups: int
) -> None:
    world = leading()[1]
    with mock.patch.object(world.node.shards[0].shard.raft, "on_input") as on_input:
        for _ in range(4 * RAFT_TICK_MS):
            world.node.network.liveness.on_bytes(NodeId(sender))
            world.clock.ns += MS
    assert on_input.call_count == wake_ups


def test_a_follower_that_stalls_after_a_long_receive_is_considered_live() -> None:
    """It sends nothing, because it receives only fragments of a large frame."""
    fleet = leading()
    fleet.cut(1)
    raft = fleet[1].node.shards[0].shard.raft
    belief = [LeaderView(FIRST_SHARD_GROUP, raft.term, ONE)]
    pulses = [Keepalive(number, 0, receiving=True, leader_views=belief) for number in range(60)]
    pulses += [Keepalive(60, 150, receiving=False, leader_views=belief) for _ in range(60)]
    for each in pulses:
        fleet.pass_time(RAFT_TICK_MS, paused=(2, 3))
        fleet[1].node.network.liveness.on_keepalive(TWO, each)
    assert raft.leader is not None


def test_shared_memory_holds_the_leaders_and_the_stall_duration() -> None:
    fleet = leading()
    node = fleet[1].node
    shared_status = node.network.liveness.shared_status = SharedStatus()
    now_ns = node.clock.monotonic_ns()
    fresh = shared_status.keepalive_for(TWO, now_ns + 2 * RAFT_TICK_MS * MS)
    assert (fresh.explains_silence, fresh.leader_views) == (False, [])
    held_up = shared_status.keepalive_for(TWO, now_ns + 700 * MS)
    assert held_up.stalled_ms == 700
    term = node.shards[0].shard.raft.term
    assert held_up.leader_views == [LeaderView(METADATA_GROUP, term, ONE), LeaderView(FIRST_SHARD_GROUP, term, ONE)]


def test_a_leader_record_too_large_for_its_field_is_omitted() -> None:
    shared_status = SharedStatus()
    shared_status.set_leader(FIRST_SHARD_GROUP, Term(1), NodeId(1 << 20))
    assert shared_status.keepalive_for(TWO, 1000 * MS).leader_views == []
    shared_status.set_leader(FIRST_SHARD_GROUP, Term((1 << 43) - 1), NodeId((1 << 20) - 1))
    assert shared_status.keepalive_for(TWO, 1000 * MS).leader_views == [
        LeaderView(FIRST_SHARD_GROUP, Term((1 << 43) - 1), NodeId((1 << 20) - 1))
    ]


def test_shared_memory_lists_a_limited_number_of_senders() -> None:
    shared_status = SharedStatus()
    for sender in range(1, MAX_SENDERS + 10):
        shared_status.on_partial_frame(NodeId(sender), 1)
    assert shared_status.keepalive_for(NodeId(MAX_SENDERS), 1).receiving
    assert not shared_status.keepalive_for(NodeId(MAX_SENDERS + 1), 1).receiving


def test_an_invalid_keepalive_is_a_malformed_frame() -> None:
    link = keepalive_link(leading()[2].node, ONE)
    whole = framed(encode_keepalive(Keepalive(1, 0, receiving=False, leader_views=[])))
    for byte in whole:
        link.receive(bytes([byte]))
    with pytest.raises(FrameError):
        link.receive(framed(b"\xc1"))
    with pytest.raises(FrameError):
        keepalive_link(leading()[2].node, ONE).receive(b"\xff\xff\xff\xff")


def test_fragmented_small_frames_do_not_sustain_a_leader_without_quorum() -> None:
    fleet = Fleet()
    fleet.elect(1)
    fleet.cuts |= {(NodeId(2), NodeId(1)), (NodeId(1), NodeId(3))}
    for _ in range(30):
        fleet[1].node.network.liveness.on_bytes(NodeId(3))
        fleet[1].node.network.liveness.on_drained(NodeId(3))
        fleet.pass_time(200)
    assert fleet.leader() != 1


def test_fragmented_frames_from_a_rolled_back_leader_do_not_delay_an_election() -> None:
    """It no longer leads, and may not send the vote requests that would reveal this."""
    fleet = Fleet()
    fleet.elect(1)
    put_back = fleet[1].copy()
    fleet[1].connect().ask("SET a 1")
    fleet.pass_time(200)
    fleet.kill(1)
    put_back()
    fleet.start(1)
    for _ in range(30):
        for node in (2, 3):
            fleet[node].node.network.liveness.on_bytes(NodeId(1))
        fleet.pass_time(200)
    assert fleet.leader() != 1


def test_a_partial_frame_on_a_closed_link_does_not_prove_liveness_on_the_next() -> None:
    fleet = leading()
    fleet.cut(1)
    for _ in range(8):
        fleet[2].node.network.liveness.on_bytes(ONE)
        fleet[2].node.on_link_lost(ONE, is_inbound=True)
        fleet.pass_time(200, paused=(1, 3))
    assert fleet[2].node.shards[0].shard.raft.leader_id != ONE

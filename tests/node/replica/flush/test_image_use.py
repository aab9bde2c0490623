"""Users of the image other than flushes: digests and snapshot installation."""

from __future__ import annotations

import pytest

from redraft.errors import CorruptDataError
from redraft.ids import Index, NodeId, Term
from redraft.levels import NEWEST, SLOTS_IN_IMAGES
from redraft.node.replica.flush.flusher import Phase
from redraft.node.transport.outbox import Frame, decode_frame
from redraft.raft.messages import AppendReply, ConfState, InstallSnapshot, SnapshotMeta
from support.fleet import Fleet, say
from support.world import DictStorage

VOTERS = tuple(NodeId(node) for node in (1, 2, 3))


def digest(fleet: Fleet, node: int) -> dict[bytes, object]:
    client = fleet[node].connect()
    client.ask("REDRAFT DIGEST")
    fleet[node].finish()
    [flat] = client.replies()
    return dict(zip(flat[::2], flat[1::2], strict=True))


def test_replicas_have_the_same_digest_as_of_the_same_entry(fleet: Fleet) -> None:
    client = fleet[1].connect()
    client.ask("SET k v", "RPUSH l a b c", "SADD s x y z", "SET gone v PX 1")
    fleet.pass_time(1000)
    before = digest(fleet, 1)
    assert before[b"keys"] == 3
    assert before == digest(fleet, 2) == digest(fleet, 3)
    client.ask("LSET l 1 B")
    fleet.pass_time(1000)
    after = digest(fleet, 3)
    assert after == digest(fleet, 1)
    assert after[b"digest"] != before[b"digest"]
    assert int(str(after[b"applied-index"])) > int(str(before[b"applied-index"]))


def test_a_digest_rebuilds_an_image_whose_meta_record_is_corrupt(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail_once(storage):
        monkeypatch.setattr(DictStorage, "digest", original)
        raise CorruptDataError("the meta record is corrupt")

    fleet[1].connect().ask("SET k v")
    fleet.pass_time(1000)
    original = DictStorage.digest
    monkeypatch.setattr(DictStorage, "digest", fail_once)
    assert digest(fleet, 2) == digest(fleet, 1)
    assert DictStorage.digest is original


def test_an_old_format_snapshot_is_accepted_and_rewritten_in_the_new_format() -> None:
    """The sender may not know yet that the feature level has risen."""
    fleet = Fleet(log_retain_entries=1)
    fleet.pass_time(1000)
    fleet.kill(3)
    fleet[1].node.table.allow(SLOTS_IN_IMAGES - 1)
    say(fleet, fleet[1].connect(), *[f"SET key{number} {number}" for number in range(100)], "REDRAFT ONCE a INCR n")
    digest(fleet, 1)
    assert fleet[1].log.first_index() > 1
    fleet.start(3)
    fleet.pass_time(1000)
    taken = fleet[3].node.shards[0].shard.keyspace
    assert (len(taken.databases[0]), taken.has_slots) == (101, False)
    fleet[1].node.table.allow(NEWEST)
    assert digest(fleet, 3) == digest(fleet, 2) == digest(fleet, 1)
    assert taken.has_slots
    fleet.kill(3)
    fleet.start(3)
    fleet.pass_time(1000)
    assert say(fleet, fleet[3].connect(), "GET key7", "REDRAFT ONCE a INCR n", "GET n") == [b"7", 1, b"1"]


def brought(fleet: Fleet, node: int) -> Frame:
    """Stage a snapshot on a node, and deliver the leader's request to install it."""
    world = fleet[node]
    term = world.node.shards[0].shard.raft.term
    meta = SnapshotMeta(Index(world.node.shards[0].shard.applied.index + 1000), term, ConfState(voters=VOTERS))
    world.node.shards[0].prepared_snapshot = meta.index
    message = InstallSnapshot(NodeId(1), NodeId(node), Term(term), meta, 0)
    return Frame(raft=[(world.node.shards[0].shard.group, message)])


@pytest.mark.parametrize("command", ["BGSAVE", "REDRAFT DIGEST"])
def test_no_snapshot_is_installed_while_a_thread_works_on_the_image(fleet: Fleet, command: str) -> None:
    fleet[1].connect().ask("SET k v")
    fleet.pass_time(1000)
    world = fleet[2]
    world.connect().ask(command)
    world.settle()
    if command == "REDRAFT DIGEST":
        world.run_jobs()  # the flush; the digest itself is in a thread now
    assert world.jobs
    frame = brought(fleet, 2)
    world.node.peer_input.receive_frame(NodeId(1), frame)
    assert not world.node.shards[0].shard.raft.has_pending_snapshot
    while world.jobs:
        world.run_jobs()
    world.node.peer_input.receive_frame(NodeId(1), frame)
    assert world.node.shards[0].shard.raft.has_pending_snapshot


def test_no_image_job_starts_while_a_snapshot_install_is_pending(fleet: Fleet) -> None:
    fleet[1].connect().ask("SET k v")
    fleet.pass_time(1000)
    world = fleet[2]
    world.node.peer_input.receive_frame(NodeId(1), brought(fleet, 2))
    world.node.shards[0].flusher.request()
    world.node.scheduler.background.run()
    assert world.node.shards[0].flusher.writer is None
    assert not world.node.shards[0].flusher.uses_image()


def test_an_installed_snapshot_is_acknowledged_again(fleet: Fleet) -> None:
    """If the acknowledgement is lost, the leader retries and pauses replication until it gets one."""
    fleet[1].connect().ask("SET k v")
    fleet.pass_time(1000)
    world = fleet[2]
    raft = world.node.shards[0].shard.raft
    meta = SnapshotMeta(raft.commit_index, raft.term, ConfState(voters=VOTERS))
    message = InstallSnapshot(NodeId(1), NodeId(2), raft.term, meta, 0)
    world.node.peer_input.receive_frame(NodeId(1), Frame(raft=[(world.node.shards[0].shard.group, message)]))
    world.settle()
    reported = [message for _, data in world.frames for _, message in decode_frame(data).raft]
    assert [(type(each), each.index, each.rejected) for each in reported if isinstance(each, AppendReply)] == [
        (AppendReply, meta.index, False)
    ]


def test_a_leader_with_a_corrupt_image_steps_down_and_rebuilds_it(fleet: Fleet) -> None:
    client = fleet[1].connect()
    client.ask("SET k v", "SADD s x y z")
    fleet.pass_time(1000)
    fleet[1].connect().ask("BGSAVE")
    fleet[1].finish()
    storage = fleet[1].node.shards[0].flusher._storage
    assert isinstance(storage, DictStorage)
    storage.records.clear()
    fleet[1].node.shards[0].flusher.repair.on_corrupt(CorruptDataError("the data is corrupt"))
    fleet.pass_time(1000)
    fleet[1].finish()
    assert fleet[1].node.shards[0].shard.raft.leader is None
    assert fleet[1].node.shards[0].shard.raft.leader_id in (2, 3)
    assert fleet[1].node.config.raft.leader is None
    assert len(storage.records) == 2
    assert not fleet[1].node.shards[0].flusher.repair.needs_rebuild


def test_a_leader_with_a_corrupt_log_steps_down(fleet: Fleet) -> None:
    fleet.pass_time(1000)
    fleet[1].node.log_repair.on_corruption("the data is corrupt", {})
    fleet[1].node.log_repair.on_replaced()
    fleet.pass_time(1000)
    assert fleet.leader() != 1
    assert fleet[1].node.config.raft.leader is None


def test_a_flush_request_completes_even_if_a_snapshot_aborted_the_previous_flush(fleet: Fleet) -> None:
    world, leader = fleet[2], fleet[1]
    leader.connect().ask(*(f"SET key{number} v" for number in range(1000)))
    fleet.pass_time(1000)
    leader.node.shards[0].flusher.request()
    leader.finish()
    world.clock.look_ns = 500_000
    world.node.flush()
    world.tick()
    assert world.node.shards[0].flusher.phase is Phase.WRITING
    client = world.connect()
    client.ask("SAVE")
    world.tick()
    world.clock.look_ns = 0
    assert leader.image.point is not None
    applied = leader.image.point.applied
    world.image.prepared = (leader.image.records, leader.image.point)
    world.node.shards[0].flusher.install(SnapshotMeta(applied.index, applied.term, applied.conf))
    world.finish()
    assert client.replies() == [b"OK"]


def test_a_displaced_snapshot_is_sent_again() -> None:
    """A former leader delivers an older snapshot just before the current leader's is installed."""
    fleet = Fleet(log_retain_entries=1)
    fleet.elect()
    fleet.kill(3)
    say(fleet, fleet[1].connect(), "SET k 1")
    say(fleet, fleet[1].connect(), "SET k 2")
    digest(fleet, 1)
    fleet.start(3)
    while fleet[3].node.shards[0].prepared_snapshot is None:
        fleet.tick_all()
        fleet[1].advance(10)
        fleet[1].node.raft_tick()
    fleet[3].node.shards[0].prepared_snapshot = Index(1)
    fleet.pass_time(2000)
    assert say(fleet, fleet[3].connect(), "READONLY", "GET k") == [b"OK", b"2"]

"""Peers detect a rolled-back disk by their watermarks. The amnesiac node neither votes nor counts towards a quorum
until it has caught up, and no acknowledged write is lost."""

from __future__ import annotations

import logging
from collections.abc import Callable
from unittest import mock

import pytest

from redraft.cluster.changes import Admit, Change, Retire
from redraft.features.monitoring.members import member_statuses
from redraft.ids import FIRST_SHARD_GROUP, Index, NodeId
from redraft.levels import JOINT_PROMOTION, NEWEST
from redraft.node.transport.messages import ClockReport
from redraft.node.transport.outbox import Outbox
from redraft.raft.log import Gap
from redraft.raft.membership import ChangeKind, ConfChange, MemberChange
from redraft.raft.messages import ConfState
from redraft.sharding.placement.reconciler import Reconciler
from support.fleet import Fleet, deaf, say
from support.shards import know_each_other


def write(fleet: Fleet, name: str, count: int) -> None:
    """Make the given number of acknowledged writes."""
    client = fleet[fleet.leader()].connect()
    for number in range(count):
        assert say(fleet, client, f"SET {name}{number} {number}") == [b"OK"]
    client.hang_up()


def read_all(fleet: Fleet, name: str, count: int) -> None:
    """Assert that all the writes are present."""
    client = fleet[fleet.leader()].connect()
    for number in range(count):
        assert say(fleet, client, f"GET {name}{number}") == [b"%d" % number]
    client.hang_up()


def states(fleet: Fleet) -> list[tuple[int, bool]]:
    """Return each running node's applied index and whether it is amnesiac."""
    up = [world.node for node, world in fleet.worlds.items() if node not in fleet.down]
    return [(node.shards[0].shard.applied.index, bool(node.network.state_loss.forgotten())) for node in up]


def forgetful_members(fleet: Fleet, of: int) -> list[int]:
    statuses = member_statuses(fleet[of].node)
    return [status.id for status in statuses if status.amnesiac]


def all_alike(fleet: Fleet) -> None:
    """Check that no node is amnesiac and all have applied the same entries."""
    assert len(set(states(fleet))) == 1, states(fleet)
    assert not states(fleet)[0][1]


def test_a_rolled_back_follower_catches_up_and_counts_again(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.WARNING)
    fleet = Fleet(3)
    fleet.elect(1)
    write(fleet, "a", 10)
    put_back = fleet[3].copy()
    write(fleet, "b", 20)
    fleet.pass_time(100)
    fleet.kill(3)
    put_back()
    fleet.start(3)
    fleet.pass_time(50)
    logged = [record.message for record in caplog.records]
    assert sum("this node has lost acknowledged state" in each and "shard 1" in each for each in logged) == 1
    assert any("node 3 has lost acknowledged state" in each for each in logged)
    fleet.pass_time(1000)
    all_alike(fleet)
    assert any("node 3 has caught up in shard 1" in each for each in [record.message for record in caplog.records])
    fleet.kill(2)
    write(fleet, "c", 10)
    read_all(fleet, "b", 20)
    read_all(fleet, "c", 10)


@pytest.mark.slow
def test_a_rollback_is_detected_by_the_boot_epoch(caplog: pytest.LogCaptureFixture) -> None:
    """Node 2 was down while nodes 1 and 3 committed writes, and knows only that node 3 restarted."""
    fleet = Fleet(3)
    fleet.elect(1)
    write(fleet, "a", 10)
    fleet.kill(3)
    put_back = fleet[3].copy()
    fleet.start(3)
    fleet.pass_time(300)
    fleet.kill(2)
    write(fleet, "b", 20)
    fleet.kill(3)
    put_back()
    fleet.kill(1)
    fleet.start(2)
    fleet.start(3)
    fleet.pass_time(10_000)
    assert not any(world.node.shards[0].holds_lease for world in fleet.worlds.values() if world.node.id != 1)
    assert forgetful_members(fleet, 2) == [3] == forgetful_members(fleet, 3)
    assert "is waiting for node 1, which may have newer data" in fleet[3].node.network.state_loss.status()
    fleet.start(1)
    fleet.pass_time(5000)
    read_all(fleet, "b", 20)
    write(fleet, "c", 10)
    fleet.pass_time(2000)
    all_alike(fleet)
    assert forgetful_members(fleet, fleet.leader()) == []
    assert fleet[3].node.network.state_loss.status() == ""


@pytest.mark.slow
def test_a_node_detects_that_its_directory_is_a_copy(caplog: pytest.LogCaptureFixture) -> None:
    """Node 1 alone knows what node 3 acknowledged after the copy was made, and is down."""
    fleet = Fleet(3)
    for node in fleet.worlds:
        fleet[node].born_ns = node
        fleet.kill(node)
        fleet.start(node)
    fleet.elect(1)
    write(fleet, "a", 10)
    put_back = fleet[3].copy()
    fleet.kill(2)
    write(fleet, "b", 20)
    fleet.kill(3)
    put_back()
    fleet[3].born_ns = 4
    fleet.kill(1)
    fleet.start(2)
    fleet.start(3)
    fleet.pass_time(10_000)
    assert "the data directory is a copy" in caplog.text
    assert not any(fleet[node].node.shards[0].holds_lease for node in (2, 3))
    fleet.start(1)
    fleet.pass_time(5000)
    read_all(fleet, "b", 20)
    write(fleet, "c", 10)
    fleet.pass_time(2000)
    all_alike(fleet)
    caplog.clear()
    fleet.kill(3)
    fleet.start(3)
    assert not fleet[3].node.network.state_loss.forgotten()


def test_a_cluster_recovers_when_all_its_disks_are_copies() -> None:
    fleet = Fleet(3)
    for node in fleet.worlds:
        fleet[node].born_ns = node
        fleet.kill(node)
        fleet.start(node)
    fleet.elect(1)
    write(fleet, "a", 10)
    fleet.pass_time(100)
    for node, world in fleet.worlds.items():
        fleet.kill(node)
        world.born_ns = 10 + node
    for node in fleet.worlds:
        fleet.start(node)
    fleet.pass_time(5000)
    read_all(fleet, "a", 10)
    all_alike(fleet)


@pytest.mark.slow
def test_a_rolled_back_node_cannot_elect_a_candidate_that_lacks_its_lost_entries() -> None:
    """Node 2 knows node 3's watermark but lacks the entries."""
    fleet = Fleet(3)
    fleet.elect(1)
    write(fleet, "a", 10)
    put_back = fleet[3].copy()
    fleet._break(NodeId(1), NodeId(2))
    write(fleet, "b", 20)
    fleet.pass_time(100)
    fleet.kill(2)
    fleet.kill(3)
    put_back()
    fleet.kill(1)
    fleet.cuts.clear()
    fleet.start(2)
    fleet.start(3)
    fleet.pass_time(10_000)
    assert not any(fleet[node].node.shards[0].holds_lease for node in (2, 3))
    fleet.start(1)
    fleet.pass_time(5000)
    read_all(fleet, "b", 20)
    write(fleet, "c", 1)
    fleet.pass_time(2000)
    all_alike(fleet)


@pytest.mark.slow
def test_the_amnesiac_state_survives_a_restart() -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    write(fleet, "a", 10)
    put_back = fleet[3].copy()
    write(fleet, "b", 20)
    fleet.pass_time(100)
    fleet.kill(2)
    fleet.kill(3)
    put_back()
    fleet.start(3)
    fleet.pass_time(300)
    assert fleet[3].node.shards[0].shard.raft.amnesiac
    fleet.kill(1)
    fleet.kill(3)
    fleet.start(3)
    assert fleet[3].node.shards[0].shard.raft.amnesiac
    fleet.start(2)
    fleet.pass_time(10_000)
    assert not any(fleet[node].node.shards[0].holds_lease for node in (2, 3))
    fleet.start(1)
    fleet.pass_time(5000)
    read_all(fleet, "b", 20)
    fleet.pass_time(1000)
    all_alike(fleet)


@pytest.mark.slow
def test_nodes_that_lost_nothing_are_not_marked_amnesiac() -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    for turn in range(6):
        write(fleet, f"{turn}-", 5)
        node = 1 + turn % 3
        fleet.kill(node)
        fleet.pass_time(3000)
        write(fleet, f"{turn}+", 5)
        fleet.start(node)
        fleet.pass_time(1000)
        for each in fleet.worlds:
            assert forgetful_members(fleet, each) == []
    all_alike(fleet)


@pytest.mark.slow
def test_in_a_two_node_cluster_the_amnesiac_votes_for_the_intact_node() -> None:
    fleet = Fleet(2)
    fleet.elect(1)
    write(fleet, "a", 10)
    put_back = fleet[2].copy()
    write(fleet, "b", 20)
    fleet.pass_time(100)
    fleet.kill(2)
    put_back()
    fleet.pass_time(3000)
    assert not fleet[1].node.shards[0].holds_lease
    fleet.start(2)
    fleet.pass_time(5000)
    assert fleet.leader() == 1
    read_all(fleet, "b", 20)
    write(fleet, "c", 1)
    fleet.pass_time(1000)
    all_alike(fleet)


def test_a_rolled_back_leader_does_not_lead_with_its_old_log() -> None:
    fleet = Fleet(2)
    fleet.elect(1)
    write(fleet, "a", 10)
    put_back = fleet[1].copy()
    write(fleet, "b", 20)
    fleet.pass_time(100)
    fleet.kill(1)
    put_back()
    fleet.start(1)
    fleet.pass_time(5000)
    assert fleet.leader() == 2
    read_all(fleet, "b", 20)
    fleet.pass_time(1000)
    all_alike(fleet)


def test_an_amnesiac_majority_continues_with_the_best_log_and_reports_it(caplog: pytest.LogCaptureFixture) -> None:
    """As after a power cut of all nodes with appendfsync everysec; one of them does not come back."""
    fleet = Fleet(3, appendfsync="everysec")
    fleet.elect(1)
    write(fleet, "a", 10)
    fleet.pass_time(100)
    put_back_2 = fleet[2].copy()
    write(fleet, "b", 5)
    put_back_1 = fleet[1].copy()
    write(fleet, "c", 5)
    fleet.pass_time(300)
    remembered = [fleet[node].node.network.state_loss.peer_watermarks.take_unsaved() for node in (1, 2)]
    for node in (1, 2, 3):
        fleet.kill(node)
    for node, put_back, promises in zip((1, 2), (put_back_1, put_back_2), remembered, strict=True):
        put_back()
        fleet[node].promises = promises
        fleet.start(node)
    fleet.pass_time(10_000)
    assert fleet.leader() == 1
    read_all(fleet, "a", 10)
    read_all(fleet, "b", 5)
    write(fleet, "d", 1)
    fleet.pass_time(1000)
    all_alike(fleet)
    assert "writes are lost" in fleet[1].node.network.state_loss.status()
    assert any("voters of shard 1 may have lost" in record.message for record in caplog.records)


@pytest.mark.slow
def test_rolled_back_nodes_wait_for_a_restarting_node() -> None:
    """A majority lost more than the last second. The third node has everything, but takes a minute to restart."""
    fleet = Fleet(3, node_gone_after=600)
    for node in (1, 2, 3):
        fleet.kill(node)
        fleet[node].born_ns = node
        fleet.start(node)
    fleet.elect(1)
    write(fleet, "a", 5)
    put_back = {node: fleet[node].copy() for node in (1, 2)}
    write(fleet, "b", 5)
    fleet.pass_time(300)
    for node in (1, 2, 3):
        fleet.kill(node)
    for node in (1, 2):
        put_back[node]()
        fleet[node].born_ns = 10 + node
        fleet.start(node)
    fleet.pass_time(60_000)
    assert not any(fleet[node].node.shards[0].holds_lease for node in (1, 2))
    assert "is waiting for node 3, which may have newer data" in fleet[1].node.network.state_loss.status()
    remembered = fleet[3].copy()
    fleet.start(3)
    fleet.pass_time(10_000)
    read_all(fleet, "b", 5)
    all_alike(fleet)
    assert [world.node.network.state_loss.status() for world in fleet.worlds.values()] == [""] * 3

    for node in (1, 2, 3):
        fleet.kill(node)
    for node in (1, 2):
        put_back[node]()
        fleet[node].born_ns = 20 + node
        fleet.start(node)
    remembered()
    fleet.pass_time(602_000)
    write(fleet, "c", 1)
    assert "writes are lost" in fleet[1].node.network.state_loss.status(), "it is gone for good"


@pytest.mark.slow
def test_the_best_log_wins_when_every_node_lost_a_little() -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    write(fleet, "a", 10)
    fleet.pass_time(100)
    put_back = {}
    for node in (3, 1, 2):
        put_back[node] = fleet[node].copy()
        write(fleet, f"{node}-", 3)
    fleet.pass_time(300)
    remembered = {node: fleet[node].node.network.state_loss.peer_watermarks.take_unsaved() for node in (1, 2, 3)}
    for node in (1, 2, 3):
        fleet.kill(node)
    for node in (1, 2, 3):
        put_back[node]()
        fleet[node].promises = remembered[node]
        fleet.start(node)
    fleet.pass_time(10_000)
    read_all(fleet, "a", 10)
    read_all(fleet, "3-", 3)
    read_all(fleet, "1-", 3)
    write(fleet, "d", 1)
    fleet.pass_time(1000)
    all_alike(fleet)


def test_nodes_that_send_no_watermarks_are_trusted(monkeypatch: pytest.MonkeyPatch) -> None:
    """They run an older version."""
    take_frames = Outbox.take_frames

    def without_standings(self: Outbox, word: Callable[[], ClockReport]) -> list[tuple[NodeId, bytes]]:
        for frame in self.unsent_frames.values():
            frame.watermarks.clear()
        self._piggybacked.clear()
        return take_frames(self, word)

    monkeypatch.setattr(Outbox, "take_frames", without_standings)
    fleet = Fleet(3)
    fleet.elect(1)
    write(fleet, "a", 5)
    fleet.kill(3)
    write(fleet, "b", 5)
    fleet.start(3)
    fleet.pass_time(1000)
    fleet.kill(1)
    fleet.pass_time(5000)
    read_all(fleet, "b", 5)


@pytest.mark.slow
def test_an_amnesiac_majority_of_one_joint_config_half_waits_for_the_other_half() -> None:
    """Node 4 is being added. Two of the three old voters are amnesiac, which is not a majority of four."""
    fleet = Fleet(4, outgoing=(1, 2, 3))
    fleet.elect(1)
    write(fleet, "a", 10)
    fleet.pass_time(100)
    put_back = {node: fleet[node].copy() for node in (1, 2)}
    fleet.cut(3)
    write(fleet, "b", 10)
    fleet.pass_time(300)
    remembered = {node: fleet[node].node.network.state_loss.peer_watermarks.take_unsaved() for node in (1, 2)}
    for node in (1, 2, 3, 4):
        fleet.kill(node)
    fleet.cuts.clear()
    for node in (1, 2):
        put_back[node]()
        fleet[node].promises = remembered[node]
    for node in (1, 2, 3):
        fleet.start(node)
    fleet.pass_time(20_000)
    assert [fleet[node].node.shards[0].shard.raft.amnesiac for node in (1, 2, 3)] == [True, True, False]
    assert not any(fleet[node].node.shards[0].holds_lease for node in (1, 2, 3))
    fleet.start(4)
    fleet.pass_time(5000)
    read_all(fleet, "b", 10)
    write(fleet, "c", 1)
    fleet.pass_time(1000)
    all_alike(fleet)


@pytest.mark.slow
def test_a_node_stays_in_the_recovery_quorum_until_its_removal_commits() -> None:
    """Unnoticed by node 1, node 2 was elected with a vote that node 3 has lost, and holds entries that node 3
    acknowledged. An operator then asks node 1 to remove node 2."""
    fleet = Fleet(3)
    fleet.elect(1)
    write(fleet, "a", 10)
    fleet.kill(3)
    put_back = fleet[3].copy()
    fleet.start(3)
    fleet.pass_time(500)
    fleet.cut(1)
    fleet[3].node.shards[0].shard.raft.successor = NodeId(2)
    fleet.pass_time(5000, paused=(1,))
    assert fleet[2].node.shards[0].holds_lease
    client = fleet[2].connect()
    assert say(fleet, client, "SET b 1") == [b"OK"]
    fleet.kill(3)
    put_back()
    fleet.kill(2)
    fleet.cuts.clear()
    fleet.start(3)
    fleet[1].node.shards[0].shard.raft.change_members(ConfChange((MemberChange(ChangeKind.REMOVE, NodeId(2)),), b"0"))
    fleet.pass_time(20_000)
    assert fleet[3].node.shards[0].shard.raft.amnesiac
    assert not any(fleet[node].node.shards[0].holds_lease for node in (1, 3))
    fleet.start(2)
    fleet.pass_time(5000)
    assert say(fleet, fleet[fleet.leader()].connect(), "GET b") == [b"1"]


def test_recovery_does_not_wait_for_a_node_removed_since_the_copy() -> None:
    """The rolled-back node can learn of the removal only from its remaining peer."""
    fleet = Fleet(3)
    fleet.elect(2)
    write(fleet, "a", 10)
    fleet.pass_time(1000)
    put_back = fleet[3].copy()
    client = fleet[2].connect()
    client.ask("REDRAFT REMOVE 1")
    fleet.pass_time(3000)
    assert client.replies() == [b"OK"]
    fleet.kill(1)
    write(fleet, "b", 5)
    fleet.pass_time(300)
    fleet.kill(3)
    put_back()
    fleet.pass_time(5000)
    assert not fleet[2].node.shards[0].holds_lease
    fleet.start(3)
    fleet.pass_time(10_000)
    read_all(fleet, "b", 5)
    write(fleet, "c", 1)
    fleet.pass_time(1000)
    all_alike(fleet)


def test_a_leader_rolled_back_just_after_a_removal_does_not_wait_for_that_node() -> None:
    """The only other node has the removal entry, but does not know that it is committed."""
    fleet = Fleet()
    fleet.elect(1)
    fleet.pass_time(1000)
    put_back = fleet[1].copy()
    write(fleet, "a", 3)
    fleet.kill(3)
    fleet[1].connect().ask("REDRAFT REMOVE 3")
    for _ in range(200):
        if 3 not in fleet[1].node.config.metadata.nodes:
            break
        fleet[1].node.raft_tick()
        fleet.tick_all()
    fleet.frames.clear()
    assert [3 in fleet[node].node.config.metadata.nodes for node in (1, 2)] == [False, True]
    fleet.kill(1)
    put_back()
    fleet.start(1)
    fleet.pass_time(5000)
    read_all(fleet, "a", 3)
    all_alike(fleet)


def test_a_node_restarted_during_catch_up_finishes_it_in_an_idle_group() -> None:
    """The previous process acknowledged everything, so the leader would send nothing more."""
    fleet = Fleet(3)
    fleet.elect(1)
    put_back = fleet[3].copy()
    write(fleet, "a", 3)
    fleet.pass_time(100)
    fleet.kill(3)
    put_back()
    fleet.cut_between(2, 3)
    fleet.start(3)
    fleet.pass_time(300)
    assert fleet[3].node.shards[0].shard.raft.amnesiac
    fleet[3].restart()  # the leader sees the new link before it sees the old one close
    fleet.heal()
    fleet[1].node.network.state_loss.on_link_opened(NodeId(3))
    fleet[3].node.on_link_opened(NodeId(1))
    fleet.pass_time(1000)
    all_alike(fleet)


@pytest.mark.slow
def test_a_lease_does_not_rely_on_an_amnesiac_node() -> None:
    fleet = Fleet(3, election_timeout=300)
    fleet.elect(1)
    write(fleet, "a", 1)
    put_back, short = fleet[3].copy(), fleet[3].settings
    for node in (1, 3):
        fleet.kill(node)
        fleet[node].settings = type(short)(enable_debug_command="yes", election_timeout=5000)
        fleet.start(node)
    fleet.pass_time(12_000)
    if fleet.leader() != 1:
        fleet[fleet.leader()].node.shards[0].shard.raft.transfer_leader(NodeId(1))
    fleet.pass_time(500)
    write(fleet, "b", 1)
    fleet.kill(3)
    put_back()
    fleet[3].settings = short
    fleet.start(3)
    fleet.pass_time(300)
    fleet.cut(1)
    fleet.pass_time(2000)
    assert say(fleet, fleet[2].connect(), "SET a0 new") == [b"OK"]
    assert say(fleet, fleet[1].connect(), "GET a0") != [b"0"]


def damage_unapplied(fleet: Fleet, node: int) -> None:
    """Make a node's log store report its first unapplied entry as unreadable."""
    index = Index(fleet[node].node.shards[0].shard.applied.index + 1)
    assert index <= fleet[node].node.shards[0].shard.raft.last_index
    fleet[node].node.log_repair.on_corruption("the data is corrupt", {FIRST_SHARD_GROUP: Gap(index, index)})
    fleet[node].node.log_repair.on_replaced()


@pytest.mark.parametrize("restarts", [False, True])
def test_a_node_that_drops_an_acknowledged_entry_elects_no_candidate_without_it(*, restarts: bool) -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    fleet.pass_time(200)
    fleet.cut(3)
    client = fleet[1].connect()
    client.ask("SET a0 0")
    while not client.replies():
        fleet.tick_all()
    fleet.kill(1)
    damage_unapplied(fleet, 2)
    fleet.settle()
    if restarts:
        fleet.kill(2)
        fleet.start(2)
    fleet.heal()
    fleet.pass_time(5000)
    assert [fleet[node].node.shards[0].shard.raft.leader for node in (2, 3)] == [None, None]
    fleet.start(1)
    fleet.pass_time(4000)
    all_alike(fleet)
    read_all(fleet, "a", 1)


def test_a_leader_that_drops_an_entry_steps_down_and_gets_it_from_the_new_leader() -> None:
    fleet = Fleet(3)
    fleet.elect(1)
    client = fleet[1].connect()
    client.ask("SET a0 0")
    fleet.tick_all()
    damage_unapplied(fleet, 1)
    fleet.settle()
    assert fleet[1].node.shards[0].shard.raft.leader is None
    assert forgetful_members(fleet, 2) == [1]
    fleet.pass_time(3000)
    all_alike(fleet)
    read_all(fleet, "a", 1)


def two_voters_and_a_learner() -> tuple[Fleet, Callable[[], None]]:
    """Set up leader 1 and learner 3, and a function that rolls node 1's disk back to before the writes named `a`."""
    fleet = Fleet(3, auto_rebalance=False)
    fleet.elect(1)
    know_each_other(fleet)
    with mock.patch.object(Reconciler, "tick"):
        fleet[1].node.shards[0].shard.raft.change_members(
            ConfChange((MemberChange(ChangeKind.ADD_LEARNER, NodeId(3)),), b"0")
        )
        fleet.pass_time(300)
        put_back = fleet[1].copy()
        write(fleet, "a", 10)
        fleet.pass_time(300)
    assert fleet[2].node.shards[0].shard.raft.conf == ConfState(voters=(NodeId(1), NodeId(2)), learners=(NodeId(3),))
    return fleet, put_back


def test_one_of_two_voters_cannot_commit_with_a_third_unknown_to_the_other() -> None:
    """If that voter lost its state, recovery would not consult the third."""
    fleet, put_back = two_voters_and_a_learner()
    fleet.cut(2)
    fleet[1].node.placement.reconciler.reconcile_soon()
    fleet.pass_time(100)
    assert fleet[3].node.shards[0].shard.raft.conf.voters == (1, 2, 3)
    assert say(fleet, fleet[1].connect(), "SET b 1") == []
    fleet.kill(1)
    put_back()
    fleet.heal()
    fleet.start(1)
    fleet.pass_time(10_000)
    read_all(fleet, "a", 10)
    all_alike(fleet)
    assert fleet[3].node.shards[0].shard.raft.conf == ConfState(voters=(NodeId(1), NodeId(2), NodeId(3)))


def test_a_voter_is_added_in_one_step_while_an_older_node_requires_it() -> None:
    with mock.patch("redraft.sharding.placement.reconciler.JOINT_PROMOTION", NEWEST + 1):
        fleet, _ = two_voters_and_a_learner()
        with mock.patch.object(Reconciler, "_reconcile_groups"):
            fleet[2].node.network.members.incarnation = "announced"
            fleet.pass_time(1000)
        fleet.cut(2)
        fleet[1].node.placement.reconciler.reconcile_soon()
        fleet.pass_time(100)
    assert fleet[3].node.shards[0].shard.raft.conf == ConfState(voters=(NodeId(1), NodeId(2), NodeId(3)))


def test_adding_a_voter_needs_witnesses_while_an_initial_member_version_is_unknown() -> None:
    """The cluster is below the required feature level only because a member has not announced its version."""
    fleet = Fleet(3, auto_rebalance=False)
    raft = fleet[1].node.shards[0].shard.raft
    with deaf(fleet[2].node.config.raft):
        fleet.elect(1)
        fleet.pass_time(500)
        assert fleet[1].node.config.metadata.level < JOINT_PROMOTION
        raft.change_members(ConfChange((MemberChange(ChangeKind.ADD_LEARNER, NodeId(3)),), b"0"))
        fleet.pass_time(2000)
        assert raft.conf.learners == (3,)
    fleet.pass_time(3000)
    assert raft.conf == ConfState(voters=(NodeId(1), NodeId(2), NodeId(3)))


def fleet_without_a_founder() -> Fleet:
    """Node 1 leads, and node 3 has never announced its version."""
    fleet = Fleet(3, auto_rebalance=False)
    fleet.kill(3)
    fleet.elect(1)
    fleet.pass_time(1000)
    return fleet


def change_table(fleet: Fleet, change: Change) -> None:
    errors: list[object] = []
    fleet[1].node.network.proposals.propose(change, errors.append)
    fleet.settle()
    assert errors == [None]


def admit(fleet: Fleet, node: int) -> None:
    change_table(fleet, Admit(f"10.0.0.{node}:7000", f"incarnation {node}", NEWEST))
    fleet.add(NodeId(node))
    fleet[node].node.network.members.incarnation = f"incarnation {node}"
    fleet.pass_time(5000)


@pytest.mark.slow
def test_a_promotion_waiting_for_an_initial_member_does_not_block_removals() -> None:
    fleet = fleet_without_a_founder()
    admit(fleet, 4)
    admit(fleet, 5)
    assert fleet[1].node.config.raft.conf.learners == (5,)
    change_table(fleet, Retire(NodeId(2)))
    fleet.pass_time(10_000)
    assert fleet[1].node.config.raft.conf.voters == (1, 3, 4, 5)


def test_a_node_joining_just_after_an_absent_initial_member_is_removed_is_promoted() -> None:
    fleet = fleet_without_a_founder()
    change_table(fleet, Retire(NodeId(3)))
    while 3 in fleet[1].node.config.metadata.nodes:
        fleet.pass_time(50)
    admit(fleet, 4)
    assert fleet[1].node.config.raft.conf.voters == (1, 2, 4)
    assert fleet[1].node.config.metadata.level == NEWEST


@pytest.mark.slow
def test_a_node_that_lost_its_vote_for_an_unknown_voter_does_not_vote_in_that_term() -> None:
    """Regression test for a failure found in simulation."""
    fleet, _ = two_voters_and_a_learner()
    put_back = fleet[1].copy()
    write(fleet, "b", 10)
    with mock.patch.object(Reconciler, "tick"):
        fleet.pass_time(300)
    fleet.cut(2)
    fleet[1].node.placement.reconciler.reconcile_soon()
    fleet.pass_time(100)
    fleet[1].node.shards[0].shard.raft.transfer_leader(NodeId(3))
    fleet.pass_time(400)
    voted = fleet[1].log.hard_state
    assert voted.vote == 3
    fleet.kill(3)
    fleet.kill(1)
    put_back()
    fleet.heal()
    fleet.start(1)
    fleet.pass_time(10_000)
    assert fleet[fleet.leader()].node.shards[0].shard.raft.term > voted.term
    read_all(fleet, "b", 10)


def test_a_promotion_is_answered_when_the_next_change_can_be_made() -> None:
    fleet, _ = two_voters_and_a_learner()
    client = fleet[1].connect()
    replies = say(fleet, client, "REDRAFT PROMOTE 3")
    while not replies:
        fleet.pass_time(50)
        replies = client.replies()
    assert replies == [b"OK"]
    assert fleet[1].node.shards[0].shard.raft.applied_conf == ConfState(voters=(NodeId(1), NodeId(2), NodeId(3)))


@pytest.mark.slow
def test_two_amnesiacs_are_not_a_majority_if_a_better_log_has_five_voters() -> None:
    """Their own logs have three. Node 3 knows of all five, and lacks a write that nodes 4 and 5 have."""
    fleet = Fleet(5, auto_rebalance=False, node_gone_after=2)
    fleet.elect(1)
    know_each_other(fleet)
    learners = tuple(MemberChange(ChangeKind.ADD_LEARNER, NodeId(node)) for node in (4, 5))
    with mock.patch.object(Reconciler, "tick"):
        fleet[1].node.shards[0].shard.raft.change_members(ConfChange(learners, b"0"))
        fleet.pass_time(300)
        put_backs = [fleet[node].copy() for node in (1, 2)]
    fleet.pass_time(2000)
    assert fleet[3].node.shards[0].shard.raft.conf.voters == (1, 2, 3, 4, 5)
    fleet.cut(3)
    write(fleet, "a", 1)
    for node in (1, 2, 4, 5):
        fleet.kill(node)
    fleet.heal()
    for node, put_back in enumerate(put_backs, 1):
        put_back()
        fleet.start(node)
    fleet.pass_time(6000)
    assert [fleet[node].node.shards[0].shard.raft.leader for node in (1, 2, 3)] == [None, None, None]
    fleet.start(4)
    fleet.start(5)
    fleet.pass_time(4000)
    read_all(fleet, "a", 1)


@pytest.mark.slow
def test_an_amnesiac_that_lost_a_demotion_need_not_match_the_log_of_the_learner() -> None:
    """The learner has an entry more than the other voter, and cannot be elected."""
    fleet = Fleet(3, auto_rebalance=False)
    fleet.elect(1)
    write(fleet, "a", 3)
    put_back = fleet[1].copy()
    with mock.patch.object(Reconciler, "tick"):
        fleet[1].node.shards[0].shard.raft.change_members(
            ConfChange((MemberChange(ChangeKind.ADD_LEARNER, NodeId(3)),), b"0")
        )
        write(fleet, "b", 3)
        fleet.pass_time(300)
        fleet.cut(2)
        assert say(fleet, fleet[1].connect(), "SET c 1") == []
        fleet.kill(1)
        put_back()
        fleet.heal()
        fleet.start(1)
        fleet.pass_time(10_000)
        read_all(fleet, "b", 3)

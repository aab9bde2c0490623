"""Metadata changes requested from any node, in virtual time."""

from __future__ import annotations

from unittest import mock

import pytest
from msgspec import structs

from redraft.assembly.commands import TABLE
from redraft.cluster.changes import Admit, Retire
from redraft.ids import NodeId
from redraft.levels import NEWEST
from redraft.node.transport.handshake import join_proof
from redraft.raft.membership import ChangeKind, ConfChange, MemberChange
from redraft.raft.messages import ConfState
from redraft.sharding.placement.membership import CHANGE_TIMEOUT_MS
from redraft.sharding.placement.reconciler import Reconciler
from support.fleet import Fleet, deaf
from support.world import Client, World


@pytest.fixture
def fleet() -> Fleet:
    """A bootstrapped three-node cluster whose first node leads both groups."""
    fleet = Fleet()
    fleet.elect()
    fleet.pass_time(1000)
    return fleet


def say(fleet: Fleet, client: Client, line: str, *, wait_ms: int = 0) -> object:
    client.ask(line)
    fleet.settle()
    fleet.pass_time(wait_ms)
    [reply] = client.replies()
    return reply


def nodes_known_to(fleet: Fleet, node: int) -> list[int]:
    return sorted(fleet[node].node.config.metadata.nodes)


def test_all_nodes_have_the_same_metadata(fleet: Fleet) -> None:
    fleet.pass_time(1000)
    first, *others = [fleet[n].node.config.metadata for n in (1, 2, 3)]
    assert first.version
    assert others == [first, first]
    assert nodes_known_to(fleet, 3) == [1, 2, 3]


def test_a_follower_changes_the_metadata_and_the_groups_converge(fleet: Fleet) -> None:
    assert say(fleet, fleet[2].connect(), "REDRAFT REMOVE 3", wait_ms=2000) == b"OK"
    for node in (1, 2):
        assert nodes_known_to(fleet, node) == [1, 2]
        assert fleet[node].node.shards[0].shard.raft.conf.voters == (1, 2)
        assert fleet[node].node.config.raft.conf.voters == (1, 2)
    assert fleet[3].node.network.members.was_removed()


def test_a_change_survives_the_loss_of_the_metadata_leader(fleet: Fleet) -> None:
    client = fleet[2].connect()
    client.ask("REDRAFT REMOVE 1")
    fleet[2].tick()
    fleet.kill(1)
    fleet.pass_time(5000)
    assert client.replies() == [b"OK"]
    assert nodes_known_to(fleet, 3) == [2, 3]


def test_peers_relay_the_address_of_a_node_that_cannot_reach_the_metadata_leader(fleet: Fleet) -> None:
    """Otherwise two nodes that restarted with new addresses would never find each other."""
    fleet.cut_between(1, 3)
    fleet.pass_time(1000)
    members = fleet[3].node.network.members
    members.own_address = "10.0.0.33:7000"
    fleet[3].node.placement.reconciler.reconcile_soon()
    fleet.pass_time(1000)
    assert fleet[1].node.config.metadata.nodes[NodeId(3)].address == members.own_address


def test_a_wildcard_bind_without_an_advertised_address_keeps_the_old_address(fleet: Fleet) -> None:
    before = fleet[1].node.config.metadata
    members = fleet[3].node.network.members
    members.configured, members.own_address = {}, "0.0.0.0:7000"
    fleet[3].node.placement.reconciler.reconcile_soon()
    fleet.pass_time(1000)
    assert fleet[1].node.config.metadata == before
    assert members.address(NodeId(3)) == "10.0.0.3:7000"


def test_a_node_without_an_advertised_address_accepts_no_joins() -> None:
    world = World()
    world.node.network.members.own_address = "[::]:7000"
    client = world.connect()
    proof = join_proof(world.node.cluster.secret, "10.0.0.2:7000", "second").decode()
    assert "start it with --announce-address" in str(client(f"REDRAFT JOIN 10.0.0.2:7000 second {proof}"))
    assert client("CLUSTER SLOTS")[0][2][:2] == [b"", 7000]


@pytest.mark.parametrize(
    ("of_cluster", "of_joiner", "message"),
    [
        ("a", "", "ERR missing cluster secret: the cluster has a cluster-secret, but the joining node has none"),
        ("", "b", "ERR missing cluster secret: the joining node has a cluster-secret, but the cluster has none"),
        ("a", "b", "ERR wrong cluster secret: the joining node has a cluster-secret that the cluster does not have"),
    ],
)
def test_a_join_is_told_whether_a_secret_is_missing_or_wrong(of_cluster: str, of_joiner: str, message: str) -> None:
    world = World()
    world.node.cluster = world.node.cluster._replace(secret=of_cluster.encode())
    proof = join_proof(of_joiner.encode(), "10.0.0.2:7000", "second").decode()
    assert str(world.connect()(f"REDRAFT JOIN 10.0.0.2:7000 second {proof}")).startswith(message)


def test_a_node_is_dropped_from_the_metadata_only_after_it_stops_voting(fleet: Fleet) -> None:
    """It stops immediately, which would leave a two-voter metadata group without quorum."""
    assert say(fleet, fleet[1].connect(), "REDRAFT REMOVE 3", wait_ms=2000) == b"OK"
    client = fleet[1].connect()
    client.ask("REDRAFT REMOVE 2")
    while not client.replies():
        fleet.pass_time(50)
        removed = fleet[2].node.network.members.was_removed()
        assert not (removed and fleet[1].node.config.raft.conf.is_voter(NodeId(2)))
    assert fleet[1].node.config.raft.conf.voters == (1,)


def test_a_new_node_knows_its_peers_when_no_initial_member_remains() -> None:
    members = Fleet()[3].node.network.members
    members.configured = {}
    members.initial_addresses = {NodeId(7): "10.0.0.7:7000", NodeId(8): "10.0.0.8:7000"}
    assert members.peer_addresses() == members.initial_addresses


@pytest.mark.slow
def test_a_change_without_quorum_fails_with_an_error(fleet: Fleet) -> None:
    client = fleet[1].connect()
    fleet.cut(1)
    assert str(say(fleet, client, "REDRAFT REMOVE 2")) == (
        "ERR without node 2 there would be no majority; unreachable nodes: 3"
    )
    client.ask("REDRAFT REPLACE 2 3")
    fleet.pass_time(6000)
    [reply] = client.replies()
    assert str(reply).startswith("UNKNOWN the metadata group timed out")
    assert nodes_known_to(fleet, 2) == [1, 2, 3]


def test_a_new_node_can_be_removed_through_a_node_that_does_not_know_it_yet(fleet: Fleet) -> None:
    client = fleet[3].connect()
    fleet.cut(3)
    node = fleet[1].node
    node.network.proposals.propose(Admit("10.0.0.4:7000", "fourth", node.config.metadata.level), lambda error: None)
    fleet.settle()
    assert (nodes_known_to(fleet, 1), nodes_known_to(fleet, 3)) == ([1, 2, 3, 4], [1, 2, 3])
    client.ask("REDRAFT REMOVE 4")
    fleet[3].tick()
    fleet.heal()
    fleet.pass_time(3000)
    assert client.replies() == [b"OK"]
    assert nodes_known_to(fleet, 3) == [1, 2, 3]
    assert str(say(fleet, client, "REDRAFT REMOVE 4")) == "ERR node 4 is not a member [NOT_A_MEMBER 4]"


def test_two_nodes_do_not_leave_at_once(fleet: Fleet) -> None:
    one, other = fleet[1].connect(), fleet[2].connect()
    one.ask("REDRAFT REMOVE 3")
    other.ask("REDRAFT REMOVE 1")
    fleet.pass_time(3000)
    replies = [*one.replies(), *other.replies()]
    assert sorted(map(str, replies)) == ["ERR a change is under way: node 3 is leaving [CHANGE_IN_PROGRESS]", "b'OK'"]


@pytest.mark.slow
def test_a_dead_replacement_node_can_be_abandoned() -> None:
    """Otherwise it would block all membership changes."""
    fleet = Fleet(5)
    fleet.elect()
    fleet.pass_time(1000)
    fleet.kill(5)
    fleet[1].connect().ask("REDRAFT REPLACE 2 5")
    fleet.settle()
    client = fleet[1].connect()
    assert "redraft remove 2, and then remove 5" in str(say(fleet, client, "REDRAFT REMOVE 5"))
    for node in (2, 5):
        client.ask(f"REDRAFT REMOVE {node}")
        fleet.pass_time(3000)
        assert client.replies() == [b"OK"]
    assert nodes_known_to(fleet, 1) == [1, 3, 4]


@pytest.mark.slow
def test_a_known_peer_is_recognized_and_an_impostor_is_rejected(fleet: Fleet) -> None:
    members = fleet[1].node.network.members
    kept: list[tuple[int, str]] = []
    members.save_incarnation = lambda node, incarnation: kept.append((node, incarnation))
    assert members.rejection_reason(NodeId(2), "first") == ""
    assert members.rejection_reason(NodeId(2), "first") == ""
    assert kept == [(2, "first")]
    assert "has a different data directory" in members.rejection_reason(NodeId(2), "second")
    # A node that has just joined is neither a known peer nor in the metadata.
    assert members.rejection_reason(NodeId(4), "fourth") == ""


def test_earlier_metadata_versions_can_be_queried(fleet: Fleet) -> None:
    client = fleet[2].connect()
    nothing = [b"nodes", [], b"shards", [], b"moves", [], b"last-move", 0, b"replicas", 0, b"settings", []]
    assert say(fleet, client, "REDRAFT TABLE 0") == [b"version", 0, b"level", 1, *nothing, b"kept-whole", []]
    newest = fleet[2].node.config.metadata.version
    assert str(say(fleet, client, f"REDRAFT TABLE {newest}")) != str(say(fleet, client, "REDRAFT TABLE 0"))
    assert str(say(fleet, client, f"REDRAFT TABLE {newest + 1}")) == f"ERR version must be between 0 and {newest}"


def test_a_node_is_dropped_only_after_the_shard_leader_confirms_that_it_left(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The metadata leader's own replica may be stale: still empty, and created under an earlier membership."""
    fleet[1].node.config.raft.transfer_leader(NodeId(2))
    fleet.pass_time(100)
    assert fleet[2].node.config.is_ready_leader()
    behind = fleet[2].node.shards[0].shard
    old = ConfState(voters=(NodeId(1), NodeId(2)))
    behind.applied = structs.replace(behind.applied, conf=old)
    with monkeypatch.context() as patched:
        patched.setattr(behind.raft, "conf", old)
        patched.setattr(fleet[1].node.placement.reconciler, "_reconcile_group", lambda *_: None)
        fleet[1].connect().ask("REDRAFT REMOVE 3")
        fleet.pass_time(3000)
        assert fleet[2].node.config.metadata.leaving() == {3: 0}
        assert fleet[1].node.shards[0].shard.raft.conf.voters == (1, 2, 3)
    fleet.pass_time(3000)
    assert nodes_known_to(fleet, 2) == [1, 2]
    assert fleet[1].node.shards[0].shard.raft.conf.voters == (1, 2)


def test_a_leader_with_stale_metadata_changes_no_members(fleet: Fleet) -> None:
    """It would undo an earlier leader's change, and a removed node would vote again."""
    shard = fleet[1].node.shards[0].shard
    newer = fleet[1].node.config.metadata.version + 2
    shard.applied = structs.replace(shard.applied, table_version=newer)
    client = fleet[1].connect()
    client.ask("REDRAFT REMOVE 3")
    fleet.pass_time(2000)
    assert fleet[1].node.config.metadata.version == newer - 1
    assert shard.raft.conf.voters == (1, 2, 3)
    shard.applied = structs.replace(shard.applied, table_version=newer - 1)
    fleet.pass_time(2000)
    assert shard.raft.conf.voters == (1, 2)
    assert client.replies() == [b"OK"]


def test_every_replica_knows_the_metadata_version_of_the_last_membership_change(fleet: Fleet) -> None:
    before = fleet[1].node.config.metadata.version
    assert fleet[1].node.shards[0].shard.applied.table_version == 0
    say(fleet, fleet[1].connect(), "REDRAFT REMOVE 3", wait_ms=2000)
    applied = [fleet[node].node.shards[0].shard.applied for node in (1, 2)]
    assert applied[0].table_version == applied[1].table_version == before + 1


def test_a_removal_without_quorum_fails_immediately_with_advice(fleet: Fleet) -> None:
    fleet.kill(1)
    fleet.kill(2)
    fleet.pass_time(3000)
    for line in ("REDRAFT REMOVE 2", "REDRAFT REPLACE 2 3"):
        assert str(say(fleet, fleet[3].connect(), line)) == (
            "CLUSTERDOWN there is no majority; unreachable nodes: 1, 2. Restart them; if they are permanently"
            " lost, see redraft recover [NO_QUORUM]"
        )


def test_a_node_reports_its_view_of_peers_without_a_leader(fleet: Fleet) -> None:
    client = fleet[3].connect()
    assert say(fleet, client, "SET k v") == b"OK"
    fleet.pass_time(1000)
    last = fleet[3].node.shards[0].shard.raft.last_index
    fleet.kill(1)
    fleet.kill(2)
    fleet.pass_time(3000)
    found = say(fleet, client, "REDRAFT VIEW")
    assert isinstance(found, list)
    view = [dict(zip(each[::2], each[1::2], strict=True)) for each in found]
    assert [(each[b"id"], each[b"role"], each[b"reachable"]) for each in view] == [
        (1, b"voter", 0), (2, b"voter", 0), (3, b"voter", 1),
    ]  # fmt: skip
    assert [each[b"match-index"] for each in view] == [last, last, last]


def test_help_lists_operator_subcommands_with_their_arguments(fleet: Fleet) -> None:
    found = say(fleet, fleet[1].connect(), "REDRAFT HELP")
    assert isinstance(found, list)
    names = [line.decode() for line in found[1::2]]
    assert {"REMOVE <node-id>", "REPLACE <old-node-id> <new-node-id>", "TABLE [<version>]", "STATUS"} <= set(names)
    container = TABLE.find(b"redraft")
    assert container is not None
    public = {sub.name.partition("|")[2].upper() for sub in container.public_subcommands()}
    of_tools = {"ENTRIES", "EXPORT", "IMAGE", "IMAGE-READ", "RESERVE", "CUT", "STREAM"}  # backups, exports, standbys
    assert public - {name.split()[0] for name in names} == {
        "GATEWAY",
        "JOIN",
        "LOGIN",
        "PEER",
        "PROOF",
        "REPORT",
        *of_tools,
    }


def test_a_departing_node_is_not_marked_amnesiac(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    assert say(fleet, fleet[3].connect(), "SET k v") == b"OK"
    fleet.pass_time(1000)
    say(fleet, fleet[3].connect(), "REDRAFT LEAVE", wait_ms=3000)
    assert fleet[3].node.network.members.was_removed()
    assert [line for line in caplog.messages if "lost acknowledged state" in line] == []


@pytest.mark.slow
def test_a_stalled_node_handles_a_join_and_a_removal_learned_together(fleet: Fleet) -> None:
    joining, held_up = fleet[3].connect(), fleet[3].node
    held_up.placement.membership.join(joining.session, "10.0.0.4:7000", "new", NEWEST)
    fleet.tick_all()
    fleet.tick_all()
    fleet.down.add(held_up.id)
    fleet.settle()
    assert [*fleet[1].node.config.metadata.nodes] == [1, 2, 3, 4]
    fleet[1].connect().ask("REDRAFT REMOVE 4")
    fleet.pass_time(3000)
    assert [*fleet[1].node.config.metadata.nodes] == [1, 2, 3]
    fleet.down.clear()
    fleet.pass_time(1000, paused=(3,))
    assert str(joining.replies()[0]).startswith("ERR the new node was removed")


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("times", ["max-clock-drift 500", "election-timeout 200"])
def test_removal_works_with_short_or_disabled_leases(size: int, times: str) -> None:
    """A drift equal to the election timeout is valid and disables leases. A short lease expires before each tick."""
    fleet = Fleet(size)
    fleet.elect()
    for world in fleet.worlds.values():
        assert say(fleet, world.connect(), f"CONFIG SET {times}") == b"OK"
    fleet.pass_time(1000)
    assert say(fleet, fleet[1].connect(), f"REDRAFT REMOVE {size}", wait_ms=5000) == b"OK"
    assert nodes_known_to(fleet, 1) == [*range(1, size)]


@pytest.mark.slow
def test_a_leader_with_stale_metadata_does_not_promote_a_removed_node(fleet: Fleet) -> None:
    """The fourth node joins and leaves before the shard's leader has taken a step, so no member changes. The next
    leader knows only that it has joined."""
    first, behind, fourth = fleet[1].node, fleet[2].node, NodeId(4)
    with mock.patch.object(first.placement.reconciler, "_reconcile_groups"):
        first.network.proposals.propose(Admit("10.0.0.4:7000", "fourth", first.config.metadata.level), lambda _: None)
        fleet.settle()
        fleet.add(fourth)
        fleet.pass_time(100)
    with deaf(behind.config.raft):
        first.network.proposals.propose(Retire(fourth), lambda _: None)
        fleet.settle()
        fleet.pass_time(2000)
        assert nodes_known_to(fleet, 1) == [1, 2, 3]
        first.shards[0].leadership.transfer_leadership(first.shards[0].shard.raft, behind.id)
        fleet.pass_time(2000)
        assert behind.shards[0].shard.raft.leader is not None
        assert nodes_known_to(fleet, 2) == [1, 2, 3, 4]
        assert behind.shards[0].shard.raft.conf == ConfState(voters=(NodeId(1), NodeId(2), NodeId(3)))


@pytest.mark.slow
def test_an_overwritten_promotion_is_not_acknowledged() -> None:
    fleet = Fleet(4)
    fleet.elect(1)
    fleet.pass_time(1000)
    raft, client = fleet[1].node.shards[0].shard.raft, fleet[1].connect()
    with mock.patch.object(Reconciler, "tick"):
        raft.change_members(ConfChange((MemberChange(ChangeKind.ADD_LEARNER, NodeId(4)),), b"0"))
        fleet.pass_time(300)
        fleet.cut(1)
        client.ask("REDRAFT PROMOTE 4")
        fleet.pass_time(4000)
        fleet.heal()
        fleet.pass_time(CHANGE_TIMEOUT_MS)
    assert raft.conf.learners == (4,)
    assert str(client.replies()[0]).startswith("UNKNOWN")

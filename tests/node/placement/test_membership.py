"""Changes of the config table from any node, in virtual time."""

from __future__ import annotations

from unittest import mock

import pytest
from msgspec import structs

from redraft.cluster.changes import Admit, Retire
from redraft.ids import NodeId
from redraft.levels import NEWEST
from redraft.node.commands.all import TABLE
from redraft.node.transport.handshake import join_proof
from redraft.raft.member import RaftNode
from redraft.raft.messages import ConfState
from support.fleet import Fleet, deaf
from support.world import Client, World


@pytest.fixture
def fleet() -> Fleet:
    """Three nodes, the first of which leads both groups; the cluster is founded."""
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
    return sorted(fleet[node].node.config.table.nodes)


def test_all_nodes_have_the_same_table(fleet: Fleet) -> None:
    fleet.pass_time(1000)
    first, *others = [fleet[n].node.config.table for n in (1, 2, 3)]
    assert first.version
    assert others == [first, first]
    assert nodes_known_to(fleet, 3) == [1, 2, 3]


def test_a_follower_changes_the_table_and_the_groups_follow(fleet: Fleet) -> None:
    assert say(fleet, fleet[2].connect(), "REDRAFT REMOVE 3", wait_ms=2000) == b"OK"
    for node in (1, 2):
        assert nodes_known_to(fleet, node) == [1, 2]
        assert fleet[node].node.sides[0].shard.raft.conf.voters == (1, 2)
        assert fleet[node].node.config.raft.conf.voters == (1, 2)
    assert fleet[3].node.members.was_removed()


def test_a_change_survives_the_loss_of_the_config_leader(fleet: Fleet) -> None:
    client = fleet[2].connect()
    client.ask("REDRAFT REMOVE 1")
    fleet[2].tick()
    fleet.kill(1)
    fleet.pass_time(5000)
    assert client.replies() == [b"OK"]
    assert nodes_known_to(fleet, 3) == [2, 3]


def test_who_does_not_reach_the_config_leader_is_known_to_it_by_way_of_others(fleet: Fleet) -> None:
    """Else two nodes that came back under other addresses would never find each other."""
    fleet.cut_between(1, 3)
    fleet.pass_time(1000)
    members = fleet[3].node.members
    members.address_here = "10.0.0.33:7000"
    fleet[3].node.placing.look_soon()
    fleet.pass_time(1000)
    assert fleet[1].node.config.table.nodes[NodeId(3)].address == members.address_here


def test_who_listens_at_every_address_and_knows_none_for_others_stays_where_it_was(fleet: Fleet) -> None:
    before = fleet[1].node.config.table
    members = fleet[3].node.members
    members.configured, members.address_here = {}, "0.0.0.0:7000"
    fleet[3].node.placing.look_soon()
    fleet.pass_time(1000)
    assert fleet[1].node.config.table == before
    assert members.address(NodeId(3)) == "10.0.0.3:7000"


def test_who_has_no_address_for_others_takes_none_in() -> None:
    world = World()
    world.node.members.address_here = "[::]:7000"
    client = world.connect()
    proof = join_proof(world.node.cluster.secret, "10.0.0.2:7000", "second").decode()
    assert "start it with --announce-address" in str(client(f"REDRAFT JOIN 10.0.0.2:7000 second {proof}"))
    assert client("CLUSTER SLOTS")[0][2][:2] == [b"", 7000]


def test_who_is_out_of_the_table_has_no_vote_any_more_that_others_could_need(fleet: Fleet) -> None:
    """It stops at once; of two voters of the config group the other could then commit nothing more."""
    assert say(fleet, fleet[1].connect(), "REDRAFT REMOVE 3", wait_ms=2000) == b"OK"
    client = fleet[1].connect()
    client.ask("REDRAFT REMOVE 2")
    while not client.replies():
        fleet.pass_time(50)
        removed = fleet[2].node.members.was_removed()
        assert not (removed and fleet[1].node.config.raft.conf.is_voter(NodeId(2)))
    assert fleet[1].node.config.raft.conf.voters == (1,)


def test_a_new_node_knows_whom_to_answer_when_no_founder_is_left() -> None:
    members = Fleet()[3].node.members
    members.configured = {}
    members.first_known = {NodeId(7): "10.0.0.7:7000", NodeId(8): "10.0.0.8:7000"}
    assert members.others() == members.first_known


def test_without_a_majority_nothing_changes_and_the_client_is_told(fleet: Fleet) -> None:
    client = fleet[1].connect()
    fleet.cut(1)
    assert str(say(fleet, client, "REDRAFT REMOVE 2")) == (
        "ERR without node 2 there would be no majority, since these do not answer: 3"
    )
    client.ask("REDRAFT REPLACE 2 3")
    fleet.pass_time(6000)
    [reply] = client.replies()
    assert str(reply).startswith("UNKNOWN the config group did not answer in time")
    assert nodes_known_to(fleet, 2) == [1, 2, 3]


def test_who_has_just_joined_can_leave_by_a_node_that_does_not_know_it_yet(fleet: Fleet) -> None:
    client = fleet[3].connect()
    fleet.cut(3)
    node = fleet[1].node
    node.changes.ask(Admit("10.0.0.4:7000", "fourth", node.config.table.level), lambda error: None)
    fleet.settle()
    assert (nodes_known_to(fleet, 1), nodes_known_to(fleet, 3)) == ([1, 2, 3, 4], [1, 2, 3])
    client.ask("REDRAFT REMOVE 4")
    fleet[3].tick()
    fleet.heal()
    fleet.pass_time(3000)
    assert client.replies() == [b"OK"]
    assert nodes_known_to(fleet, 3) == [1, 2, 3]
    assert str(say(fleet, client, "REDRAFT REMOVE 4")) == "ERR node 4 is not a member"


def test_two_nodes_do_not_leave_at_once(fleet: Fleet) -> None:
    one, other = fleet[1].connect(), fleet[2].connect()
    one.ask("REDRAFT REMOVE 3")
    other.ask("REDRAFT REMOVE 1")
    fleet.pass_time(3000)
    replies = [*one.replies(), *other.replies()]
    assert sorted(map(str, replies)) == ["ERR a change is under way: node 3 is leaving", "b'OK'"]


def test_who_is_to_take_a_place_and_is_gone_can_be_given_up() -> None:
    """Else no member could be changed any more."""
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


def test_who_was_met_is_known_again_and_an_impostor_is_not_listened_to(fleet: Fleet) -> None:
    members = fleet[1].node.members
    kept: list[tuple[int, str]] = []
    members.remember = lambda node, incarnation: kept.append((node, incarnation))
    assert members.refusal(NodeId(2), "first") == ""
    assert members.refusal(NodeId(2), "first") == ""
    assert kept == [(2, "first")]
    assert "has other data than it had" in members.refusal(NodeId(2), "second")
    # Not met yet, and not in the table yet: it has joined a moment ago.
    assert members.refusal(NodeId(4), "fourth") == ""


def test_the_table_of_an_earlier_version(fleet: Fleet) -> None:
    client = fleet[2].connect()
    nothing = [b"nodes", [], b"shards", [], b"moves", [], b"last-move", 0]
    assert say(fleet, client, "REDRAFT TABLE 0") == [b"version", 0, b"level", 1, *nothing]
    newest = fleet[2].node.config.table.version
    assert str(say(fleet, client, f"REDRAFT TABLE {newest}")) != str(say(fleet, client, "REDRAFT TABLE 0"))
    assert str(say(fleet, client, f"REDRAFT TABLE {newest + 1}")) == f"ERR this node knows the versions 0 to {newest}"


def test_nobody_is_struck_out_before_the_shard_s_leader_says_that_it_has_left(
    fleet: Fleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The config group's leader may have a replica of the shard that is behind: one that was made when others were
    members, and has nothing yet."""
    fleet[1].node.config.raft.transfer_leader(NodeId(2))
    fleet.pass_time(100)
    assert fleet[2].node.config.leads()
    behind, of_all = fleet[2].node.sides[0].shard, RaftNode.conf.fget
    old = ConfState(voters=(NodeId(1), NodeId(2)))
    behind.applied = structs.replace(behind.applied, conf=old)
    with monkeypatch.context() as patched:
        patched.setattr(RaftNode, "conf", property(lambda raft: old if raft is behind.raft else of_all(raft)))
        patched.setattr(fleet[1].node.placing, "_place_group", lambda *_: None)
        fleet[1].connect().ask("REDRAFT REMOVE 3")
        fleet.pass_time(3000)
        assert fleet[2].node.config.table.leaving() == {3: 0}
        assert fleet[1].node.sides[0].shard.raft.conf.voters == (1, 2, 3)
    fleet.pass_time(3000)
    assert nodes_known_to(fleet, 2) == [1, 2]
    assert fleet[1].node.sides[0].shard.raft.conf.voters == (1, 2)


def test_a_leader_whose_table_is_old_changes_no_members(fleet: Fleet) -> None:
    """It would put back what an earlier leader has done by a newer one, and who has left would vote again."""
    shard = fleet[1].node.sides[0].shard
    newer = fleet[1].node.config.table.version + 2
    shard.applied = structs.replace(shard.applied, table_version=newer)
    client = fleet[1].connect()
    client.ask("REDRAFT REMOVE 3")
    fleet.pass_time(2000)
    assert fleet[1].node.config.table.version == newer - 1
    assert shard.raft.conf.voters == (1, 2, 3)
    shard.applied = structs.replace(shard.applied, table_version=newer - 1)
    fleet.pass_time(2000)
    assert shard.raft.conf.voters == (1, 2)
    assert client.replies() == [b"OK"]


def test_every_replica_knows_by_which_table_the_members_were_changed_last(fleet: Fleet) -> None:
    before = fleet[1].node.config.table.version
    assert fleet[1].node.sides[0].shard.applied.table_version == 0
    say(fleet, fleet[1].connect(), "REDRAFT REMOVE 3", wait_ms=2000)
    applied = [fleet[node].node.sides[0].shard.applied for node in (1, 2)]
    assert applied[0].table_version == applied[1].table_version == before + 1


def test_without_a_majority_a_removal_is_refused_at_once_and_says_what_there_is_to_do(fleet: Fleet) -> None:
    fleet.kill(1)
    fleet.kill(2)
    fleet.pass_time(3000)
    for line in ("REDRAFT REMOVE 2", "REDRAFT REPLACE 2 3"):
        assert str(say(fleet, fleet[3].connect(), line)) == (
            "CLUSTERDOWN there is no majority, since these do not answer: 1, 2. Start them again; if they are gone for"
            " good, see redraft recover"
        )


def test_a_node_tells_what_it_knows_of_the_others_also_while_nobody_leads(fleet: Fleet) -> None:
    client = fleet[3].connect()
    assert say(fleet, client, "SET k v") == b"OK"
    fleet.pass_time(1000)
    last = fleet[3].node.sides[0].shard.raft.last_index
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


def test_help_names_what_people_say_with_its_arguments(fleet: Fleet) -> None:
    found = say(fleet, fleet[1].connect(), "REDRAFT HELP")
    assert isinstance(found, list)
    names = [line.decode() for line in found[1::2]]
    assert {"REMOVE <node-id>", "REPLACE <old-node-id> <new-node-id>", "TABLE [<version>]", "STATUS"} <= set(names)
    container = TABLE.find(b"redraft")
    assert container is not None
    public = {sub.name.partition("|")[2].upper() for sub in container.public_subcommands()}
    of_tools = {"ENTRIES", "EXPORT", "IMAGE", "IMAGE-READ"}  # `redraft backup` and `redraft export`
    assert public - {name.split()[0] for name in names} == {"JOIN", "PEER", "PROOF", *of_tools}


def test_who_leaves_has_forgotten_nothing(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    assert say(fleet, fleet[3].connect(), "SET k v") == b"OK"
    fleet.pass_time(1000)
    say(fleet, fleet[3].connect(), "REDRAFT LEAVE", wait_ms=3000)
    assert fleet[3].node.members.was_removed()
    assert [line for line in caplog.messages if "forgotten" in line] == []


def test_a_node_that_was_held_up_hears_at_once_that_a_new_one_was_taken_in_and_out(fleet: Fleet) -> None:
    joining, held_up = fleet[3].connect(), fleet[3].node
    held_up.membership.join(joining.session, "10.0.0.4:7000", "new", NEWEST)
    fleet.tick_all()
    fleet.tick_all()
    fleet.down.add(held_up.id)
    fleet.settle()
    assert [*fleet[1].node.config.table.nodes] == [1, 2, 3, 4]
    fleet[1].connect().ask("REDRAFT REMOVE 4")
    fleet.pass_time(3000)
    assert [*fleet[1].node.config.table.nodes] == [1, 2, 3]
    fleet.down.clear()
    fleet.pass_time(1000, paused=(3,))
    assert str(joining.replies()[0]).startswith("ERR this node was taken out")


@pytest.mark.parametrize("size", [2, 3])
@pytest.mark.parametrize("times", ["max-clock-drift 500", "election-timeout 200"])
def test_a_node_is_removed_where_leases_are_short_or_none(size: int, times: str) -> None:
    """A drift as large as the election timeout is allowed, and gives no lease. A short one ends before each tick."""
    fleet = Fleet(size)
    fleet.elect()
    for world in fleet.worlds.values():
        assert say(fleet, world.connect(), f"CONFIG SET {times}") == b"OK"
    fleet.pass_time(1000)
    assert say(fleet, fleet[1].connect(), f"REDRAFT REMOVE {size}", wait_ms=5000) == b"OK"
    assert nodes_known_to(fleet, 1) == [*range(1, size)]


def test_a_leader_whose_table_is_old_makes_no_voter_of_a_node_that_was_removed(fleet: Fleet) -> None:
    """The fourth node joins and leaves before the shard's leader has taken a step, so no member changes. The next
    leader knows only that it has joined."""
    first, behind, fourth = fleet[1].node, fleet[2].node, NodeId(4)
    with mock.patch.object(first.placing, "_place"):
        first.changes.ask(Admit("10.0.0.4:7000", "fourth", first.config.table.level), lambda _: None)
        fleet.settle()
        fleet.add(fourth)
        fleet.pass_time(100)
    with deaf(behind.config.raft):
        first.changes.ask(Retire(fourth), lambda _: None)
        fleet.settle()
        fleet.pass_time(2000)
        assert nodes_known_to(fleet, 1) == [1, 2, 3]
        first.sides[0].leadership.hand_over(first.sides[0].shard.raft, behind.id)
        fleet.pass_time(2000)
        assert behind.sides[0].shard.raft.leader is not None
        assert nodes_known_to(fleet, 2) == [1, 2, 3, 4]
        assert behind.sides[0].shard.raft.conf == ConfState(voters=(NodeId(1), NodeId(2), NodeId(3)))

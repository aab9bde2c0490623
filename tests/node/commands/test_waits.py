"""WAIT and WAITAOF report how many nodes have persisted a client's last write."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.raft.membership import ChangeKind, ConfChange, MemberChange
from redraft.raft.messages import BARRIER, EntryKind
from redraft.shard.shard import FULL_BYTES
from support.fleet import Fleet, deaf, say
from support.processes import ReplyError
from support.world import Client


@pytest.mark.parametrize("node", [1, 2])
def test_wait_returns_how_many_other_nodes_have_the_write(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    assert say(fleet, client, "WAIT 2 0") == [2], "nothing was written"
    assert say(fleet, client, "SET k v", "WAIT 2 0", "PING") == [b"OK", 2, b"PONG"]
    assert say(fleet, client, "SET k w", "WAITAOF 1 2 0") == [b"OK", [1, 2]]


@pytest.mark.parametrize("node", [1, 2])
def test_wait_lasts_until_enough_nodes_have_it(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    fleet[3].hold = True
    assert say(fleet, client, "SET k v", "WAIT 1 0", "WAIT 2 0") == [b"OK", 1]
    fleet.pass_time(1000)
    assert client.replies() == []
    fleet[3].release()
    fleet.settle()
    assert client.replies() == [2]


@pytest.mark.parametrize("node", [1, 2])
def test_wait_returns_the_actual_count_on_timeout(fleet: Fleet, node: int) -> None:
    client = fleet[node].connect()
    fleet[3].hold = True
    assert say(fleet, client, "SET k v", "WAIT 2 300", "WAITAOF 0 2 300") == [b"OK"]
    fleet.pass_time(250)
    assert client.replies() == []
    fleet.pass_time(100)
    assert client.replies() == [1]
    fleet.pass_time(300)
    assert client.replies() == [[1, 1]]


def test_only_the_clients_own_writes_count(fleet: Fleet) -> None:
    client, other = fleet[1].connect(), fleet[1].connect()
    say(fleet, client, "SET k v")
    fleet[3].hold = True
    say(fleet, other, "SET k w")
    assert say(fleet, client, "WAIT 2 0") == [2]
    assert say(fleet, other, "WAIT 2 100") == []


def test_wait_does_not_block_in_a_transaction(fleet: Fleet) -> None:
    for node in (1, 2):
        client = fleet[node].connect()
        fleet[3].hold = True
        say(fleet, client, "SET k v")
        assert say(fleet, client, "MULTI", "WAIT 2 0", "SET k w", "EXEC") == [
            b"OK", b"QUEUED", b"QUEUED", [1, b"OK"],
        ]  # fmt: skip
        assert say(fleet, client, "MULTI", "WAIT 2 0", "EXEC") == [b"OK", b"QUEUED", [1]]
        fleet[3].release()
        fleet.settle()


@pytest.mark.parametrize("node", [1, 2])
def test_client_unblock_ends_a_wait(fleet: Fleet, node: int) -> None:
    client, other = fleet[node].connect(), fleet[node].connect()
    fleet[3].hold = True
    assert say(fleet, client, "SET k v", "WAIT 2 0") == [b"OK"]
    assert say(fleet, other, f"CLIENT UNBLOCK {client.id}") == [1]
    assert client.replies() == [1]
    say(fleet, client, "WAIT 2 0")
    assert say(fleet, other, f"CLIENT UNBLOCK {client.id} ERROR") == [1]
    assert client.replies() == [ReplyError("UNBLOCKED client unblocked via CLIENT UNBLOCK")]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 2])
def test_a_wait_ends_when_no_leader_is_found(fleet: Fleet, node: int) -> None:
    fleet.pass_time(1000)
    client = fleet[node].connect()
    assert say(fleet, client, "SET k v", "WAIT 5 0") == [b"OK"]
    fleet.cut(node)
    fleet.pass_time(7000)
    assert str(client.replies()[-1]).startswith("CLUSTERDOWN ")


def test_a_new_leader_counts_writes_acknowledged_by_the_old_one(fleet: Fleet) -> None:
    client = fleet[2].connect()
    fleet[3].hold = True
    assert say(fleet, client, "SET k v") == [b"OK"]
    fleet.kill(3)
    fleet[2].node.shards[0].shard.raft.campaign()
    fleet.pass_time(1500)
    assert fleet.leader() in (1, 2)
    assert say(fleet, client, "WAIT 2 0") == [], "node 3 is not there, and lacks it"
    fleet.start(3)
    fleet.pass_time(1000)
    assert client.replies() == [2]


def test_a_single_node_has_no_replicas_to_wait_for() -> None:
    fleet = Fleet(1)
    fleet.elect()
    client = fleet[1].connect()
    assert say(fleet, client, "SET k v", "WAIT 0 0", "WAITAOF 1 0 0", "WAIT 1 100") == [b"OK", 0, [1, 0]]
    fleet.pass_time(150)
    assert client.replies() == [0]


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("WAIT a 0", "ERR value is not an integer or out of range"),
        ("WAIT 1 a", "ERR timeout is not an integer or out of range"),
        ("WAIT 1 -1", "ERR timeout is negative"),
        ("WAITAOF 2 0 0", "ERR value is out of range, value must between 0 and 1"),
        ("WAITAOF 0 -1 0", "ERR value is out of range, must be positive"),
    ],
)
def test_invalid_arguments_are_rejected(client: Client, line: str, error: str) -> None:
    assert client(line) == ReplyError(error)


@pytest.mark.parametrize("mode", ["everysec", "no"])
@pytest.mark.parametrize("node", [1, 2])
def test_waitaof_makes_the_replicas_fsync_and_counts_only_those_that_have(mode: str, node: int) -> None:
    fleet = Fleet(appendfsync=mode)
    fleet.elect()
    client = fleet[node].connect()
    assert say(fleet, client, "SET k v", "WAIT 2 0") == [b"OK", 2]
    assert say(fleet, client, "MULTI", "WAITAOF 1 2 0", "EXEC")[-1] == [[0, 0]]
    fleet[3].hold = True
    assert say(fleet, client, "WAITAOF 1 1 0") == [[1, 1]]
    assert [each.needs_fsync(mode) for each in fleet[3].node.persisting] == [True]
    raft = fleet[1].node.shards[0].shard.raft
    barrier = raft.last_index
    assert say(fleet, client, "WAITAOF 1 2 0") == []
    fleet[3].release()
    fleet.settle()
    assert (client.replies(), raft.last_index) == ([[1, 2]], barrier)


@pytest.mark.parametrize("node", [1, 3])
@pytest.mark.parametrize("is_relinked", [False, True])
def test_waitaof_forces_an_fsync_if_any_node_has_deferred_one(node: int, is_relinked: bool) -> None:
    fleet = Fleet()
    fleet.elect()
    client, operator, raft = fleet[1].connect(), fleet[node].connect(), fleet[1].node.shards[0].shard.raft
    assert say(fleet, client, "SET k v") == [b"OK"]
    written = raft.last_index
    assert (say(fleet, client, "WAITAOF 1 2 0"), raft.last_index) == ([[1, 2]], written)
    if is_relinked:
        fleet.cut_between(1, 3)
    assert say(fleet, operator, "CONFIG SET appendfsync no") == [b"OK"]
    if is_relinked:
        fleet.heal_between(1, 3)
    assert say(fleet, client, "SET k w") == say(fleet, operator, "CONFIG SET appendfsync always") == [b"OK"]
    fleet.pass_time(500)
    written = raft.last_index
    assert (say(fleet, client, "WAITAOF 1 2 0"), raft.last_index) == ([[1, 2]], written + 1)
    assert say(fleet, client, "MULTI", "WAITAOF 1 0 0", "EXEC")[-1] == [[1, 2]]


@pytest.mark.parametrize("node", [1, 2])
def test_a_waiting_waitaof_forces_an_fsync_once_a_node_defers_its_own(node: int) -> None:
    fleet = Fleet()
    fleet.elect()
    client, raft = fleet[node].connect(), fleet[1].node.shards[0].shard.raft
    fleet.pass_time(500)  # the feature level rises
    fleet.cut_between(1, 3)
    assert say(fleet, client, "SET k v", "WAITAOF 1 2 0") == [b"OK"]
    written = raft.last_index
    assert say(fleet, fleet[3].connect(), "CONFIG SET appendfsync no") == [b"OK"]
    fleet.heal_between(1, 3)
    fleet.pass_time(500)
    assert (client.replies(), raft.last_index) == ([[1, 2]], written + 1)


def test_a_barrier_waits_while_the_uncommitted_entries_are_exactly_at_their_limit() -> None:
    limit = 1 << 20
    fleet = Fleet(appendfsync="no", max_uncommitted_bytes=limit)
    fleet.elect()
    client, raft = fleet[1].connect(), fleet[1].node.shards[0].shard.raft
    assert say(fleet, client, "SET k v") == [b"OK"]
    fleet[2].hold = fleet[3].hold = True
    raft.propose(bytes(limit), EntryKind.NOOP)
    assert say(fleet, client, "WAITAOF 1 2 0") == []
    with mock.patch.object(raft, "propose", wraps=raft.propose) as propose:
        fleet[2].release()
        fleet[3].release()
        fleet.settle()
    assert client.replies() == [[1, 2]]
    propose.assert_called_once_with(BARRIER, EntryKind.NOOP)


@pytest.mark.slow
def test_waitaof_outlasts_a_leadership_transfer_that_fails() -> None:
    fleet = Fleet(appendfsync="no")
    fleet.elect()
    client = fleet[1].connect()
    say(fleet, client, "SET k v")
    with deaf(fleet[2].node.shards[0].shard.raft):
        say(fleet, fleet[1].connect(), "REDRAFT TRANSFER 2")
        assert say(fleet, client, "WAITAOF 1 1 0") == []
        fleet.pass_time(6000)
    assert client.replies() == [[1, 1]]


def test_a_barrier_that_waits_for_room_is_proposed_after_a_failed_transfer() -> None:
    fleet = Fleet(appendfsync="no")
    fleet.elect()
    client = fleet[1].connect()
    say(fleet, client, "SET k v")
    with deaf(fleet[2].node.shards[0].shard.raft):
        with mock.patch.object(fleet[1].node.shards[0].shard.raft, "accepts_proposal", return_value=False):
            assert say(fleet, client, "WAITAOF 1 1 0") == []
            say(fleet, fleet[1].connect(), "REDRAFT TRANSFER 2")
        fleet.pass_time(6000)
    assert client.replies() == [[1, 1]]


def test_waitaof_waits_for_room_in_the_log() -> None:
    fleet = Fleet(appendfsync="no")
    fleet.elect()
    client = fleet[1].connect()
    say(fleet, client, "SET k v")
    with mock.patch.object(fleet[1].node.shards[0].shard.raft, "accepts_proposal", return_value=False):
        assert say(fleet, client, "WAITAOF 1 2 0") == []
    say(fleet, fleet[1].connect(), "SET other v")
    assert client.replies() == [[1, 2]]


@pytest.mark.slow
def test_a_wait_that_times_out_as_its_node_is_removed_gets_a_reply(fleet: Fleet) -> None:
    """The node has applied its own removal, and checks leadership only after its disk write completes."""
    client, writer = fleet[1].connect(), fleet[1].connect()
    assert say(fleet, client, "SET k v", "WAIT 9 50") == [b"OK"]
    raft = fleet[1].node.shards[0].shard.raft
    raft.change_members(ConfChange((MemberChange(ChangeKind.REMOVE, fleet[1].id),)))
    fleet[1].node.shards[0].activate()
    for is_last in (False, False, True):
        fleet[1].hold = is_last
        writer.ask("SET k " + "v" * FULL_BYTES)
        fleet.tick_all()
    assert raft.leader is None
    assert client.replies() == []
    fleet[1].advance(50)
    fleet[1].release()
    fleet.pass_time(3000)
    assert client.replies() in ([1], [2])

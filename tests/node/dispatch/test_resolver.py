"""Each row of the decision table in `node.dispatch.resolver`."""

from __future__ import annotations

import pytest

from redraft.node.dispatch.resolver import Destination, Resolved
from support.fleet import Fleet, say


def resolve(fleet: Fleet, node: int, command: str, *before: str) -> Resolved:
    """Resolve a command on a node, after its client has sent the given commands."""
    client = fleet[node].connect()
    say(fleet, client, *before)
    there = fleet[node].node
    return there.shards[0].resolver.resolve(
        client.session,
        [word.encode() for word in command.split()],
        may_serve=there.shards[0].leadership.permit() is not None,
    )


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize(
    ("node", "command", "where"),
    [
        (1, "SET k v", Destination.HERE),
        (1, "GET k", Destination.HERE),
        (1, "GET", Destination.REFUSED),
        (1, "NONE k", Destination.REFUSED),
        (2, "SET k v", Destination.LEADER),
        (2, "GET k", Destination.INDEX),
        (2, "BLPOP k 0", Destination.LEADER),
        (2, "WATCH k", Destination.LEADER),
        (2, "PING", Destination.HERE),
        (2, "GET", Destination.REFUSED),
    ],
)
def test_resolution_depends_on_the_command_and_on_leadership(
    fleet: Fleet, node: int, command: str, where: Destination
) -> None:
    assert resolve(fleet, node, command).where is where


def test_a_transaction_is_queued_on_the_node_of_its_client(fleet: Fleet) -> None:
    assert resolve(fleet, 2, "SET k v", "MULTI").where is Destination.HERE


def test_stale_reads_execute_immediately(fleet: Fleet) -> None:
    assert resolve(fleet, 2, "GET k", "READONLY").where is Destination.STALE_READ
    assert resolve(fleet, 2, "SET k v", "READONLY").where is Destination.LEADER


def test_a_pause_holds_only_the_affected_commands(fleet: Fleet) -> None:
    assert resolve(fleet, 1, "SET k v", "CLIENT PAUSE 1000 WRITE").where is Destination.PAUSED
    assert resolve(fleet, 1, "GET k").where is Destination.HERE


def test_cluster_aware_clients_are_redirected_to_the_leader() -> None:
    fleet = Fleet(redirect="moved")
    fleet.elect()
    moved = resolve(fleet, 2, "GET k")
    assert moved.where is Destination.MOVED
    assert moved.error is not None
    assert moved.error.text == "MOVED 7629 10.0.0.1:7000"
    assert resolve(fleet, 2, "PING").where is Destination.HERE


@pytest.mark.slow
def test_commands_after_a_session_closes_are_dropped(fleet: Fleet) -> None:
    client = fleet[1].connect()
    client.session.close_when_answered()
    assert (
        fleet[1].node.shards[0].resolver.resolve(client.session, [b"PING"], may_serve=False).where
        is Destination.IGNORED
    )

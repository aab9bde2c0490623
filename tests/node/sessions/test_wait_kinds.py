"""Every kind of wait ends cleanly, whatever happens to its client or node."""

import pytest

from redraft.node.sessions.blocked import WaitKind
from redraft.node.sessions.registry import WaitQueue
from redraft.node.sessions.session import HOLDS_LATER, HOLDS_OUTPUT, HOLDS_PENDING
from support.fleet import say


@pytest.fixture
def waits(fleet):
    """For each kind, a queue and a client of the leader that waits there with a deadline and an INCR behind it."""
    node, found = fleet[1].node, []
    for kind in WaitKind:
        client, queue = fleet[1].connect(), WaitQueue(node.registry, kind)
        queue.add(client.session, kind, node.registry.timers.after(node.running, 3000, pytest.fail))
        assert say(fleet, client, "INCR n") == []
        found.append((queue, client))
    return found


@pytest.mark.parametrize("is_killed", [False, True])
def test_a_client_that_leaves_is_forgotten_and_its_backlog_does_not_run(fleet, waits, is_killed):
    for queue, client in waits:
        if is_killed:
            assert say(fleet, fleet[1].connect(), f"CLIENT KILL ID {client.id}") == [1]
        else:
            client.hang_up()
        assert client.session.closed
        assert not queue
    fleet.pass_time(3100)
    assert say(fleet, fleet[1].connect(), "GET n") == [None]


def test_waits_outlast_the_leader_and_their_backlogs_run_once(fleet, waits):
    fleet.cut(1)
    fleet.pass_time(1500)
    fleet.heal()
    for queue, _ in waits:
        queue.wake_all()
    fleet.pass_time(1600)
    assert fleet.leader() != 1
    assert sorted(reply for _, client in waits for reply in client.replies()) == [*range(1, len(waits) + 1)]


def test_no_wait_prevents_a_shutdown(fleet, waits):
    say(fleet, fleet[1].connect(), "SHUTDOWN NOSAVE")
    for _ in range(55):
        if fleet[1].node.shutdown.may_stop():
            break
        fleet.pass_time(50)
    assert fleet[1].node.shutdown.may_stop()
    assert say(fleet, fleet[2].connect(), "GET n") == [None]


@pytest.mark.parametrize(("scope", "sent"), [(HOLDS_LATER, 2), (HOLDS_PENDING, 1), (HOLDS_OUTPUT, 0)])
def test_a_hold_delays_the_replies_in_its_scope_and_keeps_their_order(world, client, scope, sent):
    world.node.receive(client.session, b"ECHO ready\r\nSET pending 1\r\n")
    hold = client.session.hold_replies(scope)
    client.session.reply(b"later")
    replies = [b"ready", b"OK", b"later"]
    world.settle()
    assert client.replies() == replies[:sent]
    world.node.registry.release_replies(hold)
    world.settle()
    assert client.replies() == replies[sent:]

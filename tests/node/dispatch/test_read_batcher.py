"""The leader batches concurrent reads of many clients without making them stale."""

from __future__ import annotations

import pytest

from redraft.node.loop.client_input import BATCHING_CLIENTS_PER_SHARD
from redraft.shard.entry import pack
from support.fleet import Fleet, say
from support.world import Client, World

MANY = 2 * BATCHING_CLIENTS_PER_SHARD


@pytest.fixture
def clients(fleet: Fleet) -> list[Client]:
    """Clients of the leader."""
    return [fleet[1].connect() for _ in range(MANY)]


def test_each_client_gets_its_own_replies(fleet: Fleet, clients: list[Client]) -> None:
    for number, client in enumerate(clients):
        assert say(fleet, client, f"SET k{number} {number}") == [b"OK"]
    for number, client in enumerate(clients):
        client.ask(*[f"GET k{number}", f"GET k{(number + 1) % MANY}"][: 1 + number % 2])
        client.ask("STRLEN k1", "PING")
    fleet[1].tick()
    for number, client in enumerate(clients):
        wanted = [b"%d" % number, b"%d" % ((number + 1) % MANY)][: 1 + number % 2]
        assert client.replies() == [*wanted, 1, b"PONG"]


def test_a_read_behind_a_write_of_its_client_sees_it(fleet: Fleet, clients: list[Client]) -> None:
    for number, client in enumerate(clients):
        client.ask(f"SET k {number}")
        client.ask("GET k")
    fleet.settle()
    assert [client.replies() for client in clients] == [[b"OK", b"%d" % number] for number in range(MANY)]


def test_an_expired_key_is_hidden_from_the_whole_batch(fleet: Fleet, clients: list[Client]) -> None:
    assert say(fleet, clients[0], "SET k v PX 100") == [b"OK"]
    fleet.pass_time(50)
    for client in clients:
        client.ask("GET k")
    fleet[1].clock.ns += 60_000_000
    fleet.settle()
    assert [client.replies() for client in clients] == [[None]] * MANY


def test_the_lease_must_be_valid_when_the_batch_executes(fleet: Fleet, clients: list[Client]) -> None:
    node, clock = fleet[1].node, fleet[1].clock
    node.begin_tick()
    node.input.expect(MANY)
    for client in clients:
        node.receive(client.session, pack((b"GET", b"k")))
    clock.ns += 60_000_000_000  # the process was paused: another node may lead
    fleet[1].tick()
    assert [client.replies() for client in clients] == [[]] * MANY
    fleet.pass_time(100)
    assert [client.replies() for client in clients] == [[None]] * MANY


def test_a_disconnected_client_gets_no_reply(fleet: Fleet, clients: list[Client]) -> None:
    node = fleet[1].node
    node.begin_tick()
    node.input.expect(MANY)
    for client in clients:
        node.receive(client.session, pack((b"GET", b"k")))
    clients[1].hang_up()
    fleet.settle()
    assert [client.replies() for client in clients] == [[None], [], *[[None]] * (MANY - 2)]


def test_input_from_the_caller_of_a_slow_script_waits_for_its_reply() -> None:
    """Earlier reads execute first, one at a time if MONITOR is active."""
    world = World(busy_reply_threshold=1)
    world.clock.look_ns = 1_000_000
    for _ in range(BATCHING_CLIENTS_PER_SHARD):
        world.connect().ask("GET k")
    world.connect().ask("MONITOR")
    caller, is_read = world.connect(), list[bool]()
    world.node.scripting.busy.poll_sockets = lambda: is_read.append(world.node.scripting.busy.may_read(caller.session))
    caller.send(pack((b"EVAL_RO", b"for i = 1, 1e6 do end return 1", b"0")))
    world.settle()
    assert caller.replies() == [1]
    assert {*is_read} == {False}

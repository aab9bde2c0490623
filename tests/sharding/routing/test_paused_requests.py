"""Commands that CLIENT PAUSE defers, here or at their leader, are dropped when their client leaves."""

from __future__ import annotations

import pytest

from redraft.node.base.wait_limit import MIN_LEADER_WAIT_MS
from redraft.node.sessions.pause import Hold
from redraft.sharding.routing.paused_requests import CHECK_MS
from support.fleet import say
from support.gateways import GatewayFleet
from support.shards import FourShardWorld, OneShardWorld
from support.world import Client

QUEUES = ("a", "b", "c")
POPS = {
    "pop": ["LPOP a"],
    "script": ["EVAL return(redis.call([[LPOP]],KEYS[1])) 1 a"],
    "transaction": ["MULTI", "LPOP a", "EXEC"],
    "after a read": ["LLEN a", "LPOP a"],
    "pipeline": [f"LPOP {queue}" for queue in QUEUES],
}
SETTLE_MS = 10 * CHECK_MS


class Paused:
    """A cluster with two jobs in each queue, whose leader has paused writes."""

    def __init__(self, world: type, route: str, pipeline_order: str = "relaxed") -> None:
        self.fleet = GatewayFleet(world, pipeline_order=pipeline_order)
        self.entry = self.fleet[1 if route == "leader" else 2]
        if route == "gateway":
            self.entry = self.fleet.add_gateway(pipeline_order=pipeline_order)
        self.operator = self.fleet[1].connect()
        for queue in QUEUES:
            say(self.fleet, self.operator, f"RPUSH {queue} one two")
        say(self.fleet, self.operator, "CLIENT PAUSE 600000 WRITE")

    def worker(self, lines: list[str]) -> Client:
        client = self.entry.connect()
        client.send("".join(f"{line}\r\n" for line in lines).encode())
        return client

    def end_input(self, client: Client) -> None:
        """Do what the server does when it reads the end of a client's input."""
        client.session.details.has_input_ended = True
        self.entry.node.clients.pause.drop_if_departed(client.session)

    def jobs_after_pause(self) -> int:
        self.fleet.pass_time(SETTLE_MS)
        say(self.fleet, self.operator, "CLIENT UNPAUSE")
        self.fleet.pass_time(SETTLE_MS)
        return sum(say(self.fleet, self.operator, *(f"LLEN {queue}" for queue in QUEUES)))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("lines", POPS.values(), ids=POPS)
@pytest.mark.parametrize("route", ["leader", "follower", "gateway"])
@pytest.mark.parametrize("world", [OneShardWorld, FourShardWorld])
@pytest.mark.parametrize("departure", ["at once", "later", "by a reset"])
def test_a_paused_pop_takes_nothing_after_its_client_has_left(departure, world, route, lines):
    paused = Paused(world, route)
    worker = paused.worker(lines)
    if departure != "at once":
        paused.fleet.pass_time(SETTLE_MS)
    if departure == "by a reset":
        worker.hang_up()
    else:
        paused.end_input(worker)
    assert (paused.jobs_after_pause(), worker.closed) == (2 * len(QUEUES), True)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("lines", POPS.values(), ids=POPS)
@pytest.mark.parametrize("route", ["follower", "gateway"])
@pytest.mark.parametrize("world", [OneShardWorld, FourShardWorld])
def test_a_client_that_stays_is_served_once_although_it_shared_a_request(world, route, lines):
    paused = Paused(world, route)
    leaving, staying = paused.worker(lines), paused.worker(lines)
    paused.fleet.pass_time(SETTLE_MS)
    paused.end_input(leaving)
    pops = sum("LPOP" in line for line in lines)
    assert paused.jobs_after_pause() == 2 * len(QUEUES) - pops
    replies = staying.replies()
    assert (len(replies), replies[-1], staying.closed) in [(len(lines), job, False) for job in (b"one", [b"one"])]


@pytest.mark.slow
def test_a_paused_operation_across_shards_is_dropped_after_a_longer_time():
    paused = Paused(FourShardWorld, "gateway", "strict")
    paused.end_input(paused.worker(POPS["pipeline"]))
    paused.fleet.pass_time(MIN_LEADER_WAIT_MS)
    assert paused.jobs_after_pause() == 2 * len(QUEUES)


def test_a_command_that_is_deferred_after_the_end_of_input_is_dropped_and_earlier_ones_are_answered():
    fleet = GatewayFleet(OneShardWorld)
    worker = fleet[1].connect()
    worker.session.details.has_input_ended = True
    worker.send(b"RPUSH a one\r\nCLIENT PAUSE 100 WRITE\r\nLPOP a\r\n")
    fleet.pass_time(SETTLE_MS)
    assert (worker.replies(), worker.closed) == ([1, b"OK"], True)
    assert say(fleet, fleet[1].connect(), "LLEN a") == [1]


@pytest.mark.parametrize("node", [1, 2])
def test_a_write_stall_drops_nothing_until_a_pause_begins(node):
    fleet = GatewayFleet(OneShardWorld)
    pause = fleet[1].node.clients.pause
    for is_paused, expected in ((False, [1]), (True, [])):
        pause.set_stalled(True)
        loader = fleet[node].connect()
        loader.session.details.has_input_ended = True
        loader.ask("INCR n")
        fleet.pass_time(SETTLE_MS)
        if is_paused:
            pause.begin(SETTLE_MS, writes_only=True)
        pause.set_stalled(False)
        fleet.pass_time(2 * SETTLE_MS)
        assert loader.replies() == expected


@pytest.mark.slow
def test_writes_continue_when_a_write_stall_ends_while_pops_are_held():
    fleet = GatewayFleet(OneShardWorld)
    pause = fleet[1].node.clients.pause
    pause.set_hold(Hold(lambda session: True, pops_only=True))
    pause.set_stalled(True)
    clients = [fleet[1].connect(), fleet[2].connect(), fleet[1].connect()]
    for client, line in zip(clients, ("RPUSH a job", "INCR n", "BLPOP a 0"), strict=True):
        client.ask(line)
    fleet.pass_time(SETTLE_MS)
    pause.set_stalled(False)
    fleet.pass_time(SETTLE_MS)
    assert [client.replies() for client in clients] == [[1], [1], []]


@pytest.mark.parametrize(("is_covered", "pops_only"), [(False, False), (True, True)])
def test_a_write_stall_drops_nothing_that_a_hold_would_let_pass(is_covered, pops_only):
    fleet = GatewayFleet(OneShardWorld)
    pause = fleet[1].node.clients.pause
    pause.set_hold(Hold(lambda session: is_covered, pops_only))
    pause.set_stalled(True)
    loader = fleet[1].connect()
    loader.session.details.has_input_ended = True
    loader.ask("INCR n")
    fleet.pass_time(SETTLE_MS)
    pause.set_stalled(False)
    fleet.pass_time(SETTLE_MS)
    assert loader.replies() == [1]

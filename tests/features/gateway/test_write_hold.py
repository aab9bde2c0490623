"""A gateway holds writes during a switchover, but not for ever."""

from __future__ import annotations

import pytest
from msgspec import structs

from redraft.commands.errors import READ_ONLY
from redraft.features.gateway.write_hold import (
    AFTER_FENCE_MS,
    ANSWER_MS,
    BEFORE_FENCE_MS,
    HOLD_WRITES,
    RECEIPT_MS,
    WriteHold,
)
from redraft.keyspace.replication import INITIAL, Peer, Role
from support.gateways import GatewayFleet
from support.shards import FourShardWorld

SWITCHING = structs.replace(INITIAL, peer=Peer("east", ("east:1",)))
FENCED = structs.replace(SWITCHING, role=Role.FENCED)
FENCED_BY_FORCE = structs.replace(INITIAL, role=Role.FENCED)


class Held:
    """A gateway that has been told of some states, and one of its clients."""

    def __init__(self, *states, knows_partner: bool = True, first=INITIAL) -> None:
        self.fleet = GatewayFleet(FourShardWorld)
        self.gateway = self.fleet.add_gateway()
        self.hold = WriteHold(self.gateway.node, first)
        for state in (first, *states):
            self.hold.follow(state, knows_partner=knows_partner)
        self.writer = self.gateway.connect()
        self.answers: list[bool] = []

    def write(self) -> Held:
        self.writer.ask("INCR n")
        return self

    def request(self, milliseconds: int = RECEIPT_MS + 100) -> Held:
        """Announce the fence, as the source does, and let some time pass."""
        queries, gateways = self.fleet[1].node.network.queries, [self.gateway.id]
        queries.ask(
            HOLD_WRITES, SWITCHING, gateways, lambda found: self.answers.extend(found.values()), timeout_ms=ANSWER_MS
        )
        self.fleet.pass_time(milliseconds)
        return self

    def fence_unnoticed(self) -> None:
        """Fence the cluster, while the hold still takes it for a primary."""
        self.gateway.node.standby.status.observe = lambda state: None
        operator = self.fleet[1].connect()
        operator.ask("REDRAFT STANDBY FENCE")
        self.fleet.pass_time(500)
        assert operator.replies() == [b"OK"]

    def replies_after(self, milliseconds: int) -> list[str]:
        self.fleet.pass_time(milliseconds)
        found = [str(reply).split()[0] for reply in self.writer.replies()]
        return [*found, "closed"] if self.writer.closed else found

    def call(self, line: str) -> object:
        client = self.gateway.connect()
        client.ask(line)
        self.fleet.pass_time(100)
        return client.replies()[0]


@pytest.mark.slow
@pytest.mark.parametrize(("state", "outcome"), [(FENCED, "closed"), (FENCED_BY_FORCE, "READONLY")])
def test_a_write_waits_at_a_fence_for_a_limited_time(state, outcome):
    held = Held(state).write()
    assert held.replies_after(AFTER_FENCE_MS - 200) == []
    assert held.replies_after(400) == [outcome]


@pytest.mark.slow
def test_writes_wait_only_from_the_sources_request_and_continue_if_no_fence_follows():
    held = Held(SWITCHING).write()
    assert held.replies_after(100) == ["1"]
    assert held.request().write().replies_after(BEFORE_FENCE_MS - 300) == []
    assert (held.answers, held.replies_after(400)) == ([True], ["2"])


def test_the_source_is_answered_after_the_writes_in_flight_but_does_not_wait_for_blocked_clients():
    held = Held()
    for shard_ctx in held.fleet[1].node.shards:  # the request then takes another link than the write
        shard_ctx.activate()
        shard_ctx.shard.raft.transfer_leader(held.fleet[2].id)
    held.fleet.pass_time(500)
    held.gateway.connect().ask("BLPOP jobs 0")
    held.gateway.connect().ask("XREAD BLOCK 0 STREAMS events $")
    held.fleet.pass_time(ANSWER_MS)
    held.request(RECEIPT_MS // 2)
    held.fleet.stalled.add((held.gateway, 2))
    assert (held.write().replies_after(RECEIPT_MS), held.answers) == ([], [])
    held.fleet.stalled.clear()
    assert (held.replies_after(100), held.answers) == (["1"], [True])


@pytest.mark.slow
@pytest.mark.parametrize("pop", ["BLPOP jobs 0", "BLPOP a b c jobs 60", "BLMOVE jobs taken LEFT LEFT 0"])
def test_workers_get_no_job_while_the_last_one_can_be_recorded_and_wait_again_if_no_fence_follows(pop):
    held = Held()
    waiting, late = held.gateway.connect(), held.gateway.connect()
    waiting.ask(pop)
    held.fleet.pass_time(300)
    held.request(200)
    late.ask(pop)
    assert held.call("RPUSH jobs one two") == 2
    assert (held.write().replies_after(100), held.answers) == (["1"], [])
    held.fleet.pass_time(BEFORE_FENCE_MS)
    assert (waiting.replies(), late.replies(), held.answers, held.call("LLEN jobs")) == ([], [], [True], 2)
    held.fleet.pass_time(RECEIPT_MS + 500)
    assert (len(waiting.replies()), len(late.replies()), held.call("LLEN jobs")) == (1, 1, 0)


@pytest.mark.slow
def test_a_job_that_is_on_its_way_at_the_request_is_delivered_and_can_be_recorded():
    held = Held()
    for shard_ctx in held.fleet[1].node.shards:  # the request then takes another link than the job
        shard_ctx.activate()
        shard_ctx.shard.raft.transfer_leader(held.fleet[2].id)
    held.fleet.pass_time(500)
    worker = held.gateway.connect()
    worker.ask("BLPOP jobs 0")
    held.fleet.pass_time(200)
    held.fleet.stalled.add((held.gateway, 2))
    held.fleet[2].connect().ask("RPUSH jobs one")
    held.request()
    held.fleet.stalled.clear()
    held.fleet.pass_time(200)
    assert worker.replies() == [[b"jobs", b"one"]]
    assert held.write().replies_after(100) == ["1"]


@pytest.mark.slow
def test_a_hold_and_client_pause_do_not_end_each_other():
    held = Held().request().write()
    assert (held.call("CLIENT UNPAUSE"), held.replies_after(100)) == (b"OK", [])
    held.call("CLIENT PAUSE 60000 WRITE")
    assert held.replies_after(BEFORE_FENCE_MS) == []
    assert (held.call("CLIENT UNPAUSE"), held.replies_after(100)) == (b"OK", ["1"])


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("lines", "replies"),
    [
        (["PING", "INCR n"], ["b'PONG'"]),
        (["MULTI", "INCR n", "EXEC"], ["b'OK'", "b'QUEUED'"]),
        (["MSET a 1 b 2 c 3"], []),
        (["EVAL \"return redis.call('INCR', KEYS[1])\" 1 n"], []),
        (["BLPOP jobs 0"], []),
    ],
)
def test_a_write_that_meets_the_fence_gets_a_closed_connection(lines, replies):
    held = Held()
    held.fence_unnoticed()
    held.writer.send("".join(f"{line}\r\n" for line in lines).encode())
    assert held.replies_after(300) == [*replies, "closed"]


def test_a_value_that_looks_like_a_refusal_is_delivered():
    value, held = f"-{READ_ONLY}", Held()
    held.writer.send(f'SET k "{value}"\r\nGET k\r\n'.encode())
    held.fleet.pass_time(200)
    assert (held.writer.replies(), held.writer.closed) == ([b"OK", value.encode()], False)


def test_a_client_can_ask_for_the_error():
    held = Held()
    held.fence_unnoticed()
    held.writer.ask("CLIENT ON-UNKNOWN-OUTCOME error")
    assert held.write().replies_after(300) == ["b'OK'", "READONLY"]


def test_reads_continue_and_users_cannot_be_changed():
    held = Held(FENCED).write()
    assert held.call("GET n") is None
    assert str(held.call("ACL SETUSER someone")).startswith("READONLY")


@pytest.mark.slow
def test_a_write_continues_when_the_switchover_is_abandoned():
    held = Held(SWITCHING, FENCED).write()
    assert held.replies_after(100) == []
    held.hold.follow(INITIAL, knows_partner=True)
    assert held.replies_after(100) == ["1"]


def test_a_moving_gateway_never_releases_a_write():
    held = Held().request().write()
    held.hold.keep()
    held.hold.follow(INITIAL, knows_partner=True)
    assert held.replies_after(BEFORE_FENCE_MS + 200) == []


@pytest.mark.slow
def test_a_gateway_that_knows_no_other_cluster_holds_nothing():
    assert Held(knows_partner=False).request().write().replies_after(100) == ["1"]
    assert Held(FENCED, knows_partner=False).write().replies_after(100) == ["READONLY"]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("fields", "outcome"), [({"fence": 7}, "closed"), ({"accepted": 7}, "closed"), ({}, "READONLY")]
)
def test_a_gateway_that_starts_between_two_primaries_closes_the_connections_of_writers(fields, outcome):
    held = Held(first=structs.replace(SWITCHING, role=Role.STANDBY, **fields))
    assert held.write().replies_after(100) == [outcome]


@pytest.mark.slow
@pytest.mark.parametrize("pop", ["BLPOP a 3", "BLPOP a b c 3", "XREADGROUP GROUP g c BLOCK 3000 STREAMS s >"])
def test_a_held_pop_keeps_only_the_rest_of_its_timeout(pop):
    held = Held()
    held.call("XGROUP CREATE s g $ MKSTREAM")
    held.writer.ask(pop)
    assert held.replies_after(2000) == []
    held.request().hold.release()
    assert held.replies_after(800) == []
    assert held.replies_after(400) == ["None"]

"""A request runs only where its keys are now, whatever it has waited for while their slot moved."""

from __future__ import annotations

from contextlib import contextmanager
from unittest import mock

import pytest

from redraft.cluster.slot_moves import MoveSlots
from redraft.error_codes import IS_MOVING, NO_LEADER
from redraft.ids import GroupId, NodeId
from redraft.node.base.wait_limit import MIN_LEADER_WAIT_MS
from redraft.sharding.migration.task import MigrationTask
from redraft.sharding.routing.sub_sessions import SubSessions
from redraft.slots import key_slot
from support.cross_shard import A, B, C, D, prepared, run, sharded_fleet
from support.fleet import RAFT_TICK_MS, say
from support.gateways import GatewayFleet
from support.shards import FourShardWorld, finish_moves

SLOT = key_slot(B.encode())
OTHER = f"{{{B}}}other"


def propose_move(fleet, to=3, slots=(SLOT, SLOT)):
    fleet[1].node.network.proposals.propose(MoveSlots((slots,), GroupId(to)), lambda _: None)


class Site:
    """A node without a replica of the second shard, and a way to delay the answers of that shard's leader."""

    def __init__(self, kind, **settings):
        if kind == "gateway":
            self.fleet = GatewayFleet(FourShardWorld, cluster_secret="secret")
            self.world = self.fleet.add_gateway(**settings)
        else:
            self.fleet = sharded_fleet("remote", **settings)
            self.world = self.fleet[1]
        self.fleet.pass_time(4 * RAFT_TICK_MS)

    @contextmanager
    def delayed_answers(self):
        shard_ctx, answers = self.world.node.shards[1], []
        handler, on_answer = shard_ctx.forwarder, shard_ctx.forwarder.on_answer

        def delay(sender, answer):
            if shard_ctx.forwarder.requests[answer.session].batch:  # a request batch first retries by itself
                on_answer(sender, answer)
            else:
                answers.append((sender, answer))

        with mock.patch.object(handler, "on_answer", delay):
            yield
        assert answers
        for answer in answers:
            handler.on_answer(*answer)
        self.fleet.pass_time(4 * RAFT_TICK_MS)

    def meet_a_lock_then_move(self, *pipelines):
        """The pipelines share a batch, which the leader returns. The sender learns of that only after the migration."""
        clients = self.clients = [self.world.connect() for _ in pipelines]
        with self.delayed_answers():
            with prepared(self.fleet, f"MSET {A} 1 {B} 1 {OTHER} 2"):
                for client, lines in zip(clients, pipelines, strict=True):
                    client.ask(*lines)
                self.fleet.settle()
                self.fleet.settle()
            propose_move(self.fleet)
            finish_moves(self.fleet)
            assert self.world.node.slot_map.shard_indexes[SLOT] == 2
        return [client.replies() for client in clients]


@contextmanager
def trusting_its_old_route():
    """Make senders pair an outdated shard with the current slot map, as version 0.3.0 does."""
    real = SubSessions.open

    def open_as_current(self, parent, shard_index, _version, released=None):
        return real(self, parent, shard_index, self._node.slot_map.version, released)

    with mock.patch.object(SubSessions, "open", open_as_current):
        yield


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("kind", ["gateway", "member"])
def test_reads_that_a_lock_has_returned_follow_their_keys(kind):
    assert Site(kind).meet_a_lock_then_move([f"GET {B}"], [f"GET {OTHER}"]) == [[b"1"], [b"2"]]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("kind", ["gateway", "member"])
def test_a_leader_does_not_trust_the_route_of_a_read(kind):
    with trusting_its_old_route():
        assert Site(kind).meet_a_lock_then_move([f"GET {B}"], [f"GET {OTHER}"]) == [[b"1"], [b"2"]]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("kind", ["gateway", "member"])
def test_writes_that_a_lock_has_returned_follow_their_keys(kind):
    site = Site(kind, pipeline_order="relaxed")
    replies = site.meet_a_lock_then_move([f"INCR {B}", f"INCR {C}"], [f"INCR {OTHER}", f"INCR {D}"])
    assert replies == [[2, 1], [3, 1]]
    assert run(site.fleet, f"MGET {B} {OTHER}") == [[b"2", b"3"]]


@pytest.mark.slow
def test_a_leader_does_not_log_a_write_to_keys_that_have_left():
    site = Site("member", pipeline_order="relaxed")
    with trusting_its_old_route():
        replies = site.meet_a_lock_then_move([f"INCR {B}", f"INCR {C}"], [f"INCR {OTHER}", f"INCR {D}"])
        assert replies == [[], []], "the sender keeps asking the wrong shard"
        site.fleet.pass_time(2 * MIN_LEADER_WAIT_MS)
    assert [str(client.replies()[0]) for client in site.clients] == [NO_LEADER] * 2
    assert run(site.fleet, f"MGET {B} {OTHER}") == [[b"1", b"2"]]
    assert not len(site.fleet[2].node.shards[1].shard.keyspace.databases[0])


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("lines", "replies", "value"),
    [
        ([f"GET {B}"], [b"1"], b"1"),
        ([f"INCR {B}"], [2], b"2"),
        ([f"GET {B}", f"INCR {B}", f"STRLEN {B}"], [b"1", 2, 1], b"2"),
        (["MULTI", f"GET {B}", "EXEC"], [b"OK", b"QUEUED", [b"1"]], b"1"),
        (["MULTI", f"INCR {B}", "EXEC"], [b"OK", b"QUEUED", [2]], b"2"),
        ([f"EVAL return(redis.call('incr',KEYS[1])) 1 {B}"], [2], b"2"),
    ],
)
@pytest.mark.parametrize("layout", ["replicated", "remote"])
@pytest.mark.parametrize("node", [1, 2, 3])
def test_commands_that_reach_their_former_shard_are_routed_again(layout, node, lines, replies, value):
    """This stands for any wait after which nothing routes them."""
    fleet = sharded_fleet(layout)
    assert run(fleet, f"SET {B} 1") == [b"OK"]
    client, world = fleet[node].connect(), fleet[node]
    client.session.arrival = next(world.node.registry.sequence)
    propose_move(fleet)
    finish_moves(fleet)
    former = world.node.shards[1]
    former.activate()
    fleet.pass_time(RAFT_TICK_MS)
    former.dispatcher.route(client.session, [line.encode().split() for line in lines], None, former.leadership.permit())
    world.node.registry.outgoing[client.session] = None
    world.node.slot_map.version += 1
    world.node.routing.router.reroute_waiting()
    fleet.pass_time(4 * RAFT_TICK_MS)
    assert client.replies() == replies
    assert run(fleet, f"GET {B}") == [value]


def test_a_permit_ends_with_the_leadership():
    fleet = sharded_fleet()
    client, shard_ctx = fleet[2].connect(), fleet[2].node.shards[1]
    permit = shard_ctx.leadership.permit()
    assert shard_ctx.check.allows(client.session, [[b"GET", B.encode()]], permit)
    shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, NodeId(3))
    assert not shard_ctx.check.allows(client.session, [[b"GET", B.encode()]], permit)


@pytest.mark.slow
def test_a_command_fails_in_time_if_the_map_and_the_log_keep_disagreeing():
    fleet = sharded_fleet()
    world, shard = fleet[2], fleet[2].node.shards[1].shard
    client, world.node.slot_map.refreshed_at = world.connect(), 1 << 62
    with mock.patch.object(shard, "closed", frozenset({SLOT})), mock.patch.object(world.node.slot_map, "refresh", bool):
        assert say(fleet, client, f"GET {B}") == []
        fleet.pass_time(MIN_LEADER_WAIT_MS + RAFT_TICK_MS)
    assert [str(each) for each in client.replies()] == [IS_MOVING]


def test_generated_writes_wait_for_a_frozen_slot():
    fleet = sharded_fleet()
    seal = MigrationTask._seal

    async def seal_then_populate(task):
        await seal(task)
        client.ask("DEBUG POPULATE 40")

    client = fleet[2].connect()
    with mock.patch.object(MigrationTask, "_seal", seal_then_populate):
        propose_move(fleet, slots=(4096, 8000))
        finish_moves(fleet)
    assert client.replies() == [b"OK"]
    assert run(fleet, "EXISTS " + " ".join(f"key:{n}" for n in range(40))) == [40]

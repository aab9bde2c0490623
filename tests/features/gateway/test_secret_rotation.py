"""Rotating the cluster secret, and what the cluster view says of gateways."""

from __future__ import annotations

from itertools import pairwise, permutations

import pytest

from redraft.cluster.view import ClusterView
from redraft.features.monitoring.cluster_view import gather_view
from redraft.features.monitoring.readiness import PartialReadiness, why_not_ready
from redraft.ids import NO_NODE
from redraft.node.base.credentials import Cluster
from redraft.node.peers.routes import DIRECT
from redraft.node.transport.handshake import HandshakeError
from redraft.node.transport.login import LOGIN, login_proof
from support.fleet import say
from support.gateways import GatewayFleet
from support.handshake import ask, greet
from support.shards import ShardedWorld
from support.world import World

STEPS = [(b"old", b"new"), (b"new", b"old"), (b"new", b"")]


@pytest.fixture
def fleet() -> GatewayFleet:
    return GatewayFleet(ShardedWorld, cluster_secret="old")


def configure(world: World, secret: bytes, accepted: bytes) -> None:
    world.settings.set_many([(b"cluster-secret", secret), (b"cluster-secret-accepted", accepted)])


def view_at(fleet: GatewayFleet, world: World) -> ClusterView:
    views: list[ClusterView] = []
    gather_view(world.node, views.append)
    fleet.pass_time(400)
    return views[0]


@pytest.mark.parametrize("first", [Cluster("id", b"old"), Cluster("id", b"", b"old")], ids=["secret", "password"])
def test_consecutive_steps_accept_each_other_and_the_last_refuses_the_old_key(first: Cluster) -> None:
    last = first._replace(secret=b"new")
    steps = [first, first._replace(accepted=b"new"), last._replace(accepted=b"old"), last]
    for pair in pairwise(steps):
        for one, other in permutations(pair):
            assert one.verify(b"text", other.sign(b"text"))
            assert other.key_ids()[0] in one.key_ids()
    assert not last.verify(b"text", first.sign(b"text"))
    for introduced in (True, False):
        assert not steps[2].verify(b"text", Cluster("id", b"").sign(b"text"), introduced=introduced)


@pytest.mark.slow
def test_a_gateway_can_reconnect_after_each_change(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway()
    for step in STEPS:
        for world in (fleet[1], gateway, fleet[2], fleet[3]):
            configure(world, *step)
            for member in fleet.worlds:
                fleet.unlink(gateway, member)
                fleet.pass_time(50)
                fleet.link(gateway, member)
            warnings = view_at(fleet, fleet[1]).warnings
            assert all("a second secret is valid" in each for each in warnings)
        assert len(warnings) == bool(step[1])
    assert say(fleet, gateway.connect(), "INCR a") == [1]


def test_the_last_step_disconnects_only_those_with_the_old_secret(fleet: GatewayFleet) -> None:
    current, outdated, client = fleet.add_gateway(), fleet.add_gateway(), fleet[1].connect()
    nonce = ask(client, [*LOGIN])
    assert isinstance(nonce, bytes)
    assert ask(client, [*LOGIN, login_proof(b"old", nonce)]) == b"OK"
    for step in STEPS:
        assert len(fleet[1].node.peers.gateways()) == 2
        assert not client.session.killed
        for world in (*fleet.worlds.values(), current):
            configure(world, *step)
        fleet.pass_time(200)
    assert client.session.killed
    assert all(far.session.killed == (gateway is outdated) for (gateway, _), (_, far) in fleet.links.items())
    with pytest.raises(HandshakeError):
        greet(outdated, fleet[1])


@pytest.mark.slow
def test_both_links_of_a_member_with_the_old_secret_are_closed(fleet: GatewayFleet) -> None:
    routes, inbound = fleet[1].node.network.routes, [greet(fleet[peer], fleet[1]) for peer in (2, 3)]
    for peer in (2, 3):
        routes.on_opened(peer, DIRECT)
    for step in STEPS:
        assert not any(map(routes.give_up_if_silent, (2, 3)))
        for member in (1, 2):
            configure(fleet[member], *step)
        fleet.pass_time(100)
    assert [each.session.killed for each in inbound] == [False, True]
    assert [routes.give_up_if_silent(peer) for peer in (2, 3)] == [False, True]
    routes.on_opened(3, DIRECT)
    assert not routes.give_up_if_silent(3), "a new link has passed the handshake"


@pytest.mark.slow
def test_clearing_the_accepted_secret_revokes_the_old_one_even_without_a_swap(fleet: GatewayFleet) -> None:
    outdated = fleet.add_gateway()
    for step in ((b"old", b"new"), (b"new", b"new"), (b"new", b"")):
        configure(fleet[1], *step)
        fleet.pass_time(200)
    assert fleet.links[outdated, 1][1].session.killed


def test_changing_only_the_secret_keeps_links_and_is_reported(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway()
    for member in (1, 2):
        configure(fleet[member], b"new", b"")
    [warning] = view_at(fleet, fleet[1]).warnings
    assert warning == "node 3 and gateway 10.0.0.99:6379 could not reconnect to node 1,2: cluster-secret differs"
    assert say(fleet, gateway.connect(), "INCR a") == [1]


@pytest.mark.slow
def test_members_and_gateways_list_all_gateways_and_their_differences(fleet: GatewayFleet) -> None:
    first, second = fleet.add_gateway(), fleet.add_gateway(on_unknown_outcome="close")
    for world in fleet.worlds.values():
        world.settings.set_many([(b"redirect", b"moved")])
    second.connect()
    for world in (fleet[2], first):
        view = view_at(fleet, world)
        assert {each.id: each.clients for each in view.gateways} == {first.id: 0, second.id: 1}
        [warning] = view.warnings
        assert warning.endswith("close at gateway 10.0.0.99:6379")
    fleet.stalled.add((second, 2))
    assert [each.id for each in view_at(fleet, fleet[2]).gateways if each.version is None] == [second.id]


def test_one_shard_suffices_for_the_first_partial_probe(fleet: GatewayFleet, monkeypatch: pytest.MonkeyPatch) -> None:
    node = fleet.add_gateway().node
    for shard_ctx in node.shards:
        monkeypatch.setattr(shard_ctx.redirect, "reachable_leader", lambda: NO_NODE)
        assert why_not_ready(node)
        assert bool(PartialReadiness(node).probe()) == (shard_ctx is node.shards[-1])

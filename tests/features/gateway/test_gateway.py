"""Gateways in an in-process cluster. The keys `a` and `b` are in different shards."""

from __future__ import annotations

import gc
from collections import deque
from typing import Any

import pytest

from redraft.features.gateway.description import describe, read_description
from redraft.ids import FIRST_GATEWAY, GroupId, Index, NodeId, Term
from redraft.keyspace import transactions
from redraft.keyspace.transactions import Ledger, Mark, TransactionHeader
from redraft.levels import GATEWAYS
from redraft.node.admission.session_commands import CallContext
from redraft.node.peers.routes import DIRECT, PONG_TIMEOUT_MS
from redraft.node.transport.handshake import HandshakeError
from redraft.node.transport.outbox import Frame, Published
from redraft.raft.errors import DivergedError
from redraft.raft.messages import Position
from support.fleet import Fleet, say
from support.gateways import GatewayFleet
from support.shards import OneShardWorld, ShardedWorld, finish_moves
from support.world import World


@pytest.fixture
def fleet() -> GatewayFleet:
    return GatewayFleet(ShardedWorld, cluster_secret="secret")


def holders_of(root: object, number: int) -> list[Any]:
    """The containers and objects under a node that refer to a number, except the ledgers and the last caller."""
    seen, queue, found = {id(root)}, [root], []
    for each in queue:
        for child in gc.get_referents(each):
            if type(child) is int and child == number:
                found.append(each)
            is_state = isinstance(child, dict | list | set | tuple | deque) or "redraft" in type(child).__module__
            if is_state and id(child) not in seen and not isinstance(child, Ledger | CallContext):
                seen.add(id(child))
                queue.append(child)
    return found


def test_a_gateway_serves_commands_across_shards(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    assert say(fleet, client, "MSET a 1 b 2", "INCR a", "MGET a b", "DBSIZE") == [b"OK", 2, [b"2", b"2"], 2]
    assert say(fleet, client, "WATCH a b", "MULTI", "INCR a", "INCR b", "EXEC")[-1] == [3, 3]
    assert say(fleet, client, "EVAL return(redis.call('get',KEYS[1])+redis.call('incr',KEYS[2])) 2 a b") == [7]


@pytest.mark.parametrize("target", ["{a}done", "b"])
def test_a_gateway_serves_bulk_moves_and_cluster_scans(fleet: GatewayFleet, target: str) -> None:
    gateway = fleet.add_gateway()
    waiter, client = gateway.connect(), gateway.connect()
    assert say(fleet, waiter, f"BLMOVEM a {target} LEFT RIGHT 0 EXACTLY 2 BULK") == []
    assert [say(fleet, client, f"RPUSH a {job}") for job in "123"] == [[1], [2], [1]]
    assert waiter.replies() == [[b"1", b"2"]]
    assert say(fleet, client, "CLUSTERSCAN 0") == [[b"0", [b"a", target.encode()]]]


@pytest.mark.slow
@pytest.mark.parametrize("keys", ["a", "a b"])
def test_a_blocked_client_survives_the_leader(fleet: GatewayFleet, keys: str) -> None:
    waiter, pusher = fleet.add_gateway().connect(), fleet.add_gateway().connect()
    assert say(fleet, waiter, f"BLPOP {keys} 0") == []
    fleet.kill(1)
    pusher.ask("RPUSH a job")
    fleet.pass_time(3000)
    assert (pusher.replies(), waiter.replies()) == ([1], [[b"a", b"job"]])


def test_groups_quiesce_with_a_gateway_which_then_survives_their_leader(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    for world in (*fleet.worlds.values(), client.world):
        world.node.timing.quiescence.idle_threshold_ticks = world.node.timing.quiescence.first_idle_threshold_ticks = 4
    fleet.quiesce_after(4)
    fleet.pass_time(1500)
    fleet.discard(fleet.add_gateway())
    fleet.settle()
    assert fleet[1].node.config.raft.is_quiesced
    assert fleet[1].node.shards[1].is_quiesced
    fleet.kill(1)
    client.ask("INCR a", "INCR b")
    fleet.pass_time(3500)
    assert client.replies() == [1, 1]


@pytest.mark.slow
def test_a_gateway_follows_a_split() -> None:
    fleet = GatewayFleet(OneShardWorld)
    client = fleet.add_gateway().connect()
    say(fleet, client, "MSET a 1 b 2")
    say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1")
    finish_moves(fleet)
    for each in (client, fleet.add_gateway().connect()):
        assert each.world.node.is_sharded()
        assert say(fleet, each, "MGET a b") == [[b"1", b"2"]]


def test_messages_reach_other_gateways_once_although_a_member_dies(fleet: GatewayFleet) -> None:
    listeners = [fleet.add_gateway().connect(), fleet[2].connect()]
    for listener in listeners:
        say(fleet, listener, "SUBSCRIBE news")
    publisher = fleet.add_gateway().connect()
    assert say(fleet, publisher, "PUBLISH news 1", "PUBSUB NUMSUB news") == [2, [b"news", 2]]
    publisher.ask("PUBLISH news 2")
    fleet.tick_all()
    fleet.kill(1)
    assert say(fleet, publisher, "PUBLISH news 3") == [2, 2]
    for listener in listeners:
        assert [message for _, _, message in listener.replies()] == [b"1", b"2", b"3"]
    fleet.discard(fleet.gateways[0])
    fleet.settle()
    assert say(fleet, publisher, "PUBLISH news 4") == [1]


def test_a_relayed_message_waits_a_limited_time_for_its_predecessors(fleet: GatewayFleet) -> None:
    listener = fleet.add_gateway().connect()
    say(fleet, listener, "SUBSCRIBE news")
    for number in (1, 3, 2, 3, 5):
        published = Published(False, b"news", b"%d" % number, number, origin=FIRST_GATEWAY)
        listener.world.node.gateways.messages.receive(published)
    fleet.settle()
    assert [each[2] for each in listener.replies()] == [b"1", b"2", b"3"]
    fleet.pass_time(550)
    assert [each[2] for each in listener.replies()] == [b"5"]


def test_a_members_own_and_relayed_messages_keep_their_order(fleet: GatewayFleet) -> None:
    listener = fleet.add_gateway().connect()
    say(fleet, listener, "SUBSCRIBE news")
    frame = [Published(False, b"news", b"relayed", 1, origin=FIRST_GATEWAY), Published(False, b"news", b"own", 1)]
    listener.world.node.peer_input.published.emit(1, frame)
    fleet.settle()
    assert [each[2] for each in listener.replies()] == [b"relayed", b"own"]


def test_keyspace_events_and_invalidations_reach_a_gateway(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway(notify_keyspace_events="E$")
    listener, cache = gateway.connect(), gateway.connect()
    listener.ask("SUBSCRIBE __keyevent@0__:set")
    cache.ask("HELLO 3", "CLIENT TRACKING ON", "GET a")
    fleet.pass_time(200)
    say(fleet, fleet[2].connect(), "SET a 1")
    assert listener.replies()[-1] == [b"message", b"__keyevent@0__:set", b"a"]
    assert cache.replies()[-1] == [b"invalidate", [b"a"]]


def test_a_gateway_has_the_users_and_the_password_of_the_cluster(fleet: GatewayFleet) -> None:
    early = fleet.add_gateway()
    assert say(fleet, early.connect(), "ACL SETUSER app on >word ~a +get") == [b"OK"]
    for world in fleet.worlds.values():
        say(fleet, world.connect(), "CONFIG SET requirepass sesame")
    for gateway in (early, fleet.add_gateway()):
        replies = say(fleet, gateway.connect(), "GET a", "AUTH sesame", "AUTH app word", "GET a", "GET b")
        assert [str(each).split()[0] for each in replies] == ["NOAUTH", "b'OK'", "b'OK'", "None", "NOPERM"]


@pytest.mark.slow
@pytest.mark.parametrize("is_silent", [False, True])
def test_members_keep_nothing_of_a_dead_gateway(is_silent: bool) -> None:
    fleet = GatewayFleet(ShardedWorld, cluster_secret="secret", node_stall_timeout=2000)
    gateway = fleet.add_gateway(notify_keyspace_events="EA")
    version = fleet[1].node.config.metadata.version
    for lines in (["PSUBSCRIBE *"], ["SET c 1", "MGET a b", "PUBLISH news 1", "WATCH a"], ["BLPOP a 0"],
                  ["SENTINEL MASTERS"], ["HELLO 3", "CLIENT TRACKING ON", "GET b"]):  # fmt: skip
        say(fleet, gateway.connect(), *lines)
    fleet.pass_time(600)
    assert holders_of(fleet[1].node, gateway.id)
    if is_silent:
        fleet.stalled = {*fleet.links}
    else:
        fleet.discard(gateway)
    fleet.pass_time(2500)
    assert say(fleet, fleet[1].connect(), "RPUSH a job", "LLEN a") == [1, 1]
    for world in fleet.worlds.values():
        assert holders_of(world.node, gateway.id) == []
        assert world.node.config.metadata.version == version


def test_the_ledger_forgets_the_oldest_gateways_and_no_member() -> None:
    ledger, shard = Ledger(), GroupId(1)
    for index, node in enumerate([1, *range(FIRST_GATEWAY, FIRST_GATEWAY + transactions.MAX_GATEWAYS + 2)], 1):
        ledger = ledger.with_commit(TransactionHeader(index, NodeId(node), {}, 0, {shard: Mark(index)}, shard))
    assert [ledger.has_committed(each) for each in (1, 2, 3, 4)] == [True, False, False, True]
    assert ledger.forgotten_below == 4


@pytest.mark.slow
def test_a_forgotten_commit_is_never_repeated(fleet: GatewayFleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "MAX_GATEWAYS", 1)
    gateway, other = fleet.add_gateway(), fleet.add_gateway().connect()
    client = gateway.connect()
    client.ask("MULTI", "INCR a", "INCR b", "EXEC")
    while not any(each.shard.raft.unapplied() for each in fleet[1].node.shards):
        fleet.tick_all()
    for member in fleet.worlds:
        fleet.unlink(gateway, member)
    fleet.pass_time(500)
    for _ in range(2):
        assert say(fleet, other, "MSET {a}x 1 {b}x 1") == [b"OK"]
    for member in fleet.worlds:
        fleet.link(gateway, member)
    fleet.pass_time(6000)
    assert str(client.replies()[-1]).startswith("UNKNOWN")
    assert say(fleet, other, "MGET a b") == [[b"1", b"1"]]


def test_cluster_and_sentinel_clients_are_kept_on_the_gateway(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    slots, nodes, master, replicas = say(
        fleet, client, "CLUSTER SLOTS", "CLUSTER NODES", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster",
        "SENTINEL REPLICAS mymaster",
    )  # fmt: skip
    assert [(first, last, node[:2]) for first, last, node in slots] == [(0, 16383, [b"127.0.0.1", 6379])]
    assert [line.split()[2::6] for line in nodes.splitlines()] == [[b"myself,master", b"0-16383"]]
    assert (master, replicas) == ([b"127.0.0.1", b"6379"], [])


def test_commands_for_members_are_refused_with_their_addresses(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    for line in (
        "FAILOVER",
        "CLUSTER COUNTKEYSINSLOT 1",
        "REDRAFT LEAVE",
        "REDRAFT DIGEST",
        "REDRAFT GATEWAY nonce 26",
    ):
        assert "not available on a gateway; send it to a member: 10.0.0.1:7000" in str(say(fleet, client, line))
    assert len(say(fleet, client, "REDRAFT MEMBERS")[0]) == 3
    assert "always forwards" in str(say(fleet, client, "CONFIG SET redirect moved"))


def test_a_description_needs_the_peer_key_on_both_sides(fleet: GatewayFleet) -> None:
    assert "cluster-secret" in str(say(fleet, fleet[1].connect(), f"REDRAFT GATEWAY nonce {GATEWAYS}"))
    reply = describe(fleet[1].node, b"nonce")
    for arguments in ((reply, b"nonce", b"other"), (reply, b"replayed", b"secret"), (b"OK", b"nonce", b"secret")):
        with pytest.raises(HandshakeError):
            read_description(*arguments, b"")


def test_the_cluster_and_the_gateway_must_both_be_new_enough() -> None:
    assert "upgrade the gateway" in str(World().connect()(f"REDRAFT GATEWAY nonce {GATEWAYS - 1}"))
    old = Fleet()
    old[3].level = GATEWAYS - 1
    old.start(3)
    old[3].node.network.members.incarnation = "old"
    old.elect()
    old.pass_time(1000)
    assert f"needs feature level {GATEWAYS}" in str(say(old, old[1].connect(), f"REDRAFT GATEWAY nonce {GATEWAYS}"))


def test_a_gateway_stops_if_the_metadata_has_another_history(fleet: GatewayFleet) -> None:
    with pytest.raises(DivergedError, match="restart the gateway"):
        fleet.add_gateway().node.gateways.metadata.learn(NodeId(1), Position(Term(9), Index(1)), [])


@pytest.mark.parametrize("command", ["EVAL", "EVAL_RO"])
def test_a_script_that_may_have_blocked_its_leader_is_not_retried(fleet: GatewayFleet, command: str) -> None:
    gateway = fleet.add_gateway()
    script, reader = gateway.connect(), gateway.connect()
    fleet.stalled.add((gateway, 1))
    assert say(fleet, script, f"{command} return(1) 1 a") == say(fleet, reader, "GET a") == []
    gateway.node.peer_input.receive_frame(NodeId(1), Frame(busy="BUSY a script is running"))
    fleet.kill(1)
    fleet.pass_time(3000)
    assert str(*script.replies()).startswith("CLUSTERDOWN")
    assert reader.replies() == [None]


def test_a_link_is_replaced_if_it_is_silent_but_not_during_a_slow_write(fleet: GatewayFleet) -> None:
    gateway, member = fleet.add_gateway(), NodeId(1)
    routes, (near, far), client = gateway.node.network.routes, fleet.links[gateway, member], gateway.connect()
    routes.on_opened(member, DIRECT)
    fleet.stalled.add((gateway, member))
    client.ask(f"SET a {'v' * 10_000}")
    for _ in range(2 * PONG_TIMEOUT_MS // 100):
        fleet.pass_time(100)
        far.send(near.raw[:100])
        near.send(far.raw)
        near.raw, far.raw = near.raw[100:], b""
        assert routes.is_working(member)
    assert client.replies() == []
    fleet.settle()
    fleet.pass_time(PONG_TIMEOUT_MS)
    assert not routes.is_working(member)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["PING", "SET a 1", "BLMOVE {a}from a LEFT LEFT 0"])
@pytest.mark.parametrize("keys", ["a", "a b"])
def test_a_watch_survives_the_leader(fleet: GatewayFleet, keys: str, change: str) -> None:
    client = fleet.add_gateway().connect()
    for each, line in ((fleet[2].connect(), "RPUSH a x"), (client, f"WATCH {keys}"), (fleet[2].connect(), change)):
        say(fleet, each, line)
    say(fleet, fleet[2].connect(), "RPUSH {a}from x")
    fleet.kill(1)
    client.ask("MULTI", "INCR {a}count", "EXEC")
    fleet.pass_time(3000)
    assert client.replies()[-1] == ([1] if change == "PING" else None)


def test_a_gateway_does_not_report_a_transfer_as_a_failure(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway()
    say(fleet, fleet[1].connect(), "REDRAFT TRANSFER-SHARD 1 2")
    fleet.pass_time(200)
    change = gateway.node.shards[0].leadership.changes.recent[-1]
    assert (change.leader, change.reason) == (2, "node 1 transferred leadership")


@pytest.mark.parametrize("is_contended", [False, True])
def test_a_stalled_gateway_keeps_the_locks_that_delay_nobody(fleet: GatewayFleet, is_contended: bool) -> None:
    gateway = fleet.add_gateway()
    client, other = gateway.connect(), fleet[1].connect()
    client.ask("MSET a 1 b 2")
    fleet.tick_all()
    fleet.stalled.add((gateway, 1))
    fleet.settle()
    other.ask("SET a 0" if is_contended else "SET {a}other 0")
    Fleet.pass_time(fleet, 3000)
    assert other.replies() == [b"OK"]
    fleet.stalled.clear()
    fleet.pass_time(300)
    assert (client.replies(), gateway.node.transactions.statistics.retries) == ([b"OK"], is_contended)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("line", "reply"), [("MGET a b", [None, None]), ("SUNION a b", []), ("FT._LIST", [])])
def test_a_read_that_stalls_the_leader_is_not_repeated(fleet: GatewayFleet, line: str, reply: object) -> None:
    gateway = fleet.add_gateway()
    client = gateway.connect()
    client.ask(line)
    while not any(each.locks.grants for each in gateway.node.transactions.coordinator.attempts.values()):
        assert client.replies() == []
        fleet.tick_all()
    fleet.stalled.add((gateway, 1))
    fleet.pass_time(3000)
    assert client.replies() == []
    fleet.stalled.clear()
    fleet.pass_time(300)
    assert (client.replies(), gateway.node.transactions.statistics.retries) == ([reply], 0)


def test_links_stay_open_if_the_stall_timeout_is_below_the_heartbeat_interval() -> None:
    timing = {"heartbeat_interval": 2000, "election_timeout": 20_000, "node_stall_timeout": 1000}
    fleet = GatewayFleet(OneShardWorld, **timing)
    gateway = fleet.add_gateway(**timing)
    fleet.pass_time(500)
    assert gateway.node.peers.linked_to() == [1, 2, 3]

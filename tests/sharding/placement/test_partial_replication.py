"""Partial replication: every node accepts every command, even while replicas move."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, cast
from unittest import mock

import pytest
from msgspec import structs

from redraft.cluster.changes import Place
from redraft.cluster.metadata_group import decode_proposal
from redraft.cluster.slot_moves import MoveSlots
from redraft.cluster.table import ClusterMetadata
from redraft.errors import CorruptDataError
from redraft.ids import FIRST_SHARD_GROUP, GroupId, Index, NodeId, Term
from redraft.keyspace.library import sha1
from redraft.node.dispatch.forward_request import ForwardedRequest
from redraft.node.loop.quiescence import MIN_IDLE_TICKS
from redraft.node.transport.outbox import Frame, Request, decode_frame
from redraft.node.transport.watermarks import RecordedWatermark
from redraft.raft.messages import AppendReply, ConfState, EntryKind
from redraft.shard.entry import pack
from redraft.sharding.placement.leader_balancer import LeaderBalancer
from redraft.sharding.placement.reconciler import CHECK_INTERVAL_TICKS, REANNOUNCE_TICKS
from redraft.sharding.routing.held_sessions import LEADERS_MS
from redraft.slots import key_slot
from support.fleet import RAFT_TICK_MS, Fleet, deaf, say
from support.memory_log import MemoryStorage
from support.processes import ReplyError
from support.shards import (
    OneShardWorld,
    PartiallyReplicatedWorld,
    ShardedWorld,
    fleet_of_four,
    know_each_other,
    shard_index_of,
)
from support.shards import run_with_jobs as run
from support.world import Client

KEYS = [f"key-{number}" for number in range(24)]


@pytest.fixture
def fleet() -> Fleet:
    """Four nodes; shards 1 and 3 are on the first two, 2 and 4 on the others."""
    fleet = Fleet(4, world=PartiallyReplicatedWorld, heartbeat_interval=RAFT_TICK_MS, databases=32)
    fleet[1].node.config.raft.campaign()
    for place in range(4):
        leader = fleet[(1, 3, 2, 4)[place]].node.shards[place]
        leader.shard.raft.campaign()
        leader.activate()
    run(fleet, 10 * RAFT_TICK_MS)
    assert [shard.replicas for shard in fleet[4].node.config.metadata.shards.values()] == [(1, 2), (3, 4)] * 2
    return fleet


def test_the_slot_map_is_returned_even_if_a_shard_stays_leaderless(fleet: Fleet) -> None:
    """Clients need the slot map to connect, so new clients could not reach the healthy shards without it."""
    client = fleet[1].connect()
    fleet.kill(3)
    assert say(fleet, client, "CLUSTER SLOTS", "CLUSTER SHARDS", "PING") == []
    run(fleet, LEADERS_MS - 2 * RAFT_TICK_MS)
    assert client.replies() == []
    run(fleet, LEADERS_MS + 10 * RAFT_TICK_MS)
    ranges, shards, after = cast(tuple[list[list[Any]], list[Any], object], client.replies())
    assert (len(shards), after) == (4, b"PONG")
    slots = [(0, 4095), (4096, 8191), (8192, 12287), (12288, 16383)]
    assert [(*each[:2], each[2][0]) for each in ranges] == [
        (*each, b"10.0.0.%d" % node) for each, node in zip(slots, (1, 4, 2, 4), strict=True)
    ]
    key = next(key for key in KEYS if shard_index_of(key.encode(), cast(ShardedWorld, fleet[1])) == 0)
    assert say(fleet, client, f"SET {key} v") == [b"OK"]


def test_a_slot_map_query_in_a_transaction_is_answered_at_exec(fleet: Fleet) -> None:
    """The query is routed before MULTI has executed."""
    client = fleet[1].connect()
    fleet.kill(3)
    say(fleet, client, "MULTI", "CLUSTER SHARDS")
    run(fleet, 2 * LEADERS_MS)
    assert client.replies() == [b"QUEUED"]
    assert say(fleet, client, "DISCARD") == [b"OK"]


def answers(fleet: Fleet, client: Client, count: int = 1) -> list[Any]:
    """Return a client's replies once the given number has arrived or it is closed."""
    found: list[Any] = []
    for _ in range(12_000 // RAFT_TICK_MS):
        run(fleet, RAFT_TICK_MS)
        found += client.replies()
        if len(found) == count or client.closed:
            return found
    raise AssertionError(f"no more than {found} within twelve seconds")


def holders(fleet: Fleet, place: int) -> list[int]:
    """The nodes that have data of a shard."""
    return [
        node for node, world in fleet.worlds.items() if world.node.shards[place].shard.keyspace.statistics()["keys"]
    ]


def place(fleet: Fleet, key: str) -> int:
    return shard_index_of(key.encode(), cast(ShardedWorld, fleet[1]))


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("asked", [1, 2, 3, 4])
def test_any_node_accepts_any_command_and_holds_only_its_assigned_shards(fleet: Fleet, asked: int) -> None:
    client = fleet[asked].connect()
    pipeline = [line for key in KEYS for line in (f"SET {key} 1", f"INCR {key}", f"GET {key}")]
    assert say(fleet, client, *pipeline) == [b"OK", 2, b"2"] * len(KEYS)
    assert say(fleet, client, f"MGET {' '.join(KEYS)}", "DBSIZE") == [[b"2"] * len(KEYS), len(KEYS)]
    key = KEYS[0]
    assert say(fleet, client, f"WATCH {key}", "MULTI", f"GET {key}", f"INCR {key}", "EXEC")[-1] == [b"2", 3]
    assert say(fleet, client, "READONLY", *[f"EXISTS {key}" for key in KEYS])[1:] == [1] * len(KEYS)
    assert say(fleet, client, "SELECT 31", "SET there v", "GET there", "SELECT 32")[:3] == [b"OK", b"OK", b"v"]
    run(fleet, RAFT_TICK_MS)
    assert [holders(fleet, number) for number in range(4)] == [[1, 2], [3, 4], [1, 2], [3, 4]]


def test_a_client_blocked_on_a_non_member_is_served(fleet: Fleet) -> None:
    key = next(key for key in KEYS if place(fleet, key) == 1)
    waiting, reading = fleet[1].connect(), fleet[2].connect()
    assert say(fleet, waiting, f"BLPOP {key} 0") == say(fleet, reading, f"XREAD BLOCK 0 STREAMS s{{{key}}} $") == []
    assert say(fleet, fleet[1].connect(), f"RPUSH {key} element") == [1]
    assert waiting.replies() == [[key.encode(), b"element"]]
    say(fleet, fleet[4].connect(), f"XADD s{{{key}}} 1-1 a b")
    assert reading.replies() == [[[f"s{{{key}}}".encode(), [[b"1-1", [b"a", b"b"]]]]]]


def test_a_client_blocked_on_a_non_member_survives_a_leadership_transfer(fleet: Fleet) -> None:
    """The former leader follows the log on the client's behalf."""
    key = next(key for key in KEYS if place(fleet, key) == 1)
    lucky, patient, hasty = (fleet[1].connect() for _ in range(3))
    assert say(fleet, lucky, f"BLPOP {key} 0") == []
    assert say(fleet, patient, f"BLPOP {key} 0") == say(fleet, hasty, f"BLPOP {key} 2") == []
    shard_ctx = fleet[3].node.shards[1]
    run(fleet, 1000)
    say(fleet, fleet[4].connect(), f"RPUSH {key} first")
    assert lucky.replies() == [[key.encode(), b"first"]]
    shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, NodeId(4))
    shard_ctx.activate()
    run(fleet, 900)
    assert fleet[4].node.shards[1].holds_lease
    assert patient.replies() == hasty.replies() == []
    run(fleet, 300)
    assert hasty.replies() == [None]
    assert say(fleet, fleet[2].connect(), f"RPUSH {key} second") == [1]
    assert patient.replies() == [[key.encode(), b"second"]]


def move(fleet: Fleet, shard: int, *nodes: int) -> Any:
    client = fleet[2].connect()
    say(fleet, client, f"REDRAFT REPLICAS {shard} {' '.join(map(str, nodes))}")
    [answer] = answers(fleet, client)
    return answer


def test_a_replica_move_completes_if_the_shard_quiesces_between_steps(fleet: Fleet) -> None:
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    fleet.quiesce_after(1)
    run(fleet, 1000)
    assert fleet[3].node.shards[1].is_quiesced
    assert move(fleet, 2, 1, 2) == b"OK"


def test_a_new_leader_that_quiesces_at_once_completes_the_replica_move(fleet: Fleet) -> None:
    """The departing leader transfers to a node that has already reconciled all shards with this metadata version."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
        world.node.timing.quiescence.idle_threshold_ticks = 0
    run(fleet, 1000)
    assert move(fleet, 2, 4) == b"OK"
    assert fleet[4].node.shards[1].shard.raft.conf.voters == (4,)


def test_reads_pending_on_a_dropped_replica_complete_despite_early_quiescence(
    fleet: Fleet,
) -> None:
    """They wait for entries that the node no longer receives."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    key = next(key for key in KEYS if place(fleet, key) == 1)
    assert say(fleet, fleet[4].connect(), f"SET {key} v") == [b"OK"]
    shard_ctx = fleet[4].node.shards[1]
    shard_ctx._node.timing.quiescence.idle_threshold_ticks, shard_ctx._node.timing.quiescence.many_awake = (
        MIN_IDLE_TICKS,
        1,
    )  # as with a thousand active shards
    fleet[2].connect().ask("REDRAFT REPLICAS 2 3")
    readers: list[Client] = []
    while shard_ctx.shard.has_data:
        assert len(readers) < 100
        readers.append(fleet[4].connect())
        readers[-1].ask(f"GET {key}")
        run(fleet, RAFT_TICK_MS)
    run(fleet, 2000)
    assert [reader.replies() for reader in readers] == [[b"v"]] * len(readers)
    assert shard_ctx.is_quiesced


@pytest.mark.slow
def test_the_last_log_position_of_a_dropped_replica_survives_a_restart(fleet: Fleet) -> None:
    """Nodes unaware of its removal may still rely on it (`raft.member`)."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    raft = fleet[3].node.shards[1].shard.raft
    assert raft.conf.is_voter(raft.id)
    assert move(fleet, 2, 4) == b"OK"
    fleet.pass_time(2000)
    raft = fleet[3].node.shards[1].shard.raft
    assert raft.conf.is_unknown
    assert raft.position_at_removal.index > 0
    fleet.kill(3)
    fleet.start(3)
    assert fleet[3].node.shards[1].shard.raft.position_at_removal == raft.position_at_removal


class WorldOfThree(ShardedWorld):
    """A cluster with two shards of three replicas each."""

    copies = 3


@pytest.mark.slow
def test_an_amnesiac_learns_of_a_new_member_from_the_departed_one() -> None:
    """Node 1 has lost the change that replaced node 2 with node 4, and node 3 never received it."""
    fleet = Fleet(4, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS)
    fleet[4].node.config.raft.campaign()
    fleet[1].node.shards[0].shard.raft.campaign()
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 3000)
    key = next(key for key in KEYS if shard_index_of(key.encode(), cast(ShardedWorld, fleet[1])) == 0)
    put_back = fleet[1].copy()
    fleet.cut(3)
    assert move(fleet, 1, 1, 3, 4) == b"OK"
    run(fleet, 1000)
    assert fleet[2].node.shards[0].shard.raft.conf.is_unknown
    assert say(fleet, fleet[1].connect(), f"SET {key} v") == [b"OK"]
    fleet.kill(1)
    fleet.kill(4)
    put_back()
    fleet.heal()
    fleet.start(1)
    run(fleet, 30_000)
    assert not any(fleet[node].node.shards[0].holds_lease for node in (1, 2, 3))
    fleet.start(4)
    run(fleet, 10_000)
    assert say(fleet, fleet[4].connect(), f"GET {key}") == [b"v"]


@pytest.mark.slow
@pytest.mark.parametrize("is_new_to_second", [False, True])
def test_a_node_that_lost_a_new_shard_waits_for_all_peers_that_may_have_watermarks(is_new_to_second: bool) -> None:
    """Node 3 acknowledged node 1's write. Node 2 has neither the write nor the watermark, which only non-members know.
    If the shard is new to node 2, both count as amnesiac."""
    fleet = Fleet(5, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[4].node.config.raft.campaign()
    fleet[1].node.shards[0].shard.raft.campaign()
    run(fleet, 3000)
    put_back = fleet[3].copy()
    fleet.cut_between(2, 3)
    if is_new_to_second:
        fleet.cut(2)
    assert say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1") == [[1]]
    run(fleet, 8000)
    fleet.cut(2)
    new = fleet[1].node.shards[2]
    assert new.shard.raft.conf.voters == (1, 2, 3)
    key = next(key for key in KEYS if fleet[1].node.slot_map.shard_indexes[key_slot(key.encode())] == 2)
    assert say(fleet, fleet[1].connect(), f"SET {key} v") == [b"OK"]
    fleet.kill(1)
    fleet.kill(3)
    put_back()
    fleet.heal()
    fleet.start(3)
    run(fleet, 30_000)
    assert len(fleet[3].node.shards) == 3
    assert not any(fleet[node].node.shards[2].holds_lease for node in (2, 3))
    fleet.start(1)
    run(fleet, 10_000)
    assert say(fleet, fleet[4].connect(), f"GET {key}") == [b"v"]


@pytest.mark.slow
def test_an_amnesiac_with_fsync_always_waits_even_if_its_metadata_is_intact() -> None:
    """A power failure cannot explain the loss, so the absent voter may have days of missing writes."""
    fleet = Fleet(5, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[4].node.config.raft.campaign()
    fleet[1].node.shards[0].shard.raft.campaign()
    run(fleet, 3000)
    fleet.cut(2)
    assert say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1") == [[1]]
    run(fleet, 8000)
    put_back = fleet[3].copy()
    key = next(key for key in KEYS if fleet[1].node.slot_map.shard_indexes[key_slot(key.encode())] == 2)
    assert say(fleet, fleet[1].connect(), f"SET {key} v") == [b"OK"]
    run(fleet, 500)
    fleet.kill(1)
    fleet.kill(3)
    put_back()
    fleet.heal()
    fleet.start(3)
    run(fleet, 20_000)
    assert not any(fleet[node].node.shards[2].holds_lease for node in (2, 3))
    fleet.start(1)
    run(fleet, 10_000)
    assert say(fleet, fleet[4].connect(), f"GET {key}") == [b"v"]


@pytest.mark.slow
def test_a_node_that_dropped_a_replica_while_amnesiac_waits_when_it_is_added_back() -> None:
    """Its old acknowledgements may count if an old snapshot readmits it. Until then it does not prevent quiescence."""
    fleet = Fleet(4, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS)
    fleet[4].node.config.raft.campaign()
    fleet[1].node.shards[0].shard.raft.campaign()
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 3000)
    key = next(key for key in KEYS if shard_index_of(key.encode(), cast(ShardedWorld, fleet[1])) == 0)
    put_back = fleet[3].copy()
    assert say(fleet, fleet[1].connect(), f"SET {key} v") == [b"OK"]
    run(fleet, 1000)
    fleet.kill(3)
    put_back()
    fleet.cut_between(2, 3)
    fleet.start(3)
    run(fleet, 3000)
    assert fleet[3].node.network.state_loss.status()
    assert move(fleet, 1, 1, 2, 4) == b"OK"
    run(fleet, 1000)
    for _ in range(2):
        raft = fleet[3].node.shards[0].shard.raft
        assert raft.conf.is_unknown
        assert raft.amnesiac
        assert fleet[3].node.network.state_loss.status() == ""
        assert not any(fleet[node].node.network.state_loss.is_amnesiac(NodeId(3)) for node in (1, 3, 4))
        fleet.kill(3)
        fleet.start(3)
        run(fleet, 1000)
    fleet.heal()
    assert move(fleet, 1, 1, 2, 3) == b"OK"
    run(fleet, 1000)
    assert not fleet[3].node.shards[0].shard.raft.amnesiac
    assert say(fleet, fleet[3].connect(), f"GET {key}") == [b"v"]


@pytest.mark.slow
def test_a_rolled_back_node_drops_its_stale_replica_again(fleet: Fleet) -> None:
    """The metadata no longer lists the replica, so it would never be updated or deleted."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    assert say(fleet, fleet[1].connect(), *[f"SET {key} 1" for key in KEYS]) == [b"OK"] * len(KEYS)
    run(fleet, 1000)
    put_back = fleet[3].copy()
    assert move(fleet, 2, 1, 4) == b"OK"
    run(fleet, 3000)
    assert fleet[1].node.config.metadata.shards[GroupId(2)].left == ()
    assert holders(fleet, 1) == [1, 4]
    fleet.kill(3)
    put_back()
    fleet.start(3)
    run(fleet, 10_000)
    assert fleet[3].node.shards[1].shard.raft.conf.is_unknown
    assert holders(fleet, 1) == [1, 4]
    assert fleet[3].node.network.state_loss.status() == ""
    assert say(fleet, fleet[3].connect(), *[f"GET {key}" for key in KEYS]) == [b"1"] * len(KEYS)


@pytest.mark.slow
def test_a_node_that_lost_a_new_shard_does_not_elect_one_of_its_initial_members() -> None:
    """Node 2 knows neither that the shard has moved nor that node 3 ever had a log of it."""
    fleet = Fleet(7, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[6].node.config.raft.campaign()
    fleet[1].node.shards[0].shard.raft.campaign()
    run(fleet, 3000)
    put_back = fleet[3].copy()
    fleet.cut_between(2, 3)
    assert say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1") == [[1]]
    run(fleet, 5000)
    shards = [fleet[node].node.shards[2] for node in (1, 2, 3)]
    assert [shard_ctx.shard.raft.conf.voters for shard_ctx in shards] == [(1, 2, 3)] * 3
    fleet.cut(2)
    client = fleet[1].connect()
    client.ask("REDRAFT REPLICAS 3 1 4 5")
    assert answers(fleet, client) == [b"OK"]
    run(fleet, 3000)
    fleet.kill(3)
    put_back()
    fleet.heal()
    for other in (1, 4, 5, 6, 7):
        fleet.cut_between(2, other)
    for other in (1, 4, 5):
        fleet.cut_between(3, other)
    fleet.start(3)
    while len(fleet[3].node.shards) < 3:
        run(fleet, RAFT_TICK_MS)
    fleet.cut(2, 3)
    run(fleet, 10_000)
    assert not fleet[2].node.shards[2].holds_lease
    fleet.heal()
    run(fleet, 5000)
    assert fleet[2].node.shards[2].shard.raft.conf.is_unknown


@pytest.mark.slow
def test_a_shard_moves_to_other_nodes_and_the_old_replicas_are_dropped(fleet: Fleet) -> None:
    client = fleet[4].connect()
    assert say(fleet, client, *[f"SET {key} 1" for key in KEYS]) == [b"OK"] * len(KEYS)
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    assert move(fleet, 1, 3, 4) == b"OK"
    run(fleet, 1000)
    record = fleet[1].node.config.metadata.shards[FIRST_SHARD_GROUP]
    assert (record.replicas, record.leaving, record.left) == ((3, 4), (), ())
    assert holders(fleet, 0) == [3, 4]
    for node in (1, 2):
        raft = fleet[node].node.shards[0].shard.raft
        assert (raft.last_index, raft.conf.is_unknown) == (0, True)
    for node in (1, 2, 3):
        assert say(fleet, fleet[node].connect(), "DBSIZE") == [len(KEYS)]
    fleet.kill(1)
    fleet.start(1)
    run(fleet, 10 * RAFT_TICK_MS)
    assert say(fleet, fleet[1].connect(), "DBSIZE") == [len(KEYS)]
    assert holders(fleet, 0) == [3, 4]


@pytest.mark.slow
def test_a_replica_is_not_dropped_while_a_thread_reads_its_snapshot(fleet: Fleet) -> None:
    """Otherwise the node would report deleted files as ready to install."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    shard_ctx = fleet[1].node.shards[0]
    shard_ctx.reads_snapshot = True
    assert move(fleet, 1, 3, 4) == b"OK"
    run(fleet, 1000)
    assert not shard_ctx.shard.raft.conf.is_unknown
    shard_ctx.reads_snapshot = False
    run(fleet, 1000)
    assert shard_ctx.shard.raft.conf.is_unknown
    assert fleet[1].node.config.metadata.shards[FIRST_SHARD_GROUP].left == ()


@pytest.mark.slow
def test_a_client_stays_blocked_when_its_node_drops_the_replica(fleet: Fleet) -> None:
    """For a moment that node does not know who leads the shard."""
    key = next(key for key in KEYS if place(fleet, key) == 1)
    client = fleet[4].connect()
    assert say(fleet, client, f"BLPOP {key} 0") == []
    assert fleet[3].node.shards[1].holds_lease
    assert move(fleet, 2, 3, 1) == b"OK"
    run(fleet, 6000)
    assert not fleet[4].node.shards[1].shard.has_data
    assert client.replies() == []
    assert say(fleet, fleet[2].connect(), f"RPUSH {key} element") == [1]
    assert client.replies() == [[key.encode(), b"element"]]


@pytest.mark.slow
def test_a_node_with_stale_metadata_keeps_a_reassigned_replica(fleet: Fleet) -> None:
    """The node has a snapshot and later entries, and restarts in isolation. Its stale metadata says that it was removed
    from the shard and must still drop the replica."""
    client = fleet[4].connect()
    assert say(fleet, client, *[f"SET {key} 1" for key in KEYS]) == [b"OK"] * len(KEYS)
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    assert move(fleet, 1, 3, 4) == b"OK"
    run(fleet, 1000)
    for node in (3, 4):
        fleet[node].node.shards[0].flusher.request()
    run(fleet, 1000)
    assert move(fleet, 1, 1, 4) == b"OK"
    run(fleet, 1000)
    assert holders(fleet, 0) == [1, 4]
    world = fleet[1]
    fleet.kill(1)
    fleet.cut(1)
    removed = next(
        table.version for table in world.node.config.versions[1:] if NodeId(1) in table.shards[FIRST_SHARD_GROUP].left
    )
    forget_commits(world.config_log, index_of_table(world.config_log, removed))
    forget_commits(world.log, world.log.start.index)
    fleet.start(1)
    assert NodeId(1) in world.node.config.metadata.shards[FIRST_SHARD_GROUP].left
    run(fleet, 1000)
    assert holders(fleet, 0) == [1, 4]
    fleet.heal()
    run(fleet, 1000)
    assert say(fleet, world.connect(), "DBSIZE") == [len(KEYS)]
    assert holders(fleet, 0) == [1, 4]


@pytest.mark.slow
def test_a_leader_with_stale_metadata_does_not_add_a_node_that_has_left(fleet: Fleet) -> None:
    """Node 3 is assigned a shard and unassigned before any membership change. The next leader knows only of the
    assignment, and would promote a node that is about to drop its replica."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 20 * RAFT_TICK_MS)
    first, behind = fleet[1].node, fleet[2].node
    shard_ctx = first.shards[0]
    with mock.patch.object(first.placement.reconciler, "_reconcile_groups"):
        first.network.proposals.propose(Place(FIRST_SHARD_GROUP, (NodeId(2), NodeId(3))), lambda _: None)
        run(fleet, 2 * RAFT_TICK_MS)
    with deaf(behind.config.raft), mock.patch.object(fleet[3].node.placement.reconciler, "_drop_replicas"):
        first.network.proposals.propose(Place(FIRST_SHARD_GROUP, (NodeId(1), NodeId(2))), lambda _: None)
        fleet.settle()
        run(fleet, 40 * RAFT_TICK_MS)
        assert first.config.metadata.shards[FIRST_SHARD_GROUP].left == (3,)
        shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, behind.id)
        shard_ctx.activate()
        run(fleet, 40 * RAFT_TICK_MS)
        assert behind.shards[0].shard.raft.leader is not None
        assert behind.config.metadata.shards[FIRST_SHARD_GROUP].replicas == (2, 3)
        assert behind.shards[0].shard.raft.conf == ConfState(voters=(NodeId(1), NodeId(2)))


@pytest.mark.slow
def test_a_stalled_leader_does_not_become_sole_voter_without_confirmation(fleet: Fleet) -> None:
    """A clone may have replaced it meanwhile and elected a leader with the other voter."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 20 * RAFT_TICK_MS)
    node = fleet[1].node
    raft = node.shards[0].shard.raft
    with mock.patch.object(node.placement.reconciler, "_reconcile_groups"):
        node.network.proposals.propose(Place(FIRST_SHARD_GROUP, (NodeId(1),)), lambda _: None)
        run(fleet, 2 * RAFT_TICK_MS)
    fleet.cut(1)
    fleet.pass_time(3000, paused=(1,))
    assert raft.leader is not None
    node.placement.reconciler.reconcile_soon()
    run(fleet, 3000)
    assert raft.conf.voters == (1, 2)
    fleet.heal()
    run(fleet, 10_000)
    assert raft.conf == ConfState(voters=(NodeId(1),))


@pytest.mark.slow
def test_acknowledgements_for_a_new_replica_belong_to_the_current_boot_epoch(
    fleet: Fleet,
) -> None:
    """Otherwise the node would be considered amnesiac."""
    node = fleet[1].node
    assert node.network.state_loss.peer_watermarks.known(NodeId(3), FIRST_SHARD_GROUP) == RecordedWatermark()
    node.config.add_version(node.config.metadata.after(Place(FIRST_SHARD_GROUP, (NodeId(1), NodeId(3)))))
    assert node.network.state_loss.peer_watermarks.known(NodeId(3), FIRST_SHARD_GROUP).token == fleet[3].node.run_id


def forget_commits(log: MemoryStorage, commit: int) -> None:
    """A commit index need not be durable."""
    log.hard_state = structs.replace(log.hard_state, commit=Index(commit))


def index_of_table(log: MemoryStorage, version: int) -> int:
    """The entry that created a metadata version."""
    table = ClusterMetadata()
    for entry in log.entries(log.first_index(), Index(log.last_index() + 1), 1 << 30):
        if entry.kind is EntryKind.NORMAL:
            table = table.after(decode_proposal(entry.data).change)
        if table.version == version:
            return entry.index
    raise AssertionError(f"there is no version {version}")


def test_a_node_transfers_all_its_replicas_before_removal(fleet: Fleet) -> None:
    client = fleet[4].connect()
    assert say(fleet, client, *[f"SET {key} 1" for key in KEYS]) == [b"OK"] * len(KEYS)
    leaving = fleet[3].connect()
    say(fleet, leaving, "REDRAFT REMOVE 1")
    assert answers(fleet, leaving) == [b"OK"]
    table = fleet[2].node.config.metadata
    assert sorted(table.nodes) == [2, 3, 4]
    assert all(len(shard.replicas) == 2 and 1 not in shard.replicas for shard in table.shards.values())
    fleet.kill(1)
    assert say(fleet, client, "DBSIZE", *[f"INCR {key}" for key in KEYS]) == [len(KEYS), *[2] * len(KEYS)]


@pytest.mark.slow
def test_replicas_and_leaders_are_rebalanced_on_request(fleet: Fleet) -> None:
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    assert move(fleet, 1, 2, 3) == b"OK"
    run(fleet, 1000)
    assert say(fleet, fleet[1].connect(), "REDRAFT REBALANCE PLAN") == [[[b"id", 1, b"from", [2, 3], b"to", [1, 2]]]]
    client = fleet[4].connect()
    say(fleet, client, "REDRAFT REBALANCE")
    assert answers(fleet, client) == [b"OK"]
    assert say(fleet, client, "REDRAFT REBALANCE PLAN", "REDRAFT BALANCE-LEADERS") == [[], b"OK"]
    run(fleet, 10 * RAFT_TICK_MS)
    serving = [node for number in range(4) for node in fleet.worlds if fleet[node].node.shards[number].holds_lease]
    assert sorted(serving) == [1, 2, 3, 4]


@pytest.mark.slow
def test_shards_that_cannot_move_do_not_hold_up_those_that_can(fleet: Fleet) -> None:
    """Two shards are moving to a node that has died, and two lost quorum with it."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    fleet.kill(4)
    for shard in (1, 3):
        say(fleet, fleet[2].connect(), f"REDRAFT REPLICAS {shard} 1 4")
    run(fleet, 1000)
    shards = fleet[1].node.config.metadata.shards
    assert [(shards[shard].replicas, shards[shard].leaving) for shard in (1, 3)] == [((1, 4), (2,))] * 2
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = True
        world.settings.node_gone_after = 1
    run(fleet, 10_000)
    shards = fleet[1].node.config.metadata.shards
    assert all(4 not in shard.replicas for shard in shards.values())
    assert [shards[shard].replicas for shard in (1, 3)] == [(1, 2)] * 2


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("1 9", "ERR node 9 is not a member [NOT_A_MEMBER 9]"),
        ("7 1", "ERR there is no shard 7"),
        ("x 1", "ERR shard and node ids must be positive integers"),
    ],
)
def test_invalid_requests_are_rejected(fleet: Fleet, words: str, error: str) -> None:
    assert str(say(fleet, fleet[2].connect(), f"REDRAFT REPLICAS {words}")[0]) == error


def test_leadership_is_not_transferred_to_a_departing_member(fleet: Fleet) -> None:
    node = fleet[1].node
    assert [
        transferee for _, transferee in node.shards[0].leadership.transfer_candidates(node.shards[0].shard.raft)
    ] == [2]
    node.config.add_version(node.config.metadata.after(Place(FIRST_SHARD_GROUP, (NodeId(1), NodeId(3)))))
    assert node.shards[0].leadership.transfer_candidates(node.shards[0].shard.raft) == []


def test_a_relaxed_pipeline_is_sent_to_all_its_shards_in_one_tick(fleet: Fleet) -> None:
    fleet[1].settings.pipeline_order = "relaxed"
    client = fleet[1].connect()
    assert say(fleet, client, "SET first 1", "GET first") == [
        b"OK",
        b"1",
    ]  # caches the commands' key positions
    client.ask(*[line for key in KEYS for line in (f"SET {key} {key}", f"GET {key}", "SET too many words")], "PING")
    fleet.tick_all()
    requests = [request for _, _, data in fleet.frames for request in decode_frame(data).requests]
    led = {shard_ctx.shard.group for shard_ctx in fleet[1].node.shards if shard_ctx.holds_lease}
    assert {request.group for request in requests if request.commands} == {1, 2, 3, 4} - led
    fleet.settle()
    wrong = ReplyError("ERR syntax error")
    assert client.replies() == [reply for key in KEYS for reply in (b"OK", key.encode(), wrong)] + [b"PONG"]


@pytest.mark.slow
@pytest.mark.parametrize("policy", ["error", "close"])
def test_a_pipeline_partly_fails_when_one_shard_loses_its_leader(fleet: Fleet, policy: str) -> None:
    """With `close`, the connection ends in place of the first such error."""
    there, lost = (next(key for key in KEYS if place(fleet, key) == number) for number in (0, 1))
    client = fleet[2].connect()
    assert say(fleet, client, f"SET {there} 1", f"CLIENT ON-UNKNOWN-OUTCOME {policy}") == [b"OK", b"OK"]
    fleet.kill(3)
    client.ask(f"SET {there} 2", f"SET {lost} 2", f"GET {there}")
    replies = answers(fleet, client, 3)
    if policy == "close":
        assert (replies, client.closed) == ([b"OK"], True)
    else:
        assert (replies[0], str(replies[1]).split()[0], replies[2], client.closed) == (
            b"OK",
            "CLUSTERDOWN",
            b"2",
            False,
        )


@pytest.mark.slow
def test_a_remote_blocked_stream_read_is_unaffected_by_other_slots_migrating(fleet: Fleet) -> None:
    run(fleet, 20 * RAFT_TICK_MS)  # until the feature level has risen
    stream, moved = (next(key for key in KEYS if key_slot(key.encode()) // 4096 == place) for place in (0, 1))
    client = fleet[4].connect()
    assert say(fleet, client, f"XREAD BLOCK 0 STREAMS {stream} $") == []
    slot = key_slot(moved.encode())
    fleet[4].node.network.proposals.propose(MoveSlots(((slot, slot),), GroupId(3)), lambda _: None)
    run(fleet, 40 * RAFT_TICK_MS)
    assert fleet[4].node.config.metadata.ended
    assert client.replies() == []
    assert say(fleet, fleet[1].connect(), f"XADD {stream} 1-1 f v") == [b"1-1"]
    assert client.replies() == [[[stream.encode(), [[b"1-1", [b"f", b"v"]]]]]]


def test_a_proxy_session_that_forwarded_again_survives_the_loss_of_the_target(fleet: Fleet) -> None:
    """A forwarded request is forwarded again if its slots have migrated meanwhile."""
    key = next(key for key in KEYS if place(fleet, key) == 0)
    assert say(fleet, fleet[4].connect(), f"SET {key} 1") == [b"OK"]
    node = fleet[1].node
    [proxy] = node.registry.proxies
    forwarder = node.shards[1].forwarder
    forwarder.forward(ForwardedRequest(proxy, [[b"GET", b"k"]]))
    forwarder.step()
    node.check()
    fleet.kill(3)
    run(fleet, RAFT_TICK_MS)
    assert not forwarder._proxy_nodes


@pytest.mark.slow
def test_a_non_member_does_not_report_the_leader_as_silent(fleet: Fleet) -> None:
    """After dropping its replica, it receives only leader announcements."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    assert move(fleet, 1, 3, 4) == b"OK"
    run(fleet, 5000)
    old, new = (3, 4) if fleet[3].node.shards[0].holds_lease else (4, 3)
    shard_ctx = fleet[old].node.shards[0]
    shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, NodeId(new))
    run(fleet, 1000)
    for node in (1, 2):
        change = fleet[node].node.shards[0].leadership.changes.recent[-1]
        assert (change.leader, change.reason) == (new, f"node {old} transferred leadership")


@pytest.mark.slow
def test_shards_also_quiesce_on_non_members(fleet: Fleet) -> None:
    run(fleet, 5000)
    assert [len(world.node.awake) for world in fleet.worlds.values()] == [1] * 4
    key = next(key for key in KEYS if place(fleet, key) == 3)
    for asked in (1, 3):
        assert say(fleet, fleet[asked].connect(), f"INCR {key}") == [1 if asked == 1 else 2]
    run(fleet, 5000)
    assert fleet[1].node.shards[3].is_quiesced
    shard_ctx = fleet[4].node.shards[3]
    shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, NodeId(3))
    shard_ctx.activate()
    run(fleet, 5000)
    assert fleet[3].node.shards[3].shard.raft.leader is not None
    assert fleet[1].node.shards[3].is_quiesced
    assert say(fleet, fleet[1].connect(), f"INCR {key}") == [3]
    fleet.kill(1)
    fleet.start(1)
    run(fleet, 5000)
    assert [shard_ctx.is_quiesced for shard_ctx in fleet[1].node.shards] == [False, True, True, True]
    assert say(fleet, fleet[1].connect(), f"INCR {key}") == [4]


@pytest.mark.slow
def test_an_older_leader_does_not_keep_a_shard_awake_on_non_members(fleet: Fleet) -> None:
    """Older versions announce their leadership in every tick."""
    for _ in range(50):
        for world in fleet.worlds.values():
            for peer in world.node.peers.linked_to():
                world.node.placement.reconciler.on_link_opened(peer)
        run(fleet, RAFT_TICK_MS)
    assert [len(world.node.awake) for world in fleet.worlds.values()] == [1] * 4


@pytest.mark.slow
def test_an_older_node_learns_the_leader_of_a_previously_unknown_shard(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It discards announcements for unknown shards."""
    fleet = Fleet(5, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[4].node.config.raft.campaign()
    fleet[1].node.shards[0].shard.raft.campaign()
    run(fleet, 3000)
    monkeypatch.setattr(fleet[5].node.peer_input, "apply_leader_hint", lambda shard_ctx: None)
    fleet.cut_between(4, 5)
    assert say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1") == [[1]]
    run(fleet, 3000)
    assert len(fleet[5].node.shards) == 2
    fleet.heal()
    run(fleet, REANNOUNCE_TICKS * RAFT_TICK_MS)
    key = next(key for key in KEYS if fleet[1].node.slot_map.shard_indexes[key_slot(key.encode())] == 2)
    assert say(fleet, fleet[5].connect(), f"SET {key} v") == [b"OK"]


def test_a_non_member_learns_the_leader_even_with_no_more_nodes_than_replicas() -> None:
    """An operator may place a shard on fewer nodes."""
    fleet = Fleet(3, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[1].node.config.raft.campaign()
    fleet[1].node.shards[0].shard.raft.campaign()
    run(fleet, 3000)
    assert move(fleet, 1, 1) == b"OK"
    fleet.kill(2)
    fleet.start(2)
    run(fleet, 1000)
    key = next(key for key in KEYS if place(fleet, key) == 0)
    assert say(fleet, fleet[2].connect(), f"SET {key} v") == [b"OK"]


@pytest.mark.slow
def test_a_read_only_script_is_also_known_to_the_next_leader(fleet: Fleet) -> None:
    """The script is not in the log."""
    key = next(key for key in KEYS if place(fleet, key) == 3)
    client, sha = fleet[1].connect(), sha1(b"return(KEYS[1])")
    assert say(fleet, client, f"EVAL_RO return(KEYS[1]) 1 {key}", f"EVALSHA_RO {sha} 1 {key}") == [key.encode()] * 2
    shard_ctx = fleet[4].node.shards[3]
    shard_ctx.leadership.transfer_leadership(shard_ctx.shard.raft, NodeId(3))
    shard_ctx.activate()
    run(fleet, 1000)
    assert fleet[3].node.shards[3].holds_lease
    assert say(fleet, client, f"EVALSHA_RO {sha} 1 {key}") == [key.encode()]


@pytest.mark.slow
def test_removing_a_node_that_a_shard_needs_for_quorum_is_reported(fleet: Fleet) -> None:
    """Each of its shards has two replicas, so the other one has no quorum."""
    fleet.kill(1)
    run(fleet, 3000)
    client = fleet[3].connect()
    say(fleet, client, "REDRAFT REMOVE 1")
    [error] = answers(fleet, client)
    assert "UNKNOWN it was not done in time: node 1 at 10.0.0.1:7000 is leaving, but nobody leads shard 1" in str(error)


@pytest.mark.slow
def test_a_quiesced_shard_reports_a_departure_once_the_metadata_group_is_back(fleet: Fleet) -> None:
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 2000)
    client = fleet[3].connect()
    client.ask("REDRAFT REPLICAS 2 3")
    run(fleet, 2 * RAFT_TICK_MS)
    for node in (1, 2):
        fleet.kill(node)
    run(fleet, 20_000)
    shard_ctx, tables = fleet[3].node.shards[1], fleet[3].node.config.versions
    assert (
        shard_ctx.is_quiesced,
        shard_ctx.shard.raft.conf.voters,
        tables[-1].shards[shard_ctx.shard.group].leaving,
    ) == (True, (3,), (4,))
    for node in (1, 2):
        fleet.start(node)
    run(fleet, 5000)
    assert (tables[-1].shards[shard_ctx.shard.group].leaving, tables[-1].shards[shard_ctx.shard.group].left) == ((), ())


@pytest.mark.slow
def test_a_new_replica_with_stale_metadata_rejects_writes_to_migrated_slots(fleet: Fleet) -> None:
    """The third node has the first shard's slots by a snapshot, and becomes a member only by a later entry."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 20 * RAFT_TICK_MS)  # until the feature level has risen
    key, behind = next(key for key in KEYS if place(fleet, key) == 0), fleet[3].node
    slot = key_slot(key.encode())
    with deaf(behind.config.raft):
        fleet[4].node.network.proposals.propose(MoveSlots(((slot, slot),), GroupId(3)), lambda _: None)
        run(fleet, 40 * RAFT_TICK_MS)
        fleet[1].node.shards[0].flusher.request()
        run(fleet, 1000)
        assert move(fleet, 1, 1, 3) == b"OK"
        run(fleet, 1000)
        first = fleet[1].node.shards[0]
        first.leadership.transfer_leadership(first.shard.raft, behind.id)
        first.activate()
        run(fleet, 2 * RAFT_TICK_MS)
        assert behind.shards[0].holds_lease
        client = fleet[3].connect()
        client.ask(f"SET {key} v")
        fleet.settle()
    assert answers(fleet, client) == [b"OK"]
    assert say(fleet, fleet[4].connect(), f"GET {key}") == [b"v"]


@pytest.mark.slow
def test_a_leader_with_stale_metadata_lets_scripts_use_slots_that_its_log_owns(fleet: Fleet) -> None:
    """Otherwise a transaction would be partly applied: node 3's slot map still names the first shard."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 20 * RAFT_TICK_MS)
    key, other = [key for key in KEYS if place(fleet, key) == 0][:2]
    slot, call = key_slot(key.encode()), "EVAL return(redis.call(unpack(ARGV)))"
    with deaf(fleet[3].node.config.raft):
        fleet[4].node.network.proposals.propose(MoveSlots(((slot, slot),), GroupId(2)), lambda _: None)
        run(fleet, 40 * RAFT_TICK_MS)
        assert fleet[3].node.shards[1].holds_lease
        assert (fleet[3].node.slot_map.shard_indexes[slot], fleet[1].node.slot_map.shard_indexes[slot]) == (0, 1)
        client = fleet[1].connect()
        assert say(fleet, client, "MULTI", f"INCR {key}", f"{call} 1 {key} INCR {key}", "EXEC")[-1] == [1, 2]
        assert say(fleet, client, f"{call} 1 {key} INCR {other}") == [1]  # the client's node coordinates


def test_a_new_leader_rechecks_a_write_accepted_before_it_applied_a_seal() -> None:
    """The third node's map has the slot at its new shard already, so the seal changes nothing in that map."""
    fleet = fleet_of_four()
    key, transferee = next(key for key in KEYS if place(fleet, key) == 0), fleet[3].node
    slot, log = key_slot(key.encode()), transferee.shards[0].shard.raft._log
    with (
        mock.patch.object(log, "take_committed", return_value=[]),
        mock.patch.object(log, "has_output", log.has_unstable),
    ):
        fleet[1].node.network.proposals.propose(MoveSlots(((slot, slot),), GroupId(2)), lambda _: None)
        run(fleet, 10 * RAFT_TICK_MS)
        fleet[1].node.shards[0].leadership.transfer_leadership(fleet[1].node.shards[0].shard.raft, transferee.id)
        fleet.settle()
        assert (
            transferee.shards[0].shard.raft.leader_id,
            transferee.shards[0].holds_lease,
            transferee.slot_map.shard_indexes[slot],
        ) == (
            transferee.id,
            False,
            1,
        )
        by_old_map = Request(99, 1, 0, 2, pack((b"SET", key.encode(), b"v")), epoch=1)
        transferee.peer_input.receive_frame(NodeId(2), Frame(requests=[by_old_map]))
        assert transferee.shards[0].forwarder.held
    run(fleet, 2 * RAFT_TICK_MS)
    assert say(fleet, fleet[1].connect(), f"GET {key}") == [b"v"]


def test_a_leader_with_single_shard_metadata_rejects_writes_to_migrated_slots() -> None:
    fleet = Fleet(world=OneShardWorld)
    fleet.elect()
    know_each_other(fleet)
    key, behind = next(key for key in KEYS if key_slot(key.encode()) >= 8192), fleet[3].node
    with deaf(behind.config.raft):
        fleet[1].connect().ask("REDRAFT SPLIT 1")
        run(fleet, 3000)
        assert fleet[1].node.slot_map.shard_indexes[key_slot(key.encode())] == 1
        fleet[1].node.shards[0].leadership.transfer_leadership(fleet[1].node.shards[0].shard.raft, behind.id)
        run(fleet, 2 * RAFT_TICK_MS)
        assert behind.shards[0].holds_lease
        client = fleet[3].connect()
        client.ask(f"SET {key} v")
        fleet.settle()
    assert answers(fleet, client) == [b"OK"]
    assert say(fleet, fleet[1].connect(), f"GET {key}") == [b"v"]


@pytest.mark.slow
def test_a_first_leader_that_crashed_early_elects_no_candidate_without_its_entries() -> None:
    """After the restart its log is still marked as new, and the only other node with the write is down."""
    fleet = Fleet(3, world=OneShardWorld, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet.elect()
    know_each_other(fleet)
    with mock.patch.object(fleet[2].node.network.state_loss, "_finish_recovery"):
        assert say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1") == [[1]]
        run(fleet, 8000)
        assert fleet[2].node.shards[1].is_effective_leader()
        key = next(key for key in KEYS if fleet[1].node.slot_map.shard_indexes[key_slot(key.encode())] == 1)
        fleet.cut(1)
        assert say(fleet, fleet[2].connect(), f"SET {key} v") == [b"OK"]
        fleet.kill(2)
    fleet.kill(3)
    fleet.heal()
    fleet.start(2)
    assert fleet[2].node.shards[1].shard.raft.amnesiac
    run(fleet, 30_000)
    assert say(fleet, fleet[1].connect(), f"GET {key}") == [b"v"]


def test_the_first_leader_of_a_shard_sets_its_time_by_the_clocks_of_all_nodes() -> None:
    """Two of the shard's three nodes have skewed clocks, and the cluster has no metadata yet."""
    fleet = Fleet(5, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS)
    for node in (1, 3):
        fleet[node].clock.wall_ms -= 60_000
    fleet.pass_time(3 * RAFT_TICK_MS)
    shard_ctx = fleet[2].node.shards[0]
    shard_ctx.shard.raft.campaign()
    fleet.settle()
    assert shard_ctx.shard.raft.leader is not None
    assert not fleet[2].node.config.metadata.nodes
    assert shard_ctx.clocks.now_ms() == fleet[2].clock.now_ms()


@pytest.mark.slow
def test_an_amnesiac_consults_the_replacement_of_a_removed_node() -> None:
    """Node 3 was down meanwhile, and node 2, which could name its successor, is gone."""
    fleet = Fleet(5, world=WorldOfThree, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet.elect()
    run(fleet, 4000)
    assert fleet[1].node.shards[0].shard.raft.conf.voters == (1, 2, 3)
    put_back = fleet[1].copy()
    fleet.kill(3)
    client = fleet[1].connect()
    client.ask("REDRAFT REMOVE 2")
    assert answers(fleet, client) == [b"OK"]
    fleet.kill(2)
    (successor,) = {*fleet[1].node.shards[0].shard.raft.conf.voters} - {1, 3}
    key = next(key for key in KEYS if place(fleet, key) == 0)
    client.ask(f"SET {key} v")
    assert answers(fleet, client) == [b"OK"]
    fleet.kill(1)
    fleet.kill(successor)
    put_back()
    fleet.start(3)
    fleet.start(1)
    run(fleet, 8000)
    assert [fleet[node].node.shards[0].shard.raft.leader for node in (1, 3)] == [None, None]
    fleet.start(successor)
    run(fleet, 8000)
    client = fleet[1].connect()
    client.ask(f"GET {key}")
    assert answers(fleet, client) == [b"v"]


def fleet_that_knows_copies(*, node_gone_after: int) -> Fleet:
    """Three nodes with one shard. Node 2 has recorded its directory's creation time, so it can detect a copy."""
    fleet = Fleet(
        3, world=OneShardWorld, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False, node_gone_after=node_gone_after
    )
    fleet[2].born_ns = 1
    fleet.kill(2)
    fleet.start(2)
    fleet.elect()
    know_each_other(fleet)
    return fleet


@pytest.mark.slow
def test_a_copy_made_while_a_log_was_new_does_not_treat_it_as_new() -> None:
    """Node 2 has since acknowledged a write that only node 3 has, and node 3 is down for longer than the timeout."""
    fleet = fleet_that_knows_copies(node_gone_after=5)
    with mock.patch.object(fleet[2].node.network.state_loss, "_finish_recovery"):
        assert say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1") == [[1]]
        run(fleet, 8000)
        put_back = fleet[2].copy()
        key = next(key for key in KEYS if fleet[1].node.slot_map.shard_indexes[key_slot(key.encode())] == 1)
        fleet.cut(1)
    run(fleet, RAFT_TICK_MS)
    assert say(fleet, fleet[2].connect(), f"SET {key} v") == [b"OK"]
    fleet.kill(2)
    fleet.kill(3)
    put_back()
    fleet[2].born_ns = 2
    fleet.heal()
    fleet.start(2)
    run(fleet, 12_000)
    assert [fleet[node].node.shards[1].shard.raft.leader for node in (1, 2)] == [None, None]
    fleet.start(3)
    run(fleet, 8000)
    assert say(fleet, fleet[1].connect(), f"GET {key}") == [b"v"]


def begin_second_shard(fleet: Fleet) -> None:
    """Split the only shard, and go on until all nodes have a log of the new one."""
    assert say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1") == [[1]]
    while any(len(world.node.shards) < 2 for world in fleet.worlds.values()):
        run(fleet, RAFT_TICK_MS)


@pytest.mark.slow
def test_an_amnesiac_does_not_recover_with_a_peer_whose_log_is_merely_new() -> None:
    """Node 3 has an empty log of the shard, and node 2 has lost a write that node 1 has."""
    fleet = fleet_that_knows_copies(node_gone_after=2)
    begin_second_shard(fleet)
    with deaf(fleet[3].node.shards[1].shard.raft):
        run(fleet, 8000)
        assert fleet[3].node.shards[1].shard.raft.amnesiac
        put_back = fleet[2].copy()
        key = next(key for key in KEYS if fleet[2].node.slot_map.shard_indexes[key_slot(key.encode())] == 1)
        assert say(fleet, fleet[2].connect(), f"SET {key} v") == [b"OK"]
        fleet.kill(2)
        fleet.kill(1)
    put_back()
    fleet[2].born_ns = 2
    fleet.start(2)
    run(fleet, 8000)
    assert [fleet[node].node.shards[1].shard.raft.leader for node in (2, 3)] == [None, None]
    fleet.start(1)
    run(fleet, 8000)
    assert say(fleet, fleet[1].connect(), f"GET {key}") == [b"v"]
    assert [world.node.network.state_loss.status() for world in fleet.worlds.values()] == ["", "", ""]


@pytest.mark.slow
def test_a_first_leader_deposed_at_once_elects_no_candidate_without_its_entries() -> None:
    """No tick or watermark exchange occurs between its first commit and the end of its term."""
    fleet = Fleet(3, world=OneShardWorld, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet.elect()
    know_each_other(fleet)
    begin_second_shard(fleet)
    memory, raft = fleet[2].node.network.state_loss, fleet[2].node.shards[1].shard.raft
    follow = memory._advance_recovery
    with mock.patch.object(memory, "_advance_recovery", side_effect=lambda: raft.commit_index or follow()):
        run(fleet, 8000)
        assert fleet[2].node.shards[1].is_effective_leader()
        key = next(key for key in KEYS if fleet[1].node.slot_map.shard_indexes[key_slot(key.encode())] == 1)
        fleet.cut(1)
        assert say(fleet, fleet[2].connect(), f"SET {key} v") == [b"OK"]
        fleet.kill(3)
        raft.step(AppendReply(NodeId(1), raft.id, Term(raft.term + 1), Index(0), 0, rejected=True))
    fleet.heal()
    run(fleet, 8000)
    assert say(fleet, fleet[1].connect(), f"GET {key}") == [b"v"]


def test_two_nodes_with_new_logs_start_a_shard_without_the_third() -> None:
    fleet = Fleet(3, world=OneShardWorld, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet.elect()
    know_each_other(fleet)
    assert say(fleet, fleet[1].connect(), "REDRAFT SPLIT 1") == [[1]]
    fleet.kill(3)
    run(fleet, 10_000)
    assert any(fleet[node].node.shards[1].is_effective_leader() for node in (1, 2))


class WorldOfSingles(ShardedWorld):
    """A cluster with two shards of one replica each."""

    copies = 1


def fleet_of_singles(size: int = 3) -> Fleet:
    """The second node holds the second shard, which has the key `a`."""
    fleet = Fleet(size, world=WorldOfSingles, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[2].born_ns = 1
    fleet.kill(2)
    fleet.start(2)
    fleet[1].node.config.raft.campaign()
    run(fleet, 1000)
    assert fleet[1].node.config.metadata.shards[GroupId(2)].replicas == (2,)
    assert say(fleet, fleet[3].connect(), "SET a 1") == [b"OK"]
    return fleet


@pytest.mark.slow
def test_a_non_member_is_served_after_the_sole_replica_rolls_back_its_term() -> None:
    """A leader accepts a blocking command only in the term that the sender knows, and terms never decrease."""
    fleet = fleet_of_singles()
    assert say(fleet, fleet[3].connect(), "RPUSH {a}list x") == [1]
    put_back = fleet[2].copy()
    for _ in range(3):
        fleet.kill(2)
        fleet.start(2)
        run(fleet, 200)
    fleet.kill(2)
    put_back()
    fleet.start(2)
    run(fleet, 5000)
    client = fleet[3].connect()
    client.ask("BLPOP {a}list 0")
    assert answers(fleet, client) == [[b"{a}list", b"x"]]


@pytest.mark.slow
def test_a_non_member_learns_the_leader_after_the_replicas_roll_back_their_term() -> None:
    fleet = Fleet(5, world=PartiallyReplicatedWorld, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[1].node.config.raft.campaign()
    run(fleet, 3000)
    holding = fleet[1].node.config.metadata.shards[GroupId(2)].replicas
    assert holding == (3, 4)
    key = next(key for key in KEYS if place(fleet, key) == 1)
    assert say(fleet, fleet[1].connect(), f"SET {key} 1") == [b"OK"]
    put_backs = [fleet[node].copy() for node in holding]
    for node in (3, 4, 3, 4):
        fleet.kill(node)
        fleet.start(node)
        fleet[7 - node].node.shards[1].activate()
        run(fleet, 2000)
    last = fleet[1].node.shards[1].shard.raft.leader_id
    for node, put_back in zip(holding, put_backs, strict=True):
        fleet.kill(node)
        put_back()
    for node in holding:
        fleet.start(node)
    with mock.patch.object(
        LeaderBalancer, "transfer_leadership"
    ):  # otherwise leadership might return to the previous leader
        with mock.patch.object(fleet[last].node.shards[1].shard.raft, "campaign"):  # the other one is elected
            run(fleet, 3000)
        run(fleet, 5000)
        client = fleet[1].connect()
        client.ask(f"GET {key}")
        assert answers(fleet, client) == [b"1"]


@pytest.mark.slow
def test_a_rolled_back_former_sole_replica_with_an_old_term_is_dropped() -> None:
    """If non-members sent it the current term, it would elect itself in the next one."""
    fleet = fleet_of_singles()
    put_back = fleet[2].copy()
    assert move(fleet, 2, 3) == b"OK"
    assert say(fleet, fleet[3].connect(), "SET a 2") == [b"OK"]
    run(fleet, 2000)
    fleet.kill(3)
    fleet.start(3)
    run(fleet, 2000)
    fleet.kill(2)
    put_back()
    fleet.start(2)
    run(fleet, 3000)
    assert holders(fleet, 1) == [3]
    assert say(fleet, fleet[2].connect(), "GET a") == [b"2"]


def forget_a_move(fleet: Fleet, put_back: Callable[[], None], *, is_copy: bool) -> None:
    """Move the second shard from node 2 to node 3 and write to it, then stop and roll back node 2."""
    assert move(fleet, 2, 3) == b"OK"
    assert say(fleet, fleet[3].connect(), "SET a 2") == [b"OK"]
    run(fleet, 2000)
    fleet.kill(2)
    put_back()
    fleet[2].born_ns += is_copy


@pytest.mark.slow
@pytest.mark.parametrize("is_copy", [False, True], ids=["whole disk", "copy of the directory"])
def test_a_rolled_back_former_sole_replica_does_not_lead(is_copy: bool) -> None:
    fleet = fleet_of_singles()
    forget_a_move(fleet, fleet[2].copy(), is_copy=is_copy)
    fleet.start(2)
    client = fleet[2].connect()
    client.ask("INCR a")
    assert answers(fleet, client) == [3]
    run(fleet, 3000)
    assert holders(fleet, 1) == [3]
    assert say(fleet, fleet[1].connect(), "GET a") == [b"3"]
    assert [world.node.network.state_loss.status() for world in fleet.worlds.values()] == ["", "", ""]


@pytest.mark.slow
@pytest.mark.parametrize("is_copy", [False, True], ids=["whole disk", "copy of the directory"])
def test_a_rolled_back_former_sole_replica_waits_for_possible_current_holders(is_copy: bool) -> None:
    fleet = fleet_of_singles()
    forget_a_move(fleet, fleet[2].copy(), is_copy=is_copy)
    fleet.kill(3)
    fleet.start(2)
    run(fleet, 10_000)
    assert fleet[2].node.shards[1].shard.raft.leader is None
    fleet.start(3)
    run(fleet, 5000)
    assert holders(fleet, 1) == [3]
    assert say(fleet, fleet[2].connect(), "GET a") == [b"2"]


@pytest.mark.slow
def test_a_node_rolled_back_to_before_a_shard_existed_does_not_lead_it_empty() -> None:
    fleet = fleet_of_singles()
    put_back = fleet[2].copy()
    assert say(fleet, fleet[2].connect(), "REDRAFT SPLIT 2") == [[1]]
    run(fleet, 8000)
    group = GroupId(3)
    assert fleet[1].node.config.metadata.shards[group].replicas == (2,)
    assert move(fleet, group, 3) == b"OK"
    run(fleet, 2000)
    fleet.kill(2)
    put_back()
    fleet.start(2)
    for _ in range(5000 // RAFT_TICK_MS):
        run(fleet, RAFT_TICK_MS)
        assert all(
            shard_ctx.shard.raft.leader is None for shard_ctx in fleet[2].node.shards[group - FIRST_SHARD_GROUP :]
        )
    assert fleet[2].node.shards[-1].shard.raft.conf.is_unknown


@pytest.mark.slow
def test_a_sole_replica_resumes_from_a_copy_after_hearing_from_all_nodes() -> None:
    fleet = fleet_of_singles()
    fleet.kill(2)
    fleet[2].born_ns += 1
    fleet.start(2)
    run(fleet, 3000)
    assert say(fleet, fleet[1].connect(), "INCR a") == [2]
    assert fleet[2].node.network.state_loss.status() == ""


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("down", "max_ms"), [((), 100), ((1, 3), 2500)], ids=["all are up", "all others are down"])
def test_a_sole_replica_leads_soon_after_startup(down: tuple[int, ...], max_ms: int) -> None:
    fleet = fleet_of_singles()
    for node in (2, *down):
        fleet.kill(node)
    fleet.start(2)
    run(fleet, max_ms)
    assert say(fleet, fleet[2].connect(), "INCR a") == [2]


@pytest.mark.slow
def test_a_copy_from_before_the_first_election_does_not_lead_a_moved_shard() -> None:
    """Its metadata is empty, so it knows its peers only from the metadata group's membership."""
    fleet = Fleet(3, world=WorldOfSingles, heartbeat_interval=RAFT_TICK_MS, auto_rebalance=False)
    fleet[2].born_ns = 1
    fleet.kill(2)
    fleet.start(2)
    put_back = fleet[2].copy()
    fleet[1].node.config.raft.campaign()
    run(fleet, 3000)
    forget_a_move(fleet, put_back, is_copy=True)
    fleet.cut(2)
    fleet.start(2)
    run(fleet, 5000)
    assert fleet[2].node.shards[1].shard.raft.leader is None


@pytest.mark.slow
@pytest.mark.parametrize("is_copy", [False, True], ids=["whole disk", "copy of the directory"])
def test_one_of_two_voters_rolled_back_to_before_its_replica_elects_the_other(fleet: Fleet, is_copy: bool) -> None:
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    fleet[1].born_ns = 1
    fleet.kill(1)
    fleet.start(1)
    run(fleet, 2000)
    put_back = fleet[1].copy()
    assert move(fleet, 2, 1, 3) == b"OK"
    key = next(key for key in KEYS if place(fleet, key) == 1)
    assert say(fleet, fleet[2].connect(), f"SET {key} v") == [b"OK"]
    run(fleet, 1000)
    fleet.kill(1)
    fleet.kill(3)
    put_back()
    fleet[1].born_ns += is_copy
    fleet.start(1)
    fleet.start(3)
    run(fleet, 8000)
    client = fleet[2].connect()
    client.ask(f"APPEND {key} w")
    assert answers(fleet, client) == [2]
    run(fleet, 1000)
    assert holders(fleet, 1) == [1, 3]


@pytest.mark.slow
def test_a_shard_held_back_at_startup_later_transfers_leadership_without_delay() -> None:
    fleet = fleet_of_singles()
    fleet.kill(2)
    fleet.start(2)
    run(fleet, 3000)
    fleet[1].connect().ask("REDRAFT REPLICAS 2 3")
    leaderless_ms = 0
    for _ in range(4000 // RAFT_TICK_MS):
        run(fleet, RAFT_TICK_MS)
        leaderless_ms += RAFT_TICK_MS * all(fleet[node].node.shards[1].shard.raft.leader is None for node in (2, 3))
    assert holders(fleet, 1) == [3]
    assert leaderless_ms < 200


@pytest.mark.slow
@pytest.mark.parametrize("at_once", [False, True], ids=["one by one", "all at once"])
def test_copying_all_directories_reports_data_loss_only_if_no_node_is_intact(at_once: bool) -> None:
    fleet = fleet_of_singles()
    for node in (1, 3):
        fleet[node].born_ns = 1
        fleet.kill(node)
        fleet.start(node)
        run(fleet, 1500)
    for nodes in [(1, 3, 2)] if at_once else [(1,), (3,), (2,)]:
        for node in nodes:
            fleet.kill(node)
            fleet[node].born_ns += 1
        for node in nodes:
            fleet.start(node)
        run(fleet, 4000)
    assert say(fleet, fleet[1].connect(), "INCR a") == [2]
    assert ("voters of shard 2 may have lost" in fleet[2].node.network.state_loss.status()) is at_once


@pytest.mark.slow
def test_a_replica_reassigned_while_awaiting_its_drop_keeps_acknowledged_entries(fleet: Fleet) -> None:
    """The node was rolled back to when it held the shard, and a flush of that replica is slow."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 1000)
    put_back = fleet[3].copy()
    assert move(fleet, 2, 1, 4) == b"OK"
    run(fleet, 3000)
    fleet.kill(3)
    put_back()
    fleet.start(3)
    shard_ctx, key = fleet[3].node.shards[1], next(key for key in KEYS if place(fleet, key) == 1)
    with mock.patch.object(shard_ctx.flusher, "uses_image", return_value=True):
        run(fleet, 10_000)
        assert shard_ctx.lifecycle.ignores_raft
        client = fleet[1].connect()
        with deaf(fleet[3].node.config.raft):  # it requests the latest metadata again, after this change
            client.ask("REDRAFT REPLICAS 2 3")
            run(fleet, 2 * CHECK_INTERVAL_TICKS * RAFT_TICK_MS)
        run(fleet, 3000)
        writer = fleet[1].connect()
        writer.ask(f"SET {key} acknowledged")
        assert answers(fleet, writer) == [b"OK"]
    shard_ctx.activate()
    run(fleet, 5000)
    assert holders(fleet, 1) == [3]
    assert say(fleet, fleet[1].connect(), f"GET {key}") == [b"acknowledged"]


@pytest.mark.slow
def test_a_digest_that_finds_corruption_in_a_quiesced_shard_gets_a_reply() -> None:
    fleet = fleet_of_singles()
    world, shard_ctx = fleet[2], fleet[2].node.shards[1]
    run(fleet, 1000)
    client = world.connect()
    with mock.patch.object(
        shard_ctx.flusher._storage, "digest", return_value=mock.Mock(side_effect=CorruptDataError("it"))
    ):
        client.ask("REDRAFT DIGEST 2")
        while not shard_ctx.flusher._image_users:
            world.run_jobs()
            fleet.pass_time(RAFT_TICK_MS)
    with mock.patch.object(world, "run_jobs"):
        fleet.pass_time(30_000)
    assert shard_ctx.is_quiesced
    assert shard_ctx.shard.group not in world.node.scheduler.groups
    for _ in range(10):
        world.run_jobs()
        fleet.pass_time(RAFT_TICK_MS)
    assert [reply[0] for reply in client.replies()] == [b"applied-index"]


def test_a_sole_replica_cancels_the_waiters_in_its_log_at_startup() -> None:
    """Otherwise the next element would be popped for a disconnected client."""
    fleet = fleet_of_singles()
    committed = fleet[2].node.shards[1].shard.raft.commit_index
    assert say(fleet, fleet[2].connect(), "BLPOP {a}queue 0") == []
    fleet.kill(2)
    forget_commits(fleet[2].storages[GroupId(2)].log, committed)
    fleet.start(2)
    shard = fleet[2].node.shards[1].shard
    with mock.patch("redraft.raft.leader.Leader.on_persisted"):  # as if its first fsync took long
        run(fleet, 500)
        assert shard.raft.leader is not None
        assert shard.applied.index == committed
    shard.raft.on_input()
    shard.raft.leader.on_persisted()
    run(fleet, 1000)
    assert say(fleet, fleet[2].connect(), "RPUSH {a}queue e", "LPOP {a}queue") == [1, b"e"]


@pytest.mark.slow
def test_one_of_two_voters_that_lost_only_its_shard_elects_the_other(fleet: Fleet) -> None:
    """Its metadata log is intact, so only the other voter's watermark for the shard reveals the loss."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
    run(fleet, 2000)
    key = next(key for key in KEYS if place(fleet, key) == 1)
    with deaf(fleet[2].node.config.raft):
        put_back = fleet[2].copy()
        fleet[3].connect().ask("REDRAFT REPLICAS 2 2 3")
        run(fleet, 3000)
        assert fleet[2].node.shards[1].shard.raft.conf == ConfState(voters=(NodeId(2), NodeId(3)))
        assert say(fleet, fleet[3].connect(), f"SET {key} v") == [b"OK"]
        fleet.kill(2)
    fleet.kill(3)
    put_back()
    fleet.start(2)
    fleet.start(3)
    run(fleet, 8000)
    client = fleet[3].connect()
    client.ask(f"APPEND {key} w")
    assert answers(fleet, client) == [2]


@pytest.mark.slow
def test_a_new_leader_that_quiesces_before_reconciling_still_reports_departures(fleet: Fleet) -> None:
    """Regression test for a failure found in simulation."""
    for world in fleet.worlds.values():
        world.settings.auto_rebalance = False
        world.node.timing.quiescence.idle_threshold_ticks = 0
    run(fleet, 1000)
    transferee, leader = fleet[1].node, fleet[3].node.shards[1]
    with mock.patch.object(fleet[3].node.placement.reconciler, "_report_departed"):
        with deaf(transferee.shards[1].shard.raft):
            fleet[3].connect().ask("REDRAFT REPLICAS 2 1 3")
            run(fleet, 1000)
        with mock.patch.object(transferee.placement.reconciler, "tick"):
            run(fleet, 2000)
            leader.leadership.transfer_leadership(leader.shard.raft, transferee.id)
            run(fleet, 1000)
    assert transferee.shards[1].shard.raft.leader is not None
    assert transferee.shards[1].is_quiesced
    assert transferee.config.metadata.shards[GroupId(2)].leaving == (4,)
    run(fleet, 3000)
    assert transferee.config.metadata.shards[GroupId(2)].leaving == ()


def name_a_second_voter_unheard(fleet: Fleet) -> None:
    """Start moving the second shard from node 2 to node 3, which misses its promotion entry."""
    leader, learner = (fleet[node].node.shards[1].shard.raft for node in (2, 3))
    say(fleet, fleet[1].connect(), "REDRAFT REPLICAS 2 3")
    step = learner.step

    def step_until_it_would_vote(message: Any) -> None:
        if not leader.conf.is_voter(learner.id):
            step(message)

    with mock.patch.object(learner, "step", step_until_it_would_vote):
        run(fleet, 1000)
    assert (leader.conf.voters, learner.conf.voters) == ((2, 3), (2,))


@pytest.mark.slow
@pytest.mark.parametrize("comes_back", [True, False], ids=["the absent node comes", "it counts as gone"])
def test_a_sole_voter_rolled_back_during_a_promotion_consults_all_nodes(comes_back: bool) -> None:
    """In the history that it lost, it may have moved the shard to any of them."""
    fleet = fleet_of_singles(5)
    name_a_second_voter_unheard(fleet)
    fleet.kill(2)
    fleet.kill(4)
    fleet[2].born_ns += 1
    fleet.start(2)
    run(fleet, 8000)
    assert [fleet[node].node.shards[1].shard.raft.leader for node in (2, 3)] == [None, None]
    if comes_back:
        fleet.start(4)
    else:
        fleet[2].settings.node_gone_after = 1
    run(fleet, 8000)
    assert say(fleet, fleet[1].connect(), "GET a") == [b"1"]


@pytest.mark.slow
def test_a_sole_voter_that_is_promoting_a_second_ignores_former_voters_as_candidates() -> None:
    fleet = fleet_of_singles(5)
    client = fleet[1].connect()
    say(fleet, client, "REDRAFT REPLICAS 2 2 4 5")
    run(fleet, 3000)
    fleet.kill(4)  # so it drops the replica while its log still lists it as a voter
    say(fleet, client, "REDRAFT REPLICAS 2 2")
    run(fleet, 4000)
    fleet.start(4)
    run(fleet, 4000)
    name_a_second_voter_unheard(fleet)
    fleet.kill(2)
    fleet[2].born_ns += 1
    fleet.start(2)
    run(fleet, 8000)
    assert say(fleet, fleet[1].connect(), "GET a") == [b"1"]


@pytest.mark.slow
def test_a_former_holder_whose_other_voter_left_waits_for_the_current_holder() -> None:
    fleet = fleet_of_singles(5)

    def hold_at(*nodes: int) -> None:
        fleet[1].node.network.proposals.propose(Place(GroupId(2), tuple(map(NodeId, nodes))), lambda _: None)
        run(fleet, 3500)

    hold_at(2, 3)
    put_back = fleet[2].copy()
    hold_at(2)
    hold_at(4)
    fleet.kill(2)
    fleet.cut(4)
    hold_at(2, 3, 5)
    put_back()
    fleet[2].born_ns += 1
    fleet.start(2)
    fleet[2].settings.node_gone_after = 2
    run(fleet, 8000)
    assert not fleet[2].node.network.state_loss.lost


@pytest.mark.slow
def test_a_former_holder_waits_for_a_sole_voter_that_is_gaining_two_more() -> None:
    fleet = fleet_of_singles(5)
    forget_a_move(fleet, fleet[2].copy(), is_copy=True)
    fleet.cut(3)
    fleet[1].node.network.proposals.propose(Place(GroupId(2), (NodeId(2), NodeId(3), NodeId(4))), lambda _: None)
    run(fleet, 500)
    assert fleet[1].node.config.metadata.shards[GroupId(2)].replicas == (2, 3, 4)
    fleet.start(2)
    fleet[2].settings.node_gone_after = 2
    run(fleet, 8000)
    assert fleet[2].node.shards[1].shard.raft.leader is None


@pytest.mark.slow
def test_a_sole_voter_rolled_back_during_a_promotion_leads_again() -> None:
    """The other node is a learner according to its own log, so it cannot lead."""
    fleet = fleet_of_singles()
    name_a_second_voter_unheard(fleet)
    fleet.kill(2)
    fleet[2].born_ns += 1
    fleet.start(2)
    run(fleet, 8000)
    assert holders(fleet, 1) == [3]
    assert say(fleet, fleet[1].connect(), "GET a") == [b"1"]


@pytest.mark.slow
def test_a_rolled_back_former_holder_does_not_lead_after_a_long_partition() -> None:
    """It considers its peers dead, but they are serving the shard."""
    fleet = fleet_of_singles()
    forget_a_move(fleet, fleet[2].copy(), is_copy=True)
    fleet.cut(2)
    fleet.start(2)
    fleet[2].settings.node_gone_after = 2
    run(fleet, 8000)
    assert fleet[2].node.shards[1].shard.raft.leader is None
    fleet.heal()
    run(fleet, 5000)
    assert say(fleet, fleet[2].connect(), "GET a") == [b"2"]


@pytest.mark.slow
def test_a_former_holder_ignores_its_stale_metadata_once_it_reaches_the_metadata_leader() -> None:
    fleet = fleet_of_singles(5)
    forget_a_move(fleet, fleet[2].copy(), is_copy=True)
    fleet.cut(2)
    fleet.start(2)
    fleet[2].settings.node_gone_after = 2
    fleet.heal_between(2, 4)
    run(fleet, 8000)
    assert fleet[1].node.config.is_ready_leader()
    fleet.heal_between(2, 1)
    run(fleet, 4000)
    assert fleet[2].node.shards[1].shard.raft.leader is None


@pytest.mark.slow
@pytest.mark.parametrize("is_given_back", [False, True], ids=["it is to leave", "its heir is to leave"])
def test_a_former_holder_waits_for_a_successor_not_yet_recorded_in_the_metadata(is_given_back: bool) -> None:
    fleet = fleet_of_singles(5)
    put_back = fleet[2].copy()
    say(fleet, fleet[1].connect(), "REDRAFT REPLICAS 2 3")
    with mock.patch.object(fleet[3].node.placement.reconciler, "_report_departed"):
        run(fleet, 2000)
        assert fleet[3].node.shards[1].shard.raft.is_alone
        fleet.cut(3)
    assert say(fleet, fleet[3].connect(), "SET a 2") == [b"OK"]
    fleet.kill(2)
    if is_given_back:
        fleet[1].node.network.proposals.propose(Place(GroupId(2), (NodeId(2),)), lambda _: None)
        run(fleet, 500)
        assert fleet[1].node.config.metadata.shards[GroupId(2)].replicas == (2,)
    put_back()
    fleet[2].born_ns += 1
    fleet.start(2)
    fleet[2].settings.node_gone_after = 2
    run(fleet, 8000)
    assert fleet[2].node.shards[1].shard.raft.leader is None


@pytest.mark.slow
@pytest.mark.parametrize(("has_moved", "leads"), [(False, True), (True, False)], ids=["still its own", "moved away"])
def test_a_rolled_back_sole_voter_leads_without_a_dead_peer_only_if_still_assigned(
    has_moved: bool, leads: bool
) -> None:
    fleet = fleet_of_singles(5)
    put_back = fleet[2].copy()
    if has_moved:
        assert move(fleet, 2, 3) == b"OK"
        run(fleet, 2000)
    fleet.kill(2)
    put_back()
    fleet[2].born_ns += 1
    fleet.kill(3)
    fleet.start(2)
    fleet[2].settings.node_gone_after = 2
    run(fleet, 10_000)
    assert (fleet[2].node.shards[1].shard.raft.leader is not None) == leads


@pytest.mark.slow
def test_a_sole_voter_that_lost_a_whole_shard_reports_the_loss() -> None:
    """Its log is gone, but its peers' watermarks show that it had one."""
    fleet = fleet_of_singles()
    put_back = fleet[2].copy()
    assert say(fleet, fleet[2].connect(), "REDRAFT SPLIT 2") == [[1]]
    run(fleet, 8000)
    group = GroupId(3)
    fleet.kill(2)
    put_back()
    fleet.start(2)
    run(fleet, 8000)
    assert f"voters of shard {group} may have lost" in fleet[2].node.network.state_loss.status()

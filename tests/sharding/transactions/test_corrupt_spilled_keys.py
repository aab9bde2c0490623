"""A corrupt record of a spilled key halts its replica, but not the node, when a cross-shard command looks it up."""

from itertools import pairwise

import pytest

from redraft.errors import CorruptDataError
from support.cross_shard import A, B, D, key_in, run, sharded_fleet, start
from support.fleet import RAFT_TICK_MS, Fleet
from support.shards import PartiallyReplicatedWorld, know_each_other, run_with_jobs
from support.spilling import limit_keys

pytestmark = pytest.mark.slow


def partially_replicated_fleet():
    """Node 3 leads the shard with index 1, which node 1 lacks."""
    fleet = Fleet(4, world=PartiallyReplicatedWorld, heartbeat_interval=RAFT_TICK_MS)
    fleet[1].node.config.raft.campaign()
    for index, node in enumerate((1, 3, 2, 4)):
        fleet[node].node.shards[index].shard.raft.campaign()
        fleet[node].node.shards[index].activate()
    run_with_jobs(fleet, 500)
    know_each_other(fleet)
    return fleet


def subscribe_to_misses(fleet):
    run(fleet, "CONFIG SET notify-keyspace-events KEm")
    start(fleet, "PSUBSCRIBE __key*")
    fleet.pass_time(300)
    assert fleet[1].node.shards[0].shard.executor.emits_misses


def spill(fleet, node, index):
    """Spill a node's keys, and return one of its replicas."""
    limit_keys(fleet[node].node)
    run_with_jobs(fleet, 2500)
    shard = fleet[node].node.shards[index].shard
    assert shard.keyspace.databases[0].spilled
    return shard


def corrupt(shard, key):
    store = shard.keyspace.cold_store
    source = store.source

    def read(name):
        if name.endswith(key.encode()):
            raise CorruptDataError("wrong checksum")
        return source(name)

    store.source, store.batch_source = read, lambda names: [*map(read, names)]


def follow_references(fleet, shard, steps):
    """Run a script in which each GET returns the name of the next key. The replica must halt."""
    script = "return(" + "redis.call([[GET]]," * steps + "KEYS[1]" + ")" * steps + ")"
    client = start(fleet, f"EVAL {script} 2 {A} {B}")
    fleet.settle()
    assert shard.raft.is_halted
    run_with_jobs(fleet, 4000)
    return client.replies()


@pytest.mark.parametrize("position", [0, 2, 3])
def test_a_script_extends_its_lock_to_the_key(position):
    fleet, keys = partially_replicated_fleet(), [key_in(1, prefix) for prefix in "pqrst"]
    run(fleet, *[f"SET {key} {value}" for key, value in pairwise([A, *keys, "end"])])
    shard = spill(fleet, 3, 1)
    corrupt(shard, keys[position])
    assert follow_references(fleet, shard, 6) == [b"end"]


def test_a_script_reads_the_key_while_misses_are_published():
    fleet = partially_replicated_fleet()
    run(fleet, f"SET {A} {B}", f"SET {B} end")
    subscribe_to_misses(fleet)
    shard = spill(fleet, 3, 1)
    corrupt(shard, B)
    assert follow_references(fleet, shard, 2) == [b"end"]


def test_a_local_read_meets_the_key_while_misses_are_published():
    fleet, others = sharded_fleet(), f"{key_in(0, 'x')} {key_in(3, 'x')}"
    run(fleet, f"MSET {A} 1 {D} 2")
    shard = spill(fleet, 1, 3)
    subscribe_to_misses(fleet)
    assert run(fleet, f"MGET {others}") == [[None, None]]
    corrupt(shard, D)
    [reply] = run(fleet, f"MGET {A} {D}")
    assert "REPLICA_CORRUPT" in str(reply)
    assert shard.raft.is_halted

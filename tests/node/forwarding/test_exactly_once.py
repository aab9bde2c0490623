"""A fault at any step of a request changes neither its replies nor its effect."""

from __future__ import annotations

import tracemalloc
from hashlib import sha1, sha256
from itertools import count

import msgspec
import pytest

from redraft.keyspace import reply_cache
from redraft.keyspace.transactions import Ledger
from redraft.node.forwarding import forwarder
from redraft.node.transport.outbox import Frame
from redraft.server.persistence.image_state import digest_of
from redraft.shard import reply_recording, shard
from support.cross_shard import A, B, key_in, run, sharded_fleet, start
from support.fleet import deaf
from support.shards import run_with_jobs

B2 = key_in(1, "other")
INCR = "return(redis.call([[INCR]],ARGV[1]))"
GET = "return(redis.call([[GET]],ARGV[1]))"
LARGE = "x" * 2000

REQUESTS = {
    "run": [f"INCR {B}"] * 3,
    "sets": [f"SET {B} 1", f"SET {B2} 2"],
    "reads": [f"GET {B}", f"INCR {B}", f"GET {B}", f"LPOP {B}", f"INCR {B}", f"GET {B}"],
    "large read": [f"SET {B} {LARGE}", "PING", f"GET {B}", f"STRLEN {B}", f"APPEND {B} y"],
    "session": [f"INCR {B}", "CLIENT REPLY SKIP", f"INCR {B}", "SELECT 1", f"INCR {B}", "PING", f"INCR {B}"],
    "multi": [f"INCR {B}", "MULTI", f"GET {B}", f"INCR {B}", f"GET {B}", "EXEC", "PING"],
    "whole multi": ["MULTI", f"GET {B}", f"INCR {B}", f"LPOP {B}", f"GET {B}", "EXEC"],
    "batched multi": [
        *(f"EXISTS {B}", "MULTI", f"INCR {B}", f"EXISTS {B}", "EXEC", "MULTI", "EXEC", f"INCR {B}"),
        *("multi", f"EXISTS {B2}", f"INCR {B2}", "exec", "MULTI", f"EXISTS {B2}", "EXEC", f"STRLEN {B}"),
    ],
    "scripts": [f"EVAL {INCR} 1 {B} {B}", f"GET {B}", f"EVAL_RO {GET} 1 {B} {B}", f"INCR {B}"],
    "multi script": ["MULTI", f"EVAL {INCR} 1 {B} {B}", "SELECT 1", f"INCR {B}", f"EVAL_RO {GET} 1 {B} {B}", "EXEC"],
    "undeclared": [f"INCR {B}", f"EVAL {INCR} 1 {B} {A}", f"INCR {B}"],
    "multi undeclared": ["MULTI", f"INCR {B}", "PING", f"EVAL {INCR} 1 {B} {A}", "EXEC"],
    "pop": [f"RPUSH {B} 1 2 3", f"BLPOP {B} 0"],
    "cross-shard": [f"INCR {A}", f"LPOP {A}", "MULTI", f"INCR {B}", f"GET {B}", "EXEC", f"LPOP {B}", f"GET {B}"],
}
STATE = [f"DUMP {key}" for key in (A, B, B2)] + ["SELECT 1", f"DUMP {B}", "FLUSHALL"]


def wait_for(fleet, is_done):
    for _ in range(90):
        if is_done():
            return
        fleet.pass_time(50)
    raise AssertionError("timed out")


def leads(fleet, node):
    return fleet[node].node.shards[1].is_ready_leader


def kill(fleet):
    fleet.kill(2)
    wait_for(fleet, lambda: leads(fleet, 1) or leads(fleet, 3))
    fleet.start(2)


def partition(fleet):
    fleet.cut(2)
    wait_for(fleet, lambda: leads(fleet, 1) or leads(fleet, 3))
    fleet.heal()


def reset_link(fleet):
    fleet.cut_between(1, 2)
    fleet.tick_all()
    fleet.heal()


def restart(fleet):
    fleet.kill(2)
    fleet.start(2)


FAULTS = pytest.mark.parametrize(
    ("layout", "node", "fault"),
    [
        ("replicated", 1, kill),
        ("replicated", 1, reset_link),
        ("replicated", 2, partition),
        ("remote", 1, reset_link),
        ("remote", 1, restart),
    ],
)


def collect(fleet, client, number):
    replies = []
    wait_for(fleet, lambda: replies.extend(client.replies()) or len(replies) >= number)
    return [str(each) if isinstance(each, Exception) else each for each in replies]


def call(fleet, *lines):
    return collect(fleet, start(fleet, *lines), len(lines))


def restore_leader(fleet):
    fleet.pass_time(100)
    wait_for(fleet, lambda: leads(fleet, 2) or run(fleet, "REDRAFT TRANSFER-SHARD 2 2") == [b"OK"])
    for world in fleet.worlds.values():
        world.node.scripting.spanning._by_name.clear()


def check_each_step(fleet, node, fault, lines):
    client = start(fleet, *lines, node=node)
    fleet.settle()
    expected, state = collect(fleet, client, 1), call(fleet, *STATE)
    for ticks in count(1):
        restore_leader(fleet)
        client = fleet[node].connect()
        client.ask(*lines)
        for _ in range(ticks):
            fleet.tick_all()
        if not client.session.has_pending_replies():
            break
        fault(fleet)
        assert (collect(fleet, client, len(expected)), call(fleet, *STATE)) == (expected, state), ticks
    assert ticks > 2


@pytest.mark.slow
@FAULTS
@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_runs_once_and_gets_its_replies(layout, node, fault, name, monkeypatch):
    monkeypatch.setattr(forwarder, "NO_MULTI_MS", 0)
    check_each_step(sharded_fleet(layout), node, fault, REQUESTS[name])


@pytest.mark.slow
@FAULTS
def test_transactions_that_share_a_request_run_once(layout, node, fault, monkeypatch):
    monkeypatch.setattr(forwarder, "NO_MULTI_MS", 0)
    fleet = sharded_fleet(layout)
    for ticks in range(1, 6):
        restore_leader(fleet)
        assert call(fleet, f"MSET {B} 0 {B2} 0") == [b"OK"]
        clients = [fleet[node].connect() for _ in range(3)]
        for client in clients:
            client.ask("MULTI", f"INCR {B}", f"DECR {B2}", "EXEC", f"STRLEN {B}")
        for _ in range(ticks):
            fleet.tick_all()
        fault(fleet)
        replies = sorted(collect(fleet, client, 5) for client in clients)
        assert replies == [[b"OK", b"QUEUED", b"QUEUED", [n, -n], 1] for n in (1, 2, 3)], ticks
        assert call(fleet, f"MGET {B} {B2}") == [[b"3", b"-3"]]


@pytest.mark.slow
@FAULTS
def test_a_request_may_span_entries(layout, node, fault, monkeypatch):
    monkeypatch.setattr(shard, "BATCH_BYTES", 1)
    lines = [f"EVAL {INCR} 1 {B} {B}", f"GET {B}", f"INCR {B}", f"GET {B}"] * 2
    check_each_step(sharded_fleet(layout), node, fault, lines)


@pytest.mark.slow
@FAULTS
@pytest.mark.parametrize(
    ("wait", "push", "reply", "length"),
    [
        (f"BLPOP {B} 0", f"RPUSH {B} a b", [B.encode(), b"a"], f"LLEN {B}"),
        (f"BLMOVE {B} {A} LEFT LEFT 0", f"RPUSH {B} a b", b"a", f"LLEN {B}"),
        (f"XREAD BLOCK 0 STREAMS {B} $", f"XADD {B} 1 f v", [[B.encode(), [[b"1-0", [b"f", b"v"]]]]], f"XLEN {B}"),
    ],
    ids=["pop", "cross-shard", "read"],
)
def test_a_blocked_client_gets_its_element(layout, node, fault, wait, push, reply, length):
    fleet = sharded_fleet(layout)
    for ticks in range(6):
        restore_leader(fleet)
        client = start(fleet, wait, node=node)
        fleet.settle()
        pusher = start(fleet, push, node=3)
        for _ in range(ticks):
            fleet.tick_all()
        fault(fleet)
        assert collect(fleet, pusher, 1) in ([2], [b"1-0"])
        assert (collect(fleet, client, 1), call(fleet, length, f"DEL {B}")) == ([reply], [1, 1]), ticks


@pytest.mark.parametrize("node", [1, 2])
def test_wait_continues_at_the_next_leader(node):
    fleet = sharded_fleet()
    client = start(fleet, f"INCR {B}", "WAIT 3 3000", node=node)
    fleet.settle()
    partition(fleet)
    assert collect(fleet, client, 2) == [1, 2]


def lose_answer(fleet, line):
    """Let node 2 execute a command of node 1's client, and break their link before the answer arrives."""
    client = start(fleet, line)
    fleet.tick_all()
    fleet.tick_all()
    fleet.cut_between(1, 2)
    fleet.settle()
    return client


def test_a_record_survives_a_restart_from_the_image():
    fleet = sharded_fleet("remote")
    client = lose_answer(fleet, f"INCR {B}")
    run(fleet, "BGSAVE", node=2)
    replica = fleet[2].node.shards[1].shard
    wait_for(fleet, lambda: fleet[2].run_jobs() or replica.flushed == replica.applied.index)
    restart(fleet)
    fleet.heal()
    assert collect(fleet, client, 1) + call(fleet, f"GET {B}") == [1, b"1"]


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(
    "limits",
    [
        [(reply_cache, "MAX_RECORDS")],
        [(reply_cache, "MAX_BYTES")],
        [(reply_cache, "MAX_AGE_MS")],
        [(reply_cache, "MAX_RECORDS"), (reply_cache, "MAX_SENDERS")],
        [(reply_recording, "MAX_RECORD_BYTES")],
    ],
)
def test_past_a_limit_the_outcome_is_unknown_and_nothing_runs_twice(limits, monkeypatch):
    for module, name in limits:
        monkeypatch.setattr(module, name, 0)
    fleet = sharded_fleet("remote")
    client = lose_answer(fleet, f"INCR {B}")
    fleet.pass_time(50)
    run(fleet, f"INCR {B2}", node=2)
    fleet.heal()
    assert collect(fleet, client, 1)[0].startswith("UNKNOWN ")
    assert call(fleet, f"GET {B}") == [b"1"]


def test_replicas_record_replies_from_cold_values():
    fleet = sharded_fleet(value_cache_size=1)
    run(fleet, f"MSET {B} {LARGE} {B2} {LARGE}")
    for node in fleet.worlds:
        run(fleet, "BGSAVE", node=node)
    run_with_jobs(fleet, 1000)
    assert all(world.node.memory.value_cache.cold_databases for world in fleet.worlds.values())
    start(fleet, "MULTI", f"APPEND {B} y", f"GETRANGE {B2} 0 1", "EXEC")
    run_with_jobs(fleet, 500)
    for world in fleet.worlds.values():
        records = world.node.shards[1].shard.keyspace.replies.snapshot().records
        assert records[-1].replies == b"*2\r\n:2001\r\n$2\r\nxx\r\n"


@pytest.mark.slow
def test_a_script_that_may_have_blocked_its_leader_is_not_retried():
    fleet = sharded_fleet()
    fleet.down.add(2)
    script, write = start(fleet, f"EVAL {INCR} 1 {B} {B}"), start(fleet, f"INCR {B}")
    fleet.settle()
    fleet[1].node.peer_input.receive_frame(2, Frame(busy="BUSY a script is running"))
    kill(fleet)
    assert collect(fleet, script, 1)[0].startswith("CLUSTERDOWN ")
    assert collect(fleet, write, 1) + call(fleet, f"GET {B}") == [1, b"1"]


def test_a_long_outage_leaves_the_outcome_unknown():
    fleet = sharded_fleet("remote")
    client = lose_answer(fleet, f"INCR {B}")
    fleet.pass_time(4800)
    assert client.replies() == []
    assert collect(fleet, client, 1)[0].startswith("UNKNOWN ")


@pytest.mark.slow
def test_a_write_that_is_proposed_long_after_its_proxy_has_closed_is_recorded():
    fleet = sharded_fleet()
    leader = fleet[2].node.shards[1]
    fleet[2].hold = fleet[3].hold = True
    for _ in range(2):  # the second waits for the entry of the first
        start(fleet, f"INCR {B}")
        fleet.settle()
    requests = [proxy.forwarding.recording.request for proxy in leader.proxies.unanswered]
    for proxy in [*leader.proxies.sessions]:
        leader.proxies.close(*proxy)
    fleet[2].node.raft_tick()
    assert leader.shard.batch.items or leader.shard.queued
    fleet[2].release()
    fleet[3].release()
    fleet.pass_time(500)
    records = [leader.shard.keyspace.replies.find(request, (leader.shard.raft.term, 0)) for request in requests]
    assert [record.count for record in records] == [1, 1]


def test_a_session_keeps_one_record():
    fleet = sharded_fleet()
    run(fleet, *[f"INCR {B}", "PING", f"MSET {A} 1 {B} 1", "DBSIZE"] * 10)
    assert all(1 <= len(world.node.shards[1].shard.keyspace.replies) <= 3 for world in fleet.worlds.values())


def test_the_image_digest_is_that_of_versions_without_records():
    fleet = sharded_fleet()
    run(fleet, f"INCR {B}")
    replica = fleet[2].node.shards[1].shard
    point = shard.FlushPoint(replica.applied, replica.keyspace.meta())
    library = point.keyspace.library
    fields = msgspec.structs.astuple(
        msgspec.structs.replace(point.keyspace, library=msgspec.structs.astuple(library)[:4])
    )
    older = msgspec.msgpack.encode((point.applied, fields[:8]))
    assert point.keyspace.replies.records
    assert digest_of(point, iter(()), {}.get)[-1] == sha256(older).hexdigest()
    replica.keyspace.ledger = Ledger(*(ledger := (None, {2: (7, 1)}, {1: 7})))
    point = shard.FlushPoint(replica.applied, replica.keyspace.meta())
    older = msgspec.msgpack.encode((point.applied, (*fields[:8], ledger)))
    assert digest_of(point, iter(()), {}.get)[-1] == sha256(older).hexdigest()


@pytest.mark.slow
def test_a_follower_bounds_the_memory_for_repeated_reads():
    fleet = sharded_fleet()
    run(fleet, f"SETRANGE {B} {1 << 20} x")
    fleet.cut(3)
    run(fleet, "MULTI", *[f"GETRANGE {B} 1 -1"] * 48, f"INCR {B2}", "EXEC")
    tracemalloc.start()
    try:
        fleet.heal()
        wait_for(fleet, lambda: B2.encode() in fleet[3].node.shards[1].shard.keyspace.database(0))
        assert tracemalloc.get_traced_memory()[1] < 2 * reply_cache.MAX_BYTES
    finally:
        tracemalloc.stop()


def test_an_entry_has_no_more_replies_than_a_shard_keeps():
    fleet, sizes = sharded_fleet(), []
    run(fleet, f"SETRANGE {B} {3 << 20} x")
    fleet[2].node.shards[1].shard.admit_entry = lambda size: not sizes.append(size)
    script = f"redis.call([[INCR]],KEYS[1]);{GET}"
    clients = [start(fleet, f"EVAL {script} 1 {B2} {B}") for _ in range(8)]
    assert [len(collect(fleet, each, 1)[0]) for each in clients] == [(3 << 20) + 1] * 8
    assert max(sizes) < reply_cache.MAX_BYTES


@pytest.mark.slow
def test_a_script_that_the_disk_has_refused_is_not_recorded_as_executed(monkeypatch):
    monkeypatch.setattr(shard, "BATCH_BYTES", 1)
    fleet = sharded_fleet("remote")
    fleet[2].node.shards[1].shard.admit_entry = lambda size: size < len(LARGE)
    client = lose_answer(fleet, f"EVAL return(redis.call([[SET]],KEYS[1],ARGV[1])) 1 {B} {LARGE}\r\nINCR {B2}")
    fleet.heal()
    assert collect(fleet, client, 2)[0][:7] == "UNKNOWN"
    assert call(fleet, f"GET {B}", f"GET {B2}") == [None, b"1"]


def test_a_record_survives_a_reload():
    fleet = sharded_fleet("remote")
    client = lose_answer(fleet, f"INCR {B}")
    assert fleet[2].node.shards[1].lifecycle.reload_keyspace()
    fleet.heal()
    assert collect(fleet, client, 1) + call(fleet, f"GET {B}") == [1, b"1"]


@pytest.mark.parametrize("layout", ["replicated", "remote"])
def test_a_returned_evalsha_does_not_need_eval(layout):
    fleet = sharded_fleet(layout, rename_command="eval lua")
    call(fleet, f"LUA {INCR} 1 {A} {A}")
    assert call(fleet, f"INCR {B}", f"EVALSHA {sha1(INCR.encode()).hexdigest()} 1 {B} {A}") == [1, 2]


@pytest.mark.slow
def test_time_at_a_paused_leader_is_not_time_without_a_leader():
    fleet = sharded_fleet()
    run(fleet, "CLIENT PAUSE 60000 WRITE", node=2)
    client = start(fleet, f"EVAL {INCR} 1 {B} {B}")
    fleet.pass_time(5500)
    assert client.replies() == []
    with deaf(fleet[2].node.shards[1].shard.raft):
        fleet[2].node.shards[1].activate()
        assert collect(fleet, client, 1) == [1]


def test_a_renamed_blocking_read_follows_its_slot():
    fleet = sharded_fleet("remote", rename_command="xread tail")
    client = start(fleet, f"TAIL BLOCK 0 STREAMS {B} $")
    fleet.settle()
    fleet.cut_between(1, 2)
    fleet[1].node.shards[1].forwarder.reroute()
    fleet.settle()
    fleet.heal()
    call(fleet, f"XADD {B} 1 f v")
    assert collect(fleet, client, 1) == [[[B.encode(), [[b"1-0", [b"f", b"v"]]]]]]

"""A transaction that arrives in one read is forwarded as mixed calls, or else behaves as if it had been queued."""

from __future__ import annotations

import pytest

from redraft.levels import MIXED_TRANSACTIONS
from redraft.node.forwarding.forwarder import NO_MULTI_MS
from redraft.node.replica.access import proxy_sessions
from redraft.node.transport.outbox import Outbox
from support.cross_shard import B, C, key_in, prepared, run, sharded_fleet, start

B2 = key_in(1, "other")
OPENING = [b"OK", b"QUEUED"]
SHARED_OR_NOT = pytest.mark.parametrize("write", [f"INCR {B}", f"SETRANGE {B} 0 1"], ids=["shared", "alone"])


@pytest.fixture
def sent(monkeypatch):
    """For each forwarded transaction or batch of them, whether it was sent as mixed calls."""
    found, send = [], Outbox.send_request

    def record(self, peer, request):
        if request.has_multi or request.transaction:
            found.append(request.has_multi)
        send(self, peer, request)

    monkeypatch.setattr(Outbox, "send_request", record)
    return found


def multi(fleet, *lines):
    client = fleet[1].connect()
    client.ask("MULTI", *lines, "EXEC")
    return client


def codes(fleet, client):
    fleet.settle()
    return [str(each).split()[0] if isinstance(each, Exception) else each for each in client.replies()]


@pytest.mark.parametrize("layout", ["replicated", "remote"])
def test_clients_share_a_request(layout, sent):
    fleet = sharded_fleet(layout)
    clients = [multi(fleet, f"INCR {B}") for _ in range(3)]
    assert [codes(fleet, each) for each in clients] == [[*OPENING, [n]] for n in (1, 2, 3)]
    assert sent == [True]


def test_an_older_cluster_gets_the_queue(sent):
    fleet = sharded_fleet()
    fleet[1].node.table.allow(MIXED_TRANSACTIONS - 1)
    assert (codes(fleet, multi(fleet, f"INCR {B}")), sent) == ([*OPENING, [1]], [False])


@SHARED_OR_NOT
def test_a_locked_key_delays_only_its_transaction(write, sent):
    fleet = sharded_fleet()
    with prepared(fleet, f"MSET {B} 0 {C} 0"):
        free, locked = multi(fleet, f"INCR {B2}"), multi(fleet, write)
        assert (codes(fleet, free), codes(fleet, locked)) == ([*OPENING, [1]], OPENING)
    assert (codes(fleet, locked), run(fleet, f"GET {B}"), sent[0]) == ([[1]], [b"1"], True)


@SHARED_OR_NOT
def test_after_a_refusal_transactions_are_queued_for_a_while(write, sent):
    fleet = sharded_fleet("remote")
    run(fleet, "CLIENT PAUSE 500 WRITE", node=2)
    assert codes(fleet, client := multi(fleet, write)) == codes(fleet, multi(fleet, write)) == OPENING
    fleet.pass_time(NO_MULTI_MS)
    multi(fleet, write)
    assert (codes(fleet, client), sent) == ([[1]], [True, False, False, True])


@SHARED_OR_NOT
@pytest.mark.parametrize("setting", ["maxmemory", "min-replicas-to-write"])
def test_the_leaders_limits_abort_it(write, setting):
    fleet = sharded_fleet("remote")
    run(fleet, f"SET {B2} x", f"CONFIG SET {setting} 1", node=2)
    assert codes(fleet, multi(fleet, write))[-1] == "EXECABORT"
    assert run(fleet, f"GET {B}") == [None]


def test_watches_and_permissions_hold():
    fleet = sharded_fleet()
    run(fleet, f"ACL SETUSER limited on nopass +@all ~{B2}")
    watcher, limited = start(fleet, f"WATCH {B}"), start(fleet, "AUTH limited any")
    assert codes(fleet, watcher) == codes(fleet, limited) == [b"OK"]
    assert codes(fleet, multi(fleet, f"INCR {B}")) == [*OPENING, [1]]
    for client in watcher, limited:
        client.ask("MULTI", f"INCR {B}", "EXEC")
    assert (codes(fleet, watcher), codes(fleet, limited)) == ([*OPENING, None], [b"OK", "NOPERM", "EXECABORT"])


def test_the_clients_node_counts_errors_inside_it(sent):
    fleet = sharded_fleet()
    codes(fleet, multi(fleet, f"SET {B} x", f"INCR {B}"))
    assert (fleet[1].node.stats.recorder.errors(), sent) == ({"ERR": 1}, [True])


def test_replicas_record_reads_before_and_after_a_waiter_is_served():
    fleet = sharded_fleet()
    run(fleet, f"BLPOP {B} 0", node=2)
    client = multi(fleet, f"RPUSH {B} x", f"LLEN {B}", "EXEC", "MULTI", f"LLEN {B}", f"INCR {B2}")
    assert codes(fleet, client)[3::4] == [[1, 1], [0, 1]]
    fleet.pass_time(50)
    for world in fleet.worlds.values():
        assert world.node.shards[1].shard.keyspace.replies.snapshot().records[-1].replies == client.raw


@SHARED_OR_NOT
def test_an_unknown_outcome_is_the_reply_to_exec(write):
    fleet = sharded_fleet("remote")
    client = multi(fleet, write)
    fleet.tick_all()
    fleet.cut_between(1, 2)
    fleet.pass_time(5500)
    assert codes(fleet, client) == [*OPENING, "UNKNOWN"]


def test_an_oversized_answer_is_the_reply_to_exec(monkeypatch):
    fleet = sharded_fleet("remote")
    monkeypatch.setattr(proxy_sessions, "MAX_ANSWER_BYTES", 1)
    assert codes(fleet, multi(fleet, f"GETSET {B} x")) == [*OPENING, "ERR"]

"""Cross-shard commands are counted, timed and limited for the client that sent them."""

from __future__ import annotations

import re

import pytest

from redraft.features.monitoring.metrics import scrape
from redraft.node.sessions import memory_limits
from redraft.resp import budget
from support.cross_shard import LAYOUTS, A, B, C, D, key_in, sharded_fleet
from support.fleet import say
from support.processes import ReplyError
from support.world import World

TOO_LARGE = ReplyError(budget.TOO_LARGE)
VALUE_BYTES = 100_000
WORKLOAD = [
    [f"MSET {A} 1 {B} x {C} 3", f"MGET {A} {B} {D}"],
    *[[f"INCR {A}", f"INCR {B}", f"INCR {C}"], [f"LLEN {A}", f"LLEN {D}"]] * 2,
    ["MULTI", f"LPOP {A}", f"INCR {A}", f"DEL {C} {D}", "EXEC"],
    ["MULTI", f"SETRANGE {C} 0 x", "PING", f"INCR {B}", f"GET {A}", "EXEC"],
    [f"WATCH {A} {B}", f"INCR {A}", "MULTI", f"GET {B}", "EXEC"],
    ["MULTI", f"GET {A}", f"GET {B}", "GET", "EXEC"],
    ["DBSIZE"],
]


@pytest.fixture(params=LAYOUTS)
def fleet(request):
    return sharded_fleet(request.param)


def transactions(fleet, node):
    [text] = say(fleet, fleet[node].connect(), "INFO transactions")
    return {name: int(value) for name, value in re.findall(r"cross_shard_(\w+):(\d+)", text.decode())}


@pytest.mark.slow(quick_cases=1)
def test_the_clients_node_counts_as_a_single_shard_does(fleet):
    def counts(send):
        for lines in [["CONFIG RESETSTAT"], *WORKLOAD]:
            send(*lines)
        text = re.sub(r"usec\w*=[\d.]+,", "", send("INFO everything")[0].decode())
        return set(re.findall(r"(?:cmdstat_|errorstat_|total_commands|total_error)\S+", text))

    client = fleet[1].connect()
    assert counts(lambda *lines: say(fleet, client, *lines)) == counts(World().connect().pipeline)


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("other", [f"GET {A}", f"SET {A} 1", f"SETRANGE {A} 0 x"], ids=["read", "write", "speculative"])
def test_a_slow_command_is_logged_once_with_its_client(fleet, monkeypatch, other):
    for world in fleet.worlds.values():

        def slow(_, argv, clock=world.clock):
            clock.ns += 20_000_000 * (argv[1] == B.encode())
            return 0

        monkeypatch.setattr(world.node.table.by_name[b"strlen"], "handler", slow)
        monkeypatch.setattr(world.node.table.by_name[b"strlen"], "run", None)
    fleet[1].connect("10.0.0.1:1").ask(other, f"STRLEN {key_in(1, 'other')}")
    say(fleet, fleet[1].connect("10.0.0.2:1"), other, f"STRLEN {B}")
    [[entry]] = say(fleet, fleet[1].connect(), "SLOWLOG GET")
    assert entry[2:5] == [20_000, [b"STRLEN", B.encode()], b"10.0.0.2:1"]


@pytest.fixture
def small_fleet(fleet, monkeypatch):
    """The reply limit is ten times the value of B or C."""
    say(fleet, fleet[1].connect(), *[f"SETRANGE {key} {VALUE_BYTES - 1} x" for key in (B, C)])
    monkeypatch.setattr(budget, "UNMETERED_BYTES", 1000)
    monkeypatch.setattr(memory_limits, "MIN_REPLY_LIMIT_BYTES", 10 * VALUE_BYTES + 500)
    monkeypatch.setattr(memory_limits, "REPLY_COPIES", budget.UNLIMITED)
    return fleet


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("other", [f"GET {A}", f"SET {A} 1", f"SETRANGE {A} 0 x"], ids=["read", "write", "speculative"])
def test_excess_replies_are_refused_only_for_their_client(small_fleet, other):
    greedy, modest = small_fleet[1].connect(), small_fleet[1].connect()
    greedy.ask("MULTI", other, *[f"GET {B}", f"GET {C}"] * 20, "EXEC")
    assert say(small_fleet, modest, other, f"GETRANGE {B} 1 5000")[1] == bytes(5000)
    replies = greedy.replies()[-1][1:]
    assert (len(replies), replies.count(TOO_LARGE)) == (40, 30)


def test_info_counts_operations_and_lock_waits_until_reset():
    fleet = sharded_fleet()
    fleet[2].connect().ask(f"MSET {A} 2 {B} 2")
    say(fleet, fleet[1].connect(), f"MSET {A} 1 {B} 1")
    say(fleet, fleet[1].connect(), f"MGET {A} {B}")
    found = transactions(fleet, 1)
    assert (found["commits"], found["reads"], found["retries"]) == (1, 1, 0)
    assert found["lock_waits"] >= 1
    fleet.pass_time(100)  # followers learn of the last commit
    say(fleet, fleet[1].connect(), "CONFIG RESETSTAT")
    assert set(transactions(fleet, 1).values()) == {0}


def test_an_undecided_transaction_ages_until_it_is_recovered():
    fleet = sharded_fleet("remote")
    fleet[1].connect().ask(f"MSET {B} 1 {C} 1")
    for _ in range(50):
        if not fleet[3].node.shards[2].shard.keyspace.ledger.keyed:
            fleet.tick_all()
    fleet.kill(3)
    fleet.pass_time(2000)
    found = transactions(fleet, 2)
    assert (found["undecided"], found["oldest_undecided_ms"]) == (1, 2000)
    metrics = {each.metric.name: each.samples for each in scrape(fleet[2].node) if each}
    assert metrics["redraft_cross_shard_oldest_undecided_seconds"] == [((), 2)]
    [status] = say(fleet, fleet[2].connect(), "REDRAFT STATUS")
    assert status[status.index(b"oldest-undecided-ms") + 1] == 2000
    fleet.start(3)
    fleet.pass_time(1000)
    assert transactions(fleet, 2)["oldest_undecided_ms"] == 0

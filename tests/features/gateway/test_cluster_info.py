"""INFO at a gateway describes the cluster. The keys `a` and `b` are in different shards."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.features.monitoring.cluster_info import collector, figures
from redraft.levels import NEWEST
from support.fleet import say
from support.gateways import GatewayFleet
from support.shards import ShardedWorld, run_with_jobs
from support.world import Client


@pytest.fixture
def fleet(monkeypatch: pytest.MonkeyPatch) -> GatewayFleet:
    monkeypatch.setattr(collector, "MIN_ROUND_GAP_NS", 0)
    return GatewayFleet(ShardedWorld, cluster_secret="secret")


def parsed(reply: object) -> dict[str, str]:
    assert isinstance(reply, bytes), reply
    return dict(line.split(":", 1) for line in reply.decode().splitlines() if ":" in line)


def info(fleet: GatewayFleet, client: Client, sections: str = "all") -> dict[str, str]:
    (reply,) = say(fleet, client, f"INFO {sections}")
    return parsed(reply)


def calls(fields: dict[str, str], name: str) -> int:
    return int(fields.get(f"cmdstat_{name}", "calls=0").split(",")[0].removeprefix("calls="))


def test_keys_and_memory_count_each_shard_once(fleet: GatewayFleet) -> None:
    for world in fleet.worlds.values():
        say(fleet, world.connect(), "CONFIG SET maxmemory 64mb")
    client = fleet.add_gateway().connect()
    value = "x" * 50_000
    replies = say(fleet, client, f"MSET a {value} b {value}", "SELECT 3", "SET c 1 EX 100", "INFO")
    seen, of_member = parsed(replies[-1]), info(fleet, fleet[1].connect())
    assert seen["db0"] == "keys=2,expires=0,avg_ttl=0"
    assert seen["db3"].startswith("keys=1,expires=1,")
    assert 100_000 < int(seen["used_memory_dataset"]) == int(of_member["used_memory_dataset"]) < 102_000
    assert (seen["maxmemory"], seen["maxmemory_human"]) == (str(64 << 20), "64.00M")
    assert seen["mem_fragmentation_ratio"] == of_member["mem_fragmentation_ratio"]
    stats = say(fleet, client, "MEMORY STATS")[0]
    assert stats[stats.index(b"keys.count") + 1] == 3


def test_memory_is_that_of_the_fullest_member_scaled_to_all_shards(fleet: GatewayFleet) -> None:
    for line in (
        "CONFIG SET auto-rebalance no",
        "CONFIG SET replicas 1",
        "REDRAFT REPLICAS 1 1 FORCE",
        "REDRAFT REPLICAS 2 2 FORCE",
    ):
        fleet[1].connect().ask(line)
        run_with_jobs(fleet, 3000)
    held = [[shard.shard.has_data for shard in world.node.shards] for world in fleet.worlds.values()]
    assert held == [[True, False], [False, True], [False, False]]
    for world in fleet.worlds.values():
        say(fleet, world.connect(), "CONFIG SET maxmemory 1000000")
    client = fleet.add_gateway().connect()
    say(fleet, client, f"SET a {'x' * 300_000}", f"SET b {'x' * 100_000}")
    seen = info(fleet, client)
    assert seen["db0"].startswith("keys=2,")
    assert int(seen["used_memory_dataset"]) == pytest.approx(400_000, rel=0.01)
    assert int(seen["used_memory_dataset"]) / int(seen["maxmemory"]) == pytest.approx(0.3, rel=0.01)


@pytest.mark.parametrize(
    ("lines", "counts", "hits", "errors"),
    [
        (["SET a 1", "GET a", "GET b"], {"set": 1, "get": 2}, (1, 1), 0),
        (["MSET a 1 b 2", "MGET a b"], {"mset": 1, "mget": 1}, (2, 0), 0),
        (["MULTI", "INCR a", "INCR a", "EXEC"], {"multi": 1, "incr": 2, "exec": 1}, (0, 0), 0),
        (["MULTI", "INCR a", "INCR b", "EXEC"], {"multi": 1, "incr": 2, "exec": 1}, (0, 0), 0),
        (["SET a 1", "GETSET a 2"], {"set": 1, "getset": 1}, (1, 0), 0),
        (["EVAL return(redis.call('incr',KEYS[1])) 1 a"], {"eval": 1, "incr": 1}, (0, 0), 0),
        (["RPUSH a 1", "BLPOP a 0"], {"rpush": 1, "blpop": 1}, (0, 0), 0),
        (["SET a x", "INCR a", "ECHO hi"], {"set": 1, "incr": 1, "echo": 1}, (0, 0), 1),
    ],
)
@pytest.mark.parametrize("sender", ["this gateway", "another gateway", "follower"])
def test_a_command_counts_once_wherever_it_enters(
    fleet: GatewayFleet, sender: str, lines: list[str], counts: dict[str, int], hits: tuple[int, int], errors: int
) -> None:
    gateway, other = fleet.add_gateway(), fleet.add_gateway()
    observer = gateway.connect()
    assert say(fleet, observer, "CONFIG RESETSTAT") == [b"OK"]
    client = {"this gateway": gateway, "another gateway": other, "follower": fleet[2]}[sender].connect()
    for line in lines:
        say(fleet, client, line)
    fleet.pass_time(1100)
    seen = info(fleet, observer)
    assert {name: calls(seen, name) for name in counts} == counts
    assert int(seen["total_commands_processed"]) == sum(counts.values()) + 1  # INFO itself
    assert (int(seen["keyspace_hits"]), int(seen["keyspace_misses"])) == hits
    assert int(seen["total_error_replies"]) == errors
    assert seen.get("errorstat_ERR") == ("count=1" if errors else None)


def test_a_gateway_has_its_own_figures_under_other_names(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    say(fleet, client, "INCR a")
    say(fleet, fleet[1].connect(), "INCR a", "INCR a")
    seen = info(fleet, client)
    assert calls(seen, "incr") == 3
    assert seen["gateway_cmdstat_incr"].startswith("calls=1,")
    assert (seen["gateway_members"], seen["gateway_members_responding"], seen["connected_clients"]) == ("3", "3", "1")
    assert "gateway_cmdstat_incr" not in info(fleet, client, "")
    assert not [name for name in info(fleet, fleet[1].connect()) if name.startswith("gateway_")]
    assert say(fleet, client, "LATENCY HISTOGRAM incr")[0][1][:2] == [b"calls", 3]


def test_counters_do_not_fall_when_a_member_restarts_or_is_reset(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    say(fleet, client, "SET short 1 PX 100", *["INCR a"] * 5)
    fleet.pass_time(1000)
    assert (calls(seen := info(fleet, client), "incr"), seen["expired_keys"]) == (5, "1")
    say(fleet, fleet[1].connect(), "CONFIG RESETSTAT")
    say(fleet, client, "INCR a")
    assert calls(info(fleet, client), "incr") == 6
    fleet.kill(1)
    fleet.pass_time(3000)
    say(fleet, client, "INCR a")
    seen = info(fleet, client)
    assert (calls(seen, "incr"), seen["expired_keys"], seen["gateway_members_responding"]) == (7, "1", "2")
    assert seen["db0"].startswith("keys=1,")


def test_a_reset_at_a_gateway_leaves_the_counts_of_the_members(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    replies = say(fleet, client, "INCR a", "CONFIG RESETSTAT", "INCR a", "INFO commandstats")
    assert calls(parsed(replies[-1]), "incr") == 1
    assert calls(info(fleet, fleet[1].connect()), "incr") == 2


def test_concurrent_callers_share_their_queries(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway()
    clients = [gateway.connect() for _ in range(50)]
    with mock.patch.object(collector, "node_figures", wraps=collector.node_figures) as reports:
        for client in clients:
            client.ask("INFO")
        fleet.settle()
        assert say(fleet, clients[0], "INFO server clients replication")
    assert all(len(client.replies()) == 1 for client in clients[1:])
    assert reports.call_count == 2 * 4  # two rounds of three members and the gateway


def test_a_silent_member_delays_only_the_first_caller(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway()
    client = gateway.connect()
    say(fleet, client, "SET a 1")
    fleet.stalled.add((gateway, 3))
    assert say(fleet, client, "INFO") == []
    fleet.pass_time(1100)
    assert parsed(*client.replies())["db0"].startswith("keys=1,")
    assert info(fleet, client)["gateway_members_responding"] == "2"
    fleet.stalled.clear()
    info(fleet, client)
    assert info(fleet, client)["gateway_members_responding"] == "3"


def test_a_gateway_without_members_reports_what_it_last_knew(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway()
    client = gateway.connect()
    say(fleet, client, "SET a 1", "INFO")
    for member in fleet.worlds:
        fleet.unlink(gateway, member)
    seen = info(fleet, client)
    assert (seen["db0"], seen["gateway_members_responding"], seen["loading"]) == (
        "keys=1,expires=0,avg_ttl=0",
        "0",
        "0",
    )


def test_info_in_a_transaction_describes_the_cluster(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()
    (echo, reply) = say(fleet, client, "SET a 1", "MULTI", "ECHO hi", "INFO keyspace", "EXEC")[-1]
    assert (echo, parsed(reply)) == (b"hi", {"db0": "keys=1,expires=0,avg_ttl=0"})


def test_a_late_member_has_one_query_at_a_time(fleet: GatewayFleet) -> None:
    gateway = fleet.add_gateway()
    client = gateway.connect()
    fleet.stalled.add((gateway, 3))
    say(fleet, client, "INFO")
    fleet.pass_time(1100)
    client.replies()
    for _ in range(10):
        info(fleet, client)
    with mock.patch.object(collector, "node_figures", wraps=collector.node_figures) as reports:
        fleet.stalled.clear()
        fleet.settle()
    assert reports.call_count == 2  # the query that it missed, and one more


def test_rounds_pause_in_proportion_to_their_cost(fleet: GatewayFleet) -> None:
    client = fleet.add_gateway().connect()

    def slow_report(node):
        node.clock.ns += 15_000_000
        return []

    with mock.patch.object(figures, "replica_keys", slow_report):
        info(fleet, client)
    assert say(fleet, client, "INFO") == []
    fleet.pass_time(100)
    assert client.replies() == []
    fleet.pass_time(100)
    assert len(client.replies()) == 1


def test_before_all_members_are_upgraded_a_gateway_counts_its_own_commands(
    fleet: GatewayFleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(collector, "GATEWAY_ADMINISTRATION", NEWEST + 1)
    client = fleet.add_gateway().connect()
    say(fleet, client, "INCR a")
    say(fleet, fleet[1].connect(), "INCR a")
    assert calls(info(fleet, client), "incr") == 1

"""A cluster that began with one shard changes its number of replicas, and spreads over its nodes."""

import json

import pytest

from redraft.keyspace.keyspace import Keyspace
from redraft.sharding.placement import auto_split
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.gateways import GatewayFleet
from support.shards import OneShardWorld, know_each_other, run_with_jobs


@pytest.fixture(autouse=True)
def frequent_checks(monkeypatch):
    monkeypatch.setattr(auto_split, "CHECK_INTERVAL_TICKS", 2)


def cluster(size, tag="", **settings):
    fleet = Fleet(size, world=OneShardWorld, **settings)
    if size > 1:
        fleet.elect()
    know_each_other(fleet)
    assert run(fleet, "MSET " + " ".join(f"{tag}k{each} {each:0500}" for each in range(100))) == b"OK"
    return fleet


def run(fleet, line, node=1):
    client = fleet[node].connect()
    replies = say(fleet, client, line)
    for _ in range(100):
        if replies := replies or client.replies():
            break
        run_with_jobs(fleet, RAFT_TICK_MS)
    return replies[0]


def converge(fleet):
    for _ in range(40):
        table = fleet[1].node.config.metadata
        run_with_jobs(fleet, 1500)
        if table is fleet[1].node.config.metadata and not any(each.leaving for each in table.shards.values()):
            return table
    raise AssertionError("the metadata keeps changing")


def keys_held(fleet):
    nodes = [world.node for node, world in fleet.worlds.items() if node not in fleet.down]
    return sorted(sum(each.shard.keyspace.statistics()["keys"] for each in node.shards) for node in nodes)


@pytest.mark.slow
def test_replicas_goes_down_and_up_and_every_node_keeps_serving():
    fleet = cluster(5)
    assert run(fleet, "CONFIG GET replicas")[1] == b"all"
    for value, copies, tolerated, note in [
        (3, 3, 1, "without more shards"),
        (1, 1, 0, "no fault tolerance"),
        ("all", 5, 2, "every node holds all data"),
    ]:
        assert run(fleet, f"CONFIG SET replicas {value}", 2) == b"OK"
        converge(fleet)
        assert keys_held(fleet) == [0] * (5 - copies) + [100] * copies
        for node in fleet.worlds:
            assert run(fleet, "CONFIG GET replicas", node)[1].decode() == str(value)
            assert run(fleet, "DBSIZE", node) == 100
            assert run(fleet, f"SET k1 {node}", node) == b"OK"
            assert run(fleet, "EVAL return(redis.call('GET','k1')) 0", node) == b"%d" % node
        view = json.loads(run(fleet, "REDRAFT OVERVIEW"))
        assert (view["tolerated-failures"], view["problems"]) == (tolerated, [])
        assert note in view["notes"][0]


def test_lowering_replicas_drops_the_unreachable_ones():
    fleet = cluster(5)
    fleet.kill(2)
    assert json.loads(run(fleet, "REDRAFT OVERVIEW"))["tolerated-failures"] == 1
    run(fleet, "CONFIG SET replicas 3")
    converge(fleet)
    assert keys_held(fleet) == [0, 100, 100, 100]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("line", ["replicas 0", "replicas 10", "replicas some", "replicas 2 timeout 5"])
def test_a_bad_change_of_replicas_changes_nothing(line):
    fleet = cluster(1)
    assert "ERR CONFIG SET" in str(run(fleet, f"CONFIG SET {line}"))
    assert (fleet[1].node.config.metadata.copies, fleet[1].settings.timeout) == (0, 0)


@pytest.mark.slow
def test_a_placement_that_would_be_undone_is_refused():
    fleet = cluster(3)
    run(fleet, "CONFIG SET replicas 1")
    run(fleet, "REDRAFT SPLIT 1 INTO 3")
    shards = converge(fleet).shards
    assert "replicas is 1" in str(run(fleet, "REDRAFT REPLICAS 1 1 2 3"))
    assert "unevenly" in str(run(fleet, f"REDRAFT REPLICAS 1 {shards[2].replicas[0]}"))
    run(fleet, "REDRAFT CONFIGURE auto-rebalance no")
    assert run(fleet, "REDRAFT REPLICAS 1 1 2 3", 2) == b"OK"
    assert converge(fleet).shards[1].replicas == (1, 2, 3)


@pytest.mark.slow
@pytest.mark.parametrize(("size", "most_keys"), [(4, 86), (6, 57)])
def test_data_spreads_while_clients_see_a_standalone_server(size, most_keys):
    fleet = cluster(size, recommended="yes", auto_spread=5000, advertise_cluster="yes")
    converge(fleet)
    assert sum(keys_held(fleet)) == 300
    assert max(keys_held(fleet)) <= most_keys
    assert b"cluster_enabled:0" in run(fleet, "INFO cluster", size)
    assert "auto-spread would split" in str(run(fleet, "REDRAFT MERGE 1 2"))
    run(fleet, "REDRAFT CONFIGURE replicas all")
    assert len(run(fleet, "REDRAFT MERGE 1 2")) == 1


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("size", "tag", "limit"), [(3, "", 5000), (4, "", "1mb"), (4, "{tag}", 5000)])
def test_a_shard_stays_whole_if_a_split_gains_nothing(size, tag, limit):
    assert len(converge(cluster(size, tag, recommended="yes", auto_spread=limit)).shards) == 1


def test_the_first_split_is_left_to_the_operator_if_it_would_bring_crossslot_errors():
    fleet = cluster(4, recommended="yes", auto_spread=5000, redirect="moved")
    assert len(converge(fleet).shards) == 1
    run(fleet, "REDRAFT SPLIT 1 INTO 2")
    verdicts = []
    fleet[1].node.placement.auto_split.check_merge(1, 2, verdicts.append)
    fleet.pass_time(RAFT_TICK_MS)
    assert verdicts == [""]


@pytest.mark.slow
def test_a_merge_is_refused_while_migrated_keys_await_deletion(monkeypatch):
    fleet = cluster(4, recommended="yes", auto_spread=5000)
    converge(fleet)
    monkeypatch.setattr(Keyspace, "hidden", lambda _: frozenset({0}))
    assert "auto-spread would split" in str(run(fleet, "REDRAFT MERGE 1 2"))


def test_config_set_is_refused_where_the_own_option_would_win():
    fleet = cluster(1, recommended="yes")
    assert "own configuration sets recommended" in str(run(fleet, "CONFIG SET recommended no"))
    assert run(fleet, "CONFIG SET recommended yes") == b"OK"


def test_tolerated_failures_count_the_metadata_group():
    fleet = cluster(5, recommended="yes", cluster_secret="s")
    holders = converge(fleet).shards[1].replicas
    for node in fleet.worlds.keys() - holders:
        fleet.kill(node)
    assert json.loads(run(fleet, "REDRAFT OVERVIEW", holders[0]))["tolerated-failures"] == 0
    fleet.kill(holders[2])
    assert "'config|set' is unavailable" in str(run(fleet, "CONFIG SET replicas 3", holders[0]))


def test_removing_a_stored_value_restores_the_nodes_own():
    fleet = cluster(3, auto_spread="2mb")
    run(fleet, "CONFIG SET auto-spread 0")
    assert "differs: 0 at node 1," in json.loads(run(fleet, "REDRAFT OVERVIEW"))["warnings"][-1]
    run(fleet, "REDRAFT CONFIGURE auto-spread 0")
    assert fleet[1].settings.auto_spread == 0
    run(fleet, "REDRAFT UNCONFIGURE auto-spread")
    assert fleet[1].settings.auto_spread == 2 << 20
    assert "'nosuch'" in str(run(fleet, "REDRAFT UNCONFIGURE nosuch"))
    assert "'all'" in str(run(fleet, "CONFIG SET replicas x"))


def test_members_and_gateways_follow_the_settings_and_differences_are_reported():
    fleet = GatewayFleet(OneShardWorld, databases=32, redirect="moved")
    gateway = fleet.add_gateway(once_limit=7)
    assert (gateway.settings.databases, gateway.settings.redirect) == (32, "proxy")
    assert run(fleet, "REDRAFT CONFIGURE once-limit 5 once-window 6 redirect proxy")[-1] == [1, 2, 3]
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert [(each.settings.once_limit, each.settings.once_window) for each in (fleet[3], gateway)] == [(5, 6), (7, 6)]
    run(fleet, "CONFIG SET once-window 9", 2)
    warning = json.loads(run(fleet, "REDRAFT OVERVIEW"))["warnings"][-1]
    assert warning == "once-window differs: 6 at node 1,3 and gateway 10.0.0.99:6379, 9 at node 2"
    assert "send it by itself" in str(say(fleet, gateway.connect(), "CONFIG SET replicas 2 once-window 1"))
    assert "own requirepass" in str(run(fleet, "REDRAFT CONFIGURE requirepass x"))
    for name in ("databases", "enable-debug-command"):
        assert "cannot change at run time" in str(run(fleet, f"REDRAFT UNCONFIGURE {name}"))
    assert run(fleet, "REDRAFT UNCONFIGURE once-window") == b"OK"
    fleet.pass_time(2 * RAFT_TICK_MS)
    assert fleet[2].settings.once_window == gateway.settings.once_window == 3600


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("settings", "copies"), [({"replicas": 1}, 3), ({"min_replicas_to_write": 3}, 4)])
def test_recommended_keeps_the_replicas_that_writes_need(settings, copies):
    fleet = cluster(5, **settings)
    assert run(fleet, "CONFIG SET recommended yes") == b"OK"
    assert converge(fleet).copies == copies
    assert ("would refuse all writes" in str(run(fleet, "CONFIG SET replicas 3"))) == (copies == 4)

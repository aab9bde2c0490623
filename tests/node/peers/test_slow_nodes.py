"""A node that is far slower than a majority gives up its leaderships, is named, and returns without flapping."""

from __future__ import annotations

import pytest

from redraft.cluster.reports import CPU, DISK
from redraft.features.monitoring.cluster_view import gather_view
from redraft.features.monitoring.metrics import scrape
from redraft.node.base.process_info import Delay, NoProcess
from redraft.node.peers import slow_nodes
from support.cross_shard import A, run
from support.work import balanced_fleet


class Machine(NoProcess):
    def __init__(self):
        self.delays = {DISK: Delay(), CPU: Delay(10, 10)}
        self.probes = 0
        self.used_seconds = 0

    def probe(self, cause):
        self.probes += 1
        return self.delays[cause]

    def cpu_seconds(self):
        return {"user": self.used_seconds}


def cluster(shards):
    fleet = balanced_fleet(3, shards)
    for world in fleet.worlds.values():
        world.node.process = Machine()
    return fleet


def set_disks(fleet, *delays_ms):
    for world, delay_ms in zip(fleet.worlds.values(), delays_ms, strict=True):
        world.node.process.delays[DISK] = Delay(delay_ms, delay_ms)
        world.node.disk.has_synced_slowly = delay_ms > 30


def wait(fleet, seconds):
    for _ in range(2 * seconds):
        fleet.pass_time(500)
        for world in fleet.worlds.values():
            world.run_jobs()
    fleet.settle()


def leaders(fleet):
    """Of the metadata group and each shard."""
    return [raft.leader_id for raft in fleet[2].node.rafts.values()]


def terms(fleet):
    return [raft.term for raft in fleet[2].node.rafts.values()]


def slow(fleet):
    known = [world.node.network.slow_nodes.causes for world in fleet.worlds.values()]
    assert known == known[:1] * 3
    return known[0]


def probes(fleet):
    return [world.node.process.probes for world in fleet.worlds.values()]


@pytest.mark.slow
@pytest.mark.parametrize(("shards", "relieved"), [(1, [2]), (6, [2, 2, 3, 3, 2, 3])])
def test_a_slow_node_spreads_its_groups_over_the_others_and_gets_its_shards_back(shards, relieved):
    fleet = cluster(shards)
    wait(fleet, 13)
    before = leaders(fleet)
    assert fleet[1].node.shards[-1].is_quiesced
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 8)
    assert (slow(fleet), leaders(fleet)) == ({1: DISK}, [2, *relieved])
    settled = terms(fleet)
    wait(fleet, 30)
    set_disks(fleet, 1, 1, 1)
    wait(fleet, 10)
    assert terms(fleet) == settled
    wait(fleet, 22)
    assert (slow(fleet), leaders(fleet)[1:]) == ({}, before[1:])
    probed = probes(fleet)
    wait(fleet, 10)
    assert probes(fleet) == probed


@pytest.mark.slow
@pytest.mark.parametrize(("offsets_ms", "possible"), [((5000, -5000), {2, 3}), ((5000, 0), {3}), ((0, 5000), {2})])
def test_a_node_with_a_skewed_clock_leads_if_the_only_other_choice_is_slow(offsets_ms, possible, caplog):
    fleet = cluster(3)
    for node, offset_ms in zip((2, 3), offsets_ms, strict=True):
        fleet[node].clock.wall_ms += offset_ms
    wait(fleet, 5)
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 10)
    assert {*leaders(fleet)[1:]} <= possible
    caplog.clear()
    wait(fleet, 20)
    assert "transferring leadership" not in caplog.text
    assert all(shard.is_quiesced for world in fleet.worlds.values() for shard in world.node.shards[1:])
    set_disks(fleet, 1, 1, 1)
    wait(fleet, 40)
    assert {*leaders(fleet)[1:]} <= {1, *(node for node in (2, 3) if not offsets_ms[node - 2])}


@pytest.mark.slow
def test_a_node_with_a_skewed_clock_takes_the_shards_that_no_other_can(monkeypatch):
    fleet = cluster(6)
    fleet[2].clock.wall_ms += 5000
    wait(fleet, 5)
    led = [raft for raft in [*fleet[1].node.rafts.values()][1:] if raft.leader is not None]
    for raft in led:
        monkeypatch.setattr(raft, "amnesiac_peers", {3})
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 10)
    assert len(led) > 1
    assert not any(raft.leader for raft in led)


@pytest.mark.slow
def test_a_skewed_leader_lets_its_shards_quiesce_if_the_only_fit_peer_is_silent(monkeypatch):
    fleet = cluster(3)
    wait(fleet, 13)
    node = fleet[2].node
    monkeypatch.setattr(node.network.slow_nodes, "causes", {1: DISK})
    monkeypatch.setattr(node.network.members, "is_reachable", lambda peer: peer != 3)
    before = terms(fleet)
    fleet[2].clock.wall_ms += 5000
    wait(fleet, 5)
    assert node.network.clock_offsets.is_skewed
    assert 2 in leaders(fleet)[2:]
    assert terms(fleet) == before
    assert all(shard.is_quiesced for shard in node.shards[1:])


@pytest.mark.parametrize("fault", ["silent", "full"])
def test_a_node_with_a_skewed_clock_is_a_better_candidate_than_a_silent_or_full_one(fault, monkeypatch):
    fleet = cluster(1)
    fleet[2].clock.wall_ms += 5000
    wait(fleet, 5)
    node, first = fleet[1].node, fleet[1].node.shards[0]
    assert [peer for _, peer in first.leadership.transfer_candidates(first.shard.raft)] == [3, 2]
    if fault == "silent":
        monkeypatch.setattr(node.network.members, "is_reachable", lambda peer: peer != 3)
    else:
        monkeypatch.setattr(node.disk, "full_nodes", frozenset({3}))
    assert [peer for _, peer in first.leadership.transfer_candidates(first.shard.raft)] == [2, 3]


@pytest.mark.slow
def test_the_balancer_does_not_transfer_to_a_silent_node_that_has_caught_up(monkeypatch):
    fleet = cluster(3)
    wait(fleet, 13)
    before = leaders(fleet)
    node = fleet[1].node
    moved = next(shard for shard in fleet[3].node.shards if shard.shard.raft.leader is not None)
    moved.activate()
    moved.leadership.transfer_leadership(moved.shard.raft, 1)
    wait(fleet, 2)
    displaced = leaders(fleet)
    assert 3 not in displaced[1:]
    with monkeypatch.context() as patch:
        patch.setattr(node.network.members, "is_reachable", lambda peer: peer != 3)
        wait(fleet, 25)
        assert leaders(fleet) == displaced
    wait(fleet, 12)
    assert leaders(fleet) == before


@pytest.mark.slow
def test_a_node_that_recovers_with_a_skewed_clock_does_not_ask_for_the_only_shard():
    fleet = cluster(1)
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 10)
    before = terms(fleet)
    fleet[1].clock.wall_ms += 5000
    set_disks(fleet, 1, 1, 1)
    wait(fleet, 32)
    assert (slow(fleet), terms(fleet)) == ({}, before)


@pytest.mark.slow
@pytest.mark.parametrize("is_deferred", [False, True])
@pytest.mark.parametrize("skewed", [2, 3])
def test_the_only_shard_returns_although_a_peer_has_a_skewed_clock(skewed, is_deferred, monkeypatch):
    fleet = cluster(1)
    monkeypatch.setattr(fleet[1].node.shards[0].leadership, "_delays_transfer", lambda: is_deferred)
    fleet[skewed].clock.wall_ms += 5000
    wait(fleet, 5)
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 10)
    assert leaders(fleet)[1] == 5 - skewed
    set_disks(fleet, 1, 1, 1)
    wait(fleet, 32)
    assert leaders(fleet)[1] == 1


@pytest.mark.slow
@pytest.mark.parametrize("delays_ms", [(1000, 1000, 1000), (1000, 500, 400), (1000, 1000, 1), (29, 0, 0)])
def test_no_leader_moves_without_a_much_faster_majority(delays_ms):
    fleet = cluster(3)
    before = terms(fleet)
    for _ in range(10):
        set_disks(fleet, *delays_ms)
        fleet[1].node.disk.has_synced_slowly = True
        wait(fleet, 2)
    assert (slow(fleet), terms(fleet)) == ({}, before)
    assert max(probes(fleet)) <= 9


@pytest.mark.slow
def test_a_brief_slowdown_or_a_wait_for_the_gil_moves_no_leader():
    fleet = cluster(1)
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 2)
    fleet[1].node.process.delays[DISK] = Delay(0, 1000)
    wait(fleet, 10)
    assert (slow(fleet), leaders(fleet)) == ({}, [1, 1])


@pytest.mark.slow
def test_one_slow_probe_at_a_peer_does_not_count_as_a_recovery():
    fleet = cluster(1)
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 8)
    settled, peer = terms(fleet), fleet[3].node.process
    peer.delays[DISK], probed = Delay(600, 600), peer.probes
    while peer.probes == probed:
        wait(fleet, 1)
    peer.delays[DISK] = Delay()
    wait(fleet, 25)
    assert (slow(fleet), terms(fleet)) == ({1: DISK}, settled)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("delay", "expected"), [(Delay(0, 600), {1: DISK}), (Delay(600, 600), {})], ids=["busy", "slow"]
)
def test_a_slow_node_recovers_if_the_new_leader_is_slow_too_but_not_if_it_is_busy(delay, expected):
    fleet = cluster(1)
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 8)
    fleet[2].node.process.delays[DISK] = delay
    wait(fleet, 40)
    assert slow(fleet) == expected


@pytest.mark.slow
def test_a_relapse_doubles_the_time_to_recover():
    fleet, seconds = cluster(1), []
    for _ in range(2):
        set_disks(fleet, 1000, 1, 1)
        wait(fleet, 16)
        set_disks(fleet, 1, 1, 1)
        seconds.append(0)
        while slow(fleet):
            wait(fleet, 1)
            seconds[-1] += 1
    assert 14 <= seconds[0] <= 22
    assert 30 <= seconds[1] <= 42


@pytest.mark.slow
@pytest.mark.parametrize(("cpu_share", "expected"), [(0.1, {1: CPU}), (0.9, {})], ids=["starved", "busy"])
def test_late_ticks_lead_to_a_probe_unless_the_node_is_using_the_cpu(cpu_share, expected):
    fleet = cluster(1)
    node = fleet[1].node
    node.process.delays[CPU] = Delay(100, 100)
    for _ in range(12):
        node.process.used_seconds += cpu_share
        node.network.slow_nodes.on_late_tick(500_000_000)
        wait(fleet, 1)
    assert (slow(fleet), any(probes(fleet))) == (expected, bool(expected))


def test_nothing_is_probed_before_all_nodes_know_how(monkeypatch):
    fleet = cluster(1)
    monkeypatch.setattr(slow_nodes, "SLOW_NODES", fleet[1].node.config.metadata.level + 1)
    set_disks(fleet, 1000, 1, 1)
    wait(fleet, 3)
    assert probes(fleet) == [0, 0, 0]


@pytest.fixture
def with_slow_node():
    fleet = cluster(3)
    set_disks(fleet, 1, 1, 1000)
    wait(fleet, 8)
    return fleet


@pytest.mark.slow
def test_the_view_and_the_metrics_name_the_node_and_the_cause(with_slow_node):
    fleet, views = with_slow_node, []
    fleet.cut(3)
    fleet.heal()
    fleet.settle()
    gather_view(fleet[1].node, views.append)
    fleet.settle()
    assert views[0].problems == ["node 3 at 10.0.0.3:7000 has a slow disk, so it avoids leading: check its storage"]
    (family,) = (each for each in scrape(fleet[1].node) if each and each.metric.name == "redraft_node_slow")
    assert [labels for labels, value in family.samples if value] == [("3", DISK)]


@pytest.mark.slow
def test_a_slow_node_is_the_last_choice_as_a_leader(with_slow_node):
    fleet = with_slow_node
    assert [*map(str, run(fleet, "REDRAFT TRANSFER-SHARD 1 3"))] == ["ERR node 3 cannot lead while its disk is slow"]
    first = fleet[1].node.shards[0]
    assert [peer for _, peer in first.leadership.transfer_candidates(first.shard.raft)] == [2, 3]
    fleet.kill(1)
    wait(fleet, 4)
    assert leaders(fleet) == [2, 2, 2, 2]


def test_a_slow_node_answers_reads_without_waiting_for_its_own_disk(with_slow_node):
    fleet = with_slow_node
    fleet[3].hold = True
    assert run(fleet, f"SET {A} 1", f"INCR {A}") == [b"OK", 2]
    assert run(fleet, f"GET {A}", node=3) == [b"2"]


def test_a_transfer_does_not_wait_for_the_fsync_in_progress():
    fleet = cluster(1)
    fleet[1].hold = True
    run(fleet, "INCR n")
    run(fleet, "INCR n")
    first = fleet[1].node.shards[0]
    first.leadership.resign(preferring=2)
    fleet.pass_time(500)
    assert run(fleet, "GET n", node=2) == [b"2"]
    assert leaders(fleet)[1] == 2

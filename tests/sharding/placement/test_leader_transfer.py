"""Leadership of one shard is transferred from any node, stays there, and is logged as planned."""

from __future__ import annotations

import logging

import pytest

from redraft.sharding.placement import leader_balancer
from support.fleet import Fleet, deaf
from support.overview import KEYS, ask, spread_fleet, view_at


@pytest.fixture
def fleet() -> Fleet:
    return spread_fleet()


def reasons(fleet: Fleet, shard: int) -> set[str]:
    running = [world.node for node, world in fleet.worlds.items() if node not in fleet.down]
    return {node.shards[shard - 1].leadership.changes.recent[-1].reason for node in running}


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("asked", [1, 2, 3, 4])
def test_a_transfer_is_logged_as_one_on_every_node(fleet: Fleet, asked: int, caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.INFO, "redraft.node"):
        assert ask(fleet, asked, "REDRAFT TRANSFER-SHARD 4 2") == b"OK"
        fleet.pass_time(100)
    assert [each.leader for each in view_at(fleet, asked).shards] == [1, 2, 3, 2]
    assert caplog.messages.count("shard 4: node 2 leads (term 2): node 4 transferred leadership") == 4
    assert "no longer the leader" not in caplog.text
    assert ask(fleet, asked, f"INCR {KEYS[4]}") == 1


@pytest.mark.slow
def test_the_balancer_leaves_a_chosen_leader_until_asked(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leader_balancer, "MIN_TENURE_NS", 300_000_000)
    fleet.pass_time(4000)
    assert fleet[4].node.shards[3].is_quiesced
    preferred = view_at(fleet, 1).shards[3].leader
    chosen = min({2, 3, 4} - {preferred})
    assert [ask(fleet, 1, f"REDRAFT TRANSFER-SHARD 4 {chosen}") for _ in range(2)] == [b"OK", b"OK"]
    fleet.pass_time(2000)
    shard = view_at(fleet, 1).shards[3]
    assert (shard.leader, shard.is_pinned) == (chosen, True)
    assert ask(fleet, 1, "REDRAFT BALANCE-LEADERS") == b"OK"
    fleet.pass_time(200)
    shard = view_at(fleet, 1).shards[3]
    assert (shard.leader, shard.is_pinned) == (preferred, False)
    assert reasons(fleet, 4) == {f"node {chosen} transferred leadership"}


def test_balancing_names_a_preferred_leader_that_it_skips_and_moves_the_other_shards(fleet: Fleet) -> None:
    assert [ask(fleet, 1, f"REDRAFT TRANSFER-SHARD {move}") for move in ("4 2", "1 2")] == [b"OK", b"OK"]
    fleet.kill(4)
    fleet.pass_time(200)
    assert str(ask(fleet, 1, "REDRAFT BALANCE-LEADERS")) == (
        "ERR shard 4 keeps its leader, because its preferred one, node 4, is unreachable [UNFIT_LEADER 4]"
    )
    fleet.pass_time(200)
    assert [each.leader for each in view_at(fleet, 1).shards] == [1, 2, 3, 2]


def test_a_transfer_needs_only_its_own_shard(fleet: Fleet) -> None:
    fleet.kill(1)
    fleet.kill(2)
    assert ask(fleet, 4, "REDRAFT TRANSFER-SHARD 4 3") == b"OK"
    assert "CLUSTERDOWN shard 1 has no leader" in str(ask(fleet, 4, "REDRAFT TRANSFER-SHARD 1 3"))
    assert "ERR node 2 is unreachable" in str(ask(fleet, 4, "REDRAFT TRANSFER-SHARD 4 2"))


def test_an_impossible_transfer_is_refused(fleet: Fleet) -> None:
    for arguments, error in {
        "5 1": "there is no shard 5",
        "0 1": "shard id must be a positive integer",
        "1 x": "node id must be a positive integer",
        "1 9": "node 9 is not a member",
        "4 1": "node 1 is not a voter of shard 4",
    }.items():
        assert error in str(ask(fleet, 2, f"REDRAFT TRANSFER-SHARD {arguments}"))
    assert {each.term for each in view_at(fleet, 2).shards} == {1}


@pytest.mark.slow
def test_a_failure_after_an_aborted_transfer_is_not_logged_as_planned(fleet: Fleet) -> None:
    with deaf(fleet[2].node.shards[3].shard.raft):
        assert "UNKNOWN the transfer of shard 4" in str(ask(fleet, 1, "REDRAFT TRANSFER-SHARD 4 2"))
    assert ask(fleet, 1, f"INCR {KEYS[4]}") == 1
    fleet.cut(4)
    fleet.pass_time(2000)
    fleet.heal()
    fleet.pass_time(300)
    assert "node 4 lost its quorum" in reasons(fleet, 4)
    assert not any("transferred" in reason for reason in reasons(fleet, 4))

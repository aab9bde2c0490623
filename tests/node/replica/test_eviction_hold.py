"""An upgrade from a version that never evicted loses no keys until the policy is set again."""

from __future__ import annotations

from typing import Any
from unittest.mock import Mock

import pytest

from redraft.cli.common.client import pairs
from redraft.config.scalar_types import OptionError
from redraft.ids import NodeId
from redraft.levels import EVICTION_HOLD, FIRST, NEWEST
from support.fleet import Fleet, say
from support.world import World

KEYS = 40
CONFIRM = "CONFIG SET maxmemory-policy allkeys-lru"


class OldWorld(World):
    """A node whose first start is at the first feature level."""

    def _open(self) -> None:
        if not hasattr(self, "node"):
            self.level = FIRST
        super()._open()
        self.node.members.incarnation = f"directory-{self.id}"


def ask(fleet: Fleet, node: int, line: str) -> Any:
    return say(fleet, fleet[node].connect(), line)[0]


def restart(fleet: Fleet, *nodes: int, level: int = NEWEST) -> None:
    for node in nodes:
        fleet.kill(node)
        fleet[node].level = level
        fleet.start(node)
        fleet.pass_time(3000)


def keys_under_leader(fleet: Fleet, node: int) -> int:
    ask(fleet, fleet.leader(), f"REDRAFT TRANSFER {node}")
    fleet.pass_time(500)
    assert fleet.leader() == node
    return int(ask(fleet, node, "DBSIZE"))


def warning(fleet: Fleet, node: int) -> str:
    return str(pairs(ask(fleet, node, "REDRAFT STATUS"))["eviction-hold"])


@pytest.fixture
def fleet() -> Fleet:
    """Three old nodes with twice as much data as `maxmemory` allows."""
    fleet = Fleet(world=OldWorld, maxmemory_policy="allkeys-lru")
    fleet.elect()
    fleet.pass_time(1000)
    say(fleet, fleet[1].connect(), *(f"SET key:{number} {'x' * 1000}" for number in range(KEYS)))
    for node in fleet.worlds:
        ask(fleet, node, f"CONFIG SET maxmemory {KEYS * 500}")
    return fleet


def test_keys_survive_a_rolling_upgrade_until_the_policy_is_set(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    for node in (2, 3, 1, 2):
        caplog.clear()
        restart(fleet, node)
        assert keys_under_leader(fleet, node) == KEYS
        assert CONFIRM in warning(fleet, node)
        assert CONFIRM in caplog.text
        assert str(ask(fleet, node, "SET another key")).startswith("OOM")
    ask(fleet, 3, "CONFIG SET maxmemory-policy noeviction")
    assert (keys_under_leader(fleet, 2), warning(fleet, 3)) == (KEYS, "")
    ask(fleet, 1, CONFIRM)
    assert 0 < keys_under_leader(fleet, 2) <= KEYS // 2
    restart(fleet, 2)
    assert warning(fleet, 2) == ""


def test_a_config_set_that_is_rolled_back_confirms_nothing(fleet: Fleet) -> None:
    restart(fleet, 2)
    fleet[2].settings.on_change("maxclients", Mock(side_effect=OptionError("too many")))
    assert "too many" in str(ask(fleet, 2, "CONFIG SET maxmemory-policy volatile-ttl maxclients 5"))
    assert keys_under_leader(fleet, 2) == KEYS


def test_a_policy_set_during_the_upgrade_is_replicated_after_it(fleet: Fleet) -> None:
    restart(fleet, 2, 3)
    ask(fleet, 2, CONFIRM)
    assert keys_under_leader(fleet, 3) == KEYS
    restart(fleet, 1)
    assert keys_under_leader(fleet, 3) <= KEYS // 2


def test_a_cluster_that_has_evicted_under_an_earlier_version_keeps_evicting(fleet: Fleet) -> None:
    restart(fleet, 1, 2, 3, level=EVICTION_HOLD - 1)
    restart(fleet, 1)
    assert not fleet[1].node.eviction_hold.is_active


def test_a_node_does_not_evict_before_it_has_the_metadata(fleet: Fleet) -> None:
    fleet.add(NodeId(4))
    assert fleet[4].node.eviction_hold.is_active

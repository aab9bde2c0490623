"""Load sampling for automatic splits. The splits themselves are tested in `migration/test_splits.py`."""

from __future__ import annotations

import pytest

from redraft.node.placement import auto_split
from support.fleet import RAFT_TICK_MS, Fleet, say
from support.shards import OneShardWorld, finish_moves, know_each_other


def test_a_split_by_size_ends_the_load_sample(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auto_split, "CHECK_INTERVAL_TICKS", 1)
    fleet = Fleet(world=OneShardWorld, auto_split_load=1)
    fleet.elect()
    know_each_other(fleet)
    fleet.pass_time(RAFT_TICK_MS)
    client, node = fleet[1].connect(), fleet[1].node
    for _ in range(auto_split.OVERLOADED_CHECKS):
        if node.shards[0].shard.executor.slots is not None:
            break
        say(fleet, client, "INCR a", "INCR b")
        fleet.pass_time(RAFT_TICK_MS)
    assert node.shards[0].shard.executor.slots is not None
    node.settings.auto_split = 1
    fleet.pass_time(RAFT_TICK_MS)
    node.settings.auto_split = 0
    finish_moves(fleet)
    assert [each.shard.executor.slots for each in node.shards] == [None, None]

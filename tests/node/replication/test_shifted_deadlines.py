"""A standby gets the deadlines that a migration shifts between the clocks of two shards."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.commands import shifted_deadlines
from redraft.node.placement.migration import task
from redraft.shard import source_effects
from support.regions import Regions

SHIFT_MS = 5000


def deadlines(regions, name):
    return {
        (label, key, kind): time_ms
        for each in regions.nodes(name)[0].shards
        for label, database in each.shard.keyspace.by_label().items()
        for kind, times in enumerate((database.deadlines, database.field_deadlines.firsts))
        for key, time_ms in times.items()
    }


@pytest.mark.parametrize("limit", ["", "MAX_KEYS", "MAX_VALUE_BYTES"])
@pytest.mark.parametrize("agree_at_the_end", [False, True])
def test_deadlines_end_equal_with_a_full_copy_only_beyond_a_limit(limit, agree_at_the_end, monkeypatch):
    if limit:
        monkeypatch.setattr(shifted_deadlines, limit, 1)
    regions = Regions(west="one shard", east="one node")
    regions.follow("east", "west")
    for n in range(8):
        regions.call("west", f"HSETEX h{n} EX 900 FIELDS 1 f v", f"REDRAFT ONCE t{n} INCR n{n}")
        regions.call("west", "SELECT 3", f"SET k{n} v EX 900")
    before, original = deadlines(regions, "west"), task.MigrationTask._clock_offset_ms

    def offset_ms(self):
        self._ahead_ms = (0, 0) if agree_at_the_end and self.progress.phase == "seals" else (SHIFT_MS, SHIFT_MS)
        return original(self)

    monkeypatch.setattr(task.MigrationTask, "_clock_offset_ms", offset_ms)
    with mock.patch.object(source_effects, "_install", wraps=source_effects._install) as install:
        regions.call("west", "REDRAFT SPLIT 1")
        regions.pass_time(3000)
        regions.catch_up("east", "west")
    after = deadlines(regions, "west")
    assert {each[::2] for each in after if after[each] == before[each] + SHIFT_MS} == {(b"3", 0), (b"0", 1), (b"-", 0)}
    assert (deadlines(regions, "east"), install.called) == (after, bool(limit))

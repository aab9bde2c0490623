"""A standby gets the deadlines that a migration shifts between the clocks of two shards."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.commands import shifted_deadlines
from redraft.commands.replication import INSTALL
from redraft.commands.unfinished import finished
from redraft.features.standby import register
from redraft.features.standby.follower import following
from redraft.features.standby.stream import effect_log, merge
from redraft.node.base.coroutines import Future
from redraft.sharding.migration import task
from support.effects import state_of
from support.regions import Regions

pytestmark = pytest.mark.slow

SHIFT_MS = 5000


def deadlines(regions, name):
    return {
        (label, key, kind): time_ms
        for each in regions.nodes(name)[0].shards
        for label, database in each.shard.keyspace.by_label().items()
        for kind, times in enumerate((database.deadlines, database.field_deadlines.firsts))
        for key, time_ms in times.items()
    }


@pytest.fixture
def regions():
    regions = Regions(west="one shard", east="one node")
    regions.follow("east", "west")
    for n in range(8):
        regions.call("west", f"HSETEX h{n} EX 900 FIELDS 1 f v", f"REDRAFT ONCE t{n} INCR n{n}")
        regions.call("west", "SELECT 3", f"SET k{n} v EX 900")
    return regions


@pytest.fixture
def split(regions, monkeypatch):
    """Splits the source with a shift, and returns the effects of each transaction of the standby."""
    original = task.MigrationTask._clock_offset_ms

    def run(*, agree_at_the_end=False, meanwhile=lambda: None):
        def offset_ms(self):
            self._ahead_ms = (0, 0) if agree_at_the_end and self.progress.phase == "seals" else (SHIFT_MS, SHIFT_MS)
            return original(self)

        monkeypatch.setattr(task.MigrationTask, "_clock_offset_ms", offset_ms)
        with mock.patch.object(register, "_Apply", wraps=register._Apply) as submitted:
            regions.call("west", "REDRAFT SPLIT 1")
            regions.pass_time(3000)
            meanwhile()
            regions.catch_up("east", "west")
        assert deadlines(regions, "east") == deadlines(regions, "west")
        assert state_of(regions.worlds("east")[0]) == state_of(regions.worlds("west")[0])
        return [each.args[3] for each in submitted.call_args_list]

    return run


@pytest.mark.parametrize("is_too_large", [False, True])
@pytest.mark.parametrize("agree_at_the_end", [False, True])
def test_deadlines_end_equal_with_a_full_copy_only_beyond_the_limit(
    regions, split, is_too_large, agree_at_the_end, monkeypatch
):
    if is_too_large:
        monkeypatch.setattr(shifted_deadlines, "MAX_VALUE_BYTES", 100)
    before, applied = deadlines(regions, "west"), split(agree_at_the_end=agree_at_the_end)
    after = deadlines(regions, "west")
    assert {each[::2] for each in after if after[each] == before[each] + SHIFT_MS} == {(b"3", 0), (b"0", 1), (b"-", 0)}
    assert (INSTALL in applied) == is_too_large


def test_many_deadlines_reach_the_standby_in_small_transactions(regions, split, monkeypatch):
    monkeypatch.setattr(shifted_deadlines, "STEP_KEYS", 20)
    monkeypatch.setattr(merge, "BATCH_BYTES", 1)
    monkeypatch.setattr(following, "COMMIT_BYTES", 1)
    regions.call("west", *[f"SET many{n} v EX 900" for n in range(400)])
    regions.catch_up("east", "west")
    counts = [each.count(b"PEXPIREAT") for each in split()]
    assert sum(counts) > 150
    assert max(counts) <= 40


@pytest.mark.parametrize(
    "lines",
    [
        [f"HINCRBY h{n} count 1" for n in range(8)],
        [f"RENAME h{n} {{h{n}}}new" for n in range(8)],
        ["SELECT 3", *[f"RENAME k{n} {{k{n}}}new" for n in range(8)]],
        ["SWAPDB 0 3", *[f"APPEND k{n} x" for n in range(8)]],
        [*[f"MOVE h{n} 5" for n in range(4)], "FLUSHDB"],
    ],
    ids=lambda lines: lines[-1].split()[0],
)
def test_writes_that_precede_the_encoding_do_not_change_it(regions, split, lines, monkeypatch):
    gates = []

    async def later(node, steps):
        gates.append(gate := Future())
        await gate
        finished(steps)

    def write():
        regions.call("west", *lines)
        assert gates
        for each in gates:
            each.set(None)

    monkeypatch.setattr(effect_log, "in_steps", later)
    assert INSTALL not in split(meanwhile=write)
    assert not [each for node in regions.nodes("west") for each in node.shards[1].shard.keyspace.observers]

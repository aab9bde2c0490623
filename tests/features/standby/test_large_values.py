"""A follower adds no long step to a command with a large result."""

from __future__ import annotations

from unittest import mock

import pytest

from redraft.commands import staged_values
from redraft.commands.dump_contents import content_of
from redraft.commands.replication import INSTALL
from redraft.commands.store_record import store_call
from redraft.commands.unfinished import finished
from redraft.features.standby import register, renames
from redraft.features.standby.stream import effect_log
from redraft.keyspace.database import Database
from redraft.keyspace.replication import Role
from redraft.node.base.coroutines import sleep
from redraft.rdb import payload
from redraft.rdb.formats import REDIS_8_8
from redraft.resp.parser import unpack_calls
from redraft.shard import encoding_steps, interceptors
from redraft.shard.redis_effects import conversion, for_redis
from redraft.values import codec
from redraft.values.hash import Hash
from redraft.values.list import List
from redraft.values.set import Set
from redraft.values.sorted_set import SortedSet
from support.cross_shard import A, B, C, D
from support.effects import apply, comparable, state_of
from support.regions import Regions
from support.shards import FourShardWorld

MEMBERS = [b"m%0200d" % each for each in range(1500)]
VALUES = [
    List(MEMBERS[:]),
    Set(MEMBERS[:]),
    Hash(MEMBERS[:], MEMBERS[::-1]),
    SortedSet([(0.5, each) for each in MEMBERS]),
]


@pytest.mark.slow
@pytest.mark.parametrize("max_unfinished", [0, 4])
def test_results_are_encoded_later_as_they_were_and_copies_not_at_all(max_unfinished, monkeypatch):
    monkeypatch.setattr(interceptors, "LARGE_VALUE_BYTES", 1000)
    monkeypatch.setattr(encoding_steps, "STEP_BYTES", 1000)
    monkeypatch.setattr(effect_log, "MAX_UNFINISHED", max_unfinished)
    regions = Regions(west="one shard", east="one node")
    regions.follow("east", "west")
    regions.call("west", ("SADD", A, *MEMBERS[:300]), f"EXPIRE {A} 999")
    for lines in (
        [f"SUNIONSTORE {B} {A}", f"SPOP {B}", f"ZUNIONSTORE z 1 {B}", "ZPOPMIN z", f"SORT {A} ALPHA STORE l", "LPOP l"],
        [f"COPY {A} {C}", f"COPY {C} {D} DB 2", f"COPY {A} {A} DB 1", f"COPY z {B}", "INCR n"],
        ["LPOP l", f"COPY l {C} REPLACE", f"LPOP {C}", f"RENAME {C} {D}"],
    ):
        regions.is_cut = True
        with mock.patch.object(Database, "record", side_effect=KeyboardInterrupt("encoded at once")):
            regions.call("west", *lines)
        regions.is_cut = False
        regions.catch_up("east", "west")
        assert state_of(regions.worlds("east")[0]) == state_of(regions.worlds("west")[0])


def test_a_reader_waits_for_an_unfinished_record(monkeypatch):
    async def slowly(node, steps):
        await sleep(node, 1000)
        finished(steps)

    monkeypatch.setattr(interceptors, "LARGE_VALUE_BYTES", 1000)
    monkeypatch.setattr(effect_log, "in_steps", slowly)
    regions = Regions(west="one node", east="one node")
    regions.follow("east", "west")
    regions.call("west", ("SADD", A, *MEMBERS[:300]), f"SUNIONSTORE {A} {A}", f"ZUNIONSTORE {A} 1 {A}")
    regions.until(lambda: regions.status("east").state.needs_copy or regions.call("east", f"ZCARD {A}") == 300)
    assert not regions.status("east").state.needs_copy


@pytest.mark.parametrize("value", VALUES, ids=lambda each: type(each).__name__)
def test_it_is_converted_for_redis_in_steps(value):
    effects = interceptors.pack_calls([store_call(b"k", codec.encode(value, 77), 0, ())])
    with mock.patch.object(codec, "decode", side_effect=AssertionError):
        assert len([*conversion(effects, REDIS_8_8)]) >= 4
    [[_, _, time, data, *_]] = unpack_calls(for_redis(effects, REDIS_8_8))
    assert (time, comparable(payload.load(data))) == (b"77", comparable(content_of(value)))


def test_a_rename_between_a_standbys_shards_decodes_it_only_at_its_destination():
    apply(world := FourShardWorld(), f"SADD {A} x", role=Role.STANDBY)
    with mock.patch.object(codec, "decode", wraps=codec.decode) as decode:
        assert not apply(world, f"RENAME {A} {B}")
    assert (decode.call_count, world.connect()(f"SMEMBERS {B}")) == (1, [b"x"])


@pytest.fixture
def limited(monkeypatch):
    """A standby with more shards than its source, a limit of 100 kB, and the effects of each of its transactions."""
    for module in (interceptors, staged_values, renames):
        monkeypatch.setattr(module, "MAX_VALUE_BYTES", 100_000)
    monkeypatch.setattr(interceptors, "LARGE_VALUE_BYTES", 1000)
    regions = Regions(west="one shard", east="one node")
    regions.call("west", ("SET", A, "x" * 150_000), *[("SET", f"{{{A}}}{each}", "x" * 30_000) for each in range(12)])
    regions.follow("east", "west")
    with mock.patch.object(register, "_Apply", wraps=register._Apply) as submitted:

        def after_outage(*lines):
            regions.is_cut = True
            for each in lines:
                regions.call("west", each)
            regions.is_cut = False
            regions.catch_up("east", "west")
            assert state_of(regions.worlds("east")[0]) == state_of(regions.worlds("west")[0])
            return [each.args[3] for each in submitted.call_args_list]

        yield after_outage


@pytest.mark.slow
@pytest.mark.parametrize("line", [f"COPY {{{A}}}0 {{{B}}}#", f"RENAME {{{A}}}# {{{B}}}#"])
def test_many_values_that_change_shards_need_neither_a_huge_transaction_nor_a_full_copy(limited, line):
    applied = limited(*[line.replace("#", str(each)) for each in range(12)])
    assert INSTALL not in applied
    assert max(map(len, applied)) < 100_000


def test_a_result_beyond_the_limit_is_not_encoded_and_causes_one_full_copy(limited):
    assert limited("INCR n", f"BITOP NOT {B} {A}", "INCR n").count(INSTALL) == 1


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("name", ["RENAME", "COPY"])
def test_a_value_beyond_the_limit_moves_in_portions(limited, name, monkeypatch):
    monkeypatch.setattr(staged_values, "STAGED_BYTES", 50_000)
    monkeypatch.setattr(staged_values, "PORTION_BYTES", 20_000)
    applied = limited("INCR n", f"{name} {A} {B}", "INCR n")
    assert INSTALL not in applied
    assert max(map(len, applied)) < 21_000

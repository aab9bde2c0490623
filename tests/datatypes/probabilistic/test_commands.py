"""What differs from Redis's module, and what it has no counterpart for. `tests/oracle` compares the rest."""

from __future__ import annotations

import math
import struct
from random import Random

import pytest

from oracle import probabilistic_commands
from oracle.drawing import draw
from oracle.routes import DIRECT_ROUTES, LAYOUTS, SCRIPT_ROUTES, cluster, lines, observe_fleet
from redraft.assembly.commands import TABLE
from redraft.commands.context import Context
from redraft.datatypes.probabilistic import blocks
from redraft.errors import UncatchableError
from redraft.keyspace.keyspace import Keyspace
from redraft.levels import MODULE_TYPES
from redraft.node.replica.memory.write_quota import MIN_OVERSHOOT_BYTES
from redraft.rdb import payload
from redraft.resp.reply import OK
from redraft.shard.entry import pack
from redraft.sharding.transactions.client_operations import needs_speculation
from support.cross_shard import A, B, run, sharded_fleet
from support.pages import PagedShell
from support.processes import ReplyError
from support.shell import Shell
from support.world import World


def test_a_read_of_a_digest_changes_nothing():
    shell = Shell()
    shell.run("TDIGEST.CREATE k")
    shell.run("TDIGEST.ADD k 3 1 2")
    before = shell.run("TDIGEST.INFO k")
    assert shell.run("TDIGEST.QUANTILE k 0.5") == [2]
    assert shell.run("TDIGEST.MERGE other 1 k") == OK
    assert shell.run("DUMP k")
    assert shell.run("TDIGEST.INFO k") == before


def test_a_single_observation_has_a_rank_and_survives_a_dump():
    shell = Shell()
    shell.run("TDIGEST.CREATE k")
    shell.run("TDIGEST.ADD k 5")
    shell("RESTORE", "copy", 0, shell.run("DUMP k"))
    for key in "k", "copy":
        assert shell("TDIGEST.CDF", key, 4, 5, 6) == [0, 0.5, 1]
        assert shell("TDIGEST.RANK", key, 5) == shell("TDIGEST.REVRANK", key, 5) == [0]
        assert shell("TDIGEST.QUANTILE", key, 0.5) == [5]


def test_the_extremes_of_doubles_give_finite_quantiles():
    shell = Shell()
    shell.run("TDIGEST.CREATE k COMPRESSION 1")
    shell("TDIGEST.ADD", "k", *["1.7e308", "-1.7e308"] * 50)
    estimates = shell("TDIGEST.QUANTILE", "k", *[number / 20 for number in range(21)])
    estimates += [*shell("TDIGEST.CDF", "k", 0, 1e308), shell.run("TDIGEST.TRIMMED_MEAN k 0.2 0.9")]
    assert all(map(math.isfinite, estimates))
    assert shell("RESTORE", "copy", 0, shell.run("DUMP k")) == OK


def test_every_item_of_an_increment_gets_a_reply():
    shell = Shell()
    shell.run("TOPK.RESERVE k 2")
    first, *others = shell.run("TOPK.INCRBY k a 1 b x c 1")
    assert (first, [error.text[:15] for error in others]) == (None, ["TopK: increment"] * 2)
    assert shell.run("TOPK.LIST k") == [b"a"]


def test_the_items_of_a_top_k_may_be_empty_or_binary():
    shell = Shell()
    shell.run("TOPK.RESERVE k 3 50 3 0.9")
    shell("TOPK.INCRBY", "k", b"a\0b", 2, b"", 1)
    shell("RESTORE", "copy", 0, shell.run("DUMP k"))
    assert shell.run("TOPK.LIST copy") == [b"a\0b", b""]


@pytest.mark.parametrize("create", ["BF.RESERVE k 0.01 10 EXPANSION 32768", "CF.RESERVE k 8 EXPANSION 32768"])
def test_a_filter_that_grows_allocates_only_the_blocks_that_it_changes(create):
    shell = Shell()
    shell.run(create)
    for item in range(12):
        shell(create[:3] + "ADD", "k", item)
    value = shell.context.get(b"k")
    assert len(value.header.layers) == 2
    assert value.memory_bytes() < value.size_bytes / 3
    assert all(shell(create[:3] + "MEXISTS", "k", *range(12)))


def test_a_filter_stops_growing_at_the_limit(monkeypatch):
    monkeypatch.setattr(blocks, "MAX_BYTES", 40)
    shell = Shell()
    *added, error = shell("BF.INSERT", "bloom", "CAPACITY", 4, "ITEMS", *range(100))
    assert error.text.startswith("ERR problem inserting into filter: it would have more than")
    assert all(shell("BF.MEXISTS", "bloom", *range(len(added))))
    outcomes = shell("CF.INSERTNX", "cuckoo", "CAPACITY", 16, "ITEMS", *range(100))
    assert -1 in outcomes
    assert all(shell("CF.EXISTS", "cuckoo", item) for item, outcome in enumerate(outcomes) if outcome == 1)


HUGE_HEADER = struct.pack("<4Q3H", 1, 1 << 40, 0, 1, 2, 1, 1)
TRUNCATED = payload.seal(b"\x07\x81L2\x12\xf96\x0f\x10\x00\x04")


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (["BF.RESERVE k 0.0001 1000000000"], "ERR Insufficient memory to create filter: it would have more than 512"),
        (["BF.RESERVE k 0.1 99999999999"], "ERR capacity must be in the range"),
        (["BF.INSERT k CAPACITY 1000000000 ITEMS a"], "ERR Insufficient memory"),
        (["CF.RESERVE k 1000000000"], "Couldn't create Cuckoo Filter"),
        (["CF.INSERTNX k CAPACITY 1000000000 ITEMS a"], "Couldn't create Cuckoo Filter"),
        (["CF.LOADCHUNK", "k", 1, HUGE_HEADER], "Couldn't create Cuckoo Filter"),
        (["BF.LOADCHUNK k 1 nonsense"], "ERR received bad data"),
        (["CMS.INITBYDIM k 1000000000 5"], "CMS: Insufficient memory"),
        (["CMS.INITBYDIM k 1 1000000"], "CMS: invalid depth: the maximum is"),
        (["CMS.INITBYPROB k 1e-12 0.1"], "CMS: Insufficient memory"),
        (["TOPK.RESERVE k 4000000000"], "TopK: invalid k: the maximum is"),
        (["TOPK.RESERVE k 5 4000000000 5 0.9"], "ERR Insufficient memory"),
        (["TDIGEST.CREATE k COMPRESSION 1000000000"], "ERR T-Digest: allocation failed"),
        (["TDIGEST.MERGE k 1 digest COMPRESSION 1000000000"], "ERR T-Digest: allocation failed"),
        (["RESTORE", "k", 0, TRUNCATED], "ERR Bad data format"),
    ],
)
def test_an_absurd_size_or_a_malformed_payload_is_refused_before_it_is_logged(call, error):
    world = World()
    client, shard = world.connect(), world.node.shards[0].shard
    client("TDIGEST.CREATE digest")
    applied = shard.raft.last_index
    reply = client(*call)
    assert isinstance(reply, ReplyError)
    assert reply.args[0].startswith(error)
    assert (shard.raft.last_index, client("EXISTS k")) == (applied, 0)


def test_a_filter_that_exceeds_maxmemory_is_refused():
    client = World(maxmemory=10 << 20).connect()
    assert client("BF.RESERVE k 0.01 200000000").args[0].startswith("OOM")
    assert client("BF.RESERVE k 0.01 2000000") == b"OK"
    assert client("MEMORY USAGE k") == pytest.approx(client("BF.INFO k SIZE")[0], rel=0.1)


MANY = " ".join(map(str, range(8000)))
TWENTIES = ["BF.MADD k " + " ".join(map(str, range(start, start + 20))) for start in range(0, 100, 20)]
SINGLES = [f"BF.ADD k {number}" for number in range(100)]
STEEP = "1e-300 30 EXPANSION 32768"


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    "calls",
    [
        ["BF.RESERVE k 0.01 90000000"],
        ["BF.INSERT k CAPACITY 90000000 ITEMS a"],
        ["CF.INSERT k CAPACITY 90000000 ITEMS a"],
        ["BF.INSERT k CAPACITY 2000 EXPANSION 32768 ITEMS MANY"],
        ["BF.RESERVE k 0.01 2000 EXPANSION 32768", "BF.MADD k MANY"],
    ],
)
def test_unapplied_writes_do_not_hide_the_size_of_a_filter(calls):
    client = World(maxmemory=8 << 20).connect()
    client("SET k x")
    assert client.pipeline("DEL k", *(call.replace("MANY", MANY) for call in calls))[-1].args[0].startswith("OOM")
    assert client.pipeline("DEL k", f"BF.MADD k {MANY}", "BF.EXISTS k 7999")[-1] == 1


def test_items_that_would_allocate_a_large_layer_are_refused():
    client = World(maxmemory=8 << 20).connect()
    client("BF.RESERVE k 0.01 2000 EXPANSION 32768")
    client("BF.MADD", "k", *range(1500))
    assert client("BF.MADD", "k", *range(1500, 9000)).args[0].startswith("OOM")


@pytest.mark.slow(quick_cases=2)
@pytest.mark.parametrize(
    ("before", "calls"),
    [
        (["BF.ADD k x"], ["DEL k", "BF.RESERVE k 0.01 2000 EXPANSION 32768", "BF.MADD k MANY"]),
        ([], ["BF.RESERVE k 1e-300 30 EXPANSION 32768", "BF.MADD k " + " ".join(map(str, range(100)))]),
        ([], [f"BF.RESERVE k {STEEP}", *SINGLES]),
        ([f"BF.RESERVE k {STEEP}"], SINGLES),
        ([f"BF.RESERVE j {STEEP}"], ["RENAME j k", *SINGLES]),
        ([f"BF.RESERVE j {STEEP}"], ["COPY j k", *SINGLES]),
        ([f"BF.RESERVE j {STEEP}"], ["COPY j k", "BF.INSERT k ITEMS " + " ".join(map(str, range(100)))]),
        ([], [f"EVAL redis.call(unpack(ARGV)) 0 BF.RESERVE k {STEEP}", *SINGLES]),
        (["CF.RESERVE k 16384 EXPANSION 4096", "CF.INSERT k ITEMS a a a a a"], [f"CF.ADD k {n}" for n in range(9000)]),
    ],
)
def test_pipelined_items_do_not_allocate_a_large_layer_unchecked(before, calls):
    world = World(maxmemory=8 << 20)
    client = world.connect()
    client.pipeline("PING", *before)
    assert client.pipeline(*(call.replace("MANY", MANY) for call in calls))[-1].args[0].startswith("OOM")
    assert world.node.shards[0].shard.keyspace.memory_bytes() < 24 << 20


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("before", "calls"),
    [
        (["BF.RESERVE k 1e-300 30 EXPANSION 32768"], TWENTIES),
        (["BF.ADD k x"], ["DEL k", "BF.INSERT k CAPACITY 30 ERROR 1e-300 EXPANSION 32768 ITEMS a", *TWENTIES]),
        (["BF.RESERVE j 1e-300 30 EXPANSION 32768"], ["RENAME j k", *TWENTIES]),
    ],
)
def test_only_one_call_with_many_items_may_exceed_maxmemory(before, calls):
    world = World(maxmemory=8 << 20)
    client = world.connect()
    client.pipeline("PING", *before)
    assert client.pipeline(*calls)[-1].args[0].startswith("OOM")
    assert world.node.shards[0].shard.keyspace.memory_bytes() < (8 << 20) + MIN_OVERSHOOT_BYTES


def test_items_behind_a_restored_filter_do_not_allocate_a_large_layer_unchecked():
    world = World(maxmemory=8 << 20)
    client = world.connect()
    client(f"BF.RESERVE j {STEEP}")
    client.send(pack((b"RESTORE", b"k", b"0", client("DUMP j"))))
    assert client.pipeline(*SINGLES)[-1].args[0].startswith("OOM")
    assert world.node.shards[0].shard.keyspace.memory_bytes() < 24 << 20


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("node", [1, 3])
@pytest.mark.parametrize(
    ("before", "first"),
    [
        ([], [f"BF.RESERVE {A} {STEEP}"]),
        ([f"BF.RESERVE {A} {STEEP}"], []),
        ([f"BF.RESERVE {{{A}}}j {STEEP}"], [f"RENAME {{{A}}}j {A}"]),
    ],
)
def test_items_in_a_cross_shard_transaction_do_not_allocate_a_large_layer_unchecked(node, before, first):
    fleet = sharded_fleet(memory_capacity=128 << 20)
    run(fleet, "PING", *before)
    additions = [line.replace(" k ", f" {A} ") for line in SINGLES]
    assert "OOM" in repr(run(fleet, "MULTI", f"SET {B} 1", *first, *additions, "EXEC", node=node)[-1])
    assert (run(fleet, f"MEMORY USAGE {A}")[0] or 0) < 64 << 20


def test_items_behind_a_script_are_not_speculated_while_they_are_certain_to_fit(monkeypatch):
    monkeypatch.delattr("redraft.shard.speculation.Speculator._metered")
    assert World().connect().pipeline("EVAL redis.call('INCR','n') 0", *SINGLES[:50]) == [None, *[1] * 50]


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("before", "call"),
    [
        (["BF.RESERVE k 0.01 10", "BF.MADD k a b c d e f g h i j"], "BF.ADD k a"),
        (["BF.RESERVE k 0.01 1000 EXPANSION 32768", "BF.MADD k " + " ".join(map(str, range(1020)))], "BF.ADD k 1"),
        (["CF.RESERVE k 8192", f"CF.INSERT k ITEMS {MANY}"], "CF.ADDNX k 1"),
    ],
)
def test_a_script_is_charged_only_what_its_additions_have_allocated(before, call):
    client = World(memory_capacity=32 << 20).connect()
    client.pipeline(*before)
    assert client("EVAL", "for i = 1, 3000 do redis.call(unpack(ARGV)) end return 1", 0, *call.split()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("form", ["pipeline", "transaction", "one call"])
def test_copies_of_an_item_do_not_let_other_items_fill_many_layers_unchecked(form):
    world = World(maxmemory=16 << 20, memory_capacity=64 << 20)
    client = world.connect()
    client("CF.RESERVE k 4194304")
    items = [item for part in range(25) for item in ["copy"] * 5 + [f"{part}.{number}" for number in range(1500)]]
    lines = [f"CF.ADD k {item}" for item in items]
    forms = {
        "pipeline": lines,
        "transaction": ["MULTI", *lines, "EXEC"],
        "one call": ["CF.INSERT k ITEMS " + " ".join(items)],
    }
    assert "OOM" in repr(client.pipeline(*forms[form]))
    assert world.node.shards[0].shard.keyspace.memory_bytes() < 24 << 20


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("command", "expansion", "copies"), [("CF.INSERTNX", 1, 20), ("CF.INSERTNX", 2, 3), ("CF.INSERT", 2, 3)]
)
def test_copies_that_need_no_layer_do_not_get_a_large_insertion_refused(command, expansion, copies):
    client = World(memory_capacity=64 << 20).connect()
    client.pipeline(f"CF.RESERVE k 4194304 EXPANSION {expansion}", "CF.ADD k first")
    assert len(client(command, "k", "ITEMS", *["copy"] * copies, *map(str, range(20_000)))) == 20_000 + copies


@pytest.mark.slow
@pytest.mark.parametrize(("singles", "repeated"), [(0, 300), (20_000, 20)])
def test_repeated_items_that_share_a_bucket_do_not_let_other_items_fill_a_layer_unchecked(singles, repeated):
    world = World(memory_capacity=64 << 20)
    client = world.connect()
    client.pipeline("CF.RESERVE k 131072 EXPANSION 2048", "CF.ADD k first")
    items = [f"u{number}" for number in range(40_000)]
    items[singles:singles] = map(str, sorted([*range(repeated)] * 4))
    assert "OOM" in repr(client("CF.INSERT", "k", "ITEMS", *items))
    assert world.node.shards[0].shard.keyspace.memory_bytes() < 1 << 20


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", ["131072 BUCKETSIZE 1 MAXITERATIONS 1", "131072 MAXITERATIONS 1", "64 MAXITERATIONS 1"]
)
def test_a_cuckoo_filter_that_grows_while_it_is_mostly_empty_is_checked_against_the_memory(options):
    world = World(memory_capacity=64 << 20)
    client = world.connect()
    client.pipeline(f"CF.RESERVE k {options} EXPANSION 2048", "CF.ADD k first")
    reply = client("CF.INSERT", "k", "ITEMS", *[f"u{number}" for number in range(65_000)])
    assert "OOM" in repr(reply)
    assert world.node.shards[0].shard.keyspace.memory_bytes() < 1 << 20


@pytest.mark.parametrize("seed", range(20))
def test_the_estimate_of_a_cuckoo_insertion_is_positive_exactly_if_it_adds_a_layer(seed):
    random, world = Random(seed), World()
    client = world.connect()
    client(f"CF.RESERVE k 32 BUCKETSIZE {random.randint(1, 3)} MAXITERATIONS {random.choice((1, 20))} EXPANSION 2")
    outcomes = set()
    for _ in range(30):
        items = [b"%d" % random.randrange(300) for _ in range(random.randint(1, 8))]
        value = world.node.shards[0].shard.keyspace.database(0).peek(b"k")
        layers, estimate = len(value.header.layers), value.growth_bytes(items, is_exact=True)
        client("CF.INSERT", "k", "ITEMS", *items)
        has_grown = len(world.node.shards[0].shard.keyspace.database(0).peek(b"k").header.layers) > layers
        assert bool(estimate) == has_grown
        outcomes.add(has_grown)
    assert outcomes == {False, True}


def test_a_script_is_charged_for_a_filter_that_it_has_renamed():
    world = World(memory_capacity=64 << 20)
    insert = "redis.call('CF.INSERT', 'k', 'CAPACITY', 2097152, 'ITEMS', 1)"
    script = f"for i = 1, 99 do {insert} redis.call('RENAME', 'k', i) end"
    assert "OOM" in repr(world.connect()("EVAL", script, 0))
    assert world.node.shards[0].shard.keyspace.memory_bytes() < 16 << 20


@pytest.mark.parametrize("other", ["LMOVE a b LEFT LEFT", "EVAL redis.call('INCR','n') 0"])
def test_additions_between_moves_or_scripts_share_a_log_entry(other):
    world = World(maxmemory=32 << 20)
    client = world.connect()
    client.pipeline("RPUSH a x", other)
    shard = world.node.shards[0].shard
    before = shard.applied.index
    client.pipeline(*[line for addition in SINGLES for line in (other, addition)])
    assert shard.applied.index == before + 1


def test_items_that_allocate_little_are_admitted_although_the_next_layer_is_large():
    client = World(maxmemory=8 << 20).connect()
    client("BF.RESERVE k 0.01 7999 EXPANSION 32768")
    assert len(client(f"BF.MADD k {MANY}")) == 8000
    client("CF.RESERVE c 1000000 EXPANSION 128")
    assert client(f"CF.INSERT c ITEMS {MANY}") == [1] * 8000


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("call", ["'CF.ADD', 'k', i", "'CF.INSERT', 'k', 'ITEMS', i, -i, i .. 'x', i .. 'y'"])
def test_a_script_is_not_charged_for_items_that_fit_in_a_filter(call):
    client = World(memory_capacity=64 << 20).connect()
    client("CF.RESERVE k 1000000")
    assert client("EVAL", f"for i = 1, 3000 do redis.call({call}) end return 1", 0) == 1


@pytest.mark.parametrize("call", ["BF.ADD k a", "CF.ADD k a", "CF.ADDNX k a", "BF.MADD k a b c"])
def test_a_few_items_need_no_speculation_across_shards(call):
    argv = call.encode().split()
    assert not needs_speculation(TABLE.lookup(argv), argv)


def test_a_filter_that_grows_steeply_reserves_its_own_size():
    argv = b"BF.RESERVE k 0.01 100000000 EXPANSION 8".split()
    assert TABLE.lookup(argv).growth.bytes_for(Context(Keyspace(), writes=False), argv) > 100 << 20


def test_a_compaction_leaves_the_unused_blocks_unallocated():
    shell = Shell()
    shell.run("CF.RESERVE k 256 EXPANSION 32768")
    shell.run("CF.INSERT k ITEMS x x x x x x x")
    assert shell.run("CF.DEL k x") is True
    value = shell.context.get(b"k")
    assert value.memory_bytes() < value.size_bytes / 100


def test_an_unreadable_page_fails_a_whole_call():
    shell = PagedShell(page_bytes=8192, paged_value_bytes=20_000)
    shell.run("BF.RESERVE k 0.01 100000")
    shell.restart()
    shell.stored(b"k").sequences[0].store.on_unreadable = lambda *_: UncatchableError("ERR unreadable")
    shell.image.records.clear()
    assert shell.run("BF.MADD k a b") == "ERR unreadable"


def test_a_payload_waits_for_the_feature_level():
    newer, older = Shell(MODULE_TYPES), Shell(MODULE_TYPES - 1)
    newer.run("BF.ADD k a")
    assert older.error("RESTORE", "k", 0, newer.run("DUMP k")) == "ERR Bad data format"


def test_each_change_has_an_event_with_the_name_of_its_command():
    calls = lines("BF.ADD k a", "BF.ADD k a", "CF.ADD c a", "CF.DEL c b", "CF.DEL c a", "TDIGEST.CREATE t")
    calls += lines("TDIGEST.MERGE u 1 t")
    (observed,) = observe_fleet(*cluster("8 shards, follower"), DIRECT_ROUTES[0], [calls])
    names = [channel.partition(b":")[2] for _, channel in observed.events]
    assert [name for name in names if name != b"new"] == b"cf.add cf.del bf.add tdigest.create tdigest.merge".split()


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("route", DIRECT_ROUTES + SCRIPT_ROUTES)
@pytest.mark.parametrize("layout", [*LAYOUTS][1:])
def test_a_call_means_the_same_at_every_node(layout, route):
    random = Random(route.__name__)
    groups = [lines("CMS.INITBYDIM cms1 7 3", "CMS.INITBYDIM cms2 7 3", "TDIGEST.CREATE td1", "TDIGEST.CREATE td2")]
    groups += [lines("CMS.INCRBY cms1 a 2", "CMS.MERGE cms2 2 cms1 cms2 WEIGHTS 3 1", "CMS.QUERY cms2 a")]
    groups += [lines("TDIGEST.ADD td1 1 2", "TDIGEST.MERGE td3 2 td1 td2", "TDIGEST.MAX td3")]
    groups += [[draw(probabilistic_commands.command, random) for _ in range(8)] for _ in range(15)]
    expected, observed = (observe_fleet(*cluster(each), route, groups) for each in ("1 shard, leader", layout))
    for calls, ours, single in zip(groups, observed, expected, strict=True):
        assert (ours.replies, ours.events, ours.lookups) == (single.replies, single.events, single.lookups), calls
        assert ours.counts == single.counts, calls

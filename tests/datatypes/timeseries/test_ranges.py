"""Range queries give the same results however the samples are divided, and long ones leave time for other clients."""

from __future__ import annotations

import math
from itertools import groupby
from random import Random

import pytest

from redraft.commands.snapshots import RELOADED, on_snapshots
from redraft.commands.unfinished import finished
from redraft.datatypes.timeseries import aggregation, chunks, columns, ranges
from redraft.datatypes.timeseries.rules import BY_WORD, Rule
from redraft.errors import CommandError
from redraft.node.sessions.incremental import SLICE_NS
from redraft.resp.budget import TOO_LARGE
from redraft.resp.encoder import encode
from support.pages import BareShell, PagedShell
from support.shards import FourShardWorld
from support.tries import tries
from support.world import World


def random_samples(random, count):
    time_ms, gaps = 0, random.choice([[10], [1, 2, 300], [1, 70_000], [5, 1 << 33]])
    kinds = [lambda: float(random.randint(-100, 100)), lambda: random.randint(0, 9) / 4, random.random, lambda: -0.0]
    for number in range(count):
        if number % 100 == 0:
            draw, nan_share = random.choice(kinds), random.choice([0, 0, 0.1, 1])
        time_ms += random.choice(gaps)
        yield time_ms, math.nan if random.random() < nan_share else draw()


def filled(samples, options=""):
    shell = BareShell()
    shell.run(f"TS.CREATE k {options}")
    shell("TS.MADD", *[word for time_ms, value in samples for word in ("k", time_ms, repr(value))])
    return shell


@pytest.mark.parametrize("seed", range(tries(20)))
def test_a_chunk_keeps_every_bit(seed):
    random = Random(seed)
    times, values = map(list, zip(*random_samples(random, random.choice([1, 2, 100, 256])), strict=True))
    for compresses in False, True:
        chunk = chunks.pack(times, values, compresses=compresses)
        block = columns.of_chunks([chunk])
        assert (
            repr(chunks.unpack(chunk)) == repr((block.times.tolist(), block.values.tolist())) == repr((times, values))
        )


@pytest.mark.parametrize("seed", range(tries(4)))
def test_a_query_and_a_rule_compute_the_same_values(seed):
    random = Random(seed)
    samples = list(random_samples(random, 900))
    shell = filled(samples, "CHUNK_SIZE 48")
    duration_ms = samples[-1][0] // random.choice([1, 7, 200])
    for word, aggregator in BY_WORD.items():
        if word == b"twa":  # it also depends on the neighbors of a bucket
            continue
        rule, expected = Rule(b"", aggregator, duration_ms, 3), []
        for start_ms, own in groupby(samples, lambda sample: rule.start_of(sample[0])):  # noqa: B023
            bucket = rule.opened(start_ms, None).extended(*zip(*own, strict=True))
            expected += [[start_ms, bucket.value()]] if bucket.has_value() else []
        reply = shell("TS.RANGE", "k", "-", "+", "ALIGN", 3, "AGGREGATION", word, duration_ms)
        assert repr(reply.resp3) == repr(expected), word


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(6)))
def test_results_do_not_depend_on_the_blocks(seed, monkeypatch):
    random = Random(seed)
    samples = list(random_samples(random, 500))
    whole, divided = filled(samples), filled(samples, "CHUNK_SIZE 48 UNCOMPRESSED")
    last_ms = samples[-1][0]
    queries = [
        f"{name} k {random.randrange(last_ms // 2)} {random.randrange(last_ms // 2, last_ms)} AGGREGATION "
        f"{aggregators} {last_ms // buckets + 1} {option}"
        for name in ("TS.RANGE", "TS.REVRANGE")
        for aggregators in (b",".join(BY_WORD).decode(), "last,countnan")
        for buckets, option in ((2, ""), (40, "EMPTY"), (900, "EMPTY"), (900, "COUNT 50"))
    ]
    expected = [encode(whole.run(query), 2) for query in queries]
    monkeypatch.setattr(columns, "MAX_BLOCK_CHUNKS", 4)
    monkeypatch.setattr(aggregation, "ROWS_PER_STEP", 50)
    assert [encode(divided.run(query), 2) for query in queries] == expected


def test_a_weighted_average_ignores_nan():
    with_nan = filled([(15, 1.0), (17, 3.0), (35, math.nan), (55, 7.0), (58, math.nan), (85, 9.0)])
    without = filled([(15, 1.0), (17, 3.0), (55, 7.0), (85, 9.0)])
    query = "TS.RANGE k 16 72 AGGREGATION twa 10 EMPTY"
    assert with_nan.run(query).resp3 == without.run(query).resp3


def test_too_many_empty_buckets_are_refused(monkeypatch):
    monkeypatch.setattr(ranges, "MAX_REPLY_BYTES", 1 << 20)
    shell = filled([(0, 1.0), (1 << 62, 2.0)])
    assert shell.run("TS.RANGE k - + AGGREGATION sum 1 EMPTY") == TOO_LARGE
    assert shell.run("TS.RANGE k - + COUNT 2 AGGREGATION sum 1 EMPTY").resp3 == [[0, 1.0], [1, 0.0]]


def test_groups_do_not_depend_on_the_steps(monkeypatch):
    client, random = World().connect(), Random(1)
    for key in "abc":
        client("TS.CREATE", key, "LABELS", "g", 1)
        client("TS.MADD", *[word for at in sorted(random.sample(range(900), 600)) for word in (key, at, at)])
    queries = [f"{name} - + COUNT 700 FILTER g=1 GROUPBY g REDUCE sum" for name in ("TS.MRANGE", "TS.MREVRANGE")]
    expected = client.pipeline(*queries)
    assert [len(reply[0][2]) for reply in expected] == [700, 700]
    monkeypatch.setattr(ranges, "MERGED_SAMPLES", 1)
    assert client.pipeline(*queries) == expected


@pytest.mark.parametrize(
    "query", ["TS.RANGE k - + AGGREGATION sum 99999", "TS.MRANGE - + AGGREGATION sum 99999 FILTER a=b"]
)
def test_a_long_query_sees_one_instant_while_others_are_served(query):
    world = World(paged_value_size=1024, page_size=1024)
    world.node.memory.value_cache.begin_converting()
    reader, writer = world.connect(), world.connect()
    writer("TS.CREATE k CHUNK_SIZE 48 LABELS a b")
    writer("REDRAFT", "LOAD-SERIES", "k", chunks.pack_raw(range(20_000), [1.0] * 20_000))
    writer.ask("SAVE")
    while not writer.replies():
        world.run_jobs()
    expected = reader(query)
    assert "20000" in repr(expected)
    world.clock.look_ns = SLICE_NS
    reader.ask(query, "EXISTS k")
    while not world.node.clients.incremental.unfinished:
        world.tick()
    assert world.node.first_shard.shard.keyspace.cold_store.pages.pins
    writer.ask("TS.DEL k 5000 15000", "DEL k", "SAVE")
    replies = []
    while len(replies) < 2:
        world.run_jobs()
        replies += writer.replies()
    assert (replies[:2], reader.replies()) == ([10_001, 1], [])
    world.clock.look_ns = 0
    world.settle()
    assert reader.replies() == [expected, 0]
    assert not world.node.first_shard.shard.keyspace.cold_store.pages.pins


@pytest.mark.parametrize("layout", [World, FourShardWorld])
@pytest.mark.parametrize(
    "query",
    [
        "TS.RANGE k - + @",
        "TS.RANGE k - + LATEST @",
        "TS.MRANGE - + @ FILTER a=b",
        "TS.MRANGE - + @ FILTER a=b GROUPBY a REDUCE count",
    ],
)
def test_a_reply_that_is_not_encoded_at_once_is_charged_for_its_objects(monkeypatch, layout, query):
    monkeypatch.setattr(ranges, "MAX_REPLY_BYTES", 100_000)
    client = layout().connect()
    client.pipeline("TS.ADD k 0 1 LABELS a b", "TS.ADD k 1000 1")
    query = query.replace("@", "AGGREGATION sum 1 EMPTY")
    assert isinstance(client(query), list)
    if query.startswith("TS.RANGE k - + AGGREGATION"):  # a coordinator encodes the others in steps, after the commit
        assert TOO_LARGE in repr(client.pipeline("MULTI", query, "EXEC")[-1])
    assert TOO_LARGE in str(client("EVAL", "return redis.call(unpack(ARGV))", 0, *query.split()))


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("query", ["TS.MGET WITHLABELS FILTER a=b", "TS.MRANGE 5 6 WITHLABELS FILTER a=b"])
def test_the_reply_for_many_series_is_built_in_steps(query, protocol):
    world = World()
    client = world.connect()
    client.pipeline(f"HELLO {protocol}", *[f"TS.ADD k{number} 1 {number} LABELS a b" for number in range(30)])
    expected = [client(query)]
    assert len(expected[0]) >= 30
    world.clock.look_ns = SLICE_NS
    client.ask(query)
    for _ in range(30):
        world.tick()
    assert world.node.clients.incremental.unfinished
    world.clock.look_ns = 0
    world.settle()
    assert client.replies() == expected


@pytest.mark.parametrize("is_started", [False, True])
def test_snapshots_are_pinned_from_their_creation_until_their_steps_end_or_are_dropped(is_started):
    shell = PagedShell()
    shell.run("TS.CREATE k CHUNK_SIZE 48")
    shell("REDRAFT", "LOAD-SERIES", "k", chunks.pack_raw(range(200), [1.0] * 200))
    shell.image.settle()
    pages = shell.context.keyspace.cold_store.pages
    steps = on_snapshots(shell.context, [shell.stored(b"k")], lambda _: (None for _ in range(3)))
    assert pages.pins
    if is_started:
        next(steps)
        pages.rewrites += 1
        with pytest.raises(CommandError, match=RELOADED):
            finished(steps)
    else:
        del steps
    assert not pages.pins

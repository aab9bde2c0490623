"""Payloads keep a series exactly, and a damaged one is refused before it is logged."""

from __future__ import annotations

import math
from itertools import product
from random import Random

import pytest

from redraft.datatypes.timeseries import chunks, columns, gorilla, rdb_form
from redraft.datatypes.timeseries.rules import BY_WORD, Rule, Summary
from redraft.datatypes.timeseries.series import Header, Series
from redraft.rdb import module_items, module_values, payload
from redraft.rdb.errors import PayloadError
from support.processes import ReplyError
from support.tries import tries
from support.world import World

INTERVALS = [1, 10, 10, 10, 26, 138, 1034, 16_394, 1 << 31, 1 << 40]


@pytest.mark.parametrize("seed", range(tries(30)))
def test_redis_s_compression_keeps_every_bit(seed):
    random, times, values = Random(seed), [seed], [1.0]
    intervals = random.sample(INTERVALS, random.randint(1, 5))
    numbers = random.sample([1.0, 1.0, 1.0000000000000002, -0.0, 2.0, 5e-324, math.inf, math.nan], random.randint(1, 4))
    for _ in range(random.choice([0, 1, 2, 700])):
        times.append(times[-1] + random.choice(intervals))
        values.append(random.choice([values[-1], values[-1], random.choice(numbers)]))
    raw = chunks.pack_raw(times, values)
    assert chunks.pack_raw(*gorilla.decode(gorilla.encode(columns.of_raw(raw)))) == raw


@pytest.fixture(scope="module")
def bodies():
    """The encoded values of a compressed source with a rule for each aggregator, and of a raw compaction."""
    client = World().connect()
    client("TS.CREATE source IGNORE 1 2 LABELS a b")
    for word in map(bytes.decode, BY_WORD):
        client.pipeline(f"TS.CREATE {word} UNCOMPRESSED", f"TS.CREATERULE source {word} AGGREGATION {word} 10 3")
    client("TS.MADD", *[word for number in range(30) for word in ("source", number * number // 7 + number, number / 4)])
    return [payload.load(client("DUMP", key)).encode() for key in ("source", "sum")]


def test_a_payload_survives_a_round_trip(bodies):
    for body in bodies:
        assert payload.load(payload.seal(body)).encode() == body


def damaged(random, body):
    data = bytearray(body)
    for _ in range(random.choice([1, 1, 2, 5])):
        at = random.randrange(module_values.PREFIX_BYTES, len(data))
        change = random.choice(
            [bytes([data[at] ^ 1 << random.randrange(8)]), random.randbytes(1), b"", b"\x81" + b"\xff" * 8]
        )
        data[at : at + 1] = change
    return payload.seal(bytes(data))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(4)))
def test_a_damaged_payload_is_refused_unlogged_or_gives_a_usable_series(bodies, seed):
    random, world, refused = Random(seed), World(), 0
    client = world.connect()
    raft = world.node.first_shard.shard
    for word in map(bytes.decode, BY_WORD):
        client(f"TS.CREATE {word}")
    for _ in range(150):
        data, index = damaged(random, random.choice(bodies)), raft.applied.index
        if isinstance(reply := client("RESTORE", "source", 0, data, "REPLACE"), ReplyError):
            assert (str(reply), raft.applied.index) == (rdb_form.BAD_DATA, index)
            refused += 1
            continue
        raft.keyspace.database(0).peek(b"source").check()
        uses = "TS.ADD source 999 1", "TS.ADD source 5 1", "TS.RANGE source - + AGGREGATION twa,avg 9", "TS.INFO source"
        assert "internal error" not in repr(client.pipeline("DUMP source", *uses, "TS.DEL source 0 9", "DUMP source"))
    assert 20 < refused < 140


def encoded(version, *fields):
    kinds = {bytes: module_items.string, float: module_items.double, int: module_items.unsigned}
    items = b"".join(kinds[type(field)](field) for field in fields)
    return payload.seal(module_values.prefix("TSDB-TYPE", version) + items + module_items.END)


@pytest.mark.parametrize(
    ("version", "ignore", "state"),
    [(6, (), (4.5, 0)), (7, (), (4.5,)), (8, (0, 0.0), (4.5,)), (9, (0, 0.0), (1, 4.5))],
)
def test_each_version_of_the_encoding_is_read(version, ignore, state):
    rule = b"sums", 10, 0, BY_WORD[b"sum"].value, 20, *state
    chunk = 25, 1, 16, chunks.RAW.pack(25, 4.5)
    header = payload.load(
        encoded(version, b"k", 0, 48, 1, 25, 4.5, 1, 0, 0, *ignore, 0, 1, *rule, 1, *chunk)
    ).series.header
    assert (header.last(), header.rules[0].open_ms, header.rules[0].value()) == ((25, 4.5), 20, 4.5)


@pytest.mark.parametrize("samples", [1 << 62, 1 << 20, 40])
def test_a_chunk_cannot_claim_more_samples_than_it_has_bits_for(samples):
    chunk = 8, samples, 64, 0, 1, 1, 0, 0, 32, 32, bytes(8)
    with pytest.raises(PayloadError):
        payload.load(encoded(9, b"k", 0, 48, 2, 0, 0.0, 0, 1, 0, 0, 0.0, 0, 0, 1, *chunk))


@pytest.mark.slow
def test_a_series_that_is_written_in_parts_is_the_same_even_if_they_are_repeated():
    source, target = World().connect(), World().connect()
    source.pipeline("TS.CREATE k RETENTION 9000 LABELS a b", "TS.CREATE to", "TS.CREATERULE k to AGGREGATION avg 99999")
    source("TS.MADD", *[word for time_ms in range(9000) for word in ("k", time_ms, time_ms / 3)])
    parts = list(payload.load(data := source("DUMP k")).split())
    assert len(parts) > 3
    for part in parts:
        for call in [*part.write_commands(b"k")] * 2:
            assert not isinstance(target(*call), ReplyError)
    assert target("DUMP k") == data


@pytest.mark.parametrize("samples", [b"x", chunks.pack_raw([2, 1], [0.0, 0.0]), chunks.pack_raw([-1], [0.0])])
def test_invalid_raw_samples_are_not_logged(samples):
    world = World()
    client, shard = world.connect(), world.node.first_shard.shard
    client("TS.CREATE k")
    index = shard.applied.index
    assert "ascending timestamps" in str(client("REDRAFT", "LOAD-SERIES", "k", samples))
    assert shard.applied.index == index


@pytest.mark.slow(quick_cases=4)
@pytest.mark.parametrize("aggregator", BY_WORD.values())
def test_a_restored_rule_may_disagree_with_the_samples(aggregator):
    client = World().connect()
    for count, time_ms in product([0, 1], [49, 50, 51, 100, 200]):
        rule = Rule(b"to", aggregator, 10, 0, 100, Summary(count=count, last_ms=50, last=1.0))
        data = payload.seal(rdb_form.SeriesContent(Series(Header(key=b"k", rules=(rule,)))).encode())
        client("RESTORE", "k", 0, data, "REPLACE")
        assert client.pipeline(f"TS.ADD k {time_ms} 1", "TS.ADD k 300 1") == [time_ms, 300]


@pytest.mark.parametrize("settings", [{}, {"chunk_bytes": 48}, {"chunk_bytes": 48, "is_compressed": False}])
def test_a_large_payload_is_estimated_without_decoding_its_samples(monkeypatch, settings):
    random, series = Random(1), Series(Header(**settings))
    times = sorted(random.sample(range(1 << 60), rdb_form.CHECKED_SAMPLES + 1))
    series.append(chunks.pack_raw(times, [random.random() for _ in times]))
    body = rdb_form.SeriesContent(series).encode()
    monkeypatch.delattr(gorilla, "decode")
    monkeypatch.delattr(chunks, "unpack_raw")
    assert series.memory_bytes() <= rdb_form.restored_bytes(body, len(body)) < 1.5 * series.memory_bytes()

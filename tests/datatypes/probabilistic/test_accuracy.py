"""The estimates are as accurate as their parameters promise."""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter
from random import Random

import pytest

from redraft.datatypes.probabilistic import cuckoo_compaction, top_k
from redraft.datatypes.probabilistic.hashing import MULTIPLIER_32
from support.pages import BareShell


def test_a_bloom_filter_that_grows_forgets_nothing_and_keeps_its_error_rate():
    shell, added = BareShell(), [f"m{number}" for number in range(3000)]
    shell.run("BF.RESERVE k 0.02 100")
    shell("BF.MADD", "k", *added)
    assert all(shell("BF.MEXISTS", "k", *added))
    assert 10 < sum(shell("BF.MEXISTS", "k", *range(3000))) < 0.025 * 3000


def test_a_cuckoo_filter_keeps_its_other_items_while_it_shrinks():
    shell, added = BareShell(), [f"m{number}" for number in range(1500)]
    shell("CF.INSERT", "k", "CAPACITY", 512, "ITEMS", *added)
    layers = len(shell.context.get(b"k").header.layers)
    assert all(shell("CF.DEL", "k", item) for item in added[:1300])
    assert all(shell("CF.MEXISTS", "k", *added[1300:]))
    assert len(shell.context.get(b"k").header.layers) < layers


def drained_one_by_one(source, targets, bucket_size):
    for slot, fingerprint in enumerate(source):
        numbers = slot // bucket_size, slot // bucket_size ^ fingerprint * MULTIPLIER_32
        for table in targets if fingerprint else ():
            starts = [number * bucket_size % len(table) for number in numbers]
            if free := [at for start in starts for at in range(start, start + bucket_size) if not table[at]]:
                table[free[0]], source[slot] = fingerprint, 0
                break


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(("bucket_size", "expansion"), [(1, 1), (2, 1), (3, 2), (8, 4), (255, 1)])
def test_a_compaction_in_batches_equals_one_slot_by_slot(monkeypatch, bucket_size, expansion):
    monkeypatch.setattr(cuckoo_compaction, "BATCH_SLOTS", 1000)
    shell, random = BareShell(), Random(bucket_size)
    shell.run(f"CF.RESERVE k {128 * bucket_size} BUCKETSIZE {bucket_size} EXPANSION {expansion}")
    cuckoo = shell.context.get(b"k")
    for position in 1, 2:
        cuckoo.append_layer(128 * expansion**position)
    items, layers = cuckoo.sequences[0], cuckoo.header.layers
    tables = [
        bytearray(random.randrange(256) * (random.random() < 0.6) for _ in range(cuckoo.layer_bytes(layer)))
        for layer in layers
    ]
    for layer, table in zip(layers, tables, strict=True):
        cuckoo_compaction.blocks.write(items, layer.address, bytes(table))
    cuckoo_compaction.drain(items, layers[2], layers[:2], bucket_size)
    drained_one_by_one(tables[2], tables[:2], bucket_size)
    assert b"".join(items) == b"".join(tables)


def test_top_k_finds_the_frequent_items_of_a_skewed_stream():
    shell, random = BareShell(), Random(1)
    stream = [b"%d" % int(random.paretovariate(0.6)) for _ in range(8000)]
    shell.run("TOPK.RESERVE k 8 64 4 0.9")
    shell("TOPK.ADD", "k", *stream)
    listed, true = shell.run("TOPK.LIST k WITHCOUNT"), Counter(stream)
    assert listed[:12:2] == [item for item, _ in true.most_common(6)]
    assert all(0.9 * true[item] <= count <= true[item] for item, count in zip(listed[::2], listed[1::2], strict=True))


@pytest.mark.parametrize(
    ("count", "trials", "decay"), [(60, 2000, 0.9), (90, 500, 0.9), (900, 1000, 0.999), (5, 99, 0.9)]
)
def test_runs_of_trials_lower_a_count_as_far_as_single_ones(monkeypatch, count, trials, decay):
    def means():
        draw = Random(1).random
        results = [top_k._decayed(count, trials, decay, draw) for _ in range(100)]
        return sum(left - unused * (not left) for left, unused in results) / 100

    in_runs = means()
    monkeypatch.setattr(top_k, "SINGLE_TRIALS", 10**9)
    assert in_runs == pytest.approx(means(), rel=0.05)


@pytest.mark.parametrize("decay", [0.5, 0.9, 0.999, 0.99999, 1])
@pytest.mark.parametrize("count", [100, 10_000, 100_000])
def test_the_largest_increment_takes_few_steps(monkeypatch, decay, count):
    steps = []
    monkeypatch.setattr(top_k, "_power", lambda base, exponent: steps.append(1) or base**exponent)
    top_k._decayed(count, 100_000, decay, Random(1).random)
    assert len(steps) < 400


def test_merged_digests_estimate_the_tails_best():
    shell, random, values = BareShell(), Random(1), []
    for part in range(4):
        values += (some := [random.lognormvariate(part, 1) for _ in range(3000)])
        shell("TDIGEST.CREATE", part)
        shell("TDIGEST.ADD", part, *some)
    shell.run("TDIGEST.MERGE all 4 0 1 2 3")
    values.sort()
    for quantile, tolerance in (0.001, 0.0003), (0.01, 0.002), (0.5, 0.02), (0.99, 0.002), (0.999, 0.0003):
        (value,) = shell("TDIGEST.QUANTILE", "all", quantile)
        assert bisect_left(values, value) / len(values) == pytest.approx(quantile, abs=tolerance)
        assert shell("TDIGEST.CDF", "all", value) == [pytest.approx(quantile, abs=1e-4)]
    assert (shell.run("TDIGEST.MIN all"), shell.run("TDIGEST.MAX all")) == (values[0], values[-1])

"""The filters and sketches give the replies of Redis's module, and their values pass between the two."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from contextlib import closing
from random import Random

import pytest

from oracle import probabilistic_commands as generators
from oracle.comparing import Allowances, TypedConnection, assert_alike, compare, connect
from oracle.drawing import draw
from oracle.modules import agree_with_recording, load_options, recording
from oracle.routes import lines
from oracle.test_import_against_redis import load
from redraft.rdb import payload
from support.command_line import redraft_json
from support.processes import RedisServer
from support.releases import server_program
from support.tries import tries

FAMILIES = {
    "bloom": ("bf", generators.bloom),
    "cuckoo": ("cf", generators.cuckoo),
    "count-min": ("cms", generators.count_min),
    "top-k": ("topk", generators.certain_top_k),
    "t-digest": ("td", generators.t_digest_writes),
}


def _rounded(reply):
    """Keep 10 digits of the estimates, whose interpolation takes other steps in Redis."""
    if isinstance(reply, tuple):
        return reply[0], _rounded(reply[1])
    if isinstance(reply, list):
        return [*map(_rounded, reply)]
    return b"%.10g" % float(reply) if isinstance(reply, bytes) else reply


ALLOWANCES: Allowances = {
    b"dump": lambda data: data and payload.load(data),  # Redis compresses its strings
    **{b"tdigest." + name: _rounded for name in b"quantile cdf byrank byrevrank trimmed_mean".split()},
}


def calls_of(family, seed, count=250):
    """In Redis, a read or a merge compresses the digests that it uses. So they come last, and only one merge runs."""
    (prefix, generator), random = FAMILIES[family], Random(f"{family} {seed}")
    calls = [*lines("FLUSHALL", "SET a 1"), *(draw(generator, random) for _ in range(count))]
    if family == "t-digest":
        merges = [call for call in calls if call[0].lower() == b"tdigest.merge"]
        calls = [call for call in calls if call not in merges] + lines("TDIGEST.INFO td1", "TDIGEST.INFO td2")
        calls += [call for call in merges if call[1] not in call[3:5] and call[3] != call[4]][:1]
        calls += [draw(generators.t_digest_reads, random) for _ in range(count // 3)]
    if family not in ("top-k", "t-digest"):  # these payloads have addresses, and the number of merges
        calls += lines(*(f"DUMP {prefix}{number}" for number in (1, 2, 3)))
    return calls


@pytest.fixture
def ours(each_server):
    return each_server.port


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("family", FAMILIES)
def test_random_commands_agree_with_a_recording(request, ours, family, protocol):
    name = f"{family}-resp{protocol}"
    agree_with_recording(request, name, lambda: calls_of(family, protocol), ours, protocol, ALLOWANCES)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(4)))
@pytest.mark.parametrize("family", FAMILIES)
def test_random_commands_agree_with_the_module(ours, redis_modules, family, seed):
    protocol = 2 + seed % 2
    with closing(connect(ours, protocol)) as mine, closing(connect(redis_modules.port, protocol)) as real:
        compare(mine, real, calls_of(family, seed, count=600), ALLOWANCES)


def _digest_write(random, keys, value):
    """A call, and the keys that it reads. The first is the one that it writes."""
    if random.random() < 0.8:
        return ("TDIGEST.ADD", key := random.choice(keys), *(value() for _ in range(random.randrange(2, 40)))), [key]
    target, *sources = random.choices(keys, k=3)
    return ("TDIGEST.MERGE", target, 2, *sources, *random.choice([(), ("OVERRIDE",)])), [target, *sources]


def _rank_error(connection, key, observations):
    """The sum of the errors of some ranks, each as a fraction of the observations."""
    ascending = sorted(observations)
    values = ascending[:: len(ascending) // 10 + 1]
    exact = [(bisect_left(ascending, value) + bisect_right(ascending, value)) / 2 for value in values]
    ranks = connection("TDIGEST.RANK", key, *values)[1]
    return sum(abs(rank - wanted) for rank, wanted in zip(ranks, exact, strict=True)) / len(ascending)


@pytest.mark.slow
@pytest.mark.parametrize("has_repeats", [False, True])
def test_each_write_to_a_digest_has_the_result_of_redis_unless_means_are_equal(ours, redis_modules, has_repeats):
    """Both servers begin each step with Redis's digests. Redis sorts equal means in an unspecified order, so the
    centroids may then differ, but must be as accurate."""
    random, keys, errors, exact_steps = Random(1), ["a", "b", "c"], [0.0, 0.0], 0
    value = (lambda: random.randrange(20)) if has_repeats else random.random
    with closing(connect(ours, 2)) as mine, closing(connect(redis_modules.port, 2)) as real:
        for _ in range(tries(20)):
            observations = {key: [value(), value()] for key in keys}
            for key in keys:
                real("DEL", key)
                real("TDIGEST.CREATE", key, "COMPRESSION", random.choice([2, 5, 100]))
                real("TDIGEST.ADD", key, *observations[key])
            for _ in range(20):
                call, (target, *sources) = _digest_write(random, keys, value)
                used = sources if "OVERRIDE" in call else [target, *sources]
                added = [] if sources else [*call[2:]]
                dumps = {key: real("DUMP", key) for key in keys}
                means = added + [mean for key in used for mean, _ in payload.load(dumps[key]).value.centroids()]
                observations[target] = added + [number for key in used for number in observations[key]]
                for connection in mine, real:
                    for key in keys:
                        connection("RESTORE", key, 0, dumps[key], "REPLACE")
                    assert connection(*call) == ("+", b"OK")
                digests = [payload.load(connection("DUMP", target)).value for connection in (mine, real)]
                assert [digest.header.weight for digest in digests] == [len(observations[target])] * 2
                if len(set(means)) == len(means):
                    exact_steps += 1
                    assert digests[0].centroids() == digests[1].centroids(), call
                    reads = [draw(generators.t_digest_reads, random) for _ in range(5)]
                    compare(mine, real, [(name, target.encode(), *rest) for name, _, *rest in reads], ALLOWANCES)
                else:
                    for side, connection in enumerate((mine, real)):
                        errors[side] += _rank_error(connection, target, observations[target])
    assert has_repeats or exact_steps > 100
    assert 0 < errors[0] <= 1.05 * errors[1]


def _words(prefix, numbers):
    return " ".join(f"{prefix}{number}" for number in numbers)


FILL = lines(
    f"BF.INSERT bloom CAPACITY 10 ITEMS {_words('m', range(100))}", "BF.RESERVE fixed 0.1 5 NONSCALING",
    f"CF.INSERT cuckoo CAPACITY 16 ITEMS {_words('m', range(100))}", "CF.DEL cuckoo m3", "CF.RESERVE no-items 8",
    "CMS.INITBYDIM sketch 20 3", "CMS.INCRBY sketch m1 5 m2 70000",
    "TOPK.RESERVE top 4 20 3 1", "TOPK.INCRBY top m1 5 m2 7", "TOPK.RESERVE no-top 2",
    "TDIGEST.CREATE digest COMPRESSION 10", f"TDIGEST.ADD digest {_words('', range(100))}", "TDIGEST.CREATE no-digest",
)  # fmt: skip
KEYS = sorted({call[1] for call in FILL})
USE = lines(
    f"BF.MADD bloom {_words('m', range(90, 200))}", "BF.INFO bloom", "BF.INFO fixed", "CF.INFO no-items",
    f"CF.INSERTNX cuckoo ITEMS {_words('m', range(90, 130))}", "CF.INFO cuckoo", "CMS.INCRBY sketch m1 1 m2 1 m3 1",
    "TOPK.ADD top m3 m1", "TOPK.LIST top WITHCOUNT", "TOPK.ADD no-top a", "TOPK.LIST no-top",
    "TDIGEST.ADD digest 50.5", "TDIGEST.INFO digest", "TDIGEST.QUANTILE digest 0 0.3 0.99", "TDIGEST.MIN no-digest",
)  # fmt: skip


def test_the_payloads_of_redis_are_restored(request, shared_server):
    recorded = recording(request, "sketch-payloads", lambda: [*FILL, *((b"DUMP", key) for key in KEYS), *USE])
    with closing(connect(shared_server.port, 2)) as mine:
        for call, reply in recorded[len(FILL) :]:
            if call[0] == b"DUMP":
                assert mine("RESTORE", call[1], 0, reply) == ("+", b"OK")
            else:
                allow = ALLOWANCES.get(call[0].lower(), lambda reply: reply)
                assert allow(mine(*call)) == allow(reply), call


LARGE = lines(
    "BF.RESERVE big-bloom 0.001 10000000", f"BF.MADD big-bloom {_words('m', range(3000))}",
    "CF.RESERVE big-cuckoo 20000000", f"CF.INSERT big-cuckoo ITEMS {_words('m', range(3000))}",
    "CMS.INITBYDIM big-sketch 200000 3", f"CMS.INCRBY big-sketch {_words('', range(6000))}",
)  # fmt: skip
CHECKS = [*lines("DUMP big-bloom", "DUMP big-cuckoo", "DUMP big-sketch"), *USE]


def chunks_of(connection, prefix, key):
    cursor, chunks = 0, []
    while (reply := connection(f"{prefix}.SCANDUMP", key, cursor)[1])[0]:
        chunks.append(reply)
        cursor = reply[0]
    return chunks


@pytest.mark.slow
def test_large_filters_have_the_same_chunks_and_load_them(ours, redis_modules):
    with closing(connect(ours, 2)) as mine, closing(connect(redis_modules.port, 2)) as real:
        compare(mine, real, FILL + LARGE, {})
        for prefix, key in ("BF", "bloom"), ("BF", "big-bloom"), ("CF", "cuckoo"), ("CF", "big-cuckoo"):
            chunks = chunks_of(real, prefix, key)
            assert chunks_of(mine, prefix, key) == chunks
            mine("DEL", key)
            assert {mine(f"{prefix}.LOADCHUNK", key, *chunk) for chunk in chunks} == {("+", b"OK")}
        for connection in mine, real:
            connection("RESTORE", "digest", 0, connection("DUMP", "digest"), "REPLACE")
        compare(mine, real, CHECKS, ALLOWANCES)


@pytest.mark.slow
def test_a_live_import_and_an_export_keep_the_values(ours, tmp_path):
    options = "--repl-diskless-sync-delay", "0", *load_options()
    servers = [RedisServer(tmp_path / "source", *options, program=server_program("redis8"))]
    try:
        with closing(connect(ours, 2)) as mine, closing(connect(servers[0].port, 2)) as real:
            real.pipeline(FILL + LARGE)
            source, target = f"redis://127.0.0.1:{servers[0].port}", f"127.0.0.1:{ours}"
            assert redraft_json("import", source, "-a", target, "--cut-over", 100)["refused"] == 0
            real("CLIENT", "UNPAUSE")
            real("DUMP", "digest")  # this merges its buffer, as the snapshot did in its own process
            (tmp_path / "copy").mkdir()
            redraft_json("export", "--rdb", tmp_path / "copy" / "dump.rdb", "-a", target)
            servers.append(RedisServer(tmp_path / "copy", *options, program=server_program("redis8")))
            load(servers[1])
            with closing(TypedConnection(servers[1].port)) as copy:
                expected = real.pipeline(CHECKS)
                for connection in mine, copy:
                    for call, *replies in zip(CHECKS, connection.pipeline(CHECKS), expected, strict=True):
                        assert_alike(repr(call[:2]), call, *replies, ALLOWANCES)
    finally:
        for server in servers:
            server.stop()

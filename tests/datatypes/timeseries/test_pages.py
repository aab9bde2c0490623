"""A large series is paged, so that a call costs what it touches."""

from __future__ import annotations

from random import Random

import pytest

from redraft.datatypes.timeseries import chunks
from redraft.resp.encoder import encode
from redraft.values.btree.paged import Paged
from support.pages import BareShell, PagedShell
from support.tries import tries

PAGE_BYTES = 8192
SAMPLES = 150_000


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize(
    ("call", "pages"),
    [
        ("TS.ADD k 9000000 1", 1),
        ("TS.MADD" + "".join(f" k 900{number:04} 1" for number in range(300)), 3),
        ("TS.ADD k 700001 1", 4),
        ("TS.DEL k 700000 704000", 5),
        ("TS.RANGE k 700000 701000", 3),
        ("TS.GET k", 0),
    ],
    ids=lambda value: str(value)[:20],
)
def test_a_call_on_a_cold_series_reads_and_writes_a_few_pages(call, pages):
    shell = PagedShell(page_bytes=PAGE_BYTES, paged_value_bytes=1 << 16)
    shell.run("TS.CREATE k UNCOMPRESSED")
    shell("REDRAFT", "LOAD-SERIES", "k", chunks.pack_raw(range(0, 10 * SAMPLES, 10), [0.1] * SAMPLES))
    shell.restart()
    assert isinstance(shell.stored(b"k"), Paged)
    shell.image.read_bytes = shell.image.written_bytes = 0
    shell.run(call)
    shell.image.flush()
    assert shell.image.read_bytes <= pages * PAGE_BYTES
    assert shell.image.written_bytes <= pages * PAGE_BYTES


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(4)))
def test_plain_and_paged_series_have_the_samples_of_a_dict(seed):
    random, shells, model = Random(seed), [BareShell(), PagedShell(budget_bytes=1)], {}
    paged = shells[1]
    encoding = ["COMPRESSED", "UNCOMPRESSED"][seed % 2]
    for shell in shells:
        shell.run(f"TS.CREATE k CHUNK_SIZE 48 ENCODING {encoding} DUPLICATE_POLICY LAST")
    for _ in range(150):
        start = random.randrange(3000)
        end = start + random.choice([0, 5, 50, 1500])
        if random.random() < 0.2:
            deleted = [time_ms for time_ms in model if start <= time_ms <= end]
            assert [shell("TS.DEL", "k", start, end) for shell in shells] == [len(deleted)] * 2
            model = {time_ms: model[time_ms] for time_ms in model.keys() - deleted}
        else:
            added = {
                time_ms: float(random.randrange(999)) for time_ms in range(start, end + 1, random.choice([1, 9]))[:70]
            }
            model |= added
            for shell in shells:
                shell("TS.MADD", *[word for sample in added.items() for word in ("k", *sample)])
        expected = [[time_ms, model[time_ms]] for time_ms in sorted(model) if start - 99 <= time_ms <= end + 99]
        for shell in shells:
            assert shell("TS.RANGE", "k", max(0, start - 99), end + 99).resp3 == expected
        random.choices([paged.image.settle, paged.image.flush, paged.restart], [20, 2, 1])[0]()
    assert isinstance(paged.stored(b"k"), Paged)
    paged.stored(b"k").check()
    assert paged.stored(b"k").sample_count() == len(model)
    assert encode(paged.run("DUMP k"), 2) == encode(shells[0].run("DUMP k"), 2)


def test_retention_frees_the_chunks_and_hides_the_rest():
    shell = BareShell()
    shell.run("TS.CREATE k RETENTION 1000")
    for start in range(0, 20_000, 1000):
        shell("TS.MADD", *[word for time_ms in range(start, start + 1000) for word in ("k", time_ms, 0.1)])
    info = {name.text: value for name, value in shell.run("TS.INFO k")}
    assert (info[b"totalSamples"], info[b"firstTimestamp"], info[b"chunkCount"]) == (1001, 18_999, 5)
    assert shell.run("TS.RANGE k - + COUNT 1").resp3 == [[18_999, 0.1]]

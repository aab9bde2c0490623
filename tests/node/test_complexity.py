"""No command's cost grows faster with its value or the keyspace than Redis documents.

Each row of `support.complexity_rows` runs on a whole node, at two sizes ten times apart. Three costs are counted until
the reply is sent. Executed lines show loops in Python. The peak of allocated memory shows copies and sorts in C. Page
reads show scattered access. A loop in C that neither allocates nor reads a page escapes all three.

Values are plain, plain and unloaded, plain with a key index, paged, or paged with all pages cold. Each small write also
runs in a script, which rolls it back once. A call that reads an unloaded value may be linear, since `paged-value-size`
bounds such a value.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.assembly.commands import TABLE
from redraft.commands.command import Kind
from redraft.datatypes.vectorset import vector_set
from redraft.keyspace.cache import key_totals
from support.complexity_rows import LINEAR, LOGARITHMIC, QUADRATIC, WITHOUT_THE_VALUE
from support.complexity_subjects import SIZES, SUBJECTS, Cost, Row, SingleNode, Subject

WITH_PAGES = (
    "keys", "strings", "lists", "hashes", "sets", "sorted sets", "streams", "sketches", "time series", "vector sets",
)  # fmt: skip
SLACK = Cost(lines=700, peak_bytes=12_000, page_reads=4)
"""For deeper trees and splits. A line for each of the groups or a pointer for each of the members exceeds it."""
PAGE_READ = Cost(lines=200, peak_bytes=4000, page_reads=1)
LINEAR_FACTOR = 18
FACTORS = (LOGARITHMIC, 1.3), (LINEAR, LINEAR_FACTOR), (QUADRATIC, 120)


def rows_of(family: str) -> Iterator[Row]:
    for table, factor in FACTORS:
        for text in filter(None, map(str.strip, table.get(family, "").split("|"))):
            calls = [each.strip() for each in text.split(";")]
            measured = next((at for at, each in enumerate(calls) if each.startswith("[")), len(calls) - 1)
            calls = [each[1:-1] if each.startswith("[") else each for each in calls]
            yield Row(calls, measured, factor)


def is_within(small: Cost, large: Cost, factor: float) -> bool:
    """A tree that is ten times as large has at most twice the height."""
    more_reads = max(0, large.page_reads - small.page_reads)
    if large.value_reads:
        is_linear = large.lines <= max(factor, LINEAR_FACTOR) * small.lines + SLACK.lines
        return is_linear and large.value_reads <= factor * small.value_reads
    return (
        large.page_reads <= max(factor, 2) * small.page_reads + SLACK.page_reads
        and large.lines <= factor * small.lines + SLACK.lines + PAGE_READ.lines * more_reads
        and large.peak_bytes <= factor * small.peak_bytes + SLACK.peak_bytes + PAGE_READ.peak_bytes * more_reads
    )


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Like pages and stream nodes, the blocks of a vector set must be full at both sizes."""
    monkeypatch.setattr(vector_set, "BLOCK_BYTES", 512)


@pytest.fixture(autouse=True)
def no_key_index_by_size(monkeypatch: pytest.MonkeyPatch) -> None:
    """Both sizes have a key index, or neither does."""
    monkeypatch.setattr(key_totals, "LARGE_BYTES", 1 << 40)


def maybe_excess(row: Row, subjects: list[Subject]) -> str | None:
    """A row gets a few runs, since the first may build an index, and another may split a page."""
    first = 14 if row.is_in_script else 10
    runs: list[list[Cost]] = []
    for number in range(first, first + 3):
        runs.append([each.run(row, number) for each in subjects])
        small, large = (Cost(*map(min, zip(*costs, strict=True))) for costs in zip(*runs, strict=True))
        if large.value_reads and row.command.name in WITHOUT_THE_VALUE:
            break
        if is_within(small, large, row.factor) and (len(runs) > 1 or row.factor > 2 or large.value_reads):
            return None
    return f"{row.calls[row.measured]}{' in a script' * row.is_in_script}: {(*small,)} to {(*large,)}"


def test_every_command_has_a_row() -> None:
    commands = [each for declared in TABLE for each in declared.subcommands.values() or [declared]]
    covered = {row.command.name for family in LOGARITHMIC for row in rows_of(family)}
    assert not {each.name for each in commands} - covered


@pytest.mark.slow
@pytest.mark.parametrize(
    ("state", "family"),
    [("plain", each) for each in LOGARITHMIC]
    + [(state, each) for state in ("unloaded", "paged", "cold") for each in WITH_PAGES]
    + [("unloaded", "json"), ("cold", "internal"), ("indexed", "keys"), ("indexed", "strings")],
)
def test_costs_grow_no_faster_than_in_redis(state: str, family: str, tmp_path: Path) -> None:
    rows = [row for row in rows_of(family) if row.factor < 2 or state != "paged"]  # "cold" does all their work too
    if state in ("plain", "unloaded") and family == "streams":  # such values are flushed whole
        rows = [row for row in rows if row.command.name != "save"]
    rows += [
        row._replace(is_in_script=True)
        for row in rows
        if row.factor < 2 and row.command.kind is Kind.DATA_WRITE and "noscript" not in row.command.flags
        if state in ("plain", "paged") and family != "internal"
    ]
    subjects = [SUBJECTS.get(family, SingleNode)(state, size, family, tmp_path / str(size)) for size in SIZES]
    excesses = [maybe_excess(row, subjects) for row in sorted(rows, key=lambda row: row.factor)]
    assert not any(excesses), "\n".join(filter(None, excesses))

"""No command's cost grows faster with its value or the keyspace than Redis documents.

Each row of `support.complexity_rows` runs on a whole node, at two sizes ten times apart. Three costs are counted until
the reply is sent. Executed lines show loops in Python. The peak of allocated memory shows copies and sorts in C. Page
reads show scattered access. A loop in C that neither allocates nor reads a page escapes all three.

Values are plain, paged, or paged with all pages cold. Each small write also runs in a script, which rolls it back once.
"""

from __future__ import annotations

import hashlib
import shlex
import sys
import tracemalloc
from collections.abc import Iterator
from copy import deepcopy
from functools import lru_cache
from typing import NamedTuple

import hiredis
import pytest

from redraft.commands.command import Command, Kind
from redraft.keyspace.cache.value_cache import NO_LIMIT
from redraft.node.commands.all import TABLE
from redraft.values.pages.paged import Paged
from support.complexity_rows import INDEX, LIBRARY, LINEAR, LINEAR_IN_A_SCRIPT, LOGARITHMIC, QUADRATIC, SCRIPT, data
from support.fleet import Fleet
from support.processes import ReplyError, as_bytes
from support.shards import know_each_other
from support.work import SOURCE
from support.world import Client, DictStorage, World

SIZES = 400, 4000
SETTINGS = {"page_size": 1024, "stream_node_max_entries": 5}
WITH_PAGES = "keys", "strings", "lists", "hashes", "sets", "sorted sets", "streams"
LARGE_KEYS = "string", "list", "hash", "expiring", "set", "zset", "geo", "stream", "groups", "consumers", "producers"
IN_SCRIPT = b"return redis.call(unpack(ARGV))"


class Cost(NamedTuple):
    lines: int
    peak_bytes: int
    page_reads: int


SLACK = Cost(lines=700, peak_bytes=12_000, page_reads=4)
"""For deeper trees and splits. A line for each of the groups or a pointer for each of the members exceeds it."""
PAGE_READ = Cost(lines=200, peak_bytes=4000, page_reads=1)
FACTORS = (LOGARITHMIC, 1.3), (LINEAR, 18), (QUADRATIC, 120)


class Row(NamedTuple):
    calls: list[str]
    measured: int
    factor: float
    """How much the cost may grow."""
    is_in_script: bool = False

    @property
    def command(self) -> Command:
        name, *others = self.calls[self.measured].lstrip("!").lower().encode().split()
        found = TABLE.find(b"|".join([name, *others[:1]])) or TABLE.find(name)
        assert found is not None, name
        return found


def rows_of(family: str) -> Iterator[Row]:
    for table, factor in FACTORS:
        for text in filter(None, map(str.strip, table.get(family, "").split("|"))):
            calls = [each.strip() for each in text.split(";")]
            measured = next((at for at, each in enumerate(calls) if each.startswith("[")), len(calls) - 1)
            calls = [each[1:-1] if each.startswith("[") else each for each in calls]
            yield Row(calls, measured, factor)


class UncheckedWorld(World):
    def _check(self) -> None:
        """The invariants visit every member."""


def started(*, has_pages: bool, like: World | None = None) -> Fleet:
    """A cluster of one node at the newest feature level, which has the disk of another if one is given."""
    fleet = Fleet(1, world=UncheckedWorld, **SETTINGS, paged_value_size=2000 if has_pages else 1 << 30)
    if like is not None:
        world = fleet[1]
        world.log, world.config_log = deepcopy((like.log, like.config_log))
        world.image = DictStorage(world.log)
        world.image.records, world.image.point = dict(like.image.records), like.image.point
        fleet.start(1)
    know_each_other(fleet)
    fleet[1].node.memory.value_cache.begin_converting()
    return fleet


@lru_cache(len(SIZES))
def filled(size: int, *, has_pages: bool) -> World:
    world = (fleet := started(has_pages=has_pages))[1]
    client = world.connect()
    client.send(b"".join(hiredis.pack_command(tuple(map(as_bytes, each))) for each in data(size)))
    world.finish()
    assert not [each for each in client.replies() if isinstance(each, ReplyError)]
    for _ in range(2):
        fleet.pass_time(500)
        client.ask("SAVE")
        world.finish()
    return world


class Subject:
    """A node with the data of one size."""

    def __init__(self, state: str, size: int, family: str) -> None:
        has_pages, self.is_cold = state != "plain", state == "cold"
        self.world = started(has_pages=has_pages, like=filled(size, has_pages=has_pages))[1]
        database = self.world.node.shards[0].shard.keyspace.database(0)
        assert {isinstance(database.stored(key.encode()), Paged) for key in LARGE_KEYS} == {has_pages}
        for key in LARGE_KEYS if state == "paged" else ():
            for tree in database.stored(key.encode()).trees():
                tree.copy()
        self.pages = self.world.node.memory.value_cache.pages
        self.client = client = self.world.connect()
        if family == "search":
            client(INDEX)
        some = [f"m{each}" for each in range(0, size, 10)]
        self.tenth = len(some)
        self.words = {
            "{members}": some, "{pairs}": [word for each in some for word in (each, 1)],
            "{scored}": [word for each in some for word in (1, each)], "{library}": [LIBRARY], "{script}": [SCRIPT],
            "{sha}": [hashlib.sha1(SCRIPT.encode()).hexdigest()], "{dump}": [client("DUMP few")],
            "{functions}": [client("FUNCTION DUMP")], "{id}": [client("CLUSTER MYID")],
        }  # fmt: skip

    def run(self, row: Row, number: int) -> Cost:
        """Run a row on a new connection, and return the cost of its measured call."""
        client, cost = self.world.connect(), Cost(0, 0, 0)
        for at, call in enumerate(row.calls):
            argv = [
                as_bytes(each)
                for word in shlex.split(call.lstrip("!"))
                for each in self.words.get(word) or [word.format(i=number, j=number + 20, k=number + 40, n=self.tenth)]
            ]
            if at == row.measured:
                cost = self._measure(client, row, [b"EVAL", IN_SCRIPT, b"0", *argv] if row.is_in_script else argv)
            else:
                self._call(client, argv)
            self.world.finish()
            assert client.raw.startswith(b"-") == call.startswith("!"), (call, client.raw[:200])
        client.hang_up()
        return cost

    def _call(self, client: Client, argv: list[bytes]) -> None:
        client.raw, client.feed = b"", lambda reply: setattr(client, "raw", client.raw or reply)
        client.send(hiredis.pack_command(tuple(argv)))
        for _ in range(1000):
            self.world.run_jobs()
            if client.raw:
                return
            self.world.clock.ns += 0 if self.world.wants_tick() or self.world.jobs else 1_000_000
        raise AssertionError(f"no reply to {argv[:3]}")

    def _measure(self, client: Client, row: Row, argv: list[bytes]) -> Cost:
        if self.is_cold:
            if any(each.dirty for each in self.world.node.shards[0].shard.keyspace.databases.values()):
                self._call(self.client, [b"SAVE"])
            self.pages.unload(NO_LIMIT)
        lines, reads, before = 0, self.pages.reads, sys.gettrace()

        def count(*_):
            nonlocal lines
            lines += 1
            return count

        if row.factor < 2:  # repeated copies would not raise the peak of a larger call
            tracemalloc.start()
        sys.settrace(lambda frame, *_: count if frame.f_code.co_filename.startswith(SOURCE) else None)
        try:
            self._call(client, argv)
        finally:
            sys.settrace(before)
            peak_bytes = tracemalloc.get_traced_memory()[1]
            tracemalloc.stop()
        return Cost(lines, peak_bytes, self.pages.reads - reads)


def is_within(small: Cost, large: Cost, factor: float) -> bool:
    """A tree that is ten times as large has at most twice the height."""
    more_reads = max(0, large.page_reads - small.page_reads)
    return (
        large.page_reads <= max(factor, 2) * small.page_reads + SLACK.page_reads
        and large.lines <= factor * small.lines + SLACK.lines + PAGE_READ.lines * more_reads
        and large.peak_bytes <= factor * small.peak_bytes + SLACK.peak_bytes + PAGE_READ.peak_bytes * more_reads
    )


def maybe_excess(row: Row, subjects: list[Subject]) -> str | None:
    """A row gets a few runs, since the first may build an index, and another may split a page."""
    first = 14 if row.is_in_script else 10
    runs: list[list[Cost]] = []
    for number in range(first, first + 3):
        runs.append([each.run(row, number) for each in subjects])
        small, large = (Cost(*map(min, zip(*costs, strict=True))) for costs in zip(*runs, strict=True))
        if is_within(small, large, row.factor) and (len(runs) > 1 or row.factor > 2):
            return None
    return f"{row.calls[row.measured]}{' in a script' * row.is_in_script}: {(*small,)} to {(*large,)}"


def test_every_command_has_a_row() -> None:
    """Internal commands are parts of log entries, which no client can call."""
    commands = [each for declared in TABLE for each in declared.subcommands.values() or [declared]]
    covered = {row.command.name for family in LOGARITHMIC for row in rows_of(family)}
    assert not {each.name for each in commands if not each.internal} - covered


@pytest.mark.parametrize(
    ("state", "family"),
    [("plain", each) for each in LOGARITHMIC] + [(state, each) for state in ("paged", "cold") for each in WITH_PAGES],
)
def test_costs_grow_no_faster_than_in_redis(state: str, family: str) -> None:
    rows = [row for row in rows_of(family) if row.factor < 2 or state != "paged"]  # "cold" does all their work too
    rows += [
        row._replace(is_in_script=True)
        for row in rows
        if row.factor < 2 and row.command.kind is Kind.DATA_WRITE and "noscript" not in row.command.flags
        if state != "cold" and row.command.name not in LINEAR_IN_A_SCRIPT
    ]
    subjects = [Subject(state, size, family) for size in SIZES]
    excesses = [maybe_excess(row, subjects) for row in sorted(rows, key=lambda row: row.factor)]
    assert not any(excesses), "\n".join(filter(None, excesses))

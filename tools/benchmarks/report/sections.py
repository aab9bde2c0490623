"""The blocks of docs/reference/performance.md, and the commands that measure each."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from benchmarks.report import tables
from benchmarks.workloads import MIXES


class Section(NamedTuple):
    """One block of the page."""

    minutes: float
    """The expected duration on two idle cores."""
    table: Callable[..., str]
    """Takes the results of each command."""
    commands: list[str]
    """Programs in tools/, with their arguments."""
    smoke: str
    """Arguments that override those of each command, to make it as short as possible."""
    plot: Callable[..., str] | None = None
    """Takes a path and the results of each command. Writes an SVG file, and returns its description."""


COMPARE = "bench mixes --systems=kvrocks,node,cluster"
SMOKE_MIXES = "--keys=500 --rounds=1 --seconds=0.03 --latency-seconds=0.02"
SMOKE_CLUSTER = "--requests=500 --rounds=1"

SECTIONS = {
    "throughput": Section(
        13,
        tables.throughput,
        ["bench sustained --systems=redis8,kvrocks,node,cluster --etcd"],
        "--keys=500 --rounds=1 --seconds=0.5",
    ),
    "light-load": Section(
        0.7,
        tables.light_load,
        ["bench light-load --clusters=3x1 --rates=100 --seconds=10 --etcd"],
        "--seconds=0.2 --settle-seconds=0.1",
    ),
    "mixes": Section(
        4,
        tables.mixes,
        [f"{COMPARE} --only={','.join(MIXES)} --rounds=3 --seconds=1 --latency-seconds=0.01"],
        SMOKE_MIXES,
        tables.plot_mixes,
    ),
    "job-queue": Section(
        1.5,
        tables.job_queue,
        ["bench job-queue --systems=replicated,node,recommended,shards --jobs=1000"],
        "--jobs=20 --rounds=1",
    ),
    "latency": Section(0.8, tables.latency, ["bench latency --seconds=40"], "--seconds=0.1"),
    "tail-latency": Section(
        1.2, tables.tail_latency, [f"{COMPARE} --only=cache --rate=3000 --rounds=5 --latency-seconds=12"], SMOKE_MIXES
    ),
    "flushes": Section(
        1, tables.flushes, ["bench flushes --keys=1000000 --seconds=30 --interval=2"], "--keys=2000 --seconds=0.3"
    ),
    "clients": Section(3.5, tables.clients, ["bench clients"], "--clients=1,10 --seconds=0.05", tables.plot_clients),
    "workers": Section(3.5, tables.workers, ["bench workers"], "--workers=5 --producers=2 --seconds=0.2 --rounds=1"),
    "scaling": Section(
        1.5, tables.scaling, ["scale-out --nodes=3,6,12,24"], "--nodes=3,6 --seconds=0.3", tables.plot_scaling
    ),
    "processes": Section(
        1.5,
        tables.cpu_per_request,
        ["bench cluster --processes=1,2 --keys=100000 --requests=30000 --rounds=5"],
        SMOKE_CLUSTER,
    ),
    "shards": Section(
        1.5,
        tables.cpu_per_request,
        ["bench cluster --shards=1,8,64 --keys=100000 --requests=20000 --rounds=5"],
        SMOKE_CLUSTER,
    ),
    "transactions": Section(2, tables.transactions, ["bench transactions --seconds=1.2"], "--seconds=0.03 --rounds=1"),
    "idle": Section(
        1.8,
        tables.idle,
        ["bench idle --only=three --only=shards --shards=1000 --seconds=10 --silent"],
        "--shards=6 --seconds=0.2 --calm=0.2",
    ),
    "failover": Section(2.5, tables.failover, ["bench failover", "bench failover --shards=64"], "--kills=2"),
    "memory": Section(
        1.7, tables.memory, ["bench memory --keys=200000 --idle-seconds=5"], "--keys=2000 --idle-seconds=0"
    ),
    "cold": Section(
        1.5,
        tables.cold,
        ["bench cold --size-mb=1000 --budget-mb=100 --requests=50000 --pipeline=1"],
        "--size-mb=10 --budget-mb=1 --requests=1000",
    ),
    "keys": Section(
        45, tables.keys, ["bench keys --millions=8", "bench keys --millions=20"], "--millions=0.002 --read-seconds=0.1"
    ),
    "large-values": Section(
        2.5,
        tables.large_values,
        ["bench large-values --elements=500000 --only=stream,hash,zset"],
        "--elements=2000 --only=zset",
    ),
    "heavy": Section(17, tables.heavy, ["bench heavy --members=1000000"], "--members=2000 --seconds=0.01 --only=h"),
    "search": Section(
        2,
        tables.search,
        ["bench search --only=json,selective --documents=200000", "bench search --only=vectors"],
        "--documents=2000",
    ),
    "large-search": Section(
        6, tables.large_search, ["bench search --only=large,indexing,approximate"], "--documents=2000"
    ),
    "standby": Section(
        5, tables.standby, ["bench standby", "bench standby --pipeline=16"], "--nodes=1 --rounds=1 --seconds=0.2"
    ),
    "moves": Section(
        1.5, tables.moves, ["bench moves --half-load-mb=30 --split-mb=200"], "--half-load-mb=1 --split-mb=2"
    ),
}

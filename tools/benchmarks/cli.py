"""Subcommand dispatch for tools/bench. Runs before .venv is entered, so it must not import third-party packages."""

from __future__ import annotations

import argparse
from importlib import import_module

from in_venv import enter

SUBCOMMANDS = {
    "node": "single-node throughput compared with Redis; memory and restart time (default)",
    "report": "every table and plot of docs/reference/performance.md, and the README's headline figures",
    "sustained": "SET and GET rates with flushes included, compared with Redis, Kvrocks and etcd",
    "mixes": "application mixes and redis-benchmark compared with Redis, Valkey and Kvrocks: throughput, CPU, latency",
    "job-queue": "CPU per BullMQ job, compared with Redis, Valkey and Kvrocks",
    "light-load": "CPU of a cluster at 10 and 100 SET/s, compared with a replicated Redis",
    "flushes": "tail latency at half load with two million keys while flushes run",
    "memory": "bytes per key and restart time for each type, compared with Redis",
    "cluster": "cluster throughput; cost of more processes or shards",
    "latency": "latency of one unpipelined client",
    "clients": "throughput and p99 against 1 to 1,000 clients, with and without contention",
    "workers": "jobs per second with 1,000 blocked workers, on 8 shards and on one",
    "failover": "write outage after a leader is killed: tools/failover with default settings",
    "forwarding": "CPU cost of a forwarded command, compared with a local one",
    "heavy": "expensive commands on large collections",
    "cold": "more data than the value cache: random GETs, memory, load and restart time",
    "keys": "more keys than fit in memory, compared with Kvrocks: CPU per key, GETs, memory and restart time",
    "large-values": "memory, bytes written and cold reads for collections of a million elements",
    "search": "JSON throughput compared with Kvrocks; selective and vector queries; writes beside searches",
    "filters": "CPU cost of BF.ADD and BF.EXISTS, compared with SADD and SISMEMBER",
    "timeseries": "CPU cost of TS.ADD, compared with XADD; aggregations, and how long they delay other clients",
    "vector-sets": "CPU cost of VADD and VSIM on 100,000 vectors",
    "field-expiry": "latency while a million expired hash fields are reclaimed",
    "channels": "Pub/Sub fan-out",
    "transactions": "cross-shard transactions and ordered pipelines, against their single-shard forms",
    "standby": "a standby's lag, and its source's CPU compared with a cluster that has none",
    "moves": "slot migration, shard split and merge",
    "load-split": "throughput before and after an automatic split by load",
    "idle": "idle CPU and memory; wake-up and failover of quiesced shards",
    "errors": "CPU cost of invalid and inline commands",
    "bytecodes": "Python bytecodes per request",
    "against": "throughput compared with another commit",
}
IMPLIED_SUBCOMMANDS = {
    "--nodes": "cluster",
    "--processes": "cluster",
    "--heavy": "heavy",
    "--latency": "latency",
    "--channels": "channels",
}
"""Flags that select a subcommand when none is named, in order of precedence."""


def select_subcommand(argv: list[str]) -> tuple[str, list[str]]:
    """Return the subcommand and its arguments. Exits on top-level --help or an unknown subcommand."""
    if argv and (argv[0] in ("-h", "--help") or not argv[0].startswith("-")):
        parser = argparse.ArgumentParser(
            prog="tools/bench",
            description="Benchmark redraft on this machine.",
            epilog="Run `tools/bench SUBCOMMAND --help` for its method and options.",
        )
        subparsers = parser.add_subparsers(dest="subcommand", metavar="SUBCOMMAND")
        for name, summary in SUBCOMMANDS.items():
            subparsers.add_parser(name, help=summary)
        name, argv = parser.parse_args(argv[:1]).subcommand, argv[1:]
    else:
        flags = {argument.partition("=")[0] for argument in argv}
        name = next((implied for flag, implied in IMPLIED_SUBCOMMANDS.items() if flag in flags), "node")
    if f"--{name}" in IMPLIED_SUBCOMMANDS:  # only selects the subcommand, which has no such option
        argv = [argument for argument in argv if argument != f"--{name}"]
    return name, argv


def main(argv: list[str]) -> None:
    """Run the selected benchmark in .venv."""
    name, arguments = select_subcommand(argv)
    enter()
    import_module(f"benchmarks.{name.replace('-', '_')}").main(arguments)

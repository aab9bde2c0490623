"""Formats the results of each section. The arguments are what its commands wrote with --json."""

from __future__ import annotations

from pathlib import Path
from statistics import fmean, median
from typing import Any

from sim.measurements import scale_out, scale_report

from benchmarks import keys as many_keys
from benchmarks.clients import plot as plot_against_clients
from benchmarks.common import UNSUPPORTED, markdown_table
from benchmarks.heavy import REDIS, REDRAFT, worst_cases
from benchmarks.load import CONNECTIONS
from benchmarks.mixes_report import Report
from benchmarks.pauses import describe_pauses
from benchmarks.systems import BASELINE, RELEASES, TOPOLOGIES
from benchmarks.workloads import WORKLOADS

Json = dict[str, Any]

MIN_SAMPLES = {"p50": 20, "p99": 1000, "p99.9": 10_000}
"""A percentile needs ten samples above it."""
TOO_FEW = "too few samples"


def number(value: float) -> str:
    """Round to three significant digits and at most two decimals."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.{0 if rounded >= 100 else 1 if rounded >= 10 else 2}f}"


def percentile_cell(name: str, value: float, samples: int) -> str:
    """Format a percentile, unless it rests on too few samples."""
    return number(value) if samples >= MIN_SAMPLES[name] else TOO_FEW


def _table(header: list[str], rows: list[list[Any]]) -> str:
    return markdown_table(header, [[cell if isinstance(cell, str) else number(cell) for cell in row] for row in rows])


def _systems(found: Json) -> dict[str, str]:
    """The labels of a run's systems, with redraft last."""
    return {name: found["systems"][name] for name in (*RELEASES, "etcd", *TOPOLOGIES) if name in found["systems"]}


def _request_title(test: str, depth: int) -> str:
    return test.upper() + (", pipelined" if depth > 1 else "")


def _mean_row(title: str, found: Json, ratio: str) -> list[str]:
    return [title, *(f"{found['geometric_means'][ratio][name]:.2f}×" for name in _systems(found))]


def throughput(found: Json) -> str:
    return _rates(found, _systems(found))


def _rates(found: Json, systems: dict[str, str]) -> str:
    rows = [
        [_request_title(*WORKLOADS[test].redis_benchmark), *(row[name] for name in systems)]
        for test, row in found["commands_per_s"].items()
    ]
    return _table(["Commands/s", *systems.values()], rows)


def light_load(found: Json) -> str:
    rows = [[row["system"], row["requests_per_s"], row["cores"]] for row in found["results"]]
    return _table(["System", "SET/s", "Cores"], rows)


def mixes(found: Json) -> str:
    rows = [_mean_row("Throughput", found, "throughput_ratio"), _mean_row("CPU per command", found, "cpu_ratio")]
    notes = [
        f"{found['systems'][system]} {UNSUPPORTED} the mix “{WORKLOADS[workload].description}”, so its means omit it."
        for workload, systems in found["refusals"].items()
        for system in systems
    ]
    return "\n\n".join([_table(["Geometric mean", *_systems(found).values()], rows), *notes])


def plot_mixes(path: Path, found: Json) -> str:
    Report.from_json(found).plot(path, ("commands_per_s", "cpu_us"))
    return "Throughput and CPU time of each mix"


def job_queue(found: Json) -> str:
    results = found["results"].values()
    rows = [
        ["Jobs/s", *(each["jobs_per_s"] for each in results)],
        ["CPU ms/job", *(each["cpu_us"] / 1000 for each in results)],
    ]
    return _table(["BullMQ", *(each["label"] for each in results)], rows)


def latency(found: Json) -> str:
    results = {(row["system"], row["command"]): row for row in found["rows"]}
    columns = [(command, name) for command in ("SET", "GET") for name in ("p50", "p99")]

    def cell(row: Json, name: str) -> str:
        return percentile_cell(name, row[f"{name}_us"] / 1000, row["count"])

    rows = [
        [system.removeprefix("redraft, "), *(cell(results[system, command], name) for command, name in columns)]
        for system in sorted({system for system, _ in results})
    ]
    return _table(["Milliseconds", *map(" ".join, columns)], rows)


def _distributions(title: str, latencies: dict[str, Json]) -> str:
    rows = [
        [label, *(percentile_cell(name, each[f"{name.replace('.', '')}_ms"], each["samples"]) for name in MIN_SAMPLES)]
        for label, each in latencies.items()
    ]
    return _table([title, *MIN_SAMPLES], rows)


def _at_rate(found: Json) -> str:
    return f"Milliseconds at {number(found['offered_requests_per_s'])} requests/s"


def tail_latency(found: Json) -> str:
    rows = found["results"]
    return _distributions(_at_rate(rows[0]), {found["systems"][row["system"]]: row["latency"] for row in rows})


def flushes(found: Json) -> str:
    periods = found["latency"]
    table = _distributions(_at_rate(found), {"Overall": periods["all"], "During flushes": periods["flushing"]})
    return f"{table}\n\n{describe_pauses(found['machine_pauses_ms'])}"


def clients(found: list[Json]) -> str:
    rates: dict[str, dict[int, float]] = {}
    for row in found:
        rates.setdefault(row["workload"], {})[row["clients"]] = row["per_second"]
    counts = [f"{count:,}" for count in next(iter(rates.values()))]
    return _table(["Requests/s, by clients", *counts], [[workload, *row.values()] for workload, row in rates.items()])


def plot_clients(path: Path, found: list[Json]) -> str:
    plot_against_clients(path, found, MIN_SAMPLES["p99"])
    return "Throughput and p99 latency against the number of clients"


def workers(found: list[Json]) -> str:
    rates: dict[str, list[float]] = {}
    for row in found:
        rates.setdefault(row["pattern"], []).append(row["per_second"])
    rows = [[pattern, one, eight, one and eight / one] for pattern, (one, eight) in rates.items()]
    return _table(["Jobs/s", "1 shard", "8 shards", "Ratio"], rows)


def _scale_results(printed: str) -> list[scale_out.Result]:
    """Read the table that tools/scale-out prints."""
    results = []
    for line in printed.partition(scale_report.HEADER)[2].strip().splitlines():
        nodes, workload, *figures, share = (cell.strip(" %").replace(",", "") for cell in line.split("|")[1:-1])
        results.append(scale_out.Result(int(nodes), workload, *map(float, figures), float(share) / 100))
    return results


def scaling(printed: str) -> str:
    results = _scale_results(printed)
    sizes = results[0].nodes, results[-1].nodes
    small, large = ([each for each in results if each.nodes == nodes] for nodes in sizes)
    rows = [
        [few.workload, few.latency, many.latency, f"{many.per_second / few.per_second:.1f}×"]
        for few, many in zip(small, large, strict=True)
    ]
    return _table(["Simulated", *(f"Round trips, {nodes} nodes" for nodes in sizes), "Throughput gain"], rows)


def plot_scaling(path: Path, printed: str) -> str:
    path.write_text(scale_report.plot(_scale_results(printed)))
    return "Simulated throughput by cluster size"


def cpu_per_request(found: list[Json]) -> str:
    costs: dict[str, dict[str, float]] = {}
    for row in found:
        costs.setdefault(row["system"].capitalize(), {})[_request_title(row["test"], row["pipeline"])] = row["cpu_us"][
            0
        ]
    requests = next(iter(costs.values()))
    return _table(["CPU µs/command", *requests], [[system, *row.values()] for system, row in costs.items()])


def transactions(found: Json) -> str:
    variants, wait = ("baseline", "cross_shard"), found["MULTI latency, µs"]
    rows = [["MULTI p50, ms", *(percentile_cell("p50", wait[each] / 1000, wait["samples"]) for each in variants)]]
    for name in ("MULTI per second", "MULTI per second, hot key", "pipelined SET per second"):
        title = name.replace(" per second", "/s").replace("pipelined", "Pipelined")
        rows.append([title, *(found[name][each] for each in variants)])
    return _table(["Workload", "Baseline", "Cross-shard"], rows)


def idle(found: Json) -> str:
    rows = [
        [title, *(found[f"{setup}_{unit}"] + found[f"{setup}_pulse_{unit}"] for unit in ("cpu_percent", "mb"))]
        for title, setup in (("1", "three_nodes"), (f"{found['shards']:,}", "many_shards"))
    ]
    return (
        f"{_table(['Idle shards', '% of a core', 'RSS, MB'], rows)}\n\n"
        f"When the leader of {found['shards_of_the_dead']} of them goes silent, "
        f"all accept writes after {found['all_serve_again_s']:.1f} s."
    )


def failover(*runs: Json) -> str:
    rows = [
        [str(run["shards"]), str(len(outages := run["outage_seconds"])), fmean(outages), max(outages)] for run in runs
    ]
    return _table(["Shards", "Kills", "Mean outage, s", "Longest, s"], rows)


def memory(found: Json) -> str:
    rows = [
        [kind, *(row[name][figure] for figure in ("bytes_per_key", "restart_seconds") for name in ("redraft", "redis"))]
        for kind, row in found.items()
    ]
    return _table(["Type", "Bytes/key", "Redis", "Restart, s", "Redis"], rows)


def cold(found: Json) -> str:
    places = {"Value cache": "in memory", "Page cache": "warm page cache", "Disk": "cold page cache"}
    rates = ["GET/s", *(found[f"{place}, pipeline 1: GET/s"] for place in places.values())]
    peak_mb = max(found["peak RSS while loading, MB"], found["peak RSS since the restart, MB"])
    return (
        f"{_table(['Read from', *places], [rates])}\n\n"
        f"RSS peaks at {peak_mb:,.0f} MB. Loading takes {found['load, s']:.0f} s and writes "
        f"{found['bytes written per byte loaded']:.1f} bytes per byte; a restart takes {found['restart, s']:.1f} s."
    )


def keys(small: Json, large: Json) -> str:
    runs = {"8 million": small, "20 million": large}
    return many_keys.table({
        f"{label}, {size}": many_keys.Result(**each) for size, found in runs.items() for label, each in found.items()
    })  # fmt: skip


def large_values(found: Json) -> str:
    rows = []
    for kind in dict.fromkeys(case.partition(",")[0] for case in found):
        ours, redis, kvrocks = (found[f"{kind}, {name}"] for name in ("node", BASELINE, "kvrocks"))
        sizes = ours["memory"], redis["memory"], ours["change"], kvrocks["change"]
        rows.append([kind, *sizes, ours["read"], ours["cold read"]])
    return _table(["Type", "Bytes/element", "Redis", "kB/change", "Kvrocks", "Read, µs", "Cold, µs"], rows)


def heavy(found: Json) -> str:
    rows = [
        [f"`{name}`", *(found[name][system]["cpu_us"] / 1000 for system in (REDIS, REDRAFT)), found[name]["ratio"]]
        for name in worst_cases(found)
    ]
    table = _table(["Case", "Redis, CPU ms", "redraft", "Ratio"], rows)
    typical = median(each["ratio"] for each in found.values())
    return f"{table}\n\nThe median ratio of all {len(found)} cases is {number(typical)}."


def search(documents: Json, vectors: Json) -> str:
    rates = [
        [f"`{command}`", *(documents[f"{command} per second, {name}"] for name in ("kvrocks", "node"))]
        for command in ("JSON.SET $", "JSON.GET $", "JSON.GET $.items[3].sku")
    ]
    queries = [
        [name.removesuffix(", ms").replace("selective query on", "Ten matches among"), value]
        for name, value in (documents | vectors).items()
        if name.startswith(("selective", "KNN"))
    ]
    return f"{_table(['Commands/s', 'Kvrocks', '1 node'], rates)}\n\n{_table(['Query', 'Median, ms'], queries)}"


def large_search(found: Json) -> str:
    return _table(["Measurement", "Result"], [[name[0].upper() + name[1:], value] for name, value in found.items()])


def standby(single: Json, pipelined: Json) -> str:
    labels = {
        "offered_requests_per_s": "Requests/s, offered",
        "followed_requests_per_s": "Requests/s, completed",
        "cpu_ratio": "The source's CPU time, relative to one without a standby",
        "lag_p50_s": "Lag, median, s",
        "lag_max_s": "Lag, maximum, s",
    }
    rows = [[label, single[name], pipelined[name]] for name, label in labels.items()]
    return _table(["Measurement", "One SET", "16 SETs"], rows)


def moves(found: Json) -> str:
    rows = [
        [f"{name.title()}, idle", found[f"{name}_mb"] / found[f"{name}_s"], found[f"{name}_pause_ms"]]
        for name in ("split", "merge")
    ]
    rows.append(["Move, half load", found["half_load_mb_a_second"], found["half_load_pause_ms"]])
    calm, copying = (
        percentile_cell("p99", found[f"others_{period}_p99_ms"], found[f"others_{period}_samples"])
        for period in ("calm", "copying")
    )
    table = _table(["Operation", "MB/s", "Cutover pause, ms"], rows)
    if TOO_FEW in (calm, copying):
        return table
    return f"{table}\n\nThe move changes other slots' p99 from {calm} to {copying} ms."


def headline(cores: int, found: Json) -> str:
    """The README's form of the section `throughput`, with one release of Redis."""
    labels = {name: f"redraft, {label}" if name in TOPOLOGIES else label for name, label in _systems(found).items()}
    if "redis8" in labels:
        del labels[BASELINE]
    return (
        f"{_rates(found, labels)}\n\n"
        "These are sustained rates of real processes, with flushes included. Every system fsyncs each write, and all "
        f"its nodes share {cores} cores\nwith {CONNECTIONS} clients."
    )


def queue_headline(found: Json) -> str:
    """The README's form of the section `job-queue`, with one shard."""
    results = {name: dict(each) for name, each in found["results"].items() if name != "shards"}
    for name in results.keys() & {"node", "recommended"}:
        results[name]["label"] = f"redraft, {results[name]['label']}"
    return job_queue({"results": results})

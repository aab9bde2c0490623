"""The results of `tools/bench mixes` as Markdown, JSON and a plot."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from math import nan
from operator import attrgetter
from pathlib import Path
from statistics import geometric_mean
from typing import Any, NamedTuple

from benchmarks.common import UNSUPPORTED, markdown_table
from benchmarks.load import Latency
from benchmarks.systems import BASELINE, TOPOLOGIES
from benchmarks.workloads import MIXES, WORKLOADS

PANELS = {
    "commands_per_s": "Commands per second",
    "cpu_us": "CPU per command, all nodes (µs)",
    "latency.p50_ms": "p50 at a fixed rate (ms)",
    "latency.p99_ms": "p99 at a fixed rate (ms)",
    "latency.p999_ms": "p99.9 at a fixed rate (ms)",
}
MARKERS = {"redis7": "k|", "redis8": "C7x", "valkey9": "C7+", "node": "C0o", "cluster": "C1s", "shards": "C2^"}
MARKERS |= {"kvrocks": "C3d", "node-acl": "C0.", "cluster-acl": "C1.", "shards-acl": "C2."}


class Result(NamedTuple):
    """The measurements of one workload on one system."""

    commands_per_s: float
    cpu_us: float
    """CPU time per command."""
    offered_requests_per_s: float
    latency: Latency


@dataclass(frozen=True)
class Report:
    """Each system's label, and the results by workload and system."""

    labels: dict[str, str]
    results: dict[str, dict[str, Result]]
    refusals: dict[str, dict[str, str]]
    """The errors of the peers that have no result, by workload and system."""

    def _ratio(self, workload: str, system: str, metric: str) -> float:
        row = self.results[workload]
        return getattr(row[system], metric) / getattr(row[BASELINE], metric)

    def _mean_ratios(self, metric: str) -> dict[str, float]:
        """Return each system's geometric mean over the mixes that it ran, which exclude redis-benchmark."""
        return {
            system: geometric_mean(self._ratio(mix, system, metric) for mix in mixes)
            for system in self.labels
            if (mixes := [name for name, row in self.results.items() if name in MIXES and system in row])
        }

    def _ratio_table(self, metric: str, number_format: str) -> str:
        def cell(workload: str, system: str) -> str:
            if system not in self.results[workload]:
                return UNSUPPORTED
            value = format(getattr(self.results[workload][system], metric), number_format)
            return value if system == BASELINE else f"{value} ({self._ratio(workload, system, metric):.2f}×)"

        rows = [[WORKLOADS[name].description, *(cell(name, system) for system in self.labels)] for name in self.results]
        if means := self._mean_ratios(metric):
            cells = [f"{means[system]:.2f}×" if system in means else UNSUPPORTED for system in self.labels]
            rows.append(["**geometric mean of the mixes**", *cells])
        return markdown_table([PANELS[metric], *self.labels.values()], rows)

    def _latency_table(self) -> str:
        rows = []
        for name, row in self.results.items():
            latencies = [row[system].latency if system in row else None for system in self.labels]
            cells = [
                f"{each.p50_ms:.1f} / {each.p99_ms:.1f} / {each.p999_ms:.1f}" if each else UNSUPPORTED
                for each in latencies
            ]
            rows.append([WORKLOADS[name].description, f"{row[BASELINE].offered_requests_per_s:,.0f}", *cells])
        return markdown_table(["p50 / p99 / p99.9 (ms)", "Requests/s", *self.labels.values()], rows)

    def markdown(self) -> str:
        """Return the throughput, CPU and latency tables."""
        tables = self._ratio_table("commands_per_s", ",.0f"), self._ratio_table("cpu_us", ".1f"), self._latency_table()
        notes = [
            f"{self.labels[system]} {UNSUPPORTED} `{workload}`, which its means exclude ({error})."
            for workload, row in self.refusals.items()
            for system, error in row.items()
        ]
        return "\n\n".join([*tables, *notes])

    def json(self) -> dict[str, object]:
        """Return the results as JSON values."""
        results = [
            {
                "workload": workload,
                "system": system,
                **result._asdict(),
                "latency": result.latency._asdict(),
                "throughput_ratio": self._ratio(workload, system, "commands_per_s"),
                "cpu_ratio": self._ratio(workload, system, "cpu_us"),
            }
            for workload, row in self.results.items()
            for system, result in row.items()
        ]
        means = {"throughput_ratio": self._mean_ratios("commands_per_s"), "cpu_ratio": self._mean_ratios("cpu_us")}
        refusals = {workload: row for workload, row in self.refusals.items() if row}
        return {"systems": self.labels, "results": results, "geometric_means": means, "refusals": refusals}

    @classmethod
    def from_json(cls, saved: dict[str, Any]) -> Report:
        """The inverse of `json`."""
        results: dict[str, dict[str, Result]] = {}
        for row in saved["results"]:
            result = Result(*(row[name] for name in Result._fields))._replace(latency=Latency(**row["latency"]))
            results.setdefault(row["workload"], {})[row["system"]] = result
        return cls(saved["systems"], results, saved["refusals"])

    def plot(self, path: Path, metrics: Sequence[str] = tuple(PANELS)) -> None:
        """Write a dot plot with one panel per metric and one row per workload."""
        from matplotlib import rc_context, ticker
        from matplotlib.figure import Figure

        figure = Figure(figsize=(6.5 + 1.5 * len(metrics), 1.3 + 0.32 * len(self.results)), layout="constrained")
        panels = figure.subplots(1, len(metrics), sharey=True)
        rows = [WORKLOADS[name].description for name in self.results]
        for panel, metric in zip(panels, metrics, strict=True):
            for system, label in self.labels.items():
                values = [attrgetter(metric)(row[system]) if system in row else nan for row in self.results.values()]
                name = f"redraft, {label}" if system in TOPOLOGIES else label
                panel.semilogx(values, rows, MARKERS[system], label=name, alpha=0.85, markeredgewidth=1.4)
            panel.set_title(PANELS[metric], fontsize=10)
            panel.xaxis.set_major_locator(ticker.LogLocator(subs=(1, 3)))
            panel.xaxis.set_major_formatter(lambda value, _: f"{value / 1000:g}k" if value >= 1000 else f"{value:g}")
            panel.xaxis.set_minor_locator(ticker.NullLocator())
            panel.grid(color="0.9")
        panels[0].invert_yaxis()
        figure.legend(handles=list(panels[0].lines), loc="outside upper center", ncols=len(self.labels), frameon=False)
        with rc_context({"svg.fonttype": "none", "svg.hashsalt": "redraft"}):  # equal results give equal files
            figure.savefig(path, metadata={"Date": None})

"""`tools/bench report` writes all figures of the performance page. The results here are made up."""

from __future__ import annotations

import re
import sys
from argparse import Namespace
from pathlib import Path
from typing import Any

import pytest
from sim.measurements import scale_out, scale_report

from support.tools import TOOLS

with pytest.MonkeyPatch.context() as patch:
    patch.syspath_prepend(TOOLS)
    from benchmarks.load import Latency
    from benchmarks.mixes_report import Report, Result
    from benchmarks.report import command, runner, tables
    from benchmarks.report.pages import BLOCK, PAGE, README, Pages, write_block
    from benchmarks.report.sections import SECTIONS

ROOT = TOOLS.parent
OUTAGES = {"shards": 64, "outage_seconds": [0.5, 0.6, 1.0]}
SUSTAINED = {
    "systems": {"redis7": "Redis 7.0", "redis8": "Redis 8.8", "node": "1 node", "etcd": "etcd 3.4"},
    "commands_per_s": {"set-1": {"redis7": 40_000, "redis8": 41_000, "node": 12_345, "etcd": 3000}},
}


def record(results: object, hardware: str = "2 cores") -> dict[str, Any]:
    facts = {"cores": 2, "hardware": hardware, "software": "Linux", "commit": "abc", "fsync_us": 250, "busy_percent": 0}
    return {"machine": facts, "commands": ["bench example"], "results": [results]}


def comparison(*workloads: str, samples: int = 1) -> dict[str, Any]:
    latency = Latency(samples, 1, 2, 3, 4)
    row = {"redis7": Result(40_000, 10, 100, latency), "node": Result(12_345, 30, 100, latency)}
    return Report({"redis7": "Redis 7.0", "node": "1 node"}, dict.fromkeys(workloads, row), {}).json()


def block(name: str, content: str = "") -> str:
    return f"<!-- figures: {name} -->\n{content}<!-- end -->\n"


@pytest.fixture
def pages(tmp_path: Path) -> Pages:
    (tmp_path / "docs" / "reference").mkdir(parents=True)
    (tmp_path / PAGE).write_text("".join(block(name, "old\n") for name in ("machine", *SECTIONS)))
    (tmp_path / README).write_text(block("headline"))
    return Pages(tmp_path)


def test_the_manual_has_one_block_for_each_section() -> None:
    assert BLOCK.findall((ROOT / PAGE).read_text()) == ["machine", *SECTIONS]
    assert BLOCK.findall((ROOT / README).read_text()) == ["headline", "queue-headline"]


def test_the_page_has_no_table_or_image_outside_a_block() -> None:
    assert re.findall(r".*(?:\||!\[|<img|<table).*", BLOCK.sub("", (ROOT / PAGE).read_text())) == []


def test_only_the_named_block_is_replaced(tmp_path: Path) -> None:
    (page := tmp_path / "page.md").write_text("before\n" + block("a", "old\n") + block("b", "old\n"))
    for _ in range(2):
        write_block(page, "a", r"new \1")
        assert page.read_text() == "before\n" + block("a", "\nnew \\1\n\n") + block("b", "old\n")


@pytest.mark.parametrize("text", [block("b"), block("a") * 2, "<!-- figures: a -->\nprose\n" + block("b")])
def test_a_missing_repeated_or_unclosed_block_is_refused(tmp_path: Path, text: str) -> None:
    (page := tmp_path / "page.md").write_text(text)
    with pytest.raises(ValueError, match="exactly one block"):
        write_block(page, "a", "new")
    assert page.read_text() == text


@pytest.mark.parametrize(("samples", "shown"), [(19, 0), (20, 1), (999, 1), (1000, 2), (9999, 2), (10_000, 3)])
def test_a_percentile_needs_ten_samples_above_it(samples: int, shown: int) -> None:
    cells = ["1.00", "2.00", "3.00"][:shown] + ["too few samples"] * (3 - shown)
    assert tables.tail_latency(comparison("cache", samples=samples)).endswith(f"| 1 node | {' | '.join(cells)} |")


def test_the_headline_has_the_sustained_rates_and_no_simulated_figure(pages: Pages, tmp_path: Path) -> None:
    results = [scale_out.Result(nodes, "SET", rate, 2, 3, 2, 9, 0.1) for nodes, rate in ((3, 200), (24, 1500))]
    pages.save("scaling", record("\n".join([scale_report.HEADER, *map(scale_report.table_row, results)])))
    pages.render("scaling")
    assert "](../pictures/scaling.svg)" in (tmp_path / PAGE).read_text()
    assert (tmp_path / "docs/pictures/scaling.svg").read_text() == scale_report.plot(results)
    assert (tmp_path / README).read_text() == block("headline")

    pages.save("throughput", record(SUSTAINED))
    pages.render("throughput")
    assert "| SET | 40,000 | 41,000 | 3,000 | 12,300 |" in (tmp_path / PAGE).read_text()
    headline = (tmp_path / README).read_text()
    assert "| Commands/s | Redis 8.8 | etcd 3.4 | redraft, 1 node |" in headline
    assert "| SET | 41,000 | 3,000 | 12,300 |" in headline


def test_each_machine_is_named_with_its_sections(pages: Pages, tmp_path: Path) -> None:
    pages.save("throughput", record(SUSTAINED))
    pages.save("failover", record(OUTAGES, "8 cores"))
    pages.render("failover")
    found = re.findall(r"of (\w+) come from (\d) cores", (tmp_path / PAGE).read_text())
    assert found == [("throughput", "2"), ("failover", "8")]


def test_a_failing_section_keeps_its_block_and_the_others_are_written(
    pages: Pages, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def measure(name: str, *_: object, is_smoke: bool) -> dict[str, Any]:
        if name == "latency":
            raise runner.SectionError("exit status 1")
        return record(OUTAGES)

    monkeypatch.setattr(command, "measure", measure)
    options = Namespace(only=["latency", "cold", "failover"], render=False, smoke=None)
    assert command.update(pages, options) == ["latency", "cold"]
    assert (pages.results / "cold.json").exists(), "results that cannot be rendered are still saved"
    page = (tmp_path / PAGE).read_text()
    assert block("latency", "old\n") in page
    assert "| 64 | 3 | 0.70 | 1.00 |\n\n`tools/bench example`" in page


@pytest.mark.parametrize(
    ("program", "seconds", "error"),
    [("raise SystemExit(3)", 120, "exit status 3"), ("import signal; signal.pause()", 0, "no result")],
)
def test_a_command_that_fails_or_hangs_is_reported(tmp_path: Path, program: str, seconds: int, error: str) -> None:
    with (tmp_path / "log").open("w") as log, pytest.raises(runner.SectionError, match=error):
        runner.run([sys.executable, "-c", program], log, seconds)


def test_the_heavy_table_has_the_ten_highest_ratios() -> None:
    found = {f"c{n}": {"ratio": n, "redis": {"cpu_us": 1000}, "redraft": {"cpu_us": 1000 * n}} for n in range(1, 14)}
    text = tables.heavy(found)
    assert re.findall(r"`c(\d+)`", text) == [str(n) for n in range(13, 3, -1)]
    assert text.endswith("all 13 cases is 7.00.")

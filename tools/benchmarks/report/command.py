"""Measure and write every table and plot of docs/reference/performance.md, and the headline figures of README.md.

Run it on an idle machine. Data goes to $TMPDIR, which selects the disk. Each section saves its results and logs in
build/figures, and then replaces the text between `<!-- figures: SECTION -->` and `<!-- end -->`. A command that fails
or hangs is tried once more. If it fails again, its section keeps the old figures, the others still run, and the exit
status is 1.

    tools/bench report
    tools/bench report --only latency failover
    tools/bench report --render
"""

from __future__ import annotations

import argparse
import importlib.util
import shutil
import sys
import time
from pathlib import Path

from benchmarks import ROOT, etcd
from benchmarks.common import exit_on_signals, make_parser
from benchmarks.report.machine import SERVERS
from benchmarks.report.pages import PAGE, README, Pages
from benchmarks.report.runner import measure
from benchmarks.report.sections import SECTIONS
from benchmarks.systems import require_baseline
from support.releases import find_server

BUSY_PERCENT = 20


def parse_options(argv: list[str]) -> argparse.Namespace:
    """Parse the options and check that the programs they need are installed."""
    parser = make_parser("report", __doc__)
    parser.epilog = "sections, and their minutes on two cores:\n" + "\n".join(
        f"  {name:14}{section.minutes:.1f}" for name, section in SECTIONS.items()
    )
    add = parser.add_argument
    add("--only", nargs="+", choices=SECTIONS, default=list(SECTIONS), metavar="SECTION", help="default: all")
    add("--render", action="store_true", help="write the saved results again, without measuring")
    add("--smoke", type=Path, metavar="DIRECTORY", help="test the tool with tiny runs, on copies of the pages there")
    options = parser.parse_args(argv)
    if options.smoke and options.smoke.resolve() == ROOT:
        parser.error("--smoke needs a directory other than the checkout")
    if {"mixes", "clients"} & {*options.only} and importlib.util.find_spec("matplotlib") is None:
        parser.error("the plots of the mixes and the clients need matplotlib; run `tools/venv bench`")
    if not options.render:
        require_baseline(parser)
        etcd.require(parser)
        if missing := [name for name in SERVERS if not find_server(name)]:
            parser.error(f"a server is not installed; run `tools/install-servers {' '.join(missing)}`")
        if shutil.which("redis-benchmark") is None:
            parser.error("redis-benchmark must be on PATH (Debian: redis-tools)")
    return options


def update(pages: Pages, options: argparse.Namespace) -> list[str]:
    """Measure and render the selected sections, and return those that failed."""
    failed = []
    for name in options.only:
        began = time.monotonic()
        try:
            if not options.render:
                record = measure(name, SECTIONS[name], pages.results, is_smoke=bool(options.smoke))
                pages.save(name, record)
                if (busy := record["machine"]["busy_percent"]) > BUSY_PERCENT:
                    print(f"{name}: warning: the machine was {busy:.0f}% busy beforehand", file=sys.stderr)
            pages.render(name)
        except Exception as error:  # noqa: BLE001 - no fault in one section may cost the others
            print(f"{name}: {type(error).__name__}: {error}", file=sys.stderr)
            failed.append(name)
        else:
            print(f"{name}: written after {time.monotonic() - began:.0f} s", flush=True)
    return failed


def main(argv: list[str]) -> None:
    options = parse_options(argv)
    exit_on_signals()
    if options.smoke:
        for name in (PAGE, README):
            if not (copy := options.smoke / name).exists():
                copy.parent.mkdir(parents=True, exist_ok=True)
                shutil.copy(ROOT / name, copy)
    if failed := update(Pages(options.smoke or ROOT), options):
        sys.exit(f"some sections failed; repeat them with --only {' '.join(failed)}")

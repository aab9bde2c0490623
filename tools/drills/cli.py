"""Subcommand dispatch for tools/drill. Runs before .venv is entered, so it must not import third-party packages."""

from __future__ import annotations

import argparse
import sys
from importlib import import_module

from in_venv import ROOT, enter

DRILLS = {
    "archive": "a point-in-time restore after the archiving node is killed",
    "cold": "more data than memory, through a kill, a split and a restore",
    "disk": "nodes on small, full disks",
    "growth": "one node of the last release grows to six and shrinks to three, under traffic",
    "keys": "more keys than memory, under traffic: kills, a replacement, a split, mass expiry and a restore",
    "standby": "a bank and a job queue through switchovers, crashes and a forced promotion",
}


def main(argv: list[str]) -> int:
    """Run the named drill in .venv, and return its exit status."""
    parser = argparse.ArgumentParser(
        prog="tools/drill",
        description="Rehearse an operator's procedure on real processes.",
        epilog="Run `tools/drill NAME --help` for its method and options.",
    )
    subparsers = parser.add_subparsers(dest="name", metavar="NAME", required=True)
    for name, summary in DRILLS.items():
        subparsers.add_parser(name, help=summary)
    name = parser.parse_args(argv[:1]).name
    enter()
    sys.path.insert(0, str(ROOT / "tests"))
    return import_module(f"drills.{name}").main(argv[1:]) or 0

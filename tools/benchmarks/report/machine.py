"""Describes the hardware and software of a measurement."""

from __future__ import annotations

import os
import platform
import re
import subprocess
from pathlib import Path
from typing import Any

import psutil

from benchmarks import ROOT
from benchmarks.common import temporary_directory
from benchmarks.systems import BASELINE
from redraft import __version__
from redraft.storage.log_store import measure_fsync_us
from support.releases import find_server

SERVERS = {BASELINE: "Redis", "redis8": "Redis", "kvrocks": "Kvrocks", "etcd": "etcd"}


def _output(*command: str) -> str:
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False).stdout.strip()


def _version(text: str) -> str:
    return match[0] if (match := re.search(r"\d+\.\d+\.\d+", text)) else "(unknown version)"


def describe() -> dict[str, Any]:
    """Return the facts that are saved with a section's results."""
    cpu, cores = Path("/proc/cpuinfo").read_text(), len(os.sched_getaffinity(0))
    model = match[1] if (match := re.search(r"model name\s*: (.+)", cpu)) else platform.machine()
    kind = "virtual cores" if "hypervisor" in cpu else "cores"
    software = [f"Linux {_version(platform.release())}", f"Python {platform.python_version()}"]
    software += [f"{label} {_version(_output(find_server(name), '--version'))}" for name, label in SERVERS.items()]
    with temporary_directory() as directory:
        fsync_us = measure_fsync_us(Path(directory))
    return {
        "cores": cores,
        "hardware": f"{cores} {kind} ({model}) with {psutil.virtual_memory().total / 2**30:.0f} GiB of memory",
        "software": ", ".join([*software, f"redraft {__version__}"]),
        "commit": _output("git", "rev-parse", "--short", "HEAD") or "unknown",
        "fsync_us": fsync_us,
        "busy_percent": psutil.cpu_percent(0.5),
    }

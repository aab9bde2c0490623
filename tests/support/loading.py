"""What benchmarks share: a run of redis-benchmark, and the CPU time of a process."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

TICKS_A_SECOND = os.sysconf("SC_CLK_TCK")


def load(host: str, port: int, test: str, pipeline: int, requests: int, keys: int, *more: str) -> float:
    """Requests a second by redis-benchmark; of 0 keys it takes the one that it takes when it is not told. `more` are
    arguments for it, which go before others."""
    spread = ["-r", str(keys)] if keys else []
    done = subprocess.run(
        ["redis-benchmark", "-h", host, "-p", str(port), "-c", "50", "-P", str(pipeline), "-t", test, "-n",
         str(requests), *spread, "--csv", *more],
        capture_output=True, text=True, check=True,
    )  # fmt: skip
    line = next(line for line in done.stdout.splitlines() if line.lower().startswith(f'"{test.lower()}"'))
    return float(line.split(",")[1].strip('"'))


def cpu_seconds(pid: int) -> float:
    """User and system time of a process so far."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICKS_A_SECOND

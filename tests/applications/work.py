"""Shared helpers for the Python applications: server access, worker processes and job tracking."""

import os
import subprocess
import sys
import time
from collections.abc import Callable
from itertools import count
from pathlib import Path

USES_DEFAULTS = bool(os.environ.get("DEFAULT_SETTINGS"))
"""Whether the library keeps its default client settings, and the application tolerates no failure."""
URL = os.environ["REDIS_URL"] + ("" if USES_DEFAULTS else "?retry_on_timeout=yes&socket_timeout=60")
"""Makes redis-py retry after a broken connection, which most libraries would otherwise treat as a failed job or
lock. These are the options of docs/job-queues.md."""
UNDER_WAY = 30
"""The number of completed jobs after which the faults begin."""
SCALE = int(os.environ["SCALE"])
NOTES = Path("done")
TIMEOUT_SECONDS = 100


def start(*command: str) -> subprocess.Popen[bytes]:
    """Start `python -m COMMAND` with its output in the log. It ends with this process group."""
    return subprocess.Popen([sys.executable, "-m", *command], stdout=sys.stderr)


def announce() -> None:
    """Tell `tools/applications` that the workload is under way."""
    print("under way", flush=True)


def note(number: int) -> None:
    """Record a completed job in a file, independently of the server under test."""
    with NOTES.open("a") as file:
        file.write(f"{number}\n")


def noted() -> list[int]:
    """Return the numbers of the completed jobs in order, including duplicates."""
    return sorted(map(int, NOTES.read_text().split())) if NOTES.exists() else []


def follow(jobs: int) -> list[int]:
    """Wait for the given number of distinct jobs, announcing the first few, and return all completions."""
    is_reported = False
    last, changed = 0, time.monotonic()
    while (different := len({*noted()})) < jobs:
        if different >= UNDER_WAY and not is_reported:
            announce()
            is_reported = True
        if different != last:
            last, changed = different, time.monotonic()
        if time.monotonic() > changed + TIMEOUT_SECONDS:
            sys.exit(f"no job was done for {TIMEOUT_SECONDS} s; missing: {sorted({*range(jobs)} - {*noted()})}")
        time.sleep(0.05)
    time.sleep(1)  # allow time for duplicate executions
    return noted()


def produce_steadily(enqueue: Callable[[int], object]) -> None:
    """Enqueue up to 25 numbered jobs per second, for ever."""
    for number in count():
        enqueue(number)
        if number == UNDER_WAY:
            announce()
        time.sleep(0.04)

"""Shared helpers for the Python applications: server access, worker processes and job tracking."""

import os
import subprocess
import sys
import time
from pathlib import Path

URL = os.environ["REDIS_URL"] + "?retry_on_timeout=yes"
"""With this option redis-py sends a command once more if its connection breaks. Without it, most libraries take a lost
connection for a failure of the job or the lock that the command was for."""
NOTES = Path("done")
PATIENCE_SECONDS = 100


def start(*command: str) -> subprocess.Popen[bytes]:
    """Start `python -m COMMAND`, whose output goes to the log. The group of this process ends with it."""
    return subprocess.Popen([sys.executable, "-m", *command], stdout=sys.stderr)


def note(number: int) -> None:
    """Record a completed job in a file, independently of the server under test."""
    with NOTES.open("a") as file:
        file.write(f"{number}\n")


def noted() -> list[int]:
    """The numbers of all jobs that were done, in order; twice if one was done twice."""
    return sorted(map(int, NOTES.read_text().split())) if NOTES.exists() else []


def follow(jobs: int) -> list[int]:
    """Wait until so many different jobs were done, and say when it is half of them; all that was noted by then."""
    said = False
    last, changed = 0, time.monotonic()
    while (different := len({*noted()})) < jobs:
        if different >= jobs / 2 and not said:
            print("half way", flush=True)
            said = True
        if different != last:
            last, changed = different, time.monotonic()
        if time.monotonic() > changed + PATIENCE_SECONDS:
            sys.exit(f"no job was done for {PATIENCE_SECONDS} s; missing: {sorted({*range(jobs)} - {*noted()})}")
        time.sleep(0.05)
    time.sleep(1)  # for a job that is done once more
    return noted()

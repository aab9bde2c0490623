"""redis-py's Lock provides mutual exclusion for four processes."""

import multiprocessing
import sys
import time
from pathlib import Path

from redis import Redis

from applications import work

PROCESSES = 4
TURNS = 40 * work.SCALE
COUNT = Path("count")


def take_turns() -> None:
    """Increment a counter in a file. Concurrent access would lose updates."""
    client = Redis.from_url(work.URL)
    for _ in range(TURNS):
        # redis-py retries after a broken connection. If the first attempt acquired the lock, the lock must expire. If
        # it released the lock, the resulting error is harmless.
        with client.lock("turn", timeout=5, sleep=0.02, raise_on_release_error=work.USES_DEFAULTS):
            count = int(COUNT.read_text())
            time.sleep(0.03)
            COUNT.write_text(str(count + 1))


def main() -> None:
    COUNT.write_text("0")
    processes = [multiprocessing.Process(target=take_turns) for _ in range(PROCESSES)]
    for process in processes:
        process.start()
    while int(COUNT.read_text() or 0) < 80:
        time.sleep(0.01)
    work.announce()
    for process in processes:
        process.join()
    if int(COUNT.read_text()) != PROCESSES * TURNS or any(process.exitcode for process in processes):
        sys.exit(f"{PROCESSES * TURNS} turns have counted to {COUNT.read_text()}")
    print(f"{PROCESSES} processes took {PROCESSES * TURNS} turns, one after the other")

"""SAQ: a worker runs immediate and scheduled jobs."""

import asyncio
import sys
import time

from saq import Queue

from applications import work

AT_ONCE = 60 * work.SCALE
LATER = 10


async def square(_context: dict, *, number: int) -> int:
    """The job."""
    await asyncio.sleep(0.1)
    work.note(number)
    return number * number


queue = Queue.from_url(work.URL)
settings = {"queue": queue, "functions": [square], "concurrency": 2}
"""Worker settings for `saq`."""


async def main() -> None:
    await queue.connect()
    work.start("saq", "applications.saq.settings")
    # A worker begins with a sweep, which would repeat the jobs that it is just taking from the queue.
    while not await queue.redis.exists(queue.namespace("sweep")):
        await asyncio.sleep(0.05)
    later = time.time() + 10
    jobs = [
        await queue.enqueue("square", number=number, scheduled=later if number >= AT_ONCE else 0)
        for number in range(AT_ONCE + LATER)
    ]
    done = await asyncio.to_thread(work.follow, len(jobs))
    for job in jobs:
        await job.refresh(until_complete=10)
    results = [job.result or 0 for job in jobs]  # SAQ does not store 0
    if results != [number**2 for number in range(len(jobs))]:
        sys.exit(f"wrong results: {results}")
    # SAQ guarantees at-least-once execution. Its sweep for stuck jobs repeats any that were dequeued but not yet
    # started.
    print(f"{len(jobs)} jobs done, {LATER} of them later, {len(done) - len(jobs)} of them twice")

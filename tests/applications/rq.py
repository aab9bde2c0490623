"""RQ: two workers run queued jobs, some of them delayed by a scheduler."""

import sys
import time
from datetime import timedelta

from redis import Redis
from rq import Queue

from applications import work

AT_ONCE = 60 * work.SCALE
LATER = 10


def square(number: int) -> int:
    """The job."""
    time.sleep(0.1)
    work.note(number)
    return number * number


def main() -> None:
    queue = Queue(connection=Redis.from_url(work.URL))
    jobs = [queue.enqueue(square, number) for number in range(AT_ONCE)]
    jobs += [queue.enqueue_in(timedelta(seconds=10), square, AT_ONCE + number) for number in range(LATER)]
    for _ in range(2):
        work.start("rq.cli", "worker", "--url", work.URL, "--with-scheduler", "--worker-class", "rq.SimpleWorker")
    if (done := work.follow(len(jobs))) != list(range(len(jobs))):
        sys.exit(f"a job was done twice: {done}")
    if (results := [job.return_value(refresh=True) for job in jobs]) != [number**2 for number in range(len(jobs))]:
        sys.exit(f"wrong results: {results}")
    print(f"{len(jobs)} jobs done once each, {LATER} of them scheduled")

"""Celery with its default settings: one producer, and four worker processes that store results."""

import os
import time

from celery import Celery

from applications import work

JOBS = 300 * work.SCALE

app = Celery(__name__, broker=os.environ["REDIS_URL"], backend=os.environ["REDIS_URL"])


@app.task
def echo(number: int) -> int:
    """The job."""
    return number


def run(jobs: int) -> None:
    """Enqueue jobs and wait for their results."""
    results = [echo.delay(number) for number in range(jobs)]
    assert [result.get(timeout=work.TIMEOUT_SECONDS) for result in results] == list(range(jobs))


def main() -> None:
    work.start("celery", "--app", __name__, "worker", "--concurrency", "4")
    run(50)  # warm-up
    started = time.monotonic()
    run(JOBS)
    print(JOBS / (time.monotonic() - started))

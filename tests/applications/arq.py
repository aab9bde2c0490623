"""arq: a worker runs immediate and deferred jobs."""

import asyncio
import sys

from arq import create_pool
from arq.connections import RedisSettings
from redis.asyncio.retry import Retry
from redis.backoff import ExponentialBackoff

from applications import work

AT_ONCE = 60 * work.SCALE
LATER = 10


async def square(_context: dict, number: int) -> int:
    """The job."""
    await asyncio.sleep(0.1)
    work.note(number)
    return number * number


class Worker:
    """Worker settings for `arq`."""

    functions = [square]
    redis_settings = RedisSettings.from_dsn(work.URL)
    if not work.USES_DEFAULTS:
        redis_settings.retry = Retry(ExponentialBackoff(), 5)  # arq does not read the URL's option
    max_jobs = 2
    poll_delay = 0.1


async def main() -> None:
    pool = await create_pool(Worker.redis_settings)
    jobs = [await pool.enqueue_job("square", number) for number in range(AT_ONCE)]
    jobs += [await pool.enqueue_job("square", AT_ONCE + number, _defer_by=10) for number in range(LATER)]
    work.start("arq", "applications.arq.Worker")
    done = await asyncio.to_thread(work.follow, len(jobs))
    results = [await job.result(timeout=10) for job in jobs]
    if results != [number**2 for number in range(len(jobs))]:
        sys.exit(f"wrong results: {results}")
    # arq guarantees at-least-once execution.
    print(f"{len(jobs)} jobs done, {LATER} of them later, {len(done) - len(jobs)} of them twice")

"""Huey: a consumer runs immediate and delayed tasks."""

import sys
import time

from huey import PriorityRedisHuey

from applications import work

AT_ONCE = 60 * work.SCALE
LATER = 10

queue = PriorityRedisHuey("applications", url=work.URL)


@queue.task()
def square(number: int) -> int:
    """The task."""
    time.sleep(0.1)
    work.note(number)
    return number * number


def main() -> None:
    results = [square(number) for number in range(AT_ONCE)]
    results += [square.schedule(args=(AT_ONCE + number,), delay=10) for number in range(LATER)]
    work.start("huey.bin.huey_consumer", "applications.huey.queue", "--workers", "2")
    if (done := work.follow(len(results))) != list(range(len(results))):
        sys.exit(f"a task was done twice: {done}")
    values = [result.get(blocking=True, timeout=10) for result in results]
    if values != [number**2 for number in range(len(results))]:
        sys.exit(f"wrong results: {values}")
    print(f"{len(results)} tasks done once each, {LATER} of them later")

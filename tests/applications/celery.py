"""Celery: a worker runs immediate, delayed and retried tasks, and a chord sums their results."""

import os
import sys
import time

from celery import Celery, Task, chord

from applications import work

URL = os.environ["REDIS_URL"]
AT_ONCE = 60 * work.SCALE
LATER = 10
RETRIED = 5
WORKER = ["worker", "--pool", "threads", "--concurrency", "2"]
LONG = range(work.UNDER_WAY - 2, work.UNDER_WAY)
"""With Sentinel, the worker's own node is killed while these tasks occupy both threads. At other moments Celery itself
can fail: it pops a task before it records the receipt, and does not retry counting a result toward a chord."""

app = Celery("applications.celery", broker=URL, backend=URL)
if not work.USES_DEFAULTS:
    app.conf.task_acks_late = True
    app.conf.worker_prefetch_multiplier = 1
    # These options make a worker retry recording a task's receipt and result. Otherwise a broken connection could lose
    # the task or fail a completed chord.
    app.conf.broker_transport_options = {"retry_on_timeout": True}
    app.conf.redis_retry_on_timeout = True
if sentinels := os.environ.get("SENTINELS"):
    app.conf.broker_url = app.conf.result_backend = ";".join(f"sentinel://{each}" for each in sentinels.split(","))
    # No retry_on_timeout for the broker: a worker that uses Pub/Sub would block in a read after redis-py reconnects.
    discovery = {"master_name": "mymaster", "sentinel_kwargs": {"socket_timeout": 2, "retry": None}}
    app.conf.broker_transport_options = {**discovery, "visibility_timeout": 15}
    app.conf.result_backend_transport_options = discovery
    app.conf.result_backend_always_retry = True
    # Remote control and gossip use Pub/Sub. If such a connection is the first to break while the worker holds an
    # unacknowledged task, kombu 5.7.0 raises AttributeError and the worker exits, as it does with Redis.
    app.conf.worker_enable_remote_control = False
    WORKER.append("--without-gossip")


@app.task
def square(number: int) -> int:
    """A task."""
    time.sleep(0.1)
    work.note(number)
    if sentinels and number in LONG:
        time.sleep(1)
    return number * number


@app.task(bind=True)
def hesitate(self: Task, number: int) -> int:
    """A task that succeeds at the second attempt."""
    if not self.request.retries:
        raise self.retry(countdown=1)
    return square(number)


@app.task
def add(numbers: list[int]) -> int:
    """The chord's callback."""
    return sum(numbers)


def main() -> None:
    total = chord(square.s(number) for number in range(AT_ONCE))(add.s())
    others = [square.apply_async((AT_ONCE + number,), countdown=10) for number in range(LATER)]
    others += [hesitate.delay(AT_ONCE + LATER + number) for number in range(RETRIED)]
    work.start("celery", "--app", "applications.celery", *WORKER)
    tasks = AT_ONCE + len(others)
    done = work.follow(tasks)
    if (found := total.get(timeout=20)) != sum(number**2 for number in range(AT_ONCE)):
        sys.exit(f"the chord has added up {found}")
    if (values := [result.get(timeout=10) for result in others]) != [number**2 for number in range(AT_ONCE, tasks)]:
        sys.exit(f"wrong results: {values}")
    # With late acknowledgement, Celery guarantees at-least-once execution.
    print(f"{tasks} tasks and a chord done, {LATER} later, {RETRIED} at the second attempt, {len(done) - tasks} twice")

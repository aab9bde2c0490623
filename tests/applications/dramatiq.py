"""Dramatiq: a worker handles immediate and delayed messages and stores the results."""

import sys
import time

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

from applications import work

AT_ONCE = 60 * work.SCALE
LATER = 10

broker = RedisBroker(url=work.URL)
broker.add_middleware(Results(backend=RedisBackend(url=work.URL)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def square(number: int) -> int:
    """The job."""
    time.sleep(0.1)
    work.note(number)
    return number * number


def main() -> None:
    messages = [square.send(number) for number in range(AT_ONCE)]
    messages += [square.send_with_options(args=(AT_ONCE + number,), delay=10_000) for number in range(LATER)]
    work.start("dramatiq", "applications.dramatiq", "--processes", "1", "--threads", "2")
    done = work.follow(len(messages))
    results = [message.get_result(block=True, timeout=10_000) for message in messages]
    if results != [number**2 for number in range(len(messages))]:
        sys.exit(f"wrong results: {results}")
    # Dramatiq guarantees at-least-once delivery.
    print(f"{len(messages)} messages handled, {LATER} of them later, {len(done) - len(messages)} of them twice")

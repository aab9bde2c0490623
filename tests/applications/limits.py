"""limits: two threads per strategy send requests continuously, and the rate limit must hold."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from limits import RateLimitItemPerSecond
from limits.storage import RedisStorage
from limits.strategies import FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter

from applications import work

RULE = RateLimitItemPerSecond(20, 2)
SECONDS = 8 + 4 * work.SCALE
STRATEGIES = (FixedWindowRateLimiter, MovingWindowRateLimiter, SlidingWindowCounterRateLimiter)


def ask(limiter: FixedWindowRateLimiter, until: float) -> list[float]:
    """Return the times at which one thread's requests were allowed."""
    times = []
    while time.monotonic() < until:
        before = time.monotonic()
        if limiter.hit(RULE, type(limiter).__name__):
            times.append(before)
        time.sleep(0.02)
    return times


def main() -> None:
    storage = RedisStorage(work.URL)
    began = time.monotonic()
    with ThreadPoolExecutor(2 * len(STRATEGIES)) as pool:
        asked = {
            strategy.__name__: [pool.submit(ask, strategy(storage), began + SECONDS) for _ in range(2)]
            for strategy in STRATEGIES
        }
        time.sleep(4)
        work.announce()
    found = []
    for name, threads in asked.items():
        times = sorted(at for thread in threads for at in thread.result())
        most = RULE.amount * (SECONDS // 2 + 1)  # number of windows spanned
        found.append(f"{name} {len(times)}")
        if len(times) > most:
            sys.exit(f"{name} has let {len(times)} through in {SECONDS} s, which is more than {most}")
        if times[-1] < began + SECONDS - 4:
            sys.exit(f"{name} has let nobody through in the last 4 s")
    print(f"{RULE} for {SECONDS} s: {', '.join(found)}")

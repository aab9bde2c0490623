"""Django's cache: readers see all keys of a set_many or delete_many change at once."""

import sys
import time
from concurrent.futures import ThreadPoolExecutor

from django.conf import settings
from django.core.cache import cache

from applications import work

ROUNDS = 100 * work.SCALE
KEYS = [f"page:{number}" for number in range(20)]

settings.configure(CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": work.URL}})


def write() -> None:
    """Replace all keys in each round, and delete them in every tenth."""
    for number in range(ROUNDS):
        if number == 30:
            work.announce()
        values = dict.fromkeys(KEYS, number)
        cache.set_many(values, timeout=600)
        if (found := cache.get_many(KEYS)) != values:
            sys.exit(f"round {number} read back {found}")
        if number % 10 == 0:
            cache.delete_many(KEYS)
        time.sleep(0.03)


def main() -> None:
    reads = 0
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        while not writer.done():
            found = cache.get_many(KEYS)
            if found and (len(found) < len(KEYS) or len({*found.values()}) > 1):
                sys.exit(f"get_many saw a partial write: {found}")
            reads += 1
            time.sleep(0.01)
        writer.result()
    cache.clear()
    if found := cache.get_many(KEYS):
        sys.exit(f"clear left {found}")
    print(f"{ROUNDS} set_many calls of {len(KEYS)} keys; none of {reads} concurrent reads saw a partial write")

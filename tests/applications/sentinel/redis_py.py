"""redis-py: writes are repeated after connection errors, and then read at a replica."""

import os
import sys
import time
from functools import partial

from redis.backoff import ConstantBackoff, NoBackoff
from redis.retry import Retry
from redis.sentinel import Sentinel

from applications import work

WRITES = 200 * work.SCALE


def main() -> None:
    addresses = [address.split(":") for address in os.environ["SENTINELS"].split(",")]
    sentinel = Sentinel(  # type: ignore[no-untyped-call]
        [(host, int(port)) for host, port in addresses],
        sentinel_kwargs={"socket_timeout": 2, "retry": Retry(NoBackoff(), 0)},
    )
    master = sentinel.master_for("mymaster")  # type: ignore[no-untyped-call]
    retry = Retry(ConstantBackoff(0.2), 100)  # a retry within a command would not look up the master again
    for number in range(WRITES):
        retry.call_with_retry(partial(master.sadd, "numbers", number), lambda _: None)
        if number == 30:
            work.announce()
        time.sleep(0.02)
    if (found := sentinel.slave_for("mymaster").scard("numbers")) != WRITES:  # type: ignore[no-untyped-call]
        sys.exit(f"{found} of {WRITES} writes were kept")
    print(f"{WRITES} writes kept")

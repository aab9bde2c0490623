"""Check that a one-node database of the last release grows to six nodes and shrinks to three, unnoticed by its clients.

The release fills one node that has the default settings. After its upgrade, clients at a gateway move money between
accounts and count their writes. The drill sets `recommended`, joins five nodes, and waits until none holds more than
60% of the data. It then removes the three oldest nodes.

    tools/drill growth
    tools/drill growth --mb 40

The exit status is 1 if a client sees an error or a wrong value, or if any data differs.
"""

from __future__ import annotations

import argparse
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

from benchmarks.common import add_directory_option, exit_on_signals, temporary_directory
from upgrade.releases import CURRENT, RELEASES, Build, Node, extract

from drills.data import ManyValues, require
from redraft.cli.common.client import maps, pairs
from redraft.cluster.view import decode_view
from redraft.testing import wait_until
from support.processes import Connection, as_bytes

MB, FULL_MB = 1 << 20, 1024
TIMEOUT_SECONDS = 3600
MAX_SHARE = 0.6
LOG_LINES = 40
CLIENTS, PAUSE_SECONDS = 3, 0.1
ACCOUNTS = [b"account:%d" % number for number in range(20)]


def bank_client(port: int, number: int, stop: threading.Event) -> tuple[int, float]:
    """Transfer and audit without any retry. Returns the number of rounds, and the longest in seconds."""
    rng, rounds, longest = random.Random(number), 0, 0.0
    with closing(Connection(port)) as client:
        client("SELECT", 1)
        while not stop.wait(PAUSE_SECONDS):
            (payer, payee), began, rounds = rng.sample(ACCOUNTS, 2), time.monotonic(), rounds + 1
            transfer = [[b"MULTI"], [b"DECR", payer], [b"INCR", payee], [b"INCR", b"transfers:%d" % number], [b"EXEC"]]
            reply = client.pipeline(transfer)[-1]
            require(isinstance(reply, list) and reply[-1] == rounds, f"transfer {rounds}: {reply!r}")
            require((reply := client("INCR", f"counter:{number}")) == rounds, f"increment {rounds}: {reply!r}")
            reply = client("MGET", *ACCOUNTS)
            require(isinstance(reply, list) and not sum(int(each or 0) for each in reply), f"audit: {reply!r}")
            longest = max(longest, time.monotonic() - began)
    return rounds, longest


def settled_shares(node: Node) -> dict[int, float]:
    """The share of the data that each node holds; empty while anything is moving or unhealthy."""
    table, view = pairs(node("REDRAFT", "TABLE")), decode_view(node("REDRAFT", "OVERVIEW"))
    if table["moves"] or view.problems or any(each["leaving"] or each["left"] for each in maps(table["shards"])):
        return {}
    held = Counter[int]()
    for shard in view.shards:
        held.update({each.node: shard.size_bytes or 0 for each in shard.replicas})
    total = sum(shard.size_bytes or 0 for shard in view.shards)
    return {number: round(size / total, 3) for number, size in sorted(held.items())}


def drill(stack: ExitStack, directory: Path, megabytes: int) -> None:
    began, data, clients = time.monotonic(), ManyValues(megabytes * MB), list[Future[tuple[int, float]]]()

    def report(text: str) -> None:
        print(f"{time.monotonic() - began:6.0f} s  {text}", flush=True)

    def start(build: Build, *options: object) -> Node:
        stack.callback((node := Node(directory)).kill)
        return node.start(build, *options).wait_ready()

    def wait_for(what: str, condition: Callable[[], object]) -> None:
        def check() -> object:
            for client in filter(Future.done, clients):
                client.result()
            return condition()

        result = wait_until(check, f"still waiting for {what}", TIMEOUT_SECONDS, interval_seconds=1)
        report(f"{what}: {result}")

    def spread_shares() -> dict[int, float]:
        shares = settled_shares(nodes[-1])
        return shares if max(shares.values(), default=1) <= MAX_SHARE else {}

    if (release := extract(RELEASES[-1], directory / "release")) is None:
        sys.exit("this drill needs a git checkout with the released commits")
    first = start(release)
    data.fill(executor(stack, first))
    first.stop()
    report(f"{RELEASES[-1].commit} has stored {megabytes} MB")
    first.start(CURRENT).wait_ready()
    gateway, stop = start(CURRENT, "--gateway", first.address), threading.Event()
    pool = stack.enter_context(ThreadPoolExecutor(CLIENTS))
    stack.callback(stop.set)
    clients += [pool.submit(bank_client, gateway.port, number, stop) for number in range(CLIENTS)]
    smaller = ["auto-spread", megabytes * MB // 8] if megabytes < FULL_MB else []
    CURRENT.run("config", "set", "recommended", "yes", *smaller, "-a", first.address)
    nodes = [first, *(start(CURRENT, "--join", first.address) for _ in range(5))]
    wait_for("shares of six nodes", spread_shares)
    for number in (1, 2, 3):
        with CURRENT.spawn("remove", number, "-a", nodes[-1].address) as removal:
            require(removal.wait(TIMEOUT_SECONDS) == 0, f"removal of node {number}")
    wait_for("shares of three nodes", lambda: settled_shares(nodes[-1]))
    report(CURRENT.run("health", "-a", nodes[-1].address).strip())
    stop.set()
    rounds, longest = zip(*(client.result() for client in clients), strict=True)
    report(f"{sum(rounds)} rounds of three requests had no error; the longest took {max(longest):.1f} s")
    data.check(executor(stack, gateway), is_last=True)
    report("all values are intact")


def executor(stack: ExitStack, node: Node) -> Callable[..., list[object]]:
    """A function that sends a pipeline to a node."""
    client = stack.enter_context(closing(Connection(node.port)))
    return lambda commands: client.pipeline([[*map(as_bytes, each)] for each in commands])


def main(argv: list[str]) -> None:
    parser = argparse.ArgumentParser(
        prog="tools/drill growth", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--mb", type=int, default=FULL_MB, help="the amount of data (default %(default)s)")
    add_directory_option(parser)
    options = parser.parse_args(argv)
    exit_on_signals()
    with temporary_directory(options.directory) as directory, ExitStack() as stack:
        try:
            drill(stack, Path(directory), options.mb)
        except BaseException:
            for log in sorted(Path(directory).glob("*.log")):
                print(f"\n{log.name}:", *log.read_text().splitlines()[-LOG_LINES:], sep="\n", file=sys.stderr)
            raise

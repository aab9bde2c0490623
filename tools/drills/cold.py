"""Check that three nodes with far more data than value cache keep their data and stay within their memory.

The nodes are filled with values of all types and go through kill -9, a node replacement, a split, and a backup and
restore. Some values are rewritten in between. After each stage the replicas' digests must be equal, and the values
must match the generator. With --large, all data is in one stream with a consumer group, one list and one hash.

    tools/drill cold --mb 80
    tools/drill cold --mb 2000 --directory /var/tmp --json drill.json
    tools/drill cold --large --mb 4096

The exit status is 1 if any data differs, or if the resident values or a node's peak RSS exceed the printed bounds.
"""

from __future__ import annotations

import argparse
import itertools
import time
from collections.abc import Callable
from pathlib import Path

from benchmarks.common import add_directory_option, add_json_option, temporary_directory, write_json

from drills.data import LargeValues, ManyValues
from drills.three_nodes import MB, ThreeNodes, execute, info, print_stage, wait_for

UNFLUSHED_BYTES = 48 * MB
"""Allowance for values that wait for a flush, in addition to a quarter of the budget."""
PROCESS_BYTES, KEY_BYTES = 300 * MB, 500
"""Allowance for the interpreter and RocksDB, and for each key."""


class Drill(ThreeNodes):
    """The stages with one data set."""

    def __init__(self, directory: Path, data: ManyValues | LargeValues) -> None:
        self.data, self.budget_bytes = data, data.budget_bytes
        options = "--value-cache-size", str(data.budget_bytes), "--log-retain-bytes", str(2 * data.budget_bytes)
        super().__init__(directory, data.keys, options)

    def load(self) -> None:
        self.data.fill(self.write)

    def rewrite(self) -> None:
        self.data.rewrite(self.write)

    def run(self, stage: Callable[[], None]) -> dict[str, float]:
        """Run and check one stage. The peak RSS is the maximum since the start of each process."""
        self.peak_rss_bytes = self.peak_resident_bytes = 0
        began = time.monotonic()
        stage()
        seconds = time.monotonic() - began
        servers = itertools.cycle(self.servers.values())
        self.data.check(lambda commands: execute(next(servers), commands), is_last=stage == self.restore)
        wait_for("the replicas to converge", self.has_converged)
        for server in self.servers.values():
            self.sample(server)
        return {
            "seconds": seconds,
            "cold_mb": min(info(each, "memory", "value_cache_cold_bytes") for each in self.servers.values()) / MB,
            "peak_resident_mb": self.peak_resident_bytes / MB,
            "peak_rss_mb": self.peak_rss_bytes / MB,
        }


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="tools/drill cold", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--mb", type=int, default=1000, help="size of the values on each node (default %(default)s)")
    parser.add_argument("--large", action="store_true", help="store three large values instead of many")
    add_directory_option(parser)
    add_json_option(parser)
    options = parser.parse_args(argv)
    if options.mb < 20:
        parser.error("--mb must be at least 20")
    results, is_bounded = {}, True
    with temporary_directory(options.directory) as name:
        drill = Drill(Path(name), (LargeValues if options.large else ManyValues)(options.mb * MB))
        max_resident_mb = (1.25 * drill.budget_bytes + UNFLUSHED_BYTES) / MB
        max_rss_mb = max_resident_mb + (PROCESS_BYTES + KEY_BYTES * drill.keys) / MB
        print(f"{drill.keys} keys, value-cache-size {drill.budget_bytes / MB:.0f} MB")
        print(f"bounds: {max_resident_mb:.0f} MB of resident values, {max_rss_mb:.0f} MB of RSS")
        with drill.stopping():
            for stage in (drill.fill, drill.crash, drill.replace, drill.split, drill.restore):
                found = results[stage.__name__] = drill.run(stage)
                is_ok = found["peak_resident_mb"] <= max_resident_mb and found["peak_rss_mb"] <= max_rss_mb
                is_bounded &= is_ok
                print_stage(stage.__name__, found, is_ok=is_ok)
    write_json(options.json, results)
    return int(not is_bounded)

"""Check that nodes on small file systems keep serving, recover from a full disk, and lose no acknowledged write.

    tools/drill disk
    tools/drill disk overwrite upgrade --mb 1000 --file-system ext4
    tools/drill disk --value-bytes 500 --options '--initial-shards 8'

The disks are mounted in a private mount namespace. Where that is not permitted, the drill is skipped.
"""

from __future__ import annotations

import argparse
import shlex
import signal
import subprocess
import tempfile
import time
import traceback
from pathlib import Path

from small_disks.drill import Drill
from small_disks.mounts import CannotMountError, enter_namespace
from small_disks.scenarios import SCENARIOS, NoReleaseError


def run(name: str, args: argparse.Namespace) -> bool:
    """Run one scenario and print its result. Raises CannotMountError."""
    began = time.monotonic()
    with (
        tempfile.TemporaryDirectory(prefix="disk-drill-") as work,
        Drill(Path(work), args.mb, args.file_system, args.value_bytes, shlex.split(args.options)) as drill,
    ):
        try:
            SCENARIOS[name](drill)
        except NoReleaseError as error:
            print(f"{name}: skipped, {error}")
        except CannotMountError:
            raise
        except Exception:  # noqa: BLE001 - reported with the nodes' state
            print(f"{name}: FAILED\n{traceback.format_exc(limit=4)}", flush=True)
            for node in drill.nodes:
                print(*node.log.read_text().splitlines()[-15:], sep="\n", flush=True)
                subprocess.run(["du", "-m", node.directory.parent], check=False)
            return False
        else:
            print(f"{name}: passed in {time.monotonic() - began:.0f} s, longest write {drill.longest_write_s:.1f} s")
    return True


def main(argv: list[str]) -> int:
    parser = argparse.ArgumentParser(
        prog="tools/drill disk", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("scenarios", nargs="*", help=f"default: all of {', '.join(SCENARIOS)}")
    parser.add_argument("--mb", type=int, default=200, help="the size of each node's disk")
    parser.add_argument("--file-system", default="tmpfs", choices=("tmpfs", "ext4", "xfs"))
    parser.add_argument("--value-bytes", type=int, default=20_000)
    parser.add_argument("--options", default="", help="more options for the servers")
    args = parser.parse_args(argv)
    if unknown := set(args.scenarios) - set(SCENARIOS):
        parser.error(f"unknown scenarios: {', '.join(sorted(unknown))}")
    enter_namespace()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the nodes are stopped
    try:
        results = [run(name, args) for name in args.scenarios or SCENARIOS]
    except CannotMountError as error:
        print(f"disk drill skipped: {error}")
        return 0
    return int(not all(results))

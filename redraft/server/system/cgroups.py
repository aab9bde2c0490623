"""The control groups (v1 and v2) that limit this process."""

from __future__ import annotations

import math
import os
from contextlib import suppress
from pathlib import Path, PurePosixPath


def directories(controller: str, root: Path = Path("/")) -> list[Path]:
    """The directories of this process's cgroup and its ancestors. In a container some of them may not exist."""
    found = []
    with suppress(OSError):
        for line in os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines():
            _, controllers, name = line.split(":", 2)
            if not controllers or controller in controllers.split(","):
                mount = root / "sys/fs/cgroup" / (controller if controllers else "")
                group = PurePosixPath(name.lstrip("/"))
                found += [mount / each for each in (group, *group.parents)]
    return found


def usable_cpus(root: Path = Path("/")) -> int:
    """The CPUs of the affinity mask, or the lowest CPU quota, rounded up, if that is less."""
    counts = [len(os.sched_getaffinity(0))]
    for directory in directories("cpu", root):
        for files in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
            with suppress(OSError, ValueError):  # The other version's files, or "max".
                quota, period = (int(word) for file in files for word in (directory / file).read_text().split())
                if quota > 0 and period > 0:
                    counts.append(math.ceil(quota / period))
    return min(counts)

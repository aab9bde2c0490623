"""How much memory this process can get from the operating system."""

from __future__ import annotations

import os
import resource
from contextlib import suppress
from pathlib import Path

from redraft.resp.budget import UNLIMITED
from redraft.server import cgroups

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")
RUNTIME_BYTES = 64 << 20
"""What the interpreter and the storage engine use without any keys."""
SHARES_VARIABLE = "_REDRAFT_MEMORY_SHARES"
"""A supervisor tells its children in this environment variable how many of them share the machine."""


def machine_bytes(root: Path = Path("/")) -> int:
    """This process's share of physical memory, or of the lowest limit of its cgroup (v1 or v2) and that one's
    ancestors, less the runtime."""
    limits = [os.sysconf("SC_PHYS_PAGES") * PAGE_BYTES]
    for directory in cgroups.directories("memory", root):
        for file in ("memory.max", "memory.limit_in_bytes"):
            with suppress(OSError, ValueError):  # not mounted here, or "max"
                limits.append(int((directory / file).read_text()))
    return max(RUNTIME_BYTES, min(limits) // int(os.environ.get(SHARES_VARIABLE, "1")) - RUNTIME_BYTES)


def address_space_bytes() -> int:
    """What `ulimit -v` and `ulimit -d` leave for data, apart from the runtime and from reserved but unused mappings."""
    limits = [resource.getrlimit(kind)[0] for kind in (resource.RLIMIT_AS, resource.RLIMIT_DATA)]
    limits = [limit for limit in limits if limit != resource.RLIM_INFINITY]
    if not limits:
        return UNLIMITED
    mapped = resident = 0
    with suppress(OSError):
        mapped, resident = map(int, Path("/proc/self/statm").read_text().split()[:2])
    return max(RUNTIME_BYTES, min(limits) - (mapped - resident) * PAGE_BYTES - RUNTIME_BYTES)

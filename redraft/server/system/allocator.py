"""Configures the C allocator, and returns its free memory to the operating system."""

from __future__ import annotations

import ctypes
import os
import platform

M_ARENA_MAX = -8


def use_one_arena() -> None:
    """Make all threads share glibc's main arena, unless `MALLOC_ARENA_MAX` is set. Call this before threads start.

    `malloc_trim` does not release the free end of any other arena, where RocksDB's threads leave 10 MB or more. Most
    allocations hold the GIL anyway, so there is little contention.
    """
    if platform.libc_ver()[0] == "glibc" and "MALLOC_ARENA_MAX" not in os.environ:
        ctypes.CDLL(None).mallopt(M_ARENA_MAX, 1)


def release_free_memory() -> None:
    """Call glibc's `malloc_trim`, if available."""
    malloc_trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if malloc_trim is not None:
        malloc_trim(0)

"""Gives one supervisor at a time the directory of `--processes` or `redraft local`.

Only the supervisor holds the first lock; its children inherit the second. If only the second is held, the supervisor
was killed and its children are shutting down (`parent_pipe`), so a new one waits for their ports and directories.
"""

from __future__ import annotations

import fcntl
import os
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from redraft.errors import DirectoryInUseError

SUPERVISOR_FILE, CHILDREN_FILE = "supervisor.lock", "children.lock"
WAIT_SECONDS = 120.0
POLL_SECONDS = 0.05


@contextmanager
def supervisor_lock(path: Path) -> Iterator[int]:
    """Lock the directory, and yield the descriptor that children must inherit. Raises DirectoryInUseError, OSError."""
    with ExitStack() as stack:
        own = _open(path / SUPERVISOR_FILE, stack)
        if not (_try_lock(own) and os.fstat(own).st_nlink):  # its holder may have just removed it
            holder = os.read(own, 32).decode(errors="replace").strip() or "unknown"
            raise DirectoryInUseError(f"the directory {path} is in use by another process (pid {holder})")
        os.write(own, b"%-10d\n" % os.getpid())  # in place, which also works on a full disk
        inherited = _open(path / CHILDREN_FILE, stack)
        if not _try_lock(inherited):
            _wait_for_children(path, inherited)
        try:
            yield inherited
        except BaseException:
            _remove_if_unused(path)
            raise


def _remove_if_unused(path: Path) -> None:
    """Leave the directory empty after a refused first start, since `restore` accepts no other."""
    with suppress(OSError):
        if {each.name for each in path.iterdir()} <= {SUPERVISOR_FILE, CHILDREN_FILE, "lost+found"}:
            (path / CHILDREN_FILE).unlink()
            (path / SUPERVISOR_FILE).unlink()


def _wait_for_children(path: Path, lock: int) -> None:
    print(f"waiting for the nodes of the previous run in {path} to shut down", flush=True)
    deadline = time.monotonic() + WAIT_SECONDS
    while not _try_lock(lock):
        if time.monotonic() >= deadline:
            raise DirectoryInUseError(
                f"the nodes of the previous run have not shut down in {WAIT_SECONDS:.0f} s; retry, or kill the "
                f"processes that have {path / CHILDREN_FILE} open"
            )
        time.sleep(POLL_SECONDS)
    time.sleep(POLL_SECONDS)  # The kernel may release an exiting process's lock before its sockets.


def _open(path: Path, stack: ExitStack) -> int:
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
    stack.callback(os.close, descriptor)
    return descriptor


def _try_lock(descriptor: int) -> bool:
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True

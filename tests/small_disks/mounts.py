"""Small file systems."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

IN_NAMESPACE = "REDRAFT_MOUNT_NAMESPACE"


def enter_namespace() -> None:
    """Re-execute in a mount namespace if possible, which needs no root and leaves no mounts behind."""
    unshare = ["unshare", "-rm" if os.geteuid() else "-m"]
    if IN_NAMESPACE in os.environ or not shutil.which("unshare"):
        return
    if not subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        os.execvpe("unshare", [*unshare, sys.executable, *sys.argv], {**os.environ, IN_NAMESPACE: "1"})


class CannotMountError(Exception):
    """This process may not mount the file system."""


@contextmanager
def mounted(path: Path, megabytes: int, kind: str = "tmpfs") -> Iterator[Path]:
    """Mount a new file system at the new directory `path`. Any kind but tmpfs uses a loop device."""
    path.mkdir()
    device = path.with_name(f"{path.name}.img")
    commands = [["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", path]]
    if kind != "tmpfs":
        commands = [["truncate", "-s", f"{megabytes}M", device], [f"mkfs.{kind}", "-q", device]]
        commands += [["mount", "-o", "loop", device, path]]
    try:
        for command in commands:
            subprocess.run(command, check=True, capture_output=True, timeout=60)
    except (OSError, subprocess.CalledProcessError) as error:
        raise CannotMountError(f"cannot mount a small {kind} file system here") from error
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", path], check=True, timeout=60)
        device.unlink(missing_ok=True)


def occupy(disk: Path, leaving_bytes: int) -> Path:
    """Fill a disk as another program would, and return the file."""
    path = disk / "other-program"
    with path.open("ab") as file, suppress(OSError):  # the node may take some of the space first
        if (size := shutil.disk_usage(disk).free - leaving_bytes) > 0:
            os.posix_fallocate(file.fileno(), file.tell(), size)
    return path

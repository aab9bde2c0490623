"""Write a command's output file completely and durably, or not at all."""

from __future__ import annotations

import os
import secrets
import stat
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from redraft.errors import EXIT_USAGE, UserError
from redraft.storage.directory import sync_directory


def output_path(name: str) -> Path:
    """The regular file that `name` designates, with symbolic links resolved. Raises UserError."""
    if name == "-" or "://" in name:
        raise UserError("the output must be a local file, not a URL or standard output", exit_code=EXIT_USAGE)
    path = Path(os.path.realpath(name))
    is_special = any(os.path.exists(each) and not os.path.isfile(each) for each in (name, path))
    if is_special or name.endswith("/") or os.path.isfile(path.parent):
        raise UserError(f"{name} is not a valid output path: name a regular file in an existing directory")
    return path


@contextmanager
def replacing(path: Path) -> Iterator[Path]:
    """Yield a new temporary file, which replaces `path` if the block succeeds. Other users get no permission that the
    replaced file denied them. Raises OSError."""
    temporary = path.with_name(f"{path.name}.{secrets.token_hex(4)}.part")
    mode = stat.S_IMODE(path.stat().st_mode) | stat.S_IRUSR | stat.S_IWUSR if path.exists() else 0o666
    temporary.touch(mode, exist_ok=False)
    try:
        yield temporary
        with temporary.open("rb") as written:
            os.fsync(written.fileno())
        temporary.replace(path)
        sync_directory(path.parent)
    finally:
        temporary.unlink(missing_ok=True)

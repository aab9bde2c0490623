"""Best-effort directory sizes for statistics."""

from __future__ import annotations

from pathlib import Path


def bytes_of_files(directory: Path) -> int:
    """Return the total size of a directory's files. Errors (a deleted file, no free descriptor) are ignored, since the
    result is only informational."""
    total = 0
    try:
        for file in directory.iterdir():
            try:
                total += file.stat().st_size if file.is_file() else 0
            except OSError:
                continue
    except OSError:
        return total
    return total

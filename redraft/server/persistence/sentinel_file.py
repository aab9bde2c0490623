"""Keeps a node's view for Sentinel clients across restarts. It is only a hint, so it is not synced and may be lost."""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from redraft.features.sentinel.discovery import SavedView

log = logging.getLogger("redraft.server")

FILE = "sentinel.json"


def read_view(directory: Path) -> SavedView:
    """Return the saved view; an empty one if the file is missing or corrupt."""
    try:
        return msgspec.json.decode((directory / FILE).read_bytes(), type=SavedView)
    except OSError, ValueError, msgspec.DecodeError:
        return SavedView()


def write_view(directory: Path, view: SavedView) -> None:
    """Replace the saved view, or log why that failed."""
    try:
        (directory / FILE).unlink(missing_ok=True)  # ext4 would flush a file that is truncated or replaced
        if view != SavedView():
            (directory / FILE).write_bytes(msgspec.json.encode(view))
    except OSError as error:
        log.warning("could not write %s: %s", directory / FILE, error.strerror)

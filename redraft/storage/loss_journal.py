"""Records the values that a sole replica has lost, until a rebuilt image replaces the corrupt one.

A write that failed on a lost value is in the log, and must fail again in a replay, even if the fault was intermittent.
So a node does not start from an image that has a journal, and `redraft repair` merges the journal into the new image.
"""

from __future__ import annotations

import time
from pathlib import Path

import msgspec

from redraft.storage.directory import write_file
from redraft.storage.rocks import translated


def append_losses(image: Path, records: dict[bytes, bytes]) -> None:
    """Durably add loss records, by image key. Raises StorageError."""
    with translated(f"recording lost values in {image}"):
        write_file(image / f"{time.time_ns()}.lost", msgspec.msgpack.encode(records))


def read_losses(image: Path) -> dict[bytes, bytes]:
    """The loss records in an image's journal, by image key. Raises StorageError."""
    records: dict[bytes, bytes] = {}
    with translated(f"reading the lost values in {image}"):
        for path in sorted(image.glob("*.lost")):
            records |= msgspec.msgpack.decode(path.read_bytes(), type=dict[bytes, bytes])
    return records

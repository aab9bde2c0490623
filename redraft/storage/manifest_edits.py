"""Removes SST files from a RocksDB manifest, since rocksdict has no call for that.

A manifest has the record format of a write-ahead log (`wal`). Each record is an atomic edit, made of tagged varints.

Source: RocksDB's `db/version_edit.cc`.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path

from redraft.storage import wal
from redraft.storage.space.tables import Table
from redraft.storage.sst.encoding import encode_varint
from redraft.storage.sst.manifest import DELETED_FILE


def manifest_path(directory: Path) -> Path:
    """A database's current manifest. Raises OSError."""
    return directory / (directory / "CURRENT").read_text().strip()


def without_tables(directory: Path, tables: Iterable[Table]) -> bytes:
    """A database's manifest, followed by an edit that removes some files. Raises OSError."""
    manifest = manifest_path(directory).read_bytes()
    edit = b"".join(bytes((DELETED_FILE, each.level)) + encode_varint(int(Path(each.name).stem)) for each in tables)
    return manifest + wal.encode_record(edit, len(manifest))

"""Opens a corrupt log store for `redraft repair`. `log_reader` then lists the missing entries."""

from __future__ import annotations

import shutil
from pathlib import Path

from rocksdict import Rdict

from redraft.errors import CorruptDataError
from redraft.storage.broken_records import invalidate_broken_records
from redraft.storage.log_reader import LogReader
from redraft.storage.rocks import base_options, translated
from redraft.storage.synced import FILES
from redraft.storage.wal import wal_files


def open_log(path: Path, scratch: Path) -> tuple[LogReader, str]:
    """Open a log store for salvage and return it with any store-level error. Raises StorageError, CorruptDataError.

    If the store does not open or lacks synced writes, a copy in `scratch` is read without its broken records. The last
    resort is RocksDB's own repair, which drops everything after the corruption.
    """
    if not path.is_dir():
        raise CorruptDataError(f"the log {path} is missing: put it back, or restore a backup")
    try:
        reader, reason = LogReader(path, skip_corruption=True), ""
        if not reader.damage:
            return reader, reason
        reader.close()
    except CorruptDataError as error:
        reason = _reason(error)
    with translated(f"copying the log {path}"):
        shutil.copytree(path, scratch)
        for file in wal_files(scratch):
            invalidate_broken_records(file)
    try:
        return LogReader(scratch, skip_corruption=True), reason
    except CorruptDataError as error:
        return _repair_copy(path, scratch), reason or _reason(error)


def _reason(error: CorruptDataError) -> str:
    return f"{error}; any writes after the last recovered entry are lost"


def _repair_copy(path: Path, scratch: Path) -> LogReader:
    with translated(f"repairing a copy of the log {path}"):
        for name in FILES:
            (scratch / name).unlink(missing_ok=True)
        Rdict.repair(str(scratch), base_options())
    reader = LogReader(scratch, skip_corruption=True)
    reader.damage.clear()
    return reader

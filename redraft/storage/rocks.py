"""Shared RocksDB options and error translation.

rocksdict raises plain `Exception` with RocksDB's status text. Only this module classifies those errors.
"""

from __future__ import annotations

import errno
import logging
import os
import resource
from pathlib import Path

import msgspec
from rocksdict import AccessType, Options, Rdict

from redraft.errors import CorruptDataError, DirectoryInUseError, DiskFullError, RedraftError, StorageError

log = logging.getLogger("redraft.storage")

MAX_OPEN_FILES = 256
MIN_OPEN_FILES = 20
"""The lowest limit RocksDB accepts. Half is reserved for files other than SSTs."""
NEVER = 1 << 30
MAX_WRITE_BUFFERS = 1024
"""RocksDB would stall a write with the GIL held, which freezes the node. So its limits are out of reach, and the node
defers writes itself (`LogStore.lag`)."""
_LOCKED = ("while lock file", "lock is already held", "lock hold by")
"""Fragments of RocksDB's errors for a database that is already open."""


class _Translation:
    """The context manager behind `translated`.

    A generator-based one would put the exception in a reference cycle from Python 3.12 on, and iterators in its
    traceback would keep the database open until garbage collection.
    """

    __slots__ = ("_action",)

    def __init__(self, action: str) -> None:
        self._action = action

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, traceback: object) -> None:
        if isinstance(error, Exception) and not isinstance(error, RedraftError):
            raise translate(self._action, error) from error


def translated(action: str) -> _Translation:
    """Return a context manager that re-raises RocksDB errors as StorageError, prefixed with `action`."""
    return _Translation(action)


def translate(action: str, error: Exception) -> StorageError:
    """Convert a RocksDB error to the matching StorageError, prefixed with `action`."""
    if isinstance(error, msgspec.MsgspecError):
        return CorruptDataError(f"{action}: a record is corrupt ({error})")
    if isinstance(error, OSError):
        kind = DiskFullError if error.errno in (errno.ENOSPC, errno.EDQUOT) else StorageError
        return kind(f"{action}: {error.strerror or error}")
    text = " ".join(str(error).split())
    low = text.lower()
    if "no space left" in low or "disk quota exceeded" in low or "file too large" in low:
        return DiskFullError(f"{action}: the disk is full ({text})")
    if "corruption" in low or "checksum" in low or "bad table magic" in low or "no such file" in low:
        return CorruptDataError(f"{action}: the data is corrupt ({text})")
    if any(words in low for words in _LOCKED):
        return DirectoryInUseError(f"{action}: another process has it open ({text})")
    if "permission denied" in low:
        return StorageError(f"{action}: permission denied ({text})")
    if "read-only file system" in low:
        return StorageError(f"{action}: the file system is read-only ({text})")
    return StorageError(f"{action}: {text}")


def is_corruption(error: StorageError) -> bool:
    """Whether a failed read means that the data is lost: it is invalid, or the device cannot read it."""
    return isinstance(error, CorruptDataError) or os.strerror(errno.EIO) in str(error)


def is_incomplete(error: Exception) -> bool:
    """Whether an untranslated error means that a read has reached a limit that its options set."""
    return str(error).startswith("Result incomplete")


def open_database(path: Path | str, options: Options, *, is_read_only: bool = False) -> Rdict:
    """Open a database. RocksDB errors are not translated."""
    access = AccessType.read_only() if is_read_only else AccessType.read_write()
    # Unless the column family is named, rocksdict takes its options from the OPTIONS file, and loses some.
    return Rdict(str(path), options, column_families={"default": options}, access_type=access)


def close_database(database: Rdict, action: str) -> None:
    """Close a database. A failed memtable flush (on a full disk) is only logged, since synced data is unaffected."""
    try:
        with translated(action):
            database.close()
    except StorageError as error:
        log.warning("%s; synced data is not affected", error)


def memtable_bytes(database: Rdict) -> int:
    """Return the size of a database's write buffers."""
    return database.property_int_value("rocksdb.size-all-mem-tables") or 0


def max_open_files(limit: int) -> int:
    """Return a database's open file limit, given the process's descriptor `limit`."""
    maximum = MAX_OPEN_FILES if limit == resource.RLIM_INFINITY else min(MAX_OPEN_FILES, limit // 8)
    return max(MIN_OPEN_FILES, maximum)


def base_options() -> Options:
    """Return the options common to all databases: paranoid checks, no stalls, and little memory and disk overhead."""
    options = Options(raw_mode=True)
    options.create_if_missing(True)
    options.set_paranoid_checks(True)
    options.set_keep_log_file_num(2)
    options.set_max_log_file_size(256 << 10)
    options.set_manifest_preallocation_size(64 << 10)
    options.set_level_zero_slowdown_writes_trigger(NEVER)
    options.set_level_zero_stop_writes_trigger(NEVER)
    options.set_soft_pending_compaction_bytes_limit(0)
    options.set_hard_pending_compaction_bytes_limit(0)
    options.set_max_write_buffer_number(MAX_WRITE_BUFFERS)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    options.set_max_background_jobs(2)
    options.set_max_file_opening_threads(1)
    options.set_max_open_files(max_open_files(resource.getrlimit(resource.RLIMIT_NOFILE)[0]))
    options.set_table_cache_num_shard_bits(0)  # otherwise each of 64 cache shards keeps a file open
    return options

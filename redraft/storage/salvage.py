"""Salvages the readable data from a corrupt store, for `redraft repair`.

Log indexes are contiguous, so `log_reader` can list the missing entries. An image has no such index. A corrupt block
loses its own keys and those of other files in the same range, and only the surrounding readable keys can be reported.

The next readable key is found by seeking ever farther past the corruption, then bisecting back toward it.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

from rocksdict import Rdict, ReadOptions

from redraft.errors import CorruptDataError, StorageError
from redraft.storage.broken_records import invalidate_broken_records
from redraft.storage.image_reader import ImageReader
from redraft.storage.image_records import FIRST_PART, assemble_record
from redraft.storage.log_reader import LogReader
from redraft.storage.rocks import base_options, translated
from redraft.storage.synced import FILES
from redraft.storage.wal import wal_files


class LostKeys(NamedTuple):
    """Keys of an image that cannot be read."""

    after: bytes
    """The last readable key before the range; empty at the start of the image."""
    before: bytes
    """The first readable key after the range; empty at the end of the image."""
    reason: str
    key: bytes = b""
    """The lost key, if it is a single one whose name is known."""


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


def readable(image: ImageReader) -> Iterator[tuple[bytes, bytes] | LostKeys]:
    """Yield an image's readable records in key order, with `LostKeys` for each unreadable range."""
    place = last = b""
    while True:
        iterator = image.db.iter(ReadOptions())
        iterator.seek(place)
        while iterator.valid():
            key = iterator.key()
            if key >= FIRST_PART:
                return
            try:
                with image.translate_errors():
                    record = assemble_record(image.db.iter(ReadOptions()), key, iterator.value())
                yield key, record
            except StorageError as error:
                yield LostKeys(last, b"", str(error), key)
            last = key
            iterator.next()
        reason = _iterator_error(image, iterator)
        if not reason:
            return
        place = _next_readable(image, last)
        yield LostKeys(last, b"" if place >= FIRST_PART else place, reason)
        if place >= FIRST_PART:
            return


def _iterator_error(image: ImageReader, iterator: Any) -> str:
    try:
        with image.translate_errors():
            iterator.status()
    except StorageError as error:
        return str(error)
    return ""


def _next_readable(image: ImageReader, last: bytes) -> bytes:
    """Return the first readable key after `last`, or `FIRST_PART` if there is none."""
    bad, good = last + b"\0", b""
    for candidate in _farther(last):
        if (good := _key_at(image, candidate)) != b"":
            break
        bad = candidate
    if good == b"":
        return FIRST_PART
    low, high, width = *_numbers(bad, candidate), max(len(bad), len(candidate)) + 2
    while high - low > 1:
        middle = (low + high) // 2
        found = _key_at(image, middle.to_bytes(width, "big"))
        low, high = (middle, high) if found == b"" else (low, middle)
        good = found or good
    return good


def _farther(key: bytes) -> Iterator[bytes]:
    """Yield seek targets increasingly far after `key`."""
    for length in range(len(key), 0, -1):
        if key[length - 1] != 0xFF:
            yield key[: length - 1] + bytes((key[length - 1] + 1,))
    yield FIRST_PART


def _numbers(first: bytes, second: bytes) -> tuple[int, int]:
    width = max(len(first), len(second)) + 2
    return int.from_bytes(first.ljust(width, b"\0"), "big"), int.from_bytes(second.ljust(width, b"\0"), "big")


def _key_at(image: ImageReader, place: bytes) -> bytes:
    """Return the first key at or after `place`: `FIRST_PART` past the end, or empty if unreadable."""
    iterator = image.db.iter(ReadOptions())
    iterator.seek(place)
    if iterator.valid():
        key: bytes = iterator.key()
        return min(key, FIRST_PART)
    return b"" if _iterator_error(image, iterator) else FIRST_PART

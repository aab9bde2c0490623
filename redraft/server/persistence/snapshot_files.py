"""Stores the files of an incoming snapshot, and resumes interrupted transfers.

Nearly all of an image is in immutable RocksDB table files, so a later checkpoint shares most files with an earlier one.
Transfers therefore resume per file. A complete file is recognized by its CRC, regardless of sender. A partial file is
identified by a manifest next to the directory, and verified by its CRC once complete.
"""

from __future__ import annotations

import shutil
import zlib
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO

import msgspec

from redraft.errors import CorruptDataError
from redraft.storage.directory import sync_file

CHUNK_BYTES = 256 * 1024


class File(msgspec.Struct, frozen=True, array_like=True):
    """One file of a snapshot."""

    name: str
    size: int
    crc: int


_decode_manifest = msgspec.msgpack.Decoder(list[File]).decode


def list_files(directory: Path) -> list[File]:
    """List a directory's files with their CRCs. Slow; may run in any thread. Raises OSError."""
    paths = [path for path in sorted(directory.iterdir()) if path.is_file()]
    return [File(path.name, path.stat().st_size, crc_of(path)) for path in paths]


def crc_of(path: Path) -> int:
    """The CRC-32 of a file's bytes. Raises OSError."""
    crc = 0
    with path.open("rb") as file:
        while chunk := file.read(CHUNK_BYTES):
            crc = zlib.crc32(chunk, crc)
    return crc


@dataclass(slots=True)
class _PartialFile:
    """A partially received file."""

    file: File
    left: int
    """How many bytes are missing."""
    crc: int
    """The CRC of the bytes received so far."""


class IncomingFiles:
    """Writes a snapshot's files into a directory, in list order.

    The constructor keeps reusable files and deletes the rest. It is slow and may run in any thread. Raises OSError.
    """

    def __init__(self, directory: Path, files: Sequence[File]) -> None:
        self._directory = directory
        self._files = files
        self._missing: deque[_PartialFile] = deque()
        """The incomplete files, in transfer order. The first is open."""
        self._open: BinaryIO | None = None
        self.held = self._scan()
        """Bytes of each file that were already present."""
        self._open_next()

    def _scan(self) -> list[int]:
        directory, record = self._directory, self._directory.with_name(self._directory.name + ".files")
        directory.mkdir(exist_ok=True)
        begun = _read_manifest(record)
        wanted = {file.name for file in self._files}
        for path in directory.iterdir():
            if path.is_dir():
                shutil.rmtree(path)
            elif path.name not in wanted:
                path.unlink()
        held = [self._reusable_bytes(file, directory / file.name, file in begun) for file in self._files]
        record.write_bytes(msgspec.msgpack.encode(list(self._files)))
        return held

    def _reusable_bytes(self, file: File, path: Path, is_resumable: bool) -> int:
        """Return how many bytes of a file can be reused: all if its CRC matches, or an unverified prefix."""
        if not file.size:
            path.write_bytes(b"")
            return 0
        size, crc = (path.stat().st_size, crc_of(path)) if path.exists() else (0, 0)
        if size == file.size and crc == file.crc:
            return size
        if size >= file.size or not is_resumable:
            path.unlink(missing_ok=True)
            size, crc = 0, 0
        self._missing.append(_PartialFile(file, file.size - size, crc))
        return size

    def _open_next(self) -> None:
        if self._missing:
            self._open = (self._directory / self._missing[0].file.name).open("ab")

    def is_whole(self) -> bool:
        """Whether all files are complete."""
        return not self._missing

    def write(self, data: memoryview) -> None:
        """Append received bytes to the incomplete files, in order.

        Raises OSError, or CorruptDataError on a CRC mismatch or excess bytes.
        """
        while data:
            if self._open is None:
                raise CorruptDataError("received more bytes than the snapshot has")
            begun = self._missing[0]
            taken = data[: begun.left]
            self._open.write(taken)
            begun.crc = zlib.crc32(taken, begun.crc)
            begun.left -= len(taken)
            data = data[len(taken) :]
            if not begun.left:
                self._end_file(begun)

    def _end_file(self, begun: _PartialFile) -> None:
        self.close()
        if begun.crc != begun.file.crc:
            (self._directory / begun.file.name).unlink()
            raise CorruptDataError(f"checksum mismatch in the received file {begun.file.name}")
        self._missing.popleft()
        self._open_next()

    def sync(self) -> None:
        """Fsync all files. May run in any thread. Raises OSError."""
        for file in self._files:
            sync_file(self._directory / file.name)

    def close(self) -> None:
        """Close the file being written."""
        if self._open is not None:
            self._open.close()
            self._open = None


def _read_manifest(path: Path) -> set[File]:
    """Read the manifest of the previous attempt."""
    try:
        return set(_decode_manifest(path.read_bytes()))
    except FileNotFoundError, msgspec.MsgspecError, UnicodeDecodeError:
        return set()

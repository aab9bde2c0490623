"""The manifest, which lists a database's live SST files. It is a sequence of edits in the format of a WAL.

Source: RocksDB's `db/version_edit.cc`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from redraft.storage import wal
from redraft.storage.sst.encoding import MALFORMED, encode_varint, string, varint

_COMPARATOR, _LOG_NUMBER, _NEXT_FILE, _LAST_SEQUENCE, _CURSOR, DELETED_FILE, _NEW_FILE = 1, 2, 3, 4, 5, 6, 103
_NUMBER_TAGS = (_LOG_NUMBER, _NEXT_FILE, 9, 10, 200, 203, 300)
"""Fields that hold one number, which does not affect the list of files."""
_IGNORABLE = 1 << 13
_END_OF_FILE, _UNIQUE_ID, _EPOCH = 1, 12, 13
"""Tags within the description of a file."""


class ListedFile(NamedTuple):
    """An SST file as the manifest describes it."""

    level: int
    number: int
    size: int
    smallest: bytes
    largest: bytes
    first_sequence: int
    last_sequence: int
    epoch: int
    """Orders the files of level 0."""
    unique_id: bytes
    encoded: bytes

    @property
    def name(self) -> str:
        """The file's name."""
        return f"{self.number:06d}.sst"


@dataclass
class Manifest:
    """The state after the readable edits."""

    files: dict[int, ListedFile] = field(default_factory=dict)
    last_sequence: int = 0
    is_complete: bool = False
    """Whether the manifest was read to its end."""


def read_manifest(directory: Path) -> Manifest:
    """Read the manifest that CURRENT names, or else the newest, up to the first corrupt edit."""
    paths = sorted(directory.glob("MANIFEST-*"), key=lambda path: (len(path.name), path.name))
    with suppress(OSError):
        current = (directory / "CURRENT").read_bytes().strip().decode(errors="replace")
        paths.sort(key=lambda path: path.name == current)
    manifest = Manifest()
    with suppress(OSError, *MALFORMED):
        for edit in _edits(paths[-1].read_bytes()):
            _apply(manifest, edit)
        manifest.is_complete = True
    return manifest


def write_manifest(directory: Path, file: ListedFile) -> None:
    """Make `directory` a database of one file. Raises OSError."""
    numbers = (_LOG_NUMBER, 0, _NEXT_FILE, file.number + 1, _LAST_SEQUENCE, file.last_sequence, _NEW_FILE)
    (directory / "MANIFEST-000001").write_bytes(wal.encode_record(b"".join(map(encode_varint, numbers)) + file.encoded))
    (directory / "CURRENT").write_text("MANIFEST-000001\n")


def _edits(data: bytes) -> Iterator[bytes]:
    edit = b""
    for fragment in wal.fragments(data, 0):
        if fragment.kind == wal.CORRUPT:
            raise ValueError("an edit is corrupt")
        edit += fragment.data
        if fragment.kind in (*wal.WHOLE, *wal.LAST):
            yield edit
            edit = b""


def _apply(manifest: Manifest, edit: bytes) -> None:
    at = 0
    while at < len(edit):
        tag, at = varint(edit, at)
        if tag == _NEW_FILE:
            file, at = _new_file(edit, at)
            manifest.files[file.number] = file
        elif tag == DELETED_FILE:
            number, at = varint(edit, at + 1)
            manifest.files.pop(number, None)
        elif tag == _LAST_SEQUENCE:
            sequence, at = varint(edit, at)
            manifest.last_sequence = max(manifest.last_sequence, sequence)
        elif tag in _NUMBER_TAGS:
            _, at = varint(edit, at)
        elif tag in (_COMPARATOR, _CURSOR) or tag & _IGNORABLE:
            _, at = string(edit, at + (tag == _CURSOR))
        else:
            raise ValueError(f"an edit has the unknown field {tag}")


def _new_file(edit: bytes, start: int) -> tuple[ListedFile, int]:
    level, at = varint(edit, start)
    number, at = varint(edit, at)
    size, at = varint(edit, at)
    smallest, at = string(edit, at)
    largest, at = string(edit, at)
    first, at = varint(edit, at)
    last, at = varint(edit, at)
    fields = {_EPOCH: b"\0", _UNIQUE_ID: b""}
    tag, at = varint(edit, at)
    while tag != _END_OF_FILE:
        fields[tag], at = string(edit, at)
        tag, at = varint(edit, at)
    epoch, _ = varint(fields[_EPOCH], 0)
    keys = smallest[:-8], largest[:-8]
    return ListedFile(level, number, size, *keys, first, last, epoch, fields[_UNIQUE_ID], edit[start:at]), at

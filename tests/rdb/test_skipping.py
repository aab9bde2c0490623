"""Module data is skipped, and the keys around it are read."""

from __future__ import annotations

import base64
import io

import pytest

from redraft.rdb.file import FileError, FileReader, Key, ModuleMetadata, Record, UnsupportedKey
from redraft.rdb.skipping import without_key_metadata

TYPE_ID = b"\x81" + base64.urlsafe_b64decode("ReJSON-RLAAA")[:8]
ITEMS = b"\x02\x02" + b"\x01\x07" + b"\x03" + bytes(4) + b"\x04" + bytes(8) + b"\x05\x02ab" + b"\x00"
KEY_METADATA = b"\xf3\x01meta" + ITEMS
FILE = b"".join((
    b"REDIS0013", b"\xf7", TYPE_ID, ITEMS, b"\x07\x03doc", TYPE_ID, ITEMS,
    b"\xfc", (5).to_bytes(8, "little"), KEY_METADATA, b"\x00\x01k\x01v", b"\xff", bytes(8),
))  # fmt: skip


def records(data: bytes, step: int) -> list[Record]:
    file = io.BytesIO(data)
    return [*FileReader(lambda _: file.read(step)).records()]


@pytest.mark.parametrize("step", [1, 7, 1000])
def test_module_records_are_skipped(step: int) -> None:
    expected = [ModuleMetadata("ReJSON-RL"), UnsupportedKey(b"doc", None, "ReJSON-RL"), Key(b"k", 5, b"\x00\x01v")]
    assert records(FILE, step) == expected


def test_truncated_module_data_is_an_error() -> None:
    for size in range(len(FILE)):
        with pytest.raises(FileError):
            records(FILE[:size], 1000)


def test_key_metadata_is_removed_from_a_payload() -> None:
    assert without_key_metadata(KEY_METADATA + b"\x00\x01v") == b"\x00\x01v"

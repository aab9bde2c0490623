"""Batch reads of an image."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import pytest

from redraft.errors import CorruptDataError
from redraft.keyspace.cold.store import ColdStore
from redraft.storage.image import Image
from redraft.storage.image_records import FORMAT, PART_BYTES, ImageMeta

PREFIX = bytes(4)
RECORDS = {
    b"a": b"\0" + b"first" * 1000,
    b"b": b"\0" + b"second" * 1000,
    b"split": bytes(range(251)) * (PART_BYTES // 100),
}


@pytest.fixture
def path(tmp_path: Path) -> Path:
    with closing(Image(tmp_path / "image")) as image:
        writer = image.writer()
        for key, record in RECORDS.items():
            list(writer.put_pieces(PREFIX + key, [record]))
        writer.finish(ImageMeta(FORMAT, 1, b""))
    return image.path


def test_a_batch_reopens_the_image_and_returns_whole_records_in_order(path: Path) -> None:
    keys = [b"split", b"missing", b"a", b"a"]
    with closing(Image(path)) as image:
        assert image.close_if_unused()
        assert image.get_all([PREFIX + key for key in keys]) == list(map(RECORDS.get, keys))


def test_a_corrupt_record_does_not_affect_the_rest_of_its_batch(path: Path) -> None:
    for file in path.glob("*.sst"):
        file.write_bytes(file.read_bytes().replace(b"second", b"broken"))
    with closing(Image(path)) as image:
        with pytest.raises(CorruptDataError):
            image.get_all([PREFIX + b"b"])
        store = ColdStore()
        store.batch_source = image.get_all
        assert store.read_all(0, list(RECORDS)) == [RECORDS[b"a"], None, RECORDS[b"split"]]

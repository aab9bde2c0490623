"""Reading ahead brings all that a listing needs into the page cache, and little else."""

import os
import resource
from contextlib import closing
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

import pytest

from redraft.storage import read_ahead
from redraft.storage.image import Image
from redraft.storage.image_records import FORMAT, META_KEY, ImageMeta
from redraft.storage.sst.blocks import PROPERTIES, BlockFile

ROWS = 60_000
"""In each of three flushes."""


def blocks_read_by(call):
    before = resource.getrusage(resource.RUSAGE_THREAD).ru_inblock
    call()
    return resource.getrusage(resource.RUSAGE_THREAD).ru_inblock - before


def drop_page_cache(image):
    for path in image.path.glob("*.sst"):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


@pytest.fixture(scope="module")
def directory(pytestconfig):
    """On a disk, unlike `tmp_path`."""
    with TemporaryDirectory(dir=pytestconfig.cache.mkdir("read-ahead")) as name:
        yield Path(name)


@pytest.fixture(scope="module")
def path(directory):
    """The first two flushes are compacted, which compresses their index."""
    random = Random(0)
    with closing(Image(directory / "image")) as image:
        for flush in range(3):
            writer = image.writer()
            writer.put_all(sorted(b"\0" + random.randbytes(16).hex().encode() for _ in range(ROWS)), [b""] * ROWS)
            writer.finish(ImageMeta(FORMAT, 1, b""))
            if flush == 1:
                database, pin = image.hold()
                with pin:
                    database.compact_range(None, None)
    return image.path


@pytest.fixture
def image(path):
    """Has an empty block cache."""
    with closing(Image(path)) as image:
        image.open_for_writing()
        yield image


@pytest.mark.parametrize("start", [b"", b"\x004", b"\x00abc", b"\x00fff", b"\x01"])
def test_a_listing_that_starts_in_the_window_reads_no_disk_block(image, start):
    drop_page_cache(image)
    if not blocks_read_by(lambda: image.keys_between(b"\x008", META_KEY, 1000)):
        pytest.skip("this file system does not count reads")
    drop_page_cache(image)
    reached = image.read_ahead(start, META_KEY)
    assert start < reached <= META_KEY
    assert not blocks_read_by(lambda: image.keys_between(start, reached, ROWS))
    assert not blocks_read_by(lambda: image.keys_between(reached, META_KEY, 4000))


def test_the_window_has_thousands_of_rows_but_not_all(image):
    assert 4000 < len(image.keys_between(b"\x004", image.read_ahead(b"\x004", META_KEY), 3 * ROWS)) < ROWS // 2
    assert image.read_ahead(b"\x004", b"\x00400") == b"\x00400"


@pytest.mark.parametrize("size_bytes", [0, 100, 100_000])
def test_a_truncated_file_is_left_for_the_listing_to_report(tmp_path, size_bytes):
    with closing(Image(tmp_path / "image")) as image:
        writer = image.writer()
        writer.put_all([b"\0%09d" % number for number in range(ROWS)], [b""] * ROWS)
        writer.finish(ImageMeta(FORMAT, 1, b""))
        for path in image.path.glob("*.sst"):
            os.truncate(path, size_bytes)
        assert image.read_ahead(b"", META_KEY) == META_KEY


def test_a_file_with_corrupt_properties_is_still_read_ahead(tmp_path):
    with closing(Image(tmp_path / "image")) as image:
        writer = image.writer()
        writer.put_all([b"\0%09d" % number for number in range(ROWS)], [b""] * ROWS)
        writer.finish(ImageMeta(FORMAT, 1, b""))
        path = max(image.path.glob("*.sst"), key=lambda each: each.stat().st_size)
        size_bytes = path.stat().st_size
        with path.open("r+b") as file:
            file.seek(BlockFile(path, size_bytes).named[PROPERTIES].offset + 100)
            file.write(b"corrupt")
        assert not BlockFile(path, size_bytes).properties
        _, offsets = read_ahead._block_map(path, size_bytes)
        assert offsets == sorted(offsets)
        assert offsets[-1] == size_bytes
        assert image.read_ahead(b"", META_KEY) < META_KEY

"""Idle images are closed and reopened transparently."""

from __future__ import annotations

import random
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from redraft.storage.image import Image
from redraft.storage.image_records import FORMAT, ImageMeta
from redraft.storage.open_images import MAX_IDLE_SWEEPS, OpenImages
from support.tries import tries

MOST = 2


@pytest.fixture
def opened() -> OpenImages:
    return OpenImages(threading.RLock(), MOST)


@pytest.fixture
def images(tmp_path: Path, opened: OpenImages) -> Iterator[list[Image]]:
    """More images than the open limit."""
    made = [Image(tmp_path / str(number), opened=opened) for number in range(5)]
    yield made
    for image in made:
        image.close()


def flush(image: Image, index: int, records: dict[bytes, bytes]) -> None:
    writer = image.writer()
    writer.put_all([*records], [*records.values()])
    writer.finish(ImageMeta(FORMAT, index, b""))


def test_unused_images_are_closed_and_reopened(images: list[Image], opened: OpenImages) -> None:
    for number, image in enumerate(images):
        flush(image, number + 1, {b"k": b"%d" % number})
        assert len(opened) == min(number + 1, MOST)
    for number, image in enumerate(images):
        meta = image.meta()
        assert meta is not None
        assert meta.applied_index == number + 1
        assert [*image.items()] == [(b"k", b"%d" % number)]
        assert len(opened) == MOST


def test_images_in_use_stay_open(images: list[Image], opened: OpenImages) -> None:
    """An active flush and a reader keep their images open while other shards flush."""
    flush(images[0], 1, {b"a": b"1", b"b": b"2"})
    reader, writer = images[0].items(), images[1].writer()
    assert next(reader) == (b"a", b"1")
    writer.put(b"k", b"v")
    for image in images[2:]:
        flush(image, 1, {b"x": b"y"})
    assert len(opened) == 3, "those two, and the last"
    assert [*reader] == [(b"b", b"2")]
    writer.finish(ImageMeta(FORMAT, 7, b""))
    assert len(opened) == MOST
    assert [*images[1].items()] == [(b"k", b"v")]
    images[1].writer().abort()
    assert [*images[1].items()] == [(b"k", b"v")]


def test_the_image_of_a_quiesced_shard_is_closed_after_an_idle_period(images: list[Image], opened: OpenImages) -> None:
    resting, awake = images[:2]
    for image in (resting, awake):
        flush(image, 1, {b"k": b"v"})
    for _ in range(2):
        for _ in range(MAX_IDLE_SWEEPS - 1):
            opened.close_unused({awake})
        assert len(opened) == 2
        resting.meta()
    for _ in range(MAX_IDLE_SWEEPS):
        opened.close_unused({awake})
    assert len(opened) == 1
    assert [*resting.items()] == [(b"k", b"v")]
    assert len(opened) == 2


def test_images_are_initially_opened_up_to_the_limit(images: list[Image], opened: OpenImages) -> None:
    for number, image in enumerate(images):
        flush(image, number + 1, {})
        image.close()
        image.reopen()
    opened.open_first(images)
    assert len(opened) == MOST
    assert [meta.applied_index for image in images if (meta := image.meta()) is not None] == [1, 2, 3, 4, 5]


def test_startup_inspection_respects_the_open_image_limit(
    tmp_path: Path, images: list[Image], opened: OpenImages
) -> None:
    def files() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in tmp_path.rglob("*") if path.is_file()}

    def descriptors() -> int:
        return sum(tmp_path in each.resolve().parents for each in Path("/proc/self/fd").iterdir())

    for number, image in enumerate(images):
        flush(image, 1, {b"k": b"%d" % number})
        image.close()
    before = files()
    for image in images:
        image.reopen()
    for number, image in enumerate(images):
        assert [*image.items()] == [(b"k", b"%d" % number)]
        assert descriptors() <= MOST, "each has one sorted file"
    assert files() == before


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(2)))
def test_concurrent_use_by_several_threads_is_safe(seed: int, tmp_path: Path, images: list[Image]) -> None:
    """Each thread has its own images, and all share the open limit."""
    failures: list[BaseException] = []

    def work(own: list[Image], number: int) -> None:
        rng = random.Random(f"{seed}/{number}")
        models: dict[Image, dict[bytes, bytes]] = {image: {} for image in own}
        try:
            for index in range(1, 40):
                image = rng.choice(own)
                model = models[image]
                if rng.random() < 0.5:
                    records = {b"%04d" % key: rng.randbytes(20) for key in sorted(rng.sample(range(100), 5))}
                    flush(image, index, records)
                    model |= records
                elif rng.random() < 0.2 and model:
                    copy = tmp_path / f"copy-{number}-{index}"
                    image.checkpoint(copy)
                    taken = Image(copy)
                    assert [*taken.items()] == sorted(model.items())
                    taken.close()
                assert [*image.items()] == sorted(model.items())
        except BaseException as error:  # noqa: BLE001 - reported below
            failures.append(error)

    threads = [threading.Thread(target=work, args=(images[first::2], first)) for first in (0, 1)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert failures == []

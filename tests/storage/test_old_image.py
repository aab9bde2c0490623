"""An image in the original format, without slots, is readable, kept while older nodes remain, and then rewritten."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from redraft.ids import FIRST_SHARD_GROUP
from redraft.keyspace import idempotency
from redraft.keyspace.image_keys import key_of, prefix_of
from redraft.levels import SLOTS_IN_IMAGES
from redraft.slots import key_slot
from redraft.storage.image import Image
from redraft.storage.image_records import FORMAT_WITHOUT_PAGES, PART_BYTES, ImageMeta
from redraft.values import codec

IMAGE = Path(f"shard-{FIRST_SHARD_GROUP}") / "image"
LARGE = b"large" * PART_BYTES
FAR_MS = 1 << 50
IN_IMAGE = b"in the image: %s"
KEYS = [b"key%03d" % number for number in range(300)]
IDEMPOTENT_WRITES = {b"short": b"+answered\r\n", b"long": b"$%d\r\n%b\r\n" % (len(LARGE), LARGE)}
OTHERS = 2 + len(IDEMPOTENT_WRITES)
"""Records beside those of `KEYS`."""


def old_key(generation: int, key: bytes) -> bytes:
    """As encoded by versions below that feature level."""
    return generation.to_bytes(4, "big") + key


@pytest.fixture
def node(open_node: Callable[..., Any]) -> Any:
    """A node started on an old-format directory, with keys in two databases and idempotency records."""
    node = open_node()
    for key in KEYS:
        node.call(b"SET", key, b"in the log")
    index, term = node.shard.applied.index, node.shard.applied.term
    node.close()
    records = {old_key(0, key): b"\0" + IN_IMAGE % key for key in KEYS}
    records[old_key(7, b"until")] = codec.encode(b"later", FAR_MS)
    image = Image(node.path / IMAGE)
    writer = image.writer()
    for key, record in sorted(records.items()):
        writer.put(key, record)
    large = {old_key(7, b"zlarge"): codec.encode(LARGE, None)}
    for name, answer in IDEMPOTENT_WRITES.items():
        place = idempotency.record_key(key_slot(KEYS[0]), name)
        large[old_key(idempotency.GENERATION, place)] = codec.encode(idempotency.pack(answer, answer), FAR_MS)
    for key, record in sorted(large.items()):
        for _ in writer.put_pieces(key, [record]):
            pass
    keyspace = [[0, 7, *range(2, 7), 1, *range(8, 16)], 16, 16, []]
    state = msgspec.msgpack.encode([[index, term, 1_700_000_000_000, [[1]], 0], keyspace])
    writer.finish(ImageMeta(1, index, state))
    image.close()
    opened = open_node(paged_value_size=2 * len(LARGE))  # it starts at the newest level, which the tests then lower
    assert opened.loaded_index == index
    return opened


def image_of(node: Any) -> tuple[int, dict[bytes, bytes]]:
    """An image's format and records."""
    return node.image.meta().format, dict(node.image.items())


def assert_is_all_there(node: Any) -> None:
    assert node.call(b"MGET", *KEYS) == [IN_IMAGE % key for key in KEYS]
    assert node.call(b"SELECT", b"1") == b"OK"
    assert node.call(b"MGET", b"until", b"zlarge") == [b"later", LARGE]
    assert node.call(b"PEXPIRETIME", b"until") == FAR_MS
    assert node.call(b"SELECT", b"0") == b"OK"
    assert node.call(b"REDRAFT", b"ONCE", b"short", b"DEL", KEYS[0]) == b"answered"
    assert node.call(b"REDRAFT", b"ONCE", b"long", b"DEL", KEYS[0]) == LARGE


def test_the_old_format_is_kept_while_any_node_lacks_the_new_one(node: Any, open_node: Callable[..., Any]) -> None:
    assert_is_all_there(node)
    node.node.table.allow(SLOTS_IN_IMAGES - 1)
    node.call(b"SET", b"new", b"1")
    node.flush()
    form, records = image_of(node)
    assert form == 1
    assert records[old_key(0, b"new")] == b"\x001"
    assert len(records) == len(KEYS) + OTHERS + 1
    node.close()
    assert_is_all_there(open_node())


@pytest.mark.slow
def test_the_first_flush_at_the_new_level_rewrites_the_image_with_slots(
    node: Any, open_node: Callable[..., Any]
) -> None:
    node.node.table.allow(SLOTS_IN_IMAGES)
    node.flush()
    form, records = image_of(node)
    assert form == FORMAT_WITHOUT_PAGES
    assert len(records) == len(KEYS) + OTHERS
    assert records[prefix_of(0, has_slots=True) + key_slot(KEYS[0]).to_bytes(2, "big") + KEYS[0]]
    assert {key_of(key, has_slots=True)[-4:] for key in node.image.split()} == {b"arge", b"long"}
    node.call(b"DEL", KEYS[0])
    node.call(b"SET", KEYS[0], IN_IMAGE % KEYS[0])
    node.flush()
    node.close()
    again = open_node()
    assert_is_all_there(again)
    again.shard.check()


def test_a_power_failure_before_the_old_records_are_dropped_is_safe(
    node: Any, open_node: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    node.node.table.allow(SLOTS_IN_IMAGES)
    with monkeypatch.context() as patched:
        patched.setattr(Image, "drop_generations", lambda image, generations, has_rows: None)
        node.call(b"DEL", b"gone")
        node.flush()
    assert len(image_of(node)[1]) == 2 * (len(KEYS) + OTHERS)
    node.close()
    again = open_node()
    assert_is_all_there(again)
    again.node.table.allow(SLOTS_IN_IMAGES - 1)
    again.call(b"SET", b"new", b"1")
    again.flush()
    form, records = image_of(again)
    assert (form, len(records)) == (FORMAT_WITHOUT_PAGES, len(KEYS) + OTHERS + 1)

"""Images with a key index, in RocksDB."""

from collections import Counter
from contextlib import closing

import pytest

from redraft.errors import CorruptDataError
from redraft.keyspace.spill.rows import ROWS_PREFIX
from redraft.storage.image import Image
from redraft.storage.image_records import FIRST_PART, FORMAT, META_KEY, ImageMeta
from support.spilling import limit_keys, spilled_keys


def fill(node, keys):
    node.execute(*[[b"SET", b"key:%06d" % number, b"v" * 100, b"EX", b"1000000"] for number in range(keys)])
    node.execute([b"HSET", b"pinned", b"f", b"v"], [b"HEXPIRE", b"pinned", b"1000000", b"FIELDS", b"1", b"f"])
    while node.answered < keys + 2:
        node.tick()
    node.flush()
    limit_keys(node.node)
    while node.node.memory.value_cache.keys.unindexed:
        node.node.memory.guard.measure()
        node.tick()


def counting_reads(monkeypatch):
    """Count the rows and the bytes that are read from any image, apart from its meta record."""
    counts = Counter()

    def count(name, found_of):
        method = getattr(Image, name)

        def counted(*arguments):
            found = found_of(result := method(*arguments))
            counts.update(rows=len(found), bytes=sum(map(len, found)))
            return result

        monkeypatch.setattr(Image, name, counted)

    count("get", lambda record: [record or b""])
    count("get_all", lambda records: [record or b"" for record in records])
    count("keys_between", list)
    monkeypatch.delattr(Image, "items")
    return counts


def test_a_restart_reads_as_much_of_an_image_that_is_ten_times_as_large(open_node, tmp_path, monkeypatch):
    counts, meta_bytes = [], []
    for keys in (1000, 10_000):
        node = open_node(tmp_path / str(keys))
        fill(node, keys)
        node.call(b"SET", b"key:000001", b"from the log")
        node.close()
        with monkeypatch.context() as patched:
            counted = counting_reads(patched)
            node = open_node(tmp_path / str(keys))
            assert spilled_keys(node.node) == keys - 1
            node.node.memory.prefetcher.latency.forced = False
            node.execute([b"MGET", b"key:000001", b"key:000002"], [b"DBSIZE"])
            counts.append(counted.copy())
            assert node.tick() == [[b"from the log", b"v" * 100], keys + 1]
        meta_bytes.append(len(node.image.get(META_KEY)))
    assert counts[0] == counts[1]
    assert 0 < counts[0]["rows"] < 10
    assert max(meta_bytes) < 16384 * 8, "at most one count for each slot"


@pytest.mark.parametrize("restarts", [False, True])
def test_the_rows_of_a_flushed_database_are_dropped_with_its_records(open_node, monkeypatch, restarts):
    node = open_node()
    fill(node, 100)
    assert node.image.meta().format == FORMAT
    assert len(node.image.keys_between(ROWS_PREFIX, META_KEY, 1000)) == 3 * 100 + 3
    node.call(b"FLUSHDB")
    if restarts:
        with monkeypatch.context() as patched:
            patched.setattr(Image, "drop_generations", lambda *_, **__: None)
            node.flush()
        node.close()
        node = open_node()
    node.flush()
    assert node.image.keys_between(b"", META_KEY, 1000) == []


def test_rows_follow_the_parts_of_a_split_record(open_node):
    node = open_node()
    fill(node, 10)
    node.call(b"SET", b"long", b"x" * 600_000)
    node.flush()
    assert node.image.keys_between(FIRST_PART, ROWS_PREFIX, 10)
    node.close()
    node = open_node()
    node.node.memory.prefetcher.latency.forced = False
    assert (node.call(b"KEYS", b"l*"), node.call(b"STRLEN", b"long")) == ([b"long"], 600_000)


@pytest.mark.parametrize("share", [0.05, 0.4, 0.8])
def test_verifying_finds_corruption_in_any_row_although_it_yields_few(tmp_path, share):
    rows = [ROWS_PREFIX + b"%09d" % number for number in range(5000)]
    with closing(Image(tmp_path / "image")) as image:
        writer = image.writer()
        writer.put_all(rows, [b""] * len(rows))
        writer.finish(ImageMeta(FORMAT, 1, b""))
        assert len([*image.verify()]) < len(rows) // 10
    (path,) = image.path.glob("*.sst")
    data = bytearray(path.read_bytes())
    data[int(share * len(data))] ^= 1
    path.write_bytes(data)
    with closing(Image(image.path)) as image, pytest.raises(CorruptDataError):
        list(image.verify())

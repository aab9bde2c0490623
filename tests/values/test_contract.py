"""What every value type must provide, from the keyspace to import and display. A new type needs only a sample."""

from __future__ import annotations

import json
import tracemalloc
from typing import Any, NamedTuple, get_args

import pytest

import redraft.datatypes.all  # noqa: F401 - registers every collection type
from redraft.assembly.commands import TABLE
from redraft.cli.common import value_format
from redraft.cli.importing.key_writer import append_commands, chunks
from redraft.commands import newer_options
from redraft.commands.context import Context
from redraft.commands.dump_contents import content_of, value_of
from redraft.datatypes import DATA_TYPES
from redraft.datatypes.json.document import Document
from redraft.datatypes.probabilistic.bloom import BloomFilter
from redraft.datatypes.probabilistic.count_min import CountMinSketch
from redraft.datatypes.probabilistic.cuckoo import CuckooFilter
from redraft.datatypes.probabilistic.t_digest import TDigest
from redraft.datatypes.probabilistic.top_k import TopK
from redraft.datatypes.timeseries.series import Series
from redraft.datatypes.vectorset.vector_set import VectorSet
from redraft.errors import CorruptDataError
from redraft.http.browser.value_types import STRING, VALUE_TYPES
from redraft.keyspace.keyspace import Keyspace
from redraft.keyspace.undo_log import KeyspaceUndoLog
from redraft.rdb import payload
from redraft.rdb.contents import Content, ModuleContent
from redraft.rdb.encode import encode
from redraft.rdb.parts import read_parts
from redraft.rdb.reader import Reader
from redraft.values import codec, packed
from redraft.values.btree.paged import Paged
from redraft.values.btree.store import PageStore
from redraft.values.composite import Composite
from redraft.values.linked import Linked
from redraft.values.paged.header import maybe_paged
from redraft.values.value import Value, is_divisible


class Sample(NamedTuple):
    """Commands on the key `k`, separated by semicolons."""

    add: str
    """Adds member number `#`."""
    change: str
    """Writes to every mutable part of the value."""
    finish: str = ""
    """Runs after the members were added."""
    start: str = ""
    """Runs before that."""


SAMPLES = {
    codec.TAG_STRING: Sample("SET k v#", "APPEND k x"),
    codec.TAG_STRING_RAW: Sample("SETRANGE k # v", "SETRANGE k 0 x"),
    codec.TAG_LIST: Sample("RPUSH k m#", "LSET k 1 x; LPOP k; RPUSH k y; LINSERT k BEFORE m3 z"),
    codec.TAG_HASH: Sample("HSET k m# v#", "HSET k m2 x new y; HDEL k m1"),
    codec.TAG_SET: Sample("SADD k #", "SREM k 1; SADD k x"),
    codec.TAG_ZSET: Sample("ZADD k # m#", "ZINCRBY k 7.5 m2; ZREM k m1; ZADD k 0 x"),
    codec.TAG_STREAM: Sample(
        "XADD k #-1 f v#",
        "XDEL k 3-1; XADD k 9999-1 f x; XACK k g 1-1; XCLAIM k g other 0 2-1; XGROUP CREATE k h 0",
        "XGROUP CREATE k g 0; XREADGROUP GROUP g c COUNT 2 STREAMS k >",
    ),
    codec.TAG_EXPIRING_HASH: Sample(
        "HSETEX k PXAT 9000000# FIELDS 1 m# v#",
        "HPERSIST k FIELDS 1 m2; HPEXPIREAT k 5000 FIELDS 1 m3; HDEL k m1; HSET k new y",
    ),
    Document.tag: Sample(
        'JSON.MERGE k $ {"m#":{"list":[#]}}',
        "JSON.ARRAPPEND k $.m2.list 5; JSON.DEL k $.m1; JSON.NUMINCRBY k $.m3.list[0] 1; JSON.SET k $.m4.new 1",
    ),
    BloomFilter.tag: Sample("BF.INSERT k CAPACITY 2 EXPANSION 20 ITEMS m#", "BF.MADD k x y z"),
    CuckooFilter.tag: Sample("CF.INSERT k CAPACITY 200 ITEMS m#", "CF.DEL k m1; CF.ADD k x; CF.COMPACT k"),
    CountMinSketch.tag: Sample("CMS.INCRBY k m# #", "CMS.INCRBY k m1 1 x 2", start="CMS.INITBYDIM k 2000 3"),
    TopK.tag: Sample("TOPK.INCRBY k m# #", "TOPK.INCRBY k x 9999 m2 1", start="TOPK.RESERVE k 3 500 3 0.9"),
    TDigest.tag: Sample("TDIGEST.ADD k #", "TDIGEST.ADD k" + " -1.5" * 700, start="TDIGEST.CREATE k"),
    Series.tag: Sample(
        "TS.ADD k #0 #.5",
        "TS.ADD k 15 1; TS.DEL k 20 30; TS.ADD k 99999 2; TS.ALTER k LABELS a c",
        start="TS.CREATE k CHUNK_SIZE 48 ENCODING UNCOMPRESSED LABELS a b",
    ),
    VectorSet.tag: Sample(
        'VADD k REDUCE 2 VALUES 3 # 1 -2 m# SETATTR {"n":#}',
        "VADD k REDUCE 2 VALUES 3 0 1 1 m2; VREM k m1; VSETATTR k m3 {}; VADD k REDUCE 2 VALUES 3 1 0 0 new",
    ),
}
SMALL, LARGE = 4, 1100

every_type = pytest.mark.parametrize("tag", SAMPLES)
every_collection = pytest.mark.parametrize("tag", sorted(codec.COLLECTIONS))
COMPOSITES = {tag for tag, cls in codec.COLLECTIONS.items() if issubclass(cls, Composite)}
"""Their `len` counts items, which may hold many members or none."""
WITHOUT_PARTS = {Document.tag, CountMinSketch.tag, TopK.tag, TDigest.tag}
"""No command appends to these, so an import restores them whole."""
every_composite = pytest.mark.parametrize("tag", sorted(COMPOSITES))
every_type_with_members = pytest.mark.parametrize("tag", sorted(codec.COLLECTIONS.keys() - {Document.tag}))
both_sizes = pytest.mark.parametrize("size", [SMALL, LARGE])


class Key:
    """The key `k` in a keyspace of its own, with `size` members of a sample."""

    def __init__(self, tag: int, size: int) -> None:
        self.keyspace = Keyspace()
        self.context = Context(self.keyspace)
        self.context.in_transaction = True
        self.run(SAMPLES[tag].start)
        for number in range(1, size + 1):
            self.run(SAMPLES[tag].add.replace("#", str(number)))
        self.run(SAMPLES[tag].finish)

    def run(self, commands: str) -> None:
        for command in filter(None, commands.split(";")):
            self.execute(*command.encode().split())

    def execute(self, *words: bytes) -> Any:
        return TABLE.lookup(list(words)).handler(self.context, list(words))

    @property
    def value(self) -> Any:
        return self.context.get(b"k")


def with_many_members(tag: int, size: int) -> Key:
    """A key whose value's `len` is at least `size`. Where a sample has fewer items, empty ones are appended."""
    key = Key(tag, size)
    if tag in COMPOSITES and len(key.value) < size:
        key.value.sequences[0].extend([b""] * size)
    return key


def record(value: Any) -> bytes:
    return codec.encode(value, None)


def test_every_type_has_a_sample() -> None:
    values = [Key(tag, SMALL).value for tag in SAMPLES]
    assert set(SAMPLES) == {codec.TAG_STRING, codec.TAG_STRING_RAW, *codec.COLLECTIONS}
    assert [record(value)[0] & codec.TYPE_MASK for value in values] == list(SAMPLES)
    content_classes = {*get_args(Content.__value__), *(data_type.content_class for data_type in DATA_TYPES)} - {
        ModuleContent
    }
    assert {type(content_of(value)) for value in values} == content_classes


@pytest.mark.parametrize("tag", [codec.TAG_STRING, codec.TAG_LIST, codec.TAG_LOST, codec.HAS_GROWN])
def test_a_tag_that_has_another_meaning_is_refused(tag: int) -> None:
    with pytest.raises(ValueError, match=f"tag {tag} "):
        codec.register(type("New", (), {"tag": tag}))


@every_collection
def test_the_interface_is_complete(tag: int) -> None:
    value = Key(tag, SMALL).value
    names = [name for name in (*vars(Value), *Value.__annotations__) if not name.startswith("_")]
    assert [name for name in names if not hasattr(value, name)] == []


@every_type
def test_scripts_and_payloads_wait_for_the_level_of_the_type(tag: int) -> None:
    assert TABLE.lookup(SAMPLES[tag].add.encode().split()).level <= max(newer_options.data_levels())


@pytest.mark.slow(quick_cases=9)
@every_type
@both_sizes
def test_a_record_round_trips_whether_or_not_it_stays_packed(tag: int, size: int) -> None:
    value = Key(tag, size).value
    stored = packed.maybe_pack(value) or packed.from_untrusted(record(value))[0]
    for read in (codec.decode(record(value))[0], packed.unpack(stored) if type(stored) is packed.Packed else stored):
        assert record(read) == record(value)
        assert content_of(read) == content_of(value)


@every_collection
def test_a_truncated_record_is_corrupt(tag: int) -> None:
    whole = record(Key(tag, SMALL).value)
    for end in (1, len(whole) // 2, len(whole) - 1):
        with pytest.raises(CorruptDataError):
            codec.decode(whole[:end])


@pytest.mark.slow(quick_cases=5)
@every_type
@both_sizes
def test_writes_do_not_change_a_frozen_value(tag: int, size: int) -> None:
    key = Key(tag, size)
    frozen = codec.freeze(key.value)
    key.run(SAMPLES[tag].change)
    assert b"".join(codec.frozen_pieces(frozen, None)) == record(Key(tag, size).value) != record(key.value)


@pytest.mark.slow(quick_cases=13)
@every_type
@both_sizes
@pytest.mark.parametrize("copy", ["COPY k other", "RENAME k other; COPY other k"])
def test_a_copy_and_its_original_are_independent(tag: int, size: int, copy: str) -> None:
    key = Key(tag, size)
    key.run(f"{copy}; {SAMPLES[tag].change}")
    expected = Key(tag, size).value
    if isinstance(expected, Linked):
        expected.place_at(b"other")
    assert record(key.context.get(b"other")) == record(expected)


@pytest.mark.slow(quick_cases=6)
@every_type
@both_sizes
def test_speculation_is_rolled_back(tag: int, size: int) -> None:
    key = Key(tag, size)
    undo_log = KeyspaceUndoLog(key.keyspace)
    key.run(SAMPLES[tag].change)
    undo_log.undo()
    assert record(key.value) == record(Key(tag, size).value)
    key.keyspace.check()


@pytest.mark.slow(quick_cases=5)
@every_type_with_members
def test_speculation_does_not_copy_the_members_of_a_large_value(tag: int) -> None:
    key = with_many_members(tag, 2 * LARGE)
    undo_log = KeyspaceUndoLog(key.keyspace)
    tracemalloc.start()
    try:
        key.context.db.mutable(b"k", 0)
        allocated_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
        undo_log.undo()
    assert allocated_bytes < 8 * len(key.value)


@pytest.mark.slow(quick_cases=6)
@every_composite
@both_sizes
def test_a_paged_composite_takes_the_same_writes(tag: int, size: int) -> None:
    plain, paged = Key(tag, size), Key(tag, size)
    store = PageStore()
    store.cache.page_bytes = 64
    paged.context.db.put(b"k", maybe_paged(paged.value, store))
    snapshot = paged.value.copy()
    for key in plain, paged:
        key.run(SAMPLES[tag].change)
    paged.value.check()
    assert isinstance(paged.value, Paged)
    assert record(paged.value) == record(plain.value) != record(snapshot) == record(Key(tag, size).value)
    assert content_of(paged.value).canonical() == content_of(plain.value).canonical()


@every_type_with_members
def test_costs_grow_with_the_members(tag: int) -> None:
    small, large = Key(tag, SMALL).value, with_many_members(tag, LARGE).value
    assert 0 < small.memory_bytes() < large.memory_bytes()
    if tag in COMPOSITES:  # Redis counts a module's value as one allocation
        assert small.allocations() == large.allocations() == 1
    else:
        assert small.allocations() < large.allocations() <= LARGE


@every_type_with_members
def test_a_value_is_freed_in_bounded_steps(tag: int) -> None:
    value = with_many_members(tag, LARGE).value
    while before := len(value):
        assert 0 < value.release(min(before, 100)) <= 200
        assert before - 200 <= len(value) < before


@pytest.mark.parametrize("tag", [tag for tag, cls in sorted(codec.COLLECTIONS.items()) if is_divisible(cls)])
def test_portions_join_to_the_value(tag: int) -> None:
    value = Key(tag, LARGE).value
    cut = len(value) * 6 // 11
    first, second = (codec.decode(record(value.portion(*span)))[0] for span in ((0, cut), (cut, len(value))))
    first.join(second)
    first.check()
    assert content_of(first).canonical() == content_of(value).canonical()


@every_type
@both_sizes
def test_a_dump_round_trips_and_differs_after_a_write(tag: int, size: int) -> None:
    key = Key(tag, size)
    restored = value_of(payload.load(payload.dump(content_of(key.value))), key.keyspace.thresholds)
    assert content_of(restored).canonical() == content_of(key.value).canonical()
    key.run(SAMPLES[tag].change)
    assert content_of(restored).canonical() != content_of(key.value).canonical()


@every_type
def test_a_large_value_is_imported_in_parts(tag: int) -> None:
    content = content_of(Key(tag, LARGE).value)
    body = encode(content)
    for parts in (list(content.split()), list(read_parts(Reader(body[1:]), body[0]))):
        assert len(parts) > 1 or tag not in codec.COLLECTIONS or tag in WITHOUT_PARTS
        target = Key(codec.TAG_STRING, 0)
        for chunk in chunks(b"k", body[0], parts):
            for command in chunk:
                target.execute(*command)
        assert content_of(target.value).canonical() == content.canonical()


def test_an_import_does_not_skip_unknown_contents() -> None:
    with pytest.raises(AssertionError):
        list(append_commands(b"k", object(), 0))


@every_type
def test_a_value_can_be_displayed(tag: int) -> None:
    key = Key(tag, SMALL)
    assert value_format.lines(content_of(key.value))
    assert json.loads(json.dumps(value_format.as_json(content_of(key.value))))
    kind = VALUE_TYPES[codec.type_name(key.value)]
    if kind.paging is not None:
        assert key.execute(*kind.paging.read(b"k", b"0", 10))
    elif kind is not STRING:
        assert key.execute(kind.preview_command[0], b"k", *kind.preview_command[1:])
    assert not kind.length_command or key.execute(kind.length_command, b"k")

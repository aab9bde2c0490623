"""The records of Redis 8.10 and 8.12 and Valkey 9.2, built by hand from the descriptions of their formats."""

from __future__ import annotations

import io
from contextlib import suppress

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from redraft.rdb import listpack, newer, payload
from redraft.rdb.contents import HashContent, ListContent, SortedSetContent, StringContent
from redraft.rdb.encode import encode
from redraft.rdb.errors import FooterError, PayloadError, UnsupportedTypeError
from redraft.rdb.expansion import expanded_bytes
from redraft.rdb.file import FileError, FileReader, Key, LargeKey, UnsupportedKey
from redraft.rdb.writer import string
from support.payloads import packed_string
from support.tries import tries

FIELDS, VALUES = [b"age", b"name"], [b"41", b"Ada"]
HASH = HashContent(FIELDS, VALUES)


def strings(items):
    return b"".join(map(string, items))


def packed(*items):
    return string(listpack.write(items))


TEMPLATE = b"\xf2\x07\x02" + strings(FIELDS)
PACKED_FIELDS, COUNTED_FIELDS = b"\x00" + packed(*FIELDS), b"\x01\x02" + strings(FIELDS)
SELF_CONTAINED = [
    *(b"\x1d" + fields + packed(b"7", *VALUES) for fields in (PACKED_FIELDS, COUNTED_FIELDS)),
    *(b"\x1f" + fields + strings(VALUES) for fields in (PACKED_FIELDS, COUNTED_FIELDS)),
]
REFERRING = [b"\x1e" + packed(b"7", *VALUES), b"\x20\x07" + strings(VALUES)]
LACKING = [
    (17, b"\x21\x0b" + string(bytes(8)), "bitmap"),
    (17, b"\x22" + bytes(8) + packed(b"m", b"5"), "set with member TTLs"),
    (17, b"\x23" + bytes(8) + b"\x02\x01\x01a\x00\x01b", "set with member TTLs"),
    (81, b"\x17\x01\x01p\x02" + strings([b"f", b"v", b"g", b"w"]), "pathhash"),
]
PLAIN = b"\x00\x01v"


def keyed(body):
    return body[:1] + b"\x01k" + body[1:]


def file_of(version, *records):
    return (b"VALKEY%03d" if version >= 80 else b"REDIS%04d") % version + b"".join(records) + b"\xff" + bytes(8)


def read(data, step=1 << 20):
    file = io.BytesIO(data)
    return [*FileReader(lambda _: file.read(step)).records()]


@pytest.mark.parametrize("version", [15, 17, 18, 79, 81, 999])
def test_a_file_of_any_version_is_read(version):
    assert read(file_of(version, keyed(PLAIN))) == [Key(b"k", None, PLAIN)]


@pytest.mark.parametrize("step", [1, 1000])
@pytest.mark.parametrize("body", SELF_CONTAINED + REFERRING)
def test_a_hash_with_a_template_is_an_ordinary_hash(body, step):
    key, following = read(file_of(15, TEMPLATE, b"\xfc\x05" + bytes(7), keyed(body), keyed(PLAIN)), step)
    assert (key.name, key.deadline_ms, newer.decode_any(key.body)) == (b"k", 5, HASH)
    assert following == Key(b"k", None, PLAIN)


def test_a_large_hash_with_a_template_comes_in_parts():
    values = [b"a" * 200_000, b"b" * 200_000]
    key, following = read(file_of(15, TEMPLATE, keyed(b"\x20\x07" + strings(values)), keyed(PLAIN)))
    assert isinstance(key, LargeKey)
    assert [row[:2] for part in key.parts for row in part.rows()] == [*zip(FIELDS, values, strict=True)]
    assert following == Key(b"k", None, PLAIN)


@pytest.mark.parametrize(
    ("version", "records", "sentence"),
    [
        (15, keyed(REFERRING[0]), "template 7 is not defined"),
        (15, keyed(REFERRING[1]), "template 7 is not defined"),
        (15, TEMPLATE * 2, "template 7 is defined twice"),
        (15, b"\xf2\x07\x00", "empty collection"),
        (15, b"\xf2\x07\x02\x01a\x01a", "duplicate member"),
        (15, b"\xf2\x07\x81" + b"\x7f" * 8, "string"),
        (15, TEMPLATE + keyed(b"\x1e" + packed(b"7", b"41")), "one value for each field"),
        (15, TEMPLATE + keyed(b"\x1e" + packed(b"x", *VALUES)), "lacks the id"),
        (15, keyed(b"\x1d\x02"), "unknown encoding"),
        (14, TEMPLATE, "unknown record type 242 in RDB version 14"),
        (15, keyed(LACKING[0][1]), "unknown record type 33 in RDB version 15"),
        (18, keyed(PLAIN) + b"\x28", "at byte 14: unknown record type 40 in RDB version 18"),
        (81, b"\xf2*1\r\n$4\r\nPING\r\n", "commands among its keys"),
        (82, keyed(b"\x18" + bytes(9)), "unknown record type 24 in RDB version 82"),
    ],
)
def test_a_file_stops_at_a_bad_or_unknown_record(version, records, sentence):
    with pytest.raises(FileError, match=sentence):
        read(file_of(version, records))


def test_the_no_evict_flag_is_skipped():
    assert read(file_of(17, b"\xfc\x05" + bytes(7), b"\xf1", keyed(PLAIN))) == [Key(b"k", 5, PLAIN)]


@pytest.mark.parametrize(("version", "body", "name"), LACKING)
def test_a_type_that_redraft_lacks_is_named(version, body, name):
    expected = [UnsupportedKey(b"k", None, name), Key(b"k", None, PLAIN)]
    assert read(file_of(version, keyed(body), keyed(PLAIN)), 1) == expected
    assert payload.type_name_of(payload.seal(body, version)) == name
    with pytest.raises(UnsupportedTypeError, match=name):
        payload.load(payload.seal(body, version))


@pytest.mark.parametrize("body", SELF_CONTAINED)
def test_a_payload_with_its_template_is_a_hash(body):
    assert payload.load(payload.seal(body, 15)) == HASH
    for version in (14, 81):
        with pytest.raises(PayloadError):
            payload.load(payload.seal(body, version))


@pytest.mark.parametrize("body", REFERRING)
def test_a_payload_cannot_refer_to_a_template(body):
    with pytest.raises(PayloadError):
        payload.load(payload.seal(body, 15))


def test_the_memory_estimate_covers_a_template_and_its_values():
    large = packed_string(b"x" * 50_000)
    assert expanded_bytes(payload.seal(b"\x1f\x01\x01" + large + large, 15)) >= 100_000


@pytest.mark.parametrize(("version", "is_accepted"), [(11, False), (12, True), (17, True), (80, False)])
def test_only_redis_8_may_omit_the_checksum(version, is_accepted):
    unchecked = payload.seal(PLAIN, version)[:-8] + bytes(8)
    with pytest.raises(FooterError):
        payload.load(unchecked, is_legacy=True)
    if is_accepted:
        assert payload.load(unchecked) == StringContent(b"v")
    else:
        with pytest.raises(FooterError):
            payload.load(unchecked)


@pytest.mark.parametrize("size", [2**14 - 6, 2**21 - 6])
def test_both_forms_of_a_back_length_are_read(size):
    elements = [b"x" * size, b"tail"]
    usual = listpack.element(elements[0])
    short = usual[: size + 5] + b"\x7f" + usual[size + 7 :]
    assert (listpack.shortened(usual), listpack.shortened(usual + b"x")) == (short, usual + b"x")
    bodies = [b"\x12\x01\x02" + string(listpack.join([each, listpack.element(b"tail")])) for each in (usual, short)]
    assert [payload.load(payload.seal(body)) for body in bodies] == [ListContent(elements)] * 2
    assert payload.load(payload.seal(bodies[0]), is_legacy=True) == ListContent(elements)
    for load in (payload.load_redis_7_0, lambda sealed: payload.load(sealed, is_legacy=True)):
        with pytest.raises(PayloadError, match="back-length"):
            load(payload.seal(bodies[1]))


def test_writers_avoid_an_element_with_two_forms_of_back_length():
    text = b"x" * (2**14 - 6)
    for content in (
        ListContent([b"a", text, b"b"]),
        HashContent([b"f"], [text], True),
        HashContent([b"f"], [text], True, [5]),
        SortedSetContent([(1.0, text)], True),
    ):
        assert listpack.element(text) not in (body := encode(content))
        assert newer.decode_any(body).canonical() == content.canonical()


@pytest.mark.slow
@given(st.sampled_from([*SELF_CONTAINED, *REFERRING, *(body for _, body, _ in LACKING)]), st.data())
@settings(max_examples=tries(300), derandomize=True, deadline=None)
def test_corrupt_records_raise_only_payload_errors(body, data):
    damaged = bytearray(TEMPLATE + keyed(body))
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, len(damaged) - 1))
        damaged[at : at + data.draw(st.integers(0, 2))] = data.draw(st.binary(max_size=9))
    version = data.draw(st.sampled_from([15, 17, 81]))
    sealed = payload.seal(body[:1] + bytes(damaged[len(TEMPLATE) + 3 :]), version)
    assert expanded_bytes(sealed) < 1 << 20
    with suppress(PayloadError):
        assert payload.load(sealed).fields
    with suppress(PayloadError):
        read(file_of(version, bytes(damaged)))

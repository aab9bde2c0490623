"""A composite value behaves alike in its plain and paged forms, whatever its items mean."""

from __future__ import annotations

from random import Random

import msgspec
import pytest

from redraft.errors import CorruptDataError
from redraft.values import change_tracking
from redraft.values.btree.store import PageStore
from redraft.values.composite import Composite, ItemList
from redraft.values.paged import edits
from redraft.values.paged.comparison import are_comparable, edits_between
from redraft.values.paged.composite import paged_class
from redraft.values.thresholds import Thresholds


class Counter(msgspec.Struct, array_like=True):
    writes: int = 0


class Example(Composite[Counter]):
    __slots__ = ()
    type_name, tag, header_class, is_sorted = b"example", 31, Counter, (False, True)


def paged(value, page_bytes=64):
    store = PageStore()
    store.cache.page_bytes = page_bytes
    return paged_class(Example).of_plain(value, store)


def payload(value):
    return b"".join(value.freeze().pieces())


def change(value, seed, count=40):
    random = Random(seed)
    for _ in range(count):
        value.header.writes += 1
        unsorted, by_key = value.sequences
        data = random.randbytes(random.choice((0, 3, 3, 3, 20, 600)))
        at = random.randint(0, len(unsorted))
        match random.randrange(5):
            case 2 if at < len(unsorted):
                new = random.choice((data, random.randbytes(len(unsorted[at])), None))
                unsorted.modify(at, lambda old, new: old if new is None else new, new)
            case 0 if at < len(unsorted):
                unsorted[at] = data
            case 1 if at < len(unsorted):
                unsorted.delete(at, min(len(unsorted), at + random.randint(1, 3)))
            case _:
                unsorted.insert_all(at, [data] * random.randint(1, 3))
        key = b"%03d" % random.randrange(200)
        if (rank := by_key.rank(key)) == len(by_key) or not by_key[rank].startswith(key):
            by_key.add(key + data)
        elif random.random() < 0.5:
            by_key[rank] = key + data
        else:
            by_key.delete(rank, rank + 1)
    value.check()
    return value


@pytest.mark.parametrize("seed", range(10))
def test_both_forms_have_the_same_record(seed):
    plain, other = Example(Counter()), paged(Example(Counter()))
    assert payload(change(plain, seed, 200)) == payload(change(other, seed, 200)) == payload(other.to_plain())
    assert payload(Example.decode(payload(other))) == payload(plain)
    assert Example.decoded_bytes(payload(plain)) == pytest.approx(plain.memory_bytes(), rel=0.05)
    assert type(other.to_plain()) is type(other.portion(0, 1)) is Example


@pytest.mark.parametrize("form", [lambda value: value, paged])
def test_a_copy_does_not_see_later_writes(form):
    value = form(change(Example(Counter()), 1))
    before, copy = payload(value), value.copy()
    change(value, 2)
    assert payload(copy) == before != payload(value)


@pytest.mark.parametrize("seed", range(5))
def test_the_changes_of_a_large_plain_value_are_undone_without_a_copy(seed):
    value = change(Example(Counter()), seed, 600)
    before = payload(value)
    assert change_tracking.maybe_track(value)
    copy = change(value, -seed).copy()
    changed = payload(copy)
    change_tracking.undo(value)
    value.check()
    assert payload(value) == before
    assert payload(copy) == changed != before
    assert {type(items) for items in (*value.sequences, *copy.sequences)} == {ItemList}


@pytest.mark.parametrize("form", [lambda value: value, paged])
@pytest.mark.parametrize("step", [1, 7, 1000])
def test_portions_join_to_the_value(form, step):
    value = form(change(Example(Counter()), 3))
    joined = form(value.portion(0, step))
    for start in range(step, len(value), step):
        joined.join(Example.decode(payload(value.portion(start, start + step))))
    joined.check()
    assert payload(joined) == payload(value)


@pytest.mark.slow(quick_cases=5)
@pytest.mark.parametrize("seed", range(30))
def test_edits_bring_a_copy_with_other_pages_up_to_date(seed):
    value = paged(change(Example(Counter()), seed, 100))
    sent, copy = value.copy(), paged(value.to_plain(), page_bytes=200)
    change(value, -seed, count=1 + seed)
    assert are_comparable(sent, value)
    for edit in filter(None, edits_between(sent, value, 0, 0)):
        edits.apply(copy, msgspec.msgpack.decode(msgspec.msgpack.encode(edit), type=edits.Edit), Thresholds(), 0)
        copy.check()
    assert payload(copy) == payload(value)


def test_an_edit_has_only_the_changed_part_of_a_long_item():
    plain = Example(Counter())
    plain.sequences[0].extend([bytes(8192)] * 100)
    value = paged(plain, page_bytes=8192)
    sent = value.copy()
    value.sequences[0][50] = bytes(8191) + b"x"
    assert len(msgspec.msgpack.encode(list(edits_between(sent, value, 0, 0)))) < 400


def test_the_unchanged_items_of_a_changed_page_cause_few_pauses():
    """A migration counts each pause as an edit, and sends a patch after some of those."""
    plain = Example(Counter())
    plain.sequences[0].extend([b""] * 10_000)
    value = paged(plain, page_bytes=8192)
    sent = value.copy()
    value.sequences[0][5000] = b"x"
    assert len(list(edits_between(sent, value, 0, 0))) < 50


def test_a_truncated_or_extended_payload_is_corrupt():
    whole = payload(change(Example(Counter()), 4, count=3))
    for damaged in [*(whole[:end] for end in range(len(whole))), whole + whole]:
        with pytest.raises(CorruptDataError):
            Example.decode(damaged)

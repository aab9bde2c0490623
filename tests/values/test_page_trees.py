"""Trees of pages behave like lists, and their snapshots never change."""

from __future__ import annotations

from bisect import bisect_left, insort
from random import Random

import pytest

from redraft.errors import CorruptDataError
from redraft.values.btree.kinds import SORTED_INTEGERS, SORTED_STRINGS, STRINGS, pack_strings
from redraft.values.btree.release import DiscardedPages
from redraft.values.btree.sorted_tree import SortedTree
from redraft.values.btree.store import PageStore
from redraft.values.btree.tree import Tree
from support.tries import tries


def small_store(random: Random) -> PageStore:
    store = PageStore()
    store.cache.page_bytes, store.cache.max_live_bytes = random.choice((64, 300)), random.choice((0, 5000, 1 << 30))
    return store


def item(random: Random) -> bytes:
    return random.randbytes(random.choice((0, 1, 3, 3, 10, 10, 200)))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(tries(8)))
def test_a_tree_is_a_list_with_snapshots(seed: int) -> None:
    random = Random(seed)
    tree, model, snapshots = Tree(small_store(random), STRINGS), [], []
    for _ in range(500):
        at = random.choice((0, len(model), random.randint(0, len(model))))
        match random.randrange(8):
            case 0 | 1:
                tree.insert(at, added := item(random))
                model.insert(at, added)
            case 2:
                tree.insert_all(at, some := [item(random) for _ in range(random.randint(1, 60))])
                model[at:at] = some
            case 3 | 4 if model:
                assert tree.pop(at % len(model)) == model.pop(at % len(model))
            case 5 if model:
                tree[at % len(model)] = model[at % len(model)] = item(random)
            case 6:
                tree.delete(at, stop := min(len(model), at + random.choice((1, 5, 40, 300))))
                del model[at:stop]
            case 7:
                snapshots.append((tree.share(), model.copy()))
        tree.check()
        assert (len(tree), tree[max(0, at - 3) : at + 3]) == (len(model), model[max(0, at - 3) : at + 3])
    for snapshot, items in [*snapshots, (tree, model)]:
        assert list(snapshot) == items == list(reversed(snapshot))[::-1]


@pytest.mark.slow(quick_cases=3)
@pytest.mark.parametrize("seed", range(tries(8)))
def test_a_sorted_tree_is_a_sorted_list(seed: int) -> None:
    random = Random(seed)
    tree, model = SortedTree(small_store(random), SORTED_STRINGS), []
    for step in range(1200):
        key = bytes(random.choices(b"\0a\xff", k=random.randrange(8)))
        rank = bisect_left(model, key)
        assert (tree.rank(key), tree.maybe_first_from(key)) == (rank, next(iter(model[rank:]), None))
        if key in model:
            tree.remove(key)
            model.remove(key)
        elif random.random() < 0.02:
            assert tree.take(rank // 2, rank) == model[rank // 2 : rank]
            del model[rank // 2 : rank]
        else:
            tree.add(key)
            insort(model, key)
        if step % 40 == 0:
            tree.share().check()
            assert list(tree.items_from(key)) == model[bisect_left(model, key) :]


@pytest.mark.parametrize("at_end", [False, True])
def test_a_queue_fills_its_pages(at_end: bool) -> None:
    store = PageStore()
    store.cache.page_bytes, store.cache.max_live_bytes = 4096, 0
    tree = Tree(store, STRINGS)
    for _ in range(5000):
        tree.insert(len(tree) * at_end, bytes(60))
    assert store.cache.size_bytes < 1.25 * tree.size_bytes


def test_memory_is_counted_until_the_last_snapshot_is_released() -> None:
    store = small_store(Random(1))
    tree = Tree(store, STRINGS)
    tree.extend(b"%d" % number for number in range(2000))
    snapshot, size_bytes = tree.share(), store.cache.size_bytes
    tree.delete(0, len(tree))
    assert store.cache.size_bytes == store.resident_bytes == size_bytes
    discarded = DiscardedPages([snapshot])
    del snapshot
    discarded.release(200)
    assert 0 < store.cache.size_bytes < size_bytes
    while discarded:
        discarded.release(200)
    assert store.cache.size_bytes == store.cache.live_bytes == store.resident_bytes == 0


@pytest.mark.parametrize("record", [b"", b"\1", pack_strings([b"a"]), pack_strings([b"a", b"b"])[:-1], b"\2\x90"])
def test_a_record_without_its_items_is_corrupt(record: bytes) -> None:
    with pytest.raises(CorruptDataError):
        STRINGS.view(record, 2)


def filled_tree() -> Tree[bytes]:
    store = PageStore()
    store.cache.page_bytes = 64
    tree = Tree(store, STRINGS)
    tree.extend([b"old"] * 100)
    tree[50] = b"own"
    return tree


def test_a_snapshot_that_replaces_its_original_copies_no_page_again() -> None:
    original = filled_tree()
    snapshot = original.share()
    root = snapshot.root
    original[50] = b"bad"
    snapshot.reclaim(original)
    assert snapshot.exchange(50, b"new") == b"own"
    assert snapshot.root is root


@pytest.mark.parametrize("is_earlier", [False, True])
def test_reclaiming_leaves_other_snapshots_unchanged(is_earlier: bool) -> None:
    original = filled_tree()
    first, second = original.share(), original.share()
    kept, other = (second, first) if is_earlier else (first, second)
    kept.reclaim(original)
    kept[50] = b"new"
    assert other[50] == b"own"


@pytest.mark.slow(quick_cases=1)
@pytest.mark.parametrize("seed", range(tries(4)))
def test_sorted_integers_are_replaced_and_taken_across_leaves(seed: int) -> None:
    random = Random(seed)
    tree, model = SortedTree(small_store(random), SORTED_INTEGERS), sorted(random.sample(range(1000), 400))
    tree.extend(model)
    for _ in range(300):
        old = random.choice(model)
        if (new := abs(old + random.choice((-50, -1, 1, 50)))) not in model:
            tree.replace(old, new)
            model.remove(old)
            insort(model, new)
        low = random.randrange(1000)
        if (taken := tree.maybe_take_only(low, low + 3)) is not None:
            assert [each for each in model if low <= each < low + 3] == [taken]
            model.remove(taken)
        tree.check()
        assert list(tree) == model
    assert len(model) < 350

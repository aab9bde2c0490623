"""A tree of distinct items in the order of their keys.

Invariant (`check`): a child's keys are at or above the separator before it, and below the one after it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from itertools import filterfalse, pairwise
from typing import Any

from redraft.values.btree.kinds import ITEMS_PER_EDIT, PackedStrings, Splice
from redraft.values.btree.page import Page
from redraft.values.btree.tree import ITEMS_PER_READ, Path, Tree

FIRST_RUN_ITEMS = 8
"""An iteration copies this many items first, since most end early."""


class SortedTree[Item](Tree[Item]):
    """Has the methods of `LargeOrder`. Items may be added by position only at the end."""

    __slots__ = ()

    def _leaf_for(self, key: Any, keeps: bool = True) -> tuple[Sequence[Item], Any]:
        """The items of the leaf in which a key belongs, and the key at which the next leaf begins, if any."""
        page, following = self.root, None
        for _ in range(self.height):
            page.is_used = True
            branch = page.content or self.store.load(page, None)
            index = bisect_right(branch.bounds, key)
            if index < len(branch.bounds):
                following = branch.bounds[index]
            page = branch.children[index]
        return self._items_of(page, keeps), following

    def maybe_first_from(self, key: Any) -> Item | None:
        """The first item at or above a key."""
        while key is not None:
            items, following = self._leaf_for(key)
            if (offset := self.kind.offset_of(items, key)) < len(items):
                return items[offset]
            key = following
        return None

    def first_from_each(self, keys: list[Any]) -> list[Any]:
        """`maybe_first_from` for ascending keys, reading each leaf once. Items must be their own keys."""
        found: list[Any] = []
        leaves, following = 0, keys[0] if keys else None
        for key in keys:
            if following is not None and key >= following:
                leaves += 1
                items: Any
                items, following = self._leaf_for(key, self.store.cache.keeps_scanned(leaves))
                later = len(found) + (count := len(items)) // (ITEMS_PER_READ * ITEMS_PER_READ)
                if later < len(keys) and (following is None or keys[later] < following):
                    items = list(items)
            offset = items.rank(key) if type(items) is PackedStrings else bisect_left(items, key)
            found.append(items[offset] if offset < count else self.maybe_first_from(following))
        return found

    def items_from(self, key: Any) -> Iterator[Item]:
        """Iterate over the items at or above a key. Any change invalidates the iterator."""
        leaves = 0
        while key is not None:
            leaves += 1
            items, following = self._leaf_for(key, self.store.cache.keeps_scanned(leaves))
            offset = self.kind.offset_of(items, key)
            yield from items[offset : offset + FIRST_RUN_ITEMS]
            yield from items[offset + FIRST_RUN_ITEMS :]
            key = following

    def rank(self, key: Any) -> int:
        """The number of items below a key."""
        page, rank = self.root, 0
        for _ in range(self.height):
            branch = self.branch_of(page)
            index = bisect_right(branch.bounds, key)
            page, rank = branch.children[index], rank + branch.start_of(index)
        return rank + self.kind.offset_of(self._items_of(page), key)

    def between(self, start: int, stop: int) -> list[Item]:
        """The items with the ranks [`start`, `stop`)."""
        return self[start:stop]

    def take(self, start: int, stop: int) -> list[Item]:
        """Remove and return the items with the ranks [`start`, `stop`)."""
        if stop == start + 1:
            return [self.pop(start)]
        items = self[start:stop]
        self.delete(start, start + len(items))
        return items

    def add(self, item: Item) -> None:
        """Insert a new item that is its own key."""
        path, leaf = self._own_path_to(item)
        leaf.content.insert(self.kind.offset_of(leaf.content, item), item)
        self._on_changed(path, leaf, 1, self.kind.size(item), 1)

    def add_by_key(self, item: Item) -> None:
        """Insert a new item that has a `Kind.key`."""
        assert self.kind.key is not None
        path, leaf = self._own_path_to(key := self.kind.key(item))
        leaf.content.insert(self.kind.offset_of(leaf.content, key), item)
        self._on_changed(path, leaf, 1, self.kind.size(item), self._weigh([item]))

    def remove(self, item: Item) -> None:
        """Remove an existing item that is its own key."""
        path, leaf = self._own_path_to(item)
        removed = leaf.content.pop(self.kind.offset_of(leaf.content, item))
        assert removed == item
        self._on_changed(path, leaf, -1, -self.kind.size(item), -1)

    def replace(self, old: Item, new: Item) -> None:
        """Like `remove` and `add`, for items of a fixed size. Close ones change one leaf and no count."""
        _, leaf = self._own_path_to(old)
        items = leaf.content
        offset = bisect_left(items, old)  # type: ignore[call-overload]
        assert items[offset] == old
        if 0 < offset < leaf.count - 1 and items[offset - 1] < new < items[offset + 1]:
            items[offset] = new
        else:
            self.remove(old)
            self.add(new)

    def maybe_take_only(self, low: Any, high: Any) -> Item | None:
        """Remove and return the item in [`low`, `high`), if one leaf shows that there is exactly one. Items must be
        their own keys and have a fixed size."""
        path, leaf = self._own_path_to(low)
        items = leaf.content
        offset = bisect_left(items, low)
        if offset + 1 >= leaf.count or not items[offset] < high <= items[offset + 1]:
            return None
        item: Item = items.pop(offset)
        self._on_changed(path, leaf, -1, -self.kind.fixed_size, -1)
        return item

    def change(self, removed: list[Any], added: list[Any]) -> None:
        """Remove existing items and add new ones, changing each leaf once. They must be their own keys. Takes ownership
        of both lists."""
        removed.sort()
        added.sort()
        next_removed = next_added = 0
        while firsts := removed[next_removed : next_removed + 1] + added[next_added : next_added + 1]:
            path, leaf = self._own_path_to(min(firsts))
            following = None
            for page, index in path:
                if index < len(page.content.bounds):
                    following = page.content.bounds[index]
            gone = removed[next_removed : None if following is None else bisect_left(removed, following, next_removed)]
            new = added[next_added : None if following is None else bisect_left(added, following, next_added)]
            next_removed, next_added, items = next_removed + len(gone), next_added + len(new), leaf.content
            if (len(gone) + len(new)) * ITEMS_PER_EDIT > leaf.count:
                kept = filterfalse(set(gone).__contains__, self._unpack(leaf)) if gone else self._unpack(leaf)
                leaf.content = self.kind.live(sorted([*kept, *new]))
                assert len(leaf.content) == leaf.count + len(new) - len(gone)
            elif type(items) is PackedStrings:
                splices: list[Splice] = [(at, at + 1, None) for at in map(items.rank, gone)]
                assert [items[at] for at, _, _ in splices] == gone
                items.splice(sorted(splices + [(at := items.rank(item), at, item) for item in new]))
            else:
                for item in gone:
                    found = items.pop(bisect_left(items, item))
                    assert found == item
                for item in new:
                    items.insert(bisect_left(items, item), item)
            count = len(new) - len(gone)
            self._on_changed(path, leaf, count, self.kind.total_size(new) - self.kind.total_size(gone), count)

    def _own_path_to(self, key: Any) -> tuple[Path, Page]:
        path, page, epoch = [], self.root, self._epoch
        if page.owner is not epoch:
            page = self.root = self._copy_of(page, self.height)
        for height in range(self.height - 1, -1, -1):
            branch = page.content
            path.append((page, index := bisect_right(branch.bounds, key)))
            page = branch.children[index]
            if page.owner is not epoch:
                page = branch.children[index] = self._copy_of(page, height)
        return path, page

    def check(self) -> None:
        """Assert the invariants of the resident pages."""
        super().check()
        self._check_order(self.root, self.height, None, None)

    def _check_order(self, page: Page, height: int, low: Any, high: Any) -> None:
        if not page.content:
            return
        if height:
            for child, span in zip(page.content.children, pairwise([low, *page.content.bounds, high]), strict=True):
                self._check_order(child, height - 1, *span)
            return
        keys = list(page.content if self.kind.key is None else map(self.kind.key, page.content))
        assert all(before < after for before, after in pairwise(keys))
        assert low is None or low <= keys[0]
        assert high is None or keys[-1] < high

"""A sequence of items in a copy-on-write B+ tree, addressed by position.

A leaf is split when it exceeds the page size, and merged with a neighbor when it is under a quarter of that. The first
and last leaves are filled completely and never merged, which suits queues. Branches are split but not merged.

Any method may read a cold page, and then raises what `PageStore.load` does. A write that fails leaves the tree
undefined, but not its snapshots.

Invariants (`check`): a page's counts are the sums of its contents; only the root can be empty; all leaves are at one
depth.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, MutableSequence, Sequence
from itertools import accumulate, chain, islice, pairwise
from typing import Any, NamedTuple, Self, cast, overload

from redraft.values.btree.cache import CHILD_BYTES, PAGE_OVERHEAD_BYTES
from redraft.values.btree.kinds import ITEMS_PER_EDIT, Kind, PackedStrings
from redraft.values.btree.page import Branch, Page, Reference, count_of, size_of, weight_of
from redraft.values.btree.store import PageStore

MIN_CHILDREN, BYTES_PER_CHILD = 4, 64
"""A branch has at most one child for this many bytes of the page size."""
OVERFILL_DIVISOR = 8
"""Replaced items may overfill a leaf by this fraction. Most leaves are full, and would otherwise split for one byte."""
EXTENDED_ITEMS = 1 << 14
ITEMS_PER_READ = 4
"""Reading one item of a packed leaf takes about as long as unpacking this many."""

Path = list[tuple[Page, int]]
"""The branches from the root down, each with the index of the next page in it."""


class Root(NamedTuple):
    """How a value's header names a stored tree that is not empty."""

    height: int
    page: Reference


class Tree[Item]:
    """Has the methods of a list that the data types use. Positions must be valid, and slices have no step."""

    __slots__ = ("_epoch", "_former_epoch", "_twin_epoch", "height", "kind", "root", "store")

    def __init__(self, store: PageStore, kind: Kind[Item], root: Root | None = None) -> None:
        self.store, self.kind = store, kind
        self._epoch = object()
        """The owner of the pages that this tree may change in place."""
        self._former_epoch = self._epoch
        """The value of `_epoch` before the last `share`."""
        self._twin_epoch = self._epoch
        """The `_epoch` that the last `share` gave to the other tree."""
        self.height = 0
        """The number of branches above each leaf."""
        if root is None:
            self._clear()
        else:
            self.height, self.root = root.height, Page(store, *root.page)

    def _clear(self) -> None:
        self.height, self.root = 0, Page(self.store, 0, 0, 0, 0)
        self.root.content = ()

    def share(self) -> Self:
        """A snapshot, in constant time. At most one of the two may be flushed; see `detach`."""
        clone = object.__new__(type(self))
        clone.store, clone.kind, clone.height, clone.root = self.store, self.kind, self.height, self.root
        self._former_epoch = clone._former_epoch = self._epoch
        self._epoch, clone._epoch = object(), object()
        self._twin_epoch, clone._twin_epoch = clone._epoch, self._epoch
        return clone

    def reclaim(self, discarded: Tree[Item]) -> None:
        """Change the pages from before the last `share` in place again, because its other tree will never be used. Does
        nothing unless `discarded` is that tree and has no snapshot. This tree must be unchanged since then."""
        if discarded._epoch is self._twin_epoch and discarded is not self:
            self._epoch = self._former_epoch

    def detach(self) -> None:
        """Replace all pages with new ones, so that a snapshot can be flushed beside its original."""
        leaves = self.share().runs(0, len(self))
        self._clear()
        for items in leaves:
            self.extend(items)

    def stored_root(self) -> Root | None:
        """None if the tree is empty. All its pages must have numbers."""
        return Root(self.height, self.root.reference()) if self else None

    # Reading.

    def __len__(self) -> int:
        return self.root.count

    @property
    def size_bytes(self) -> int:
        """About the size of the leaves' records."""
        return self.root.size_bytes

    def branch_of(self, page: Page) -> Branch:
        """The contents of a page above the leaves."""
        page.is_used = True
        branch: Branch = page.content or self.store.load(page, None)
        return branch

    def _items_of(self, leaf: Page, keeps: bool = True) -> Sequence[Item]:
        items: Sequence[Item] | None = leaf.content
        if items is None:
            items = self.store.load(leaf, self.kind, keeps=keeps)
        else:
            leaf.is_used = True
        return items

    def _find(self, position: int) -> tuple[Page, int]:
        page = self.root
        for _ in range(self.height):
            page.is_used = True
            branch = page.content or self.store.load(page, None)
            children = branch.children
            if page.count == len(children):  # long items have a leaf each
                page = children[position]
                position = 0
            else:
                index, position = branch.locate(position, page.count)
                page = children[index]
        return page, position

    @overload
    def __getitem__(self, at: int) -> Item: ...
    @overload
    def __getitem__(self, at: slice) -> list[Item]: ...
    def __getitem__(self, at: Any) -> Any:
        if type(at) is slice:
            return list(chain.from_iterable(self.runs(*at.indices(self.root.count)[:2])))
        leaf, offset = self._find(at if at >= 0 else at + self.root.count)
        return self._items_of(leaf)[offset]

    def at(self, positions: Sequence[int]) -> list[Item]:
        """The items at some positions, which may repeat. This reads each leaf once, in storage order."""
        ascending, found, leaves = sorted(positions), list[Item](), 0
        end = branch_end = 0
        for position in ascending:
            if position >= end:
                if position >= branch_end:
                    children, starts = self._leaves_around(position)
                    branch_end, keeps = starts[-1], self.store.cache.keeps_scanned
                index, leaves = bisect_right(starts, position), leaves + 1
                leaf, first, end = children[index - 1], starts[index - 1], starts[index]
                items = self._items_of(leaf, leaf.content is None and keeps(leaves))
                if (later := len(found) + leaf.count // ITEMS_PER_READ) < len(ascending) and ascending[later] < end:
                    items = items[:]
            found.append(items[position - first])
        if ascending == positions:
            return found
        return list(map(dict(zip(ascending, found, strict=True)).__getitem__, positions))

    def _leaves_around(self, position: int) -> tuple[list[Page], list[int]]:
        """The leaves of the lowest branch with a position, and the positions at which they begin and the last ends."""
        leaves, first = [self.root], 0
        page = self.root
        for height in range(self.height, 0, -1):
            branch = self.branch_of(page)
            leaves = branch.children
            if height > 1:
                index, offset = branch.locate(position - first, page.count)
                page, first = leaves[index], position - offset
        return leaves, list(accumulate(map(count_of, leaves), initial=first))

    def runs(self, start: int, stop: int, *, backwards: bool = False) -> Iterator[Sequence[Item]]:
        """Yield the items at the positions [`start`, `stop`), leaf by leaf. Each run is a copy, in ascending order."""
        leaves = 0
        while start < stop:
            leaf, offset = self._find(stop - 1 if backwards else start)
            leaves += 1
            items = self._items_of(leaf, self.store.cache.keeps_scanned(leaves))
            if backwards:
                run = items[max(0, offset + 1 - stop + start) : offset + 1]
                stop -= len(run)
            else:
                run = items[offset : offset + stop - start]
                start += len(run)
            assert run, "a position is out of range"
            yield run

    def __iter__(self) -> Iterator[Item]:
        return chain.from_iterable(self.runs(0, self.root.count))

    def __reversed__(self) -> Iterator[Item]:
        return chain.from_iterable(map(reversed, self.runs(0, self.root.count, backwards=True)))

    def copy(self) -> list[Item]:
        """All items, as a list."""
        return self[:]

    def verification(self) -> Iterator[None]:
        """Read one cold page in each step, without decoding its items or keeping it."""
        unvisited = [(self.root, self.height)]
        while unvisited:
            page, height = unvisited.pop()
            if not height:
                self._items_of(page, keeps=False)
            else:
                branch = page.content or self.store.load(page, None, keeps=False)
                unvisited += [(child, height - 1) for child in reversed(branch.children)]
            yield

    def locate_weight(self, weight: int) -> tuple[int, int]:
        """The number and the weight of the longest prefix that weighs at most `weight`."""
        page, count, passed = self.root, 0, 0
        if weight >= page.weight:
            return page.count, page.weight
        for _ in range(self.height):
            branch = self.branch_of(page)
            ends = list(accumulate(map(weight_of, branch.children), initial=passed))
            index = bisect_right(ends, weight) - 1
            page, count, passed = branch.children[index], count + branch.start_of(index), ends[index]
        assert self.kind.weight is not None
        ends = list(accumulate(map(self.kind.weight, self._items_of(page)), initial=passed))
        index = bisect_right(ends, weight) - 1
        return count + index, ends[index]

    def weight_before(self, position: int) -> int:
        """The weight of the items before a position."""
        page, weight = self.root, 0
        for _ in range(self.height):
            branch = self.branch_of(page)
            index, position = branch.locate(position, page.count)
            page, weight = branch.children[index], weight + sum(map(weight_of, branch.children[:index]))
        return weight + self._weigh(self._items_of(page)[:position])

    # Writing.

    def exchange(self, position: int, item: Item) -> Item:
        """Replace the item at a position, and return the old one."""
        path, leaf, offset = self._own_path(position)
        kind = self.kind
        old: Item = leaf.content[offset]
        leaf.content[offset] = item
        size_bytes = 0 if kind.own_size is None else kind.own_size(item) - kind.own_size(old)
        if size_bytes or kind.weight is not None or type(leaf.content) is PackedStrings:
            self._on_changed(path, leaf, 0, size_bytes, kind.weight(item) - kind.weight(old) if kind.weight else 0)
        return old

    __setitem__ = exchange

    def modify(self, position: int, change: Callable[..., Item], *arguments: Any) -> None:
        """Replace an item by `change(item, *arguments)`. Nothing is written if that returns the item itself. This finds
        a leaf that is already writable only once. Items must be strings that weigh 1."""
        leaf, offset = self._find(position)
        items: Any = self._items_of(leaf)
        old = items[offset]
        new: Any = change(old, *arguments)
        if new is old:
            return
        if leaf.owner is self._epoch and type(items) is list and len(new) == len(old):
            items[offset] = new  # no count changes, and the branches above a writable leaf are writable
        else:
            self.exchange(position, new)

    def assign(self, items: dict[int, Item]) -> None:
        """Replace the items at some positions, changing each leaf once. Items must weigh 1."""
        ascending, done, total_size = sorted(items), 0, self.kind.total_size
        while done < len(ascending):
            path, leaf, offset = self._own_path(ascending[done])
            first = ascending[done] - offset
            wanted = ascending[done : (done := bisect_left(ascending, first + leaf.count, done))]
            content = self._unpack(leaf) if len(wanted) * ITEMS_PER_EDIT > leaf.count else leaf.content
            if type(content) is PackedStrings and len(wanted) > 1:
                content.splice([(at - first, at - first + 1, cast(bytes, items[at])) for at in wanted])
            else:
                for position in wanted:
                    content[position - first] = items[position]
            size_bytes = content.size_bytes if type(content) is PackedStrings else total_size(content)
            self._on_changed(path, leaf, 0, size_bytes - leaf.size_bytes, 0)

    def append(self, item: Item) -> None:
        self.insert(self.root.count, item)

    def insert(self, position: int, item: Item) -> None:
        path, leaf, offset = self._own_path(position)
        kind = self.kind
        leaf.content.insert(offset, item)
        size_bytes = kind.fixed_size + (kind.own_size(item) if kind.own_size else 0)
        self._on_changed(path, leaf, 1, size_bytes, 1 if kind.weight is None else kind.weight(item))

    def insert_all(self, position: int, items: Sequence[Item]) -> None:
        """Insert items before a position."""
        path, leaf, offset = self._own_path(position)
        self._unpack(leaf)[offset:offset] = self.kind.live(items)
        self._on_changed(path, leaf, len(items), self.kind.total_size(items), self._weigh(items))

    def extend(self, items: Iterable[Item]) -> None:
        remaining = iter(items)
        while some := list(islice(remaining, EXTENDED_ITEMS)):
            self.insert_all(self.root.count, some)

    def __iadd__(self, items: Iterable[Item]) -> Self:
        self.extend(items)
        return self

    def pop(self, position: int = -1) -> Item:
        path, leaf, offset = self._own_path(position)
        kind = self.kind
        item: Item = leaf.content.pop(offset)
        size_bytes = kind.fixed_size + (kind.own_size(item) if kind.own_size else 0)
        weight = 1 if kind.weight is None else kind.weight(item)
        self._on_changed(path, leaf, -1, -size_bytes, -weight, position in (0, -1))
        return item

    def delete(self, start: int, stop: int) -> None:
        """Remove the positions [`start`, `stop`). Pages that lie within them are dropped without being read."""
        if stop - start >= self.root.count:
            self._clear()
            return
        while start < stop:
            path, page, offset = self._own_path(start, stop - start)
            if not offset and page.count <= stop - start:
                stop -= page.count
                self._add(path, -page.count, -page.size_bytes, -page.weight)
                self._replace(path, 1, [], [])
            else:
                gone = self._unpack(page)[offset : offset + stop - start]
                del page.content[offset : offset + len(gone)]
                stop -= len(gone)
                self._on_changed(path, page, -len(gone), -self.kind.total_size(gone), -self._weigh(gone))

    def _weigh(self, items: Sequence[Item]) -> int:
        return len(items) if self.kind.weight is None else sum(map(self.kind.weight, items))

    # Copying on write.

    def _own_path(self, position: int, dropped: int = 0) -> tuple[Path, Page, int]:
        """Make the pages down to a position writable. Returns the branches, the leaf and the offset in it. Ends early,
        at a page that stays as it is, if the next `dropped` items include that whole page."""
        path, page, epoch = [], self.root, self._epoch
        if position < 0:
            position += page.count
        if page.owner is not epoch:
            page = self.root = self._copy_of(page, self.height)
        for height in range(self.height - 1, -1, -1):
            branch = page.content
            if not position:  # queues change the ends, which need no search
                index = 0
            elif position >= page.count - 1:
                index = len(branch.children) - 1
                position -= page.count - branch.children[index].count
            else:
                index, position = branch.locate(position, page.count)
            path.append((page, index))
            page = branch.children[index]
            if page.count <= dropped and not position:
                break
            if page.owner is not epoch:
                page = branch.children[index] = self._copy_of(page, height)
        return path, page, position

    def _copy_of(self, page: Page, height: int) -> Page:
        if height:
            branch = page.content or self.store.load(page, None, keeps=False)
            clone = self._new_branch(branch.children.copy(), branch.bounds.copy(), page)
            clone.content.starts = branch.starts
            return clone
        items = self._items_of(page, keeps=False)
        if type(items) is not PackedStrings or page.count == 1:
            return self._new_leaf(self.kind.live(items), page.size_bytes, page.weight)
        leaf = Page(self.store, 0, page.count, page.size_bytes, page.weight)
        leaf.content, leaf.owner, leaf.is_used = items.copy(), self._epoch, True
        self.store.cache.add_packed(leaf, items.record)
        return leaf

    def _unpack(self, leaf: Page) -> Any:
        """Make a writable leaf live, and return its items."""
        if type(leaf.content) is PackedStrings:
            leaf.content = leaf.content[:]
            self.store.cache.forget(leaf)
            self.store.cache.add_live(leaf, self.kind)
        return leaf.content

    def _new_leaf(self, items: MutableSequence[Item], size_bytes: int, weight: int) -> Page:
        leaf = Page(self.store, 0, len(items), size_bytes, weight)
        leaf.content, leaf.owner, leaf.is_used = items, self._epoch, True
        self.store.cache.add_live(leaf, self.kind)
        return leaf

    def _new_branch(self, children: list[Page], bounds: list[Any], like: Page | None = None) -> Page:
        if like is None:
            page = Page(self.store, 0, *[sum(map(each, children)) for each in (count_of, size_of, weight_of)])
        else:
            page = Page(self.store, 0, like.count, like.size_bytes, like.weight)
        page.content, page.owner, page.is_used = Branch(children, bounds), self._epoch, True
        self.store.cache.charge(page, PAGE_OVERHEAD_BYTES + CHILD_BYTES * len(children))
        return page

    # Keeping the counts and the shape.

    def _on_changed(
        self, path: Path, leaf: Page, count: int, size_bytes: int, weight: int, is_end: bool = False
    ) -> None:
        """Count what was added to a writable leaf, and split or merge it if needed. `is_end` says that it is known to
        be the first or last leaf."""
        leaf.count += count
        leaf.size_bytes += size_bytes
        leaf.weight += weight
        if path:
            self._add(path, count, size_bytes, weight)
        kind, cache = self.kind, self.store.cache
        if type(leaf.content) is not PackedStrings:
            if added_bytes := kind.live_factor * size_bytes + kind.live_item_bytes * weight:
                cache.charge(leaf, added_bytes, is_live=True)
        elif (leaf.content.edits - 1) * ITEMS_PER_EDIT > leaf.count:
            self._unpack(leaf)
        else:
            cache.charge(leaf, size_bytes)
        max_bytes = cache.page_bytes * kind.page_factor
        if leaf.size_bytes > max_bytes + (0 if count > 0 else max_bytes // OVERFILL_DIVISOR):
            if leaf.count > 1:
                self._split(path, leaf, max_bytes)
        elif not (leaf.count or path):
            self._clear()  # a flush skips an empty tree, so this leaf could never be unloaded
        elif count < 0 and path and 4 * leaf.size_bytes < max_bytes and not (is_end and leaf.count):
            self._merge(path, leaf, max_bytes)

    @staticmethod
    def _add(path: Path, count: int, size_bytes: int, weight: int) -> None:
        for page, index in path:
            page.count += count
            page.size_bytes += size_bytes
            page.weight += weight
            if count and (starts := page.content.starts) is not None and index + 2 < len(starts):
                page.content.starts = None

    def _split(self, path: Path, leaf: Page, max_bytes: int) -> None:
        items, kind = leaf.content[:], self.kind
        sizes = kind.sizes(items)
        cuts = _cuts(sizes, max_bytes, path)
        leaves = [
            self._new_leaf(part := items[start:stop], sum(sizes[start:stop]), self._weigh(part))
            for start, stop in pairwise(cuts)
        ]
        bounds = [kind.separator(items[at - 1], items[at]) for at in cuts[1:-1]] if kind.is_sorted else []
        # At an end of the tree, the full leaves will rarely change. Their objects would only fragment the heap.
        for full in leaves[:-1] if _is_last(path) else leaves[1:] if _is_first(path) else ():
            self.store.cache.pack(full, kind)
        self._replace(path, 1, leaves, bounds)

    def _merge(self, path: Path, leaf: Page, max_bytes: int) -> None:
        if not leaf.count:
            self._replace(path, 1, [], [])
        elif not (_is_first(path) or _is_last(path)):
            parent, index = path[-1]
            first = max(0, index - 1)
            both = parent.content.children[first : first + 2]
            if len(both) == 2 and (size_bytes := sum(map(size_of, both))) <= max_bytes:
                items = self.kind.live([*self._items_of(both[0], keeps=False), *self._items_of(both[1], keeps=False)])
                merged = self._new_leaf(items, size_bytes, sum(map(weight_of, both)))
                self._replace([*path[:-1], (parent, first)], 2, [merged], [])

    def _replace(self, path: Path, count: int, pages: list[Page], bounds: list[Any]) -> None:
        """Replace `count` pages at the end of a path with others that have the same items. `bounds` separates those."""
        if not path:
            self._set_root(pages, bounds)
            return
        (page, index), above, cache = path[-1], path[:-1], self.store.cache
        branch = page.content
        branch.children[index : index + count], branch.starts = pages, None
        if pages:
            branch.bounds[index : index + count - 1] = bounds
        else:
            del branch.bounds[max(0, index - 1) : max(0, index - 1) + count]
        cache.charge(page, CHILD_BYTES * (len(pages) - count))
        if not branch.children:
            self._replace(above, 1, [], [])
        elif len(branch.children) > (max_children := max(MIN_CHILDREN, cache.page_bytes // BYTES_PER_CHILD)):
            cuts = _cuts([1] * len(branch.children), max_children, path)
            parts = [
                self._new_branch(branch.children[start:stop], branch.bounds[start : stop - 1])
                for start, stop in pairwise(cuts)
            ]
            self._replace(above, 1, parts, [branch.bounds[at - 1] for at in cuts[1:-1]] if branch.bounds else [])
        elif not above:
            while self.height and (top := self.root.content) is not None and len(top.children) == 1:
                self.root, self.height = top.children[0], self.height - 1

    def _set_root(self, pages: list[Page], bounds: list[Any]) -> None:
        if not pages:
            self._clear()
            return
        root = self._new_branch(pages[:1], [])
        root.count, root.size_bytes, root.weight = self.root.count, self.root.size_bytes, self.root.weight
        self.root, self.height = root, self.height + 1
        self._replace([(root, 0)], 1, pages, bounds)

    def check(self) -> None:
        """Assert the invariants of the resident pages."""
        self._check(self.root, self.height)

    def _check(self, page: Page, height: int) -> None:
        assert page.count or page is self.root
        if (content := page.content) is None:
            assert page.number
        elif height:
            children = content.children
            totals = [sum(map(each, children)) for each in (count_of, size_of, weight_of)]
            assert totals == [page.count, page.size_bytes, page.weight]
            assert len(content.bounds) == (len(children) - 1 if self.kind.is_sorted else 0)
            assert not content.starts or content.starts[:-1] == [0, *accumulate(map(count_of, children[:-1]))]
            for child in children:
                self._check(child, height - 1)
        else:
            items = content[:]
            assert (len(items), sum(self.kind.sizes(items))) == (page.count, page.size_bytes)
            assert self._weigh(items) == page.weight


def _is_first(path: Path) -> bool:
    return not any(index for _, index in path)


def _is_last(path: Path) -> bool:
    """Whether the path leads to the last page of its level, or to the sibling before that."""
    return all(index + 1 + (page is path[-1][0]) >= len(page.content.children) for page, index in path)


def _cuts(sizes: list[int], max_size: int, path: Path) -> list[int]:
    """The positions at which to cut an oversized page, including both ends. The parts are about equal, except at an end
    of the tree, where all but the outermost are full."""
    if _is_first(path) and not _is_last(path):
        return [len(sizes) - at for at in reversed(_cuts(sizes[::-1], max_size, []))]
    ends = list(accumulate(sizes, initial=0))
    parts = -(-ends[-1] // max_size)
    step = max_size if _is_last(path) else min(max_size, -(-ends[-1] // parts) + max_size // 8)
    cuts = [0]
    while cuts[-1] < len(sizes):
        cuts.append(max(cuts[-1] + 1, bisect_right(ends, ends[cuts[-1]] + step) - 1))
    return cuts

"""The part of a flush that concerns paged values (`values.btree`).

While the keys are written, each paged value's new pages get numbers, and its header becomes its record. Pages sort
after all records, and by number. So the flush then deletes the garbage, and last writes the new pages.

The garbage is what the replaced records had and no written value has kept. It is found from the top, which reads only
the branches that have changed, or those of a deleted value. A value thus keeps its pages through RENAME and MOVE.

A flush into a new image copies all other pages too, under their numbers.
"""

from __future__ import annotations

from array import array
from collections.abc import Callable, Generator, Iterable, Iterator
from heapq import merge
from itertools import repeat
from typing import Any, Protocol

from redraft.errors import CorruptDataError
from redraft.keyspace.cold.stored_pages import GARBAGE_LIST, StoredPages, Subtree, subtrees_of
from redraft.values.btree.kinds import SORTED_INTEGERS, SORTED_STRINGS, Kind
from redraft.values.btree.page import Branch, Page
from redraft.values.btree.paged import Paged
from redraft.values.btree.rows import places_below, read_children, tops_of
from redraft.values.btree.store import page_key
from redraft.values.paged import header

BYTES_PER_UNIT = 512
"""Writing this much of a page costs about as much as a small record."""
READ_UNITS = 16


class UnreadablePageError(CorruptDataError):
    """The flush cannot find the garbage or copy a page. It must be discarded, and the image rebuilt."""


class PageWriter(Protocol):
    """The methods of `RecordWriter` that pages need."""

    def put(self, key: bytes, value: bytes) -> None: ...
    def delete(self, key: bytes) -> None: ...


class PageFlush:
    """The pages of one flush. Its generators yield costs as in `DatabaseFlush.work`."""

    def __init__(
        self, stored: StoredPages, generations: Iterable[int], on_lost: Callable[[int, str], None] | None
    ) -> None:
        """`generations` are the live ones. `on_lost` is given for a flush into a new image, and is called with the
        first unreadable page of a value and the cause."""
        self._stored, self._cache, self._on_lost = stored, stored.store.cache, on_lost
        self._new: list[tuple[Page, Kind[Any]]] = []
        """The pages that this flush has numbered, in that order, each with the kind of its tree."""
        self._kept: dict[int, int] = {}
        """The height of each stored subtree that a written value still has."""
        self._copied: list[array[int]] = []
        """For a new image, the stored pages of each value."""
        self._resident: dict[int, tuple[Page, Kind[Any]]] = {}
        """Those of them that were in memory."""
        self._opened = {} if on_lost is None else self._cache.stored_pages(stored.store)
        """A page below a row (`btree.rows`) may be in memory although the row does not lead to that copy."""
        self._skipped: dict[int, str] = {}
        """The branches among them whose children could not be read, each with the cause."""
        self._written: list[tuple[int, bytes, list[Subtree]]] = []
        self._listed: list[int] = []
        """The garbage that stays in the image."""
        stored.rewrites += on_lost is not None
        for generation in sorted(stored.roots.keys() - generations):
            self.release(generation, lambda _: True)

    def release(
        self, generation: int, is_replaced: Callable[[bytes], object], among: Iterable[bytes] | None = None
    ) -> None:
        """Note the keys of a generation whose records this flush replaces or deletes."""
        roots = self._stored.roots.get(generation, {})
        for key in [key for key in (roots if among is None else among) if key in roots and is_replaced(key)]:
            self._stored.released += roots.pop(key, ())
        if not roots:
            self._stored.roots.pop(generation, None)

    def count_values(self, generation: int) -> int:
        """The number of a generation's paged values in the image that were not released."""
        return len(self._stored.roots.get(generation, ()))

    def record_of(
        self, generation: int, key: bytes, value: Paged, deadline_ms: int | None
    ) -> Generator[int, None, bytes]:
        """Take on the pages of a value's snapshot, and return its record."""
        if self._on_lost is not None:
            self._copied.append(array("Q"))
        for top in tops_of(trees := value.trees()):
            yield from self._visit(*top)
        self._written.append((generation, key, subtrees_of(trees)))
        return header.encode(value, deadline_ms)

    def _visit(self, page: Page, height: int, kind: Kind[Any]) -> Iterator[int]:
        if page.number and self._on_lost is None:
            self._kept[page.number] = height
        elif page.content is None:
            yield from self._copy_cold(Subtree(page.number, height), kind)
        else:
            for child in places_below(page, height, kind) if height else ():
                yield from self._visit(*child)
            if page.number:
                self._copied[-1].append(page.number)
                self._resident[page.number] = page, kind
            else:
                page.number, self._stored.next_number = self._stored.next_number, self._stored.next_number + 1
                self._new.append((page, kind))
            yield 1

    def _copy_cold(self, subtree: Subtree, kind: Kind[Any]) -> Iterator[int]:
        page = self._opened.get(subtree.number)
        if page is not None and page.content is not None:
            yield from self._visit(page, subtree.height, kind)
            return
        self._copied[-1].append(subtree.number)
        if subtree.height:
            try:
                children = self._stored.children_of(subtree)
            except CorruptDataError as error:
                self._skipped[subtree.number] = str(error)
                return
            yield READ_UNITS
            for child in children:
                yield from self._copy_cold(child, SORTED_STRINGS if kind.has_trees and subtree.height == 1 else kind)

    def work(self, writer: PageWriter) -> Iterator[int]:
        """Write all pages, after the last record. Raises UnreadablePageError."""
        if self._on_lost is None:
            yield from self._delete_garbage(writer)
        else:
            yield from self._copy_stored(writer, self._on_lost)
        for page, kind in self._new:
            yield self._put(writer, page.number, self._record(page, kind))

    def _delete_garbage(self, writer: PageWriter) -> Iterator[int]:
        stored = self._stored
        try:
            stored.load_garbage()
            garbage, unvisited = set(stored.garbage), stored.released.copy()
            while unvisited:
                if (subtree := unvisited.pop()).number not in self._kept:
                    garbage.add(subtree.number)
                    if subtree.height:
                        unvisited += stored.children_of(subtree)
                        yield READ_UNITS
            pinned = yield from self._find_pinned(garbage)
        except CorruptDataError as error:
            raise UnreadablePageError(str(error)) from None
        if pinned:
            self._listed = [GARBAGE_LIST, *sorted(pinned)]
            garbage.add(GARBAGE_LIST)
        # An ingestion that fails may still take effect, so the next flush must not need any of these pages.
        stored.released = [Subtree(*each) for each in self._kept.items()]
        stored.garbage = [*garbage, *[page.number for page, _ in self._new]]
        if self._listed:
            writer.put(page_key(GARBAGE_LIST), SORTED_INTEGERS.pack(self._listed[1:]))
        for number in sorted(garbage.difference(self._listed)):
            writer.delete(page_key(number))
            yield 1

    def _find_pinned(self, garbage: set[int]) -> Generator[int, None, set[int]]:
        """The garbage that a pinned snapshot has. There is none below a stored page that is still in use."""
        stored, pinned = self._stored, set()
        trees = [tree for snapshots in stored.pins.values() for each in snapshots for tree in each.trees()]
        unstored, unvisited = tops_of(trees), []
        while unstored:
            page, height, kind = unstored.pop()
            if page.number:
                unvisited.append(Subtree(page.number, height))
            elif height:
                unstored += places_below(page, height, kind)
                yield 1
        while unvisited:
            if (subtree := unvisited.pop()).number in garbage and subtree.number not in pinned:
                pinned.add(subtree.number)
                if subtree.height:
                    unvisited += stored.children_of(subtree)
                    yield READ_UNITS
        return pinned

    def _copy_stored(self, writer: PageWriter, on_lost: Callable[[int, str], None]) -> Iterator[int]:
        for place, numbers in enumerate(self._copied):
            self._copied[place] = array("Q", sorted(numbers))
            yield len(numbers)
        lost: set[int] = set()
        for number, place in merge(*[zip(numbers, repeat(place)) for place, numbers in enumerate(self._copied)]):
            if (resident := self._resident.get(number)) is not None and resident[0].content is not None:
                yield self._put(writer, number, self._record(*resident))
                continue
            try:
                record = self._stored.store.fetch(number)
                if number in self._skipped:
                    read_children(record)
            except CorruptDataError as error:
                reason = str(error)
            else:
                yield READ_UNITS + self._put(writer, number, record)
                continue
            if place not in lost:
                lost.add(place)
                on_lost(number, reason)
        if lost:  # their headers are written, even if later writes have replaced the pages
            raise UnreadablePageError(reason)
        if self._skipped:  # the error was transient, so no value is lost, but this image lacks pages
            raise UnreadablePageError(min(self._skipped.values()))

    def _record(self, page: Page, kind: Kind[Any]) -> bytes:
        if type(page.content) is Branch:
            return page.content.record()
        return self._cache.pack(page, kind) or kind.pack(page.content)

    def _put(self, writer: PageWriter, number: int, record: bytes) -> int:
        writer.put(page_key(number), record)
        self._cache.writes += 1
        return 1 + len(record) // BYTES_PER_UNIT

    def undo(self) -> None:
        """End a flush that will not be ingested. All its keys must be flushed again."""
        for page, _ in self._new:
            page.number = 0
        self._new, self._resident, self._opened, self._written = [], {}, {}, []

    def on_durable(self) -> None:
        """End a flush that is part of the image."""
        stored = self._stored
        stored.released, stored.garbage, stored.knows_garbage = [], self._listed, True
        if self._on_lost is not None:
            stored.roots = {}
            self._cache.on_rewritten(stored.store)
        for each in self._written:
            stored.add(*each)
        for page, _ in (*self._resident.values(), *self._new):
            self._cache.on_stored(page)
        self._new, self._resident, self._opened, self._written = [], {}, {}, []
